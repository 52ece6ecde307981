//! Replaces a damaged store with the replicas of the standbys.
//!
//! The node fetches nothing. It stops as if it were killed, so that its sessions fail over. Its next start waits for that
//! failover, moves the store aside, and joins as a new, empty node. The ID changes because the peers draw conclusions from what
//! a known node lacks, for example that its retained messages were deleted.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use flockmq_cluster::{Cluster, NodeId, RaftDirectory};
use flockmq_runtime::files::{FileMode, read_at_most, replace_file};
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::{error, warn};
use flockmq_storage::{Coverage, DataDir, StorageMetrics, Store};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;
use tokio::time::sleep;

use super::start_notes::LOG_TARGET;

const NOTE_FILE: &str = "damage.json";
/// Holds a [`Repaired`] until the former IDs are forgotten.
const REPAIRED_FILE: &str = "repaired.json";
const NOTE_BYTES_MAX: u64 = 1 << 20;
/// The scrub reads this much, and then pauses.
const SCRUB_BYTES: usize = 256 << 10;
const SCRUB_PAUSE: Duration = Duration::from_millis(250);
/// The longest time before the first pass, so that a machine which is switched off every night gets one too.
const FIRST_SCRUB_MAX: Duration = Duration::from_hours(1);
/// The pause before damage is read again, because the standbys may be able to take over by then.
const DAMAGE_PAUSE: Duration = Duration::from_secs(10);

/// Whether a note could not be written. The next start does not know of the damage then, and would resign again at once.
static HAS_LOST_NOTE: AtomicBool = AtomicBool::new(false);

/// The knowledge of a damaged store that a start needs, and cannot read from the store itself.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct DamageNote {
    /// The incarnation that has last written the store. Each failed start begins another.
    incarnation: u64,
    /// The batch from which a replica has everything; `None` if the damage was found at a start.
    covered_from: Option<u64>,
    /// Without that batch, the last time at which the incarnation is known to have run, in Unix milliseconds. It has outlived
    /// any earlier failover.
    alive_at: u64,
    /// The addresses of the peers, for a node without seeds.
    peers: Vec<String>,
}

/// The outcome of a repair, for the starts that follow it.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Repaired {
    /// The former IDs of this node that are not forgotten yet, each with its last incarnation.
    predecessors: Vec<(NodeId, u64)>,
    peers: Vec<String>,
}

impl DamageNote {
    /// The note for a store that does not open.
    pub(super) fn at_start(incarnation: u64, alive_at: u64) -> Self {
        Self { incarnation, covered_from: None, alive_at, peers: Vec::new() }
    }

    /// The note for a stopped node that has left its store to the standbys; `None` if they no longer have everything.
    pub(super) fn at_stop(store: &Store, cluster: &Cluster) -> Option<Self> {
        let Coverage { life, from } = store.coverage().filter(|_| store.is_abandoned())?;
        let peers = cluster.admin().status().nodes.into_iter().filter(|node| !node.is_self);
        Some(Self {
            incarnation: life,
            covered_from: Some(from?),
            alive_at: 0,
            peers: peers.map(|node| node.address).collect(),
        })
    }

    /// An unreadable note counts as none, so the store is opened as usual.
    pub(super) fn read(data_dir: &Path) -> Option<Self> {
        read_json(&data_dir.join(NOTE_FILE))
    }

    pub(super) fn write(&self, data_dir: &Path) {
        if let Err(error) = write_json(&data_dir.join(NOTE_FILE), self) {
            HAS_LOST_NOTE.store(true, Ordering::Relaxed);
            warn!(target: LOG_TARGET, %error, "cannot record the damage of the store for the next start");
        }
    }

    pub(super) fn remove(data_dir: &Path) {
        if let Err(error) = fs::remove_file(data_dir.join(NOTE_FILE)) {
            warn!(target: LOG_TARGET, %error, "cannot remove {NOTE_FILE} from the data directory");
        }
    }

    /// Whether this incarnation has found the damage while it ran. Its store may well open. The note of an earlier one must not
    /// count, because a node that ignored the note may have written the store since.
    pub(super) fn is_from_stop_of(&self, incarnation: u64) -> bool {
        self.covered_from.is_some() && self.incarnation == incarnation
    }

