//! The interfaces of `storage`, in terms of requests to store.lua.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use flockmq_runtime::net::clock;
use flockmq_storage::{
    Batch, Condition, Engine, EngineError, Incarnation, RemoteHeader, RemoteStore, RollbackCounters,
};
use parking_lot::Mutex;

use super::client::{Change, Client, LEASE, Meta};
use super::connection::RedisError;
use super::settings::Settings;

/// The version of the keys in Redis. The entries have a version of their own.
const LAYOUT: &str = "1";
/// Time that opening waits for Redis and for the end of a lease, and its polling interval.
const OPEN_WAIT_MAX: Duration = LEASE.saturating_add(Duration::from_secs(1));
const OPEN_PAUSE: Duration = Duration::from_millis(100);
/// Most entries that one request reads.
const PAGE_LEN: usize = 1_024;
const INTERRUPTED: &str = "an import was interrupted: run `flockmq store import` again";

type Values = Vec<Option<Vec<u8>>>;

/// One node's store in Redis. Its clones share one connection.
#[derive(Clone)]
pub struct RedisStore {
    client: Arc<Mutex<Client>>,
    place: String,
    header: RemoteHeader,
}

impl RedisStore {
    /// Opens or creates the store, as its only owner.
    ///
    /// # Errors
    /// Redis cannot be reached or is unfit, or the store is in use or damaged.
    pub fn open(settings: Settings) -> Result<Self, EngineError> {
        Self::open_as(settings, false)
    }

    /// Opens a store for reading, without changing it. Reads fail once a node takes it.
    ///
    /// # Errors
    /// Redis cannot be reached, or the store is in use.
    pub fn inspect(settings: Settings) -> Result<Self, EngineError> {
        Self::open_as(settings, true)
    }

    fn open_as(settings: Settings, is_reader: bool) -> Result<Self, EngineError> {
        let (place, until) = (settings.to_string(), clock::now() + OPEN_WAIT_MAX);
        let mut client = Client::new(settings, is_reader);
        loop {
            let is_last_try = until <= clock::now();
            let opened = client.open().and_then(|(meta, damage)| {
                let header = header(&meta, damage)?;
                if !is_reader {
                    client.take_over(LAYOUT)?;
                }
                Ok(header)
            });
            match opened {
                Ok(header) => return Ok(Self { client: Arc::new(Mutex::new(client)), place, header }),
                Err(RedisError::Fenced | RedisError::Unavailable(_)) if !is_last_try => {
                    std::thread::sleep(OPEN_PAUSE)
                }
                Err(error) => return Err(EngineError(format!("{place}: {error}"))),
            }
        }
    }

    fn with<T>(&self, act: impl FnOnce(&mut Client) -> Result<T, RedisError>) -> Result<T, EngineError> {
        act(&mut self.client.lock()).map_err(|error| EngineError(format!("{self}: {error}")))
    }

    /// Reads the first keys between two bounds of ZRANGEBYLEX, and the values of as many as fit one answer.
    fn page(&self, from: &[u8], to: &[u8]) -> Result<(Vec<Vec<u8>>, Values), EngineError> {
        self.with(|client| client.read("scan", |command| _ = command.arg(from).arg(to).arg(PAGE_LEN)))
    }
}

fn header(meta: &Meta, damage: Option<String>) -> Result<RemoteHeader, RedisError> {
    if let Some(layout) = meta.get("layout").filter(|it| *it != LAYOUT) {
        return Err(RedisError::Refused(format!(
            "the keys have layout {layout:?}, and this release knows {LAYOUT}"
        )));
    }
    let number = |field: &str| meta.get(field).and_then(|it| it.parse::<u64>().ok());
    let node = meta.get("node").and_then(|it| u128::from_str_radix(it, 16).ok());
    let identity =
        node.zip(number("incarnation")).map(|(node, incarnation)| Incarnation { node, incarnation });
    let malformed = (identity.is_none() && meta.contains_key("node")).then_some("its identity is malformed");
    let interrupted = (number("importing") == Some(1)).then_some(INTERRUPTED);
    Ok(RemoteHeader {
        identity,
        alive_at: number("alive").unwrap_or_default(),
        last_commit: number("commit").unwrap_or_default(),
        damage: damage.or(interrupted.or(malformed).map(str::to_owned)),
    })
}

