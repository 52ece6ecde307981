//! Turns `[store]` into the settings of the Redis client.

use std::sync::Arc;

use flockmq_redis_store::{Fsync, RedisStore, ServerSettings, Settings};
use flockmq_storage::{Durability, EngineError, RemoteStore};

use super::backing::Purpose;
use crate::config::{Config, StoreSettings};

/// Opens the node's store. Blocks.
pub(super) fn open(
    config: &Config,
    store: &StoreSettings,
    purpose: Purpose,
) -> Result<Arc<dyn RemoteStore>, EngineError> {
    let settings = Settings {
        server: redis_server(store)?,
        prefix: store.prefix.clone(),
        node_name: config.node_name.clone(),
        fsync: match config.storage.durability {
            Durability::Sync if store.assume_fsync => Fsync::Assumed,
            Durability::Sync => Fsync::Verified,
            Durability::Async | Durability::None => Fsync::Optional,
        },
        reserve: config.storage.disk_reserve,
    };
    Ok(Arc::new(match purpose {
        Purpose::Own => RedisStore::open(settings)?,
        Purpose::Inspect => RedisStore::inspect(settings)?,
    }))
}

/// The way to the server. Reads the files for TLS.
pub(crate) fn redis_server(store: &StoreSettings) -> Result<ServerSettings, EngineError> {
    let server = store.server.clone();
    let tls = (server.tls == Some(true)).then(|| store.tls.client_config()).transpose();
    Ok(ServerSettings {
        host: server.host,
        port: server.port,
        user: server.user,
        password: server.password,
        database: server.database.and_then(|it| it.parse().ok()).unwrap_or_default(),
        tls: tls.map_err(|error| EngineError(error.to_string()))?,
        timeout: store.timeout,
    })
}