    /// Waits for a complete failover, and then moves the store aside. Returns `None` if the store has stayed.
    pub(super) async fn repair(
        &self,
        data_dir: &Path,
        lock: &DataDir,
        cluster: &Cluster,
    ) -> Option<Repaired> {
        cluster.start_gossip();
        add_seeds(cluster, &self.peers).await;
        // The failover of an incomplete replica is recorded with batch 0.
        let batch = self.covered_from.unwrap_or(1);
        let Some(peers) = cluster.standby().await_own_failover(self.incarnation, batch, self.alive_at).await
        else {
            warn!(
                target: LOG_TARGET,
                "the store is damaged, and no standby has taken over all of its data: it is not replaced. If other nodes \
                 are down, start them first, and then this one again"
            );
            return None;
        };
        let aside = lock.set_damaged_store_aside();
        let aside = aside
            .inspect_err(|error| error!(target: LOG_TARGET, %error, "cannot replace the damaged store"))
            .ok()?;
        Self::remove(data_dir);
        if let Err(error) = RaftDirectory::move_to(data_dir, &aside) {
            warn!(target: LOG_TARGET, %error, "cannot move the Raft log of the former node ID aside");
        }
        warn!(
            target: LOG_TARGET,
            aside = %aside.display(),
            "the store was damaged, and its sessions have failed over: it is moved aside, and this node starts empty with a \
             new ID. Check the disk"
        );
        let identity = cluster.identity();
        let mut repaired = Repaired { peers, ..Repaired::read(data_dir).unwrap_or_default() };
        repaired.predecessors.push((identity.id, identity.incarnation));
        if let Err(error) = write_json(&data_dir.join(REPAIRED_FILE), &repaired) {
            warn!(target: LOG_TARGET, %error, "cannot record the former node ID for later starts");
        }
        Some(repaired)
    }
}

impl Repaired {
    /// The repair of an earlier run that has stopped before the former ID was forgotten.
    pub(super) fn read(data_dir: &Path) -> Option<Self> {
        read_json(&data_dir.join(REPAIRED_FILE))
    }

    /// Finds the peers again, counts the repair, and has the former IDs forgotten.
    pub(super) async fn rejoin(
        mut self,
        data_dir: &Path,
        cluster: &Arc<Cluster>,
        metrics: &Metrics,
        tasks: &Tasks,
    ) {
        StorageMetrics::new(metrics).storage_repairs.inc();
        add_seeds(cluster, &self.peers).await;
        // A node that has crashed right after its repair still has its ID.
        self.predecessors.retain(|(id, _)| *id != cluster.identity().id);
        let cluster = Arc::clone(cluster);
        let path = data_dir.join(REPAIRED_FILE);
        let forget = async move {
            cluster.membership().forget_predecessors(&self.predecessors).await;
            if let Err(error) = fs::remove_file(path) {
                warn!(target: LOG_TARGET, %error, "cannot remove {REPAIRED_FILE} from the data directory");
            }
        };
        let stopping = tasks.stopping().clone();
        tasks.spawn("repair", async move { _ = stopping.run_until_cancelled(forget).await });
    }
}

fn read_json<T: DeserializeOwned>(path: &Path) -> Option<T> {
    if !path.exists() {
        return None;
    }
    // Opening a pipe would block the start.
    if path.is_file()
        && let Ok(Some(bytes)) = read_at_most(path, NOTE_BYTES_MAX)
        && let Ok(value) = serde_json::from_slice(&bytes)
    {
        return Some(value);
    }
    warn!(target: LOG_TARGET, file = %path.display(), "this file cannot be read, and is ignored: remove it");
    None
}

fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    replace_file(path, &[&serde_json::to_vec(value)?], FileMode::Umask)
}

async fn add_seeds(cluster: &Cluster, addresses: &[String]) {
    for address in addresses.iter().filter(|address| !address.is_empty()) {
        cluster.add_seed(address).await;
    }
}

/// Has the node stop for a repair when it cannot read a part of its store.
pub(super) fn watch(store: &Store, cluster: &Arc<Cluster>) {
    if HAS_LOST_NOTE.load(Ordering::Relaxed) {
        return;
    }
    // Weak, because the cluster holds the store by way of the broker.
    let cluster = Arc::downgrade(cluster);
    store.set_damage_handler(move |error| {
        let has_resigned = cluster.upgrade().is_some_and(|cluster| cluster.standby().resign());
        if has_resigned {
            error!(target: LOG_TARGET, %error, "a part of the store cannot be read: the standbys take over");
        }
        has_resigned
    });
}

/// Starts the task that reads the whole store at this interval.
pub(super) fn start_scrub(store: Arc<Store>, interval: Duration, tasks: &Tasks) {
    let scrub = async move {
        sleep(interval.min(FIRST_SCRUB_MAX)).await;
        while scrub_once(&store).await.is_some() {
            sleep(interval).await;
        }
    };
    let stopping = tasks.stopping().clone();
    tasks.spawn("scrub", async move { _ = stopping.run_until_cancelled(scrub).await });
}

/// Stays at damage until it is repaired or its entries are deleted. Returns `None` if the store is closed.
async fn scrub_once(store: &Store) -> Option<()> {
    let mut from = Vec::new();
    loop {
        let (sender, receiver) = oneshot::channel();
        store.scrub(from.clone(), SCRUB_BYTES, move |outcome| _ = sender.send(outcome));
        let outcome = receiver.await.ok()?;
        let was_damaged = store.metrics().storage_damaged.set(i64::from(outcome.is_err())) != 0;
        match outcome {
            Ok(None) => return Some(()),
            Ok(Some(next)) => {
                from = next;
                sleep(SCRUB_PAUSE).await;
            }
            Err(error) => {
                if !was_damaged {
                    error!(target: LOG_TARGET, %error, "a part of the store cannot be read, and no standby can take over now");
                }
                sleep(DAMAGE_PAUSE).await;
            }
        }
    }
}