/// The bound of ZRANGEBYLEX that follows all keys with this prefix.
fn end_of(prefix: &[u8]) -> Vec<u8> {
    match prefix.iter().rposition(|byte| *byte != u8::MAX) {
        Some(last) => [&b"("[..], &prefix[..last], &[prefix[last] + 1]].concat(),
        None => b"+".to_vec(),
    }
}

impl Engine for RedisStore {
    fn scan(&mut self, prefix: &[u8], show: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), EngineError> {
        let (mut from, to) = ([&b"["[..], prefix].concat(), end_of(prefix));
        loop {
            let (keys, values) = self.page(&from, &to)?;
            for (key, value) in keys.iter().zip(&values) {
                // Only a damaged store that is inspected has keys without values.
                if let Some(value) = value {
                    show(key, value);
                }
            }
            let has_more = keys.len() == PAGE_LEN || values.len() < keys.len();
            let Some(last) = keys.iter().take(values.len()).next_back().filter(|_| has_more) else {
                return Ok(());
            };
            from = [&b"("[..], last].concat();
        }
    }

    fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        Ok(self.get_all(&[key.to_vec()])?.pop().flatten())
    }

    fn get_all(&mut self, keys: &[Vec<u8>]) -> Result<Values, EngineError> {
        let mut found = Values::with_capacity(keys.len());
        while found.len() < keys.len() {
            let wanted = &keys[found.len()..keys.len().min(found.len() + PAGE_LEN)];
            found
                .extend(self.with(|client| client.read::<Values>("get", |command| _ = command.arg(wanted)))?);
        }
        Ok(found)
    }

    /// Redis syncs as its configuration says, which is checked for each new connection.
    fn commit(&mut self, batch: &Batch, _sync: bool) -> Result<(), EngineError> {
        let changes =
            batch.iter().map(|(key, value)| value.map_or(Change::Delete(key), |it| Change::Put(key, it)));
        self.with(|client| client.commit(changes))
    }

    fn tend(&mut self) -> Condition {
        Condition { shortage: self.client.lock().shortage(), is_busy: false }
    }

    fn has_transient_read_errors(&self) -> bool {
        true
    }

    fn count_rollbacks(&mut self, counters: RollbackCounters) {
        self.client.lock().rollbacks = counters;
    }
}

impl RemoteStore for RedisStore {
    fn header(&self) -> &RemoteHeader {
        &self.header
    }

    fn engine(&self) -> Box<dyn Engine> {
        Box::new(self.clone())
    }

    fn set_identity(&self, identity: Incarnation) -> Result<(), EngineError> {
        let (node, incarnation) = (format!("{:032x}", identity.node), identity.incarnation.to_string());
        self.with(|client| {
            client.commit([Change::Meta("node", &node), Change::Meta("incarnation", &incarnation)])
        })
    }

    fn access(&self) -> Result<Vec<u8>, EngineError> {
        self.with(|client| client.read("access", |_| {}))
    }

    fn write_access(&self, offset: usize, bytes: &[u8]) -> Result<(), EngineError> {
        self.with(|client| client.commit([Change::Access(&offset.to_string(), bytes)]))
    }

    fn set_aside(&self, unix_ms: u64) -> Result<String, EngineError> {
        self.with(|client| {
            let key = client.settings.key(&format!("copy-{unix_ms}"));
            client.commit([Change::SetAside(&key)])?;
            Ok(key)
        })
    }

    fn heartbeat(&self, unix_ms: u64) -> Result<bool, EngineError> {
        self.with(|client| match client.heartbeat(unix_ms) {
            Err(RedisError::Fenced) => Ok(false),
            outcome => outcome.map(|()| true),
        })
    }

    fn begin_import(&self) -> Result<(), EngineError> {
        if self.header.damage.as_deref() != Some(INTERRUPTED) && !self.page(b"-", b"+")?.0.is_empty() {
            return Err(EngineError(format!(
                "{self} already exists: delete its keys, or choose another store.prefix"
            )));
        }
        self.with(|client| client.commit([Change::Clear, Change::Meta("importing", "1")]))
    }

    fn end_import(&self, is_complete: bool) -> Result<(), EngineError> {
        let clear = (!is_complete).then_some(Change::Clear);
        self.with(|client| client.commit(clear.into_iter().chain([Change::Meta("importing", "0")])))
    }
}

impl fmt::Display for RedisStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.place)
    }
}
