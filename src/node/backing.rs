//! The place where a node keeps its identity, its store and the users of its API: a data directory, or `[store]`.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use flockmq_cluster::{Cluster, RaftDirectory, Renewal};
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::net::clock;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::{error, info, warn};
use flockmq_storage::{
    self as storage, DataDir, DataDirError, Disk, EngineError, Incarnation, Recovered, RemoteStore, Reserve,
    Store, Writer,
};

use super::access_log::AccessLog;
use super::cluster_directory::{self, ClusterDirectory};
use super::moment;
#[cfg(feature = "redis")]
pub(super) use super::redis::open as open_remote;
use super::start_notes::LOG_TARGET;
use crate::config::{Config, ConfigError};

/// Time that a starting node waits for a locked data directory, and its polling interval.
const IN_USE_MAX: Duration = Duration::from_secs(5);
const IN_USE_PAUSE: Duration = Duration::from_millis(50);
/// Interval between liveness timestamps in a data directory.
const ALIVE_PAUSE: Duration = Duration::from_secs(60);
/// Interval between heartbeats to a remote store.
const HEARTBEAT_PAUSE: Duration = Duration::from_secs(1);

/// The backing store of a node. It keeps other processes out until it is dropped.
pub(super) enum Backing {
    Directory { path: PathBuf, lock: DataDir },
    Remote(Arc<dyn RemoteStore>),
}

/// The reason for opening a remote store.
#[derive(Clone, Copy)]
pub(super) enum Purpose {
    Own,
    Inspect,
}

impl Backing {
    /// Takes the configured place; `None` for a node that keeps everything in memory.
    pub(super) async fn open(config: &Config, tasks: &Tasks) -> Result<Option<Self>, EngineError> {
        if let Some(path) = config.data_dir.clone() {
            let lock = take_data_dir(&path).await.map_err(in_words)?;
            return Ok(Some(Self::Directory { path, lock }));
        }
        let Some(settings) = config.store.clone() else { return Ok(None) };
        let config = config.clone();
        let opened = tasks.compute("store", move || open_remote(&config, &settings, Purpose::Own)).await;
        let store = opened.ok_or_else(|| in_words("the store cannot be opened"))??;
        if let Some(damage) = &store.header().damage {
            return Err(EngineError(format!("{store} is damaged: {damage}")));
        }
        info!(target: LOG_TARGET, %store, is_new = store.header().identity.is_none(), "the store is open");
        tasks.spawn_essential("store-heartbeat", send_heartbeats(Arc::downgrade(&store), tasks.clone()));
        Ok(Some(Self::Remote(store)))
    }

    /// Gives a problem the key and the line that name the place.
    pub(super) fn error(config: &Config, problem: impl Display) -> ConfigError {
        config.places.error(if config.store.is_some() { "store.url" } else { "data_dir" }, problem)
    }

    /// Begins and stores a new incarnation. Also returns the incarnation that last wrote the store, or 0.
    pub(super) fn next_incarnation(
        &self,
        renewal: Option<Renewal>,
    ) -> Result<(Incarnation, u64), EngineError> {
        let (random, unix_ms) = (rand::random(), clock::unix_ms());
        let last = match self {
            Self::Directory { lock, .. } => lock.identity().map_err(in_words)?,
            Self::Remote(store) => store.header().identity,
        };
        let next = match renewal {
            None => Incarnation::after(last, random, unix_ms),
            Some(Renewal::LaterLife { above }) => {
                Incarnation::after(last, random, unix_ms.max(above.saturating_add(1)))
            }
            Some(Renewal::OtherNode { is_copy }) => {
                if is_copy && let Some(aside) = self.set_store_aside(unix_ms)? {
                    warn!(target: LOG_TARGET, %aside, "the original node has all the data of this clone: the copy \
                         was moved aside and can be deleted");
                }
                Incarnation::of_other_node(last, random, unix_ms)
            }
        };
        match self {
            Self::Directory { lock, .. } => lock.set_identity(next).map_err(in_words)?,
            Self::Remote(store) => store.set_identity(next)?,
        }
        Ok((next, last.map_or(0, |last| last.incarnation)))
    }

    fn set_store_aside(&self, unix_ms: u64) -> Result<Option<String>, EngineError> {
        match self {
            Self::Directory { lock, .. } => {
                Ok(lock.set_store_aside(unix_ms).map_err(in_words)?.map(|it| it.display().to_string()))
            }
            Self::Remote(store) => store.set_aside(unix_ms).map(Some),
        }
    }

    /// The last liveness timestamp of the previous incarnation, in Unix milliseconds; 0 if unknown.
    pub(super) fn alive_at(&self) -> u64 {
        match self {
            Self::Directory { lock, .. } => lock.alive_at(),
            Self::Remote(store) => store.header().alive_at,
        }
    }

    pub(super) fn open_access(&self) -> Result<(AccessLog, Vec<u8>), EngineError> {
        match self {
            Self::Directory { path, .. } => AccessLog::in_directory(path),
            Self::Remote(store) => AccessLog::in_remote(store),
        }
    }

