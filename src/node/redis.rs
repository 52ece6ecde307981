//! Turns `[store]` into the settings of the Redis client.

use std::sync::Arc;

use flockmq_databases::redis::RedisConnector;
use flockmq_redis_store::{Fsync, RedisStore, Settings, connector};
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
pub(crate) fn redis_server(store: &StoreSettings) -> Result<RedisConnector, EngineError> {
    connector(&store.server_with_files(), store.timeout).map_err(|error| EngineError(error.to_string()))
}
