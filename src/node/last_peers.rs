//! The file `peers`: the nodes that ran when this one last did, and may have newer sessions and routes. With
//! `cluster.join_required`, a start after a stop of the whole flock waits for them.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use flockmq_cluster::{Cluster, NodeId};
use flockmq_runtime::files::{FileMode, read_at_most, replace_file};
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::warn;
use tokio::time::sleep;

const FILE: &str = "peers";
const BYTES_MAX: u64 = 1 << 20;
/// Interval at which the file is compared with the membership.
const INTERVAL: Duration = Duration::from_millis(200);

/// Reads the file. A missing or damaged one only shortens the wait.
pub(super) fn read(data_dir: &Path) -> BTreeSet<NodeId> {
    let bytes = read_at_most(&data_dir.join(FILE), BYTES_MAX).ok().flatten().unwrap_or_default();
    String::from_utf8_lossy(&bytes).lines().filter_map(|line| line.parse().ok()).collect()
}

/// Keeps the file up to date until the node stops.
pub(super) async fn record(data_dir: PathBuf, cluster: Arc<Cluster>, tasks: Tasks) {
    let (mut recorded, mut has_warned) = (read(&data_dir), false);
    while tasks.stopping().run_until_cancelled(sleep(INTERVAL)).await.is_some() {
        let mut peers = cluster.membership().running_peers();
        // A starting node has not met its peers yet, and a stopping one takes nothing over from those that leave.
        if !cluster.is_ready() {
            peers.extend(&recorded);
        }
        if peers == recorded {
            continue;
        }
        let (path, text) =
            (data_dir.join(FILE), peers.iter().map(|id| id.to_string() + "\n").collect::<String>());
        match tasks.compute("peers", move || replace_file(&path, &[text.as_bytes()], FileMode::Umask)).await {
            Some(Ok(())) => (recorded, has_warned) = (peers, false),
            Some(Err(error)) if !has_warned => {
                has_warned = true;
                warn!(%error, "the list of peers cannot be written: the next start may not wait for them");
            }
            Some(Err(_)) | None => {}
        }
    }
}
