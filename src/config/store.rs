//! `[store]`: a Redis that takes the place of the data directory.

use std::time::Duration;

use flockmq_cluster::Consistency;
use flockmq_databases::{ServerKind, ServerSettings};
use flockmq_identity::TlsSettings;

use super::auth_sources::{required, take_secret};
use super::databases::{SentinelKeys, warn_of_skipped_name};
use super::error::ConfigError;
use super::keys::node as key;
use super::kind::{boolean, name, parsed, path, word};
use super::section::{Place, Placed, Reader};
use super::tls::take_client_key_pair;

pub(crate) const REDIS_NOT_BUILT: &str = "this binary was built without the cargo feature redis";

/// The keys of `[store]`.
#[derive(Clone, Debug)]
pub struct StoreSettings {
    /// The address and the account.
    pub server: ServerSettings,
    /// The files for `rediss://`.
    pub tls: TlsSettings,
    /// The first part of each key in Redis.
    pub prefix: String,
    /// Longest silence of Redis during a small request.
    pub timeout: Duration,
    /// Whether a Redis that hides its configuration is trusted to sync every write.
    pub assume_fsync: bool,
}

impl StoreSettings {
    /// The default settings for a URL.
    pub(crate) fn parse(url: &str) -> Result<Self, String> {
        Ok(Self {
            server: ServerSettings::parse(ServerKind::Redis, url)?,
            tls: TlsSettings::default(),
            prefix: "flockmq".to_owned(),
            timeout: Duration::from_secs(5),
            assume_fsync: false,
        })
    }

    /// The server, with the files of `tls` in place of those in its URL.
    pub(crate) fn server_with_files(&self) -> ServerSettings {
        let mut server = self.server.clone();
        server.set_files(self.tls.cafile.as_deref(), self.tls.key_pair.as_ref());
        server
    }

    /// The values of the keys that have a default, in TOML syntax.
    pub(super) fn defaults(&self) -> [(&'static str, String); 3] {
        [
            (key::STORE_PREFIX, format!("{:?}", self.prefix)),
            (key::STORE_TIMEOUT, format!("\"{}\"", humantime::format_duration(self.timeout))),
            (key::STORE_ASSUME_FSYNC, self.assume_fsync.to_string()),
        ]
    }
}

/// Reads the section, and checks it against the keys that it depends on. Its place is that of `url`.
pub(super) fn read(
    reader: &mut Reader,
    data_dir: Option<&Place>,
    has_node_name: bool,
) -> Result<Option<Placed<StoreSettings>>, ConfigError> {
    let mut section = reader.section("store")?;
    let kind = section.take(key::STORE_TYPE, word(&[("redis", ())]))?;
    let url = section.take(key::STORE_URL, parsed(StoreSettings::parse))?;
    let prefix = section.take(key::STORE_PREFIX, name)?;
    let password = take_secret(&mut section, key::STORE_PASSWORD, key::STORE_PASSWORD_FILE)?;
    let sentinel = SentinelKeys::take(
        &mut section,
        key::STORE_SENTINEL_USER,
        key::STORE_SENTINEL_PASSWORD,
        key::STORE_SENTINEL_PASSWORD_FILE,
    )?;
    let cafile = section.take(key::STORE_CAFILE, path)?.map(|placed| placed.value);
    let tls = TlsSettings {
        cafile,
        key_pair: take_client_key_pair(&mut section, key::STORE_CERT, key::STORE_KEY)?,
    };
    let timeout = section.get::<Duration>(key::STORE_TIMEOUT)?;
    let assume_fsync = section.take(key::STORE_ASSUME_FSYNC, boolean)?;
    // The reader reports a misspelt key, which says more than the missing one would.
    if !section.is_present() || section.has_rest() {
        reader.close(section);
        return Ok(None);
    }
    let kind = required(&section, key::STORE_TYPE, kind)?;
    let Placed { value: mut store, place } = required(&section, key::STORE_URL, url)?;
    if !cfg!(feature = "redis") {
        return Err(kind.place.error(REDIS_NOT_BUILT));
    }
    if let Some(data_dir) = data_dir {
        return Err(data_dir.error("a node can have either data_dir or [store]: remove one of them"));
    }
    if tls.is_set() && store.server.tls != Some(true) {
        return Err(place.error("cafile and cert need a URL with rediss://"));
    }
    if !has_node_name {
        section.warn(
            &kind.place,
            "set node.name: the data is stored under it, so a different host name would mean an empty store",
        );
    }
    store.tls = tls;
    sentinel.apply(&mut section, &mut store.server);
    warn_of_skipped_name(&mut section, &place, &store.server_with_files());
    reader.close(section);
    store.server.password = password.map(|it| it.value).or(store.server.password);
    store.prefix = prefix.map_or(store.prefix, |it| it.value);
    store.timeout = timeout.map_or(store.timeout, |it| it.value);
    store.assume_fsync = assume_fsync.is_some_and(|it| it.value);
    Ok(Some(Placed { value: store, place }))
}

/// Refuses Raft mode, whose log is a directory.
pub(super) fn settle(
    store: Placed<StoreSettings>,
    cluster: Option<&flockmq_cluster::Settings>,
) -> Result<StoreSettings, ConfigError> {
    if cluster.is_some_and(|cluster| matches!(cluster.consistency, Consistency::Raft)) {
        return Err(store.place.error("Raft mode keeps its log on a disk: use data_dir instead of [store]"));
    }
    Ok(store.value)
}