    /// Gives a member of a cluster its files. A remote store has no replica files or Raft log, and its heartbeats are its timestamps.
    pub(super) fn attach(&self, cluster: &Cluster, disk_reserve: Option<u64>, tasks: &Tasks) {
        let Self::Directory { path, .. } = self else { return };
        cluster.set_disk(Arc::new(ClusterDirectory::new(path, disk_reserve, tasks.clone())));
        tasks.spawn("alive", note_alive(path.clone(), tasks.clone()));
        match cluster.raft() {
            Some(raft) => raft.set_disk(Arc::new(RaftDirectory::new(path, tasks.clone()))),
            None => remove_raft_log(path),
        }
    }

    /// Creates the folder of the replicas, also on a node that is nobody's standby. If the store is lost, the folder shows the
    /// next start that its standbys may have files.
    pub(super) fn prepare_replicas(&self, cluster: &Cluster) {
        if let Self::Directory { path, .. } = self
            && 1 < cluster.copies()
            && cluster.stores_replicas()
            && let Err(error) = cluster_directory::create(path)
        {
            warn!(target: LOG_TARGET, %error, "cannot create the folder of the replicas");
        }
    }

    pub(super) fn open_store(
        &self,
        settings: storage::Settings,
        metrics: Arc<Metrics>,
    ) -> Result<(Arc<Store>, Writer, Recovered), EngineError> {
        match self {
            Self::Directory { path, .. } => {
                let disk = open_disk(path, settings.disk_reserve)?;
                Store::open(Box::new(disk), settings, moment, metrics)
                    .map_err(|error| storage::unreadable(path, &error))
            }
            Self::Remote(store) => Store::open(store.engine(), settings, moment, metrics).map_err(|error| {
                EngineError(format!(
                    "the store cannot be read: {error}. `flockmq store check` shows what is damaged"
                ))
            }),
        }
    }
}

#[cfg(not(feature = "redis"))]
pub(super) fn open_remote(
    _: &Config,
    _: &crate::config::StoreSettings,
    _: Purpose,
) -> Result<Arc<dyn RemoteStore>, EngineError> {
    Err(in_words(crate::config::store::REDIS_NOT_BUILT))
}

/// Keeps other processes out of a remote store. Ends, and so stops the node, once another one has taken it.
async fn send_heartbeats(store: Weak<dyn RemoteStore>, tasks: Tasks) {
    loop {
        tokio::select! {
            () = tokio::time::sleep(HEARTBEAT_PAUSE) => {}
            () = tasks.stopping().cancelled() => return,
        }
        // The store is gone after a start that has failed.
        let Some(store) = store.upgrade() else { return tasks.stop() };
        // Outages are reported by the commits that they hold up.
        if let Some(Ok(false)) =
            tasks.compute("store-heartbeat", move || store.heartbeat(clock::unix_ms())).await
        {
            error!(target: LOG_TARGET, "this process is fenced: another process with its node.name has taken the store");
            return;
        }
    }
}

fn in_words(error: impl Display) -> EngineError {
    EngineError(error.to_string())
}

/// Removes the Raft log of a node in gossip mode, which would be out of date at a later switch back.
fn remove_raft_log(data_dir: &Path) {
    match RaftDirectory::remove(data_dir) {
        Ok(true) => info!(target: LOG_TARGET, "the Raft log is removed: this node runs in gossip mode"),
        Ok(false) => {}
        Err(error) => {
            warn!(target: LOG_TARGET, %error, "cannot remove the directory raft from the data directory")
        }
    }
}

/// Opens the store with disk space reserved for deletions, or without a reserve if the disk cannot be
/// measured.
fn open_disk(data_dir: &Path, reserve: Option<u64>) -> Result<Disk, EngineError> {
    match Reserve::open(data_dir, reserve) {
        Ok(reserve) => Disk::open_with(data_dir, reserve),
        Err(error) => {
            warn!(target: LOG_TARGET, %error, "cannot reserve disk space for deletions");
            Disk::open(data_dir)
        }
    }
}

/// Opens the data directory, waiting briefly for its lock, so that an immediate restart works while the
/// previous process is still exiting.
async fn take_data_dir(path: &Path) -> Result<DataDir, DataDirError> {
    let until = clock::now() + IN_USE_MAX;
    loop {
        match DataDir::open(path) {
            Err(DataDirError::InUse(_)) if clock::now() < until => tokio::time::sleep(IN_USE_PAUSE).await,
            outcome => return outcome,
        }
    }
}

/// Periodically writes the liveness timestamp, by which a restored older copy of the data directory is
/// recognized.
async fn note_alive(data_dir: PathBuf, tasks: Tasks) {
    let is_stopping = || tasks.stopping().is_cancelled();
    while !is_stopping() {
        let path = data_dir.clone();
        // Disk failures are reported elsewhere.
        let _ = tasks.compute("alive", move || storage::note_alive(&path, clock::unix_ms())).await;
        tokio::select! {
            () = tokio::time::sleep(ALIVE_PAUSE) => {}
            () = tasks.stopping().cancelled() => {}
        }
    }
}
