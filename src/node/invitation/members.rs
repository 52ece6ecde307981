//! The file `invited/members`: the addresses of the members that an invited node has met.
//!
//! Its seeds are only the members at the time of its invitation. These addresses let it find the later ones too. They
//! are no seeds, so readiness, alarms and the founding of a Raft group do not depend on them.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use flockmq_cluster::Cluster;
use flockmq_runtime::files::{FileMode, read_at_most, replace_file};
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::warn;
use tokio::time::sleep;

use super::Invited;

const FILE: &str = "members";
const FILE_BYTES_MAX: u64 = 64 << 10;
/// Most addresses that are kept. One that answers leads to all members.
const ADDRESSES_MAX: usize = 16;
/// Interval at which the file is compared with the membership.
const INTERVAL: Duration = Duration::from_millis(500);
/// First and longest pause between the attempts at an address.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// Greets the members of earlier runs and records those of this one, if the node was invited.
pub(crate) fn keep_members(data_dir: &Path, cluster: &Arc<Cluster>, tasks: &Tasks) {
    let Some(invited) = Invited::stored(data_dir) else { return };
    let path = invited.file().with_file_name(FILE);
    let recorded = recorded_members(data_dir);
    for address in &recorded {
        let (greeting, stopping) = (greet(address.clone(), Arc::clone(cluster)), tasks.stopping().clone());
        tasks.spawn("member-greeting", async move {
            stopping.run_until_cancelled(greeting).await;
        });
    }
    tasks.spawn("members", record(path, recorded, Arc::clone(cluster), tasks.clone()));
}

/// The addresses at which an invited node has last seen its peers. Without a readable file it still has its seeds.
pub(crate) fn recorded_members(data_dir: &Path) -> Vec<String> {
    let path = Invited::stored(data_dir).map(|invited| invited.file().with_file_name(FILE));
    let bytes = path.and_then(|path| read_at_most(&path, FILE_BYTES_MAX).ok().flatten()).unwrap_or_default();
    String::from_utf8_lossy(&bytes).split_whitespace().take(ADDRESSES_MAX).map(str::to_owned).collect()
}

/// Tries an address until this node has met the member there.
async fn greet(address: String, cluster: Arc<Cluster>) {
    let mut pause = PAUSE_MIN;
    while !live_peers(&cluster).contains(&address) && cluster.membership().join(&address).await.is_err() {
        sleep(pause).await;
        pause = PAUSE_MAX.min(2 * pause);
    }
}

/// Adds new members until the node stops. One that has left may return, so it stays as long as there is room.
async fn record(path: PathBuf, mut recorded: Vec<String>, cluster: Arc<Cluster>, tasks: Tasks) {
    let mut has_warned = false;
    while tasks.stopping().run_until_cancelled(sleep(INTERVAL)).await.is_some() {
        let live = live_peers(&cluster);
        if live.iter().take(ADDRESSES_MAX).all(|address| recorded.contains(address)) {
            continue;
        }
        let mut addresses = live.clone();
        addresses.extend(recorded.iter().filter(|&address| !live.contains(address)).cloned());
        addresses.truncate(ADDRESSES_MAX);
        let (path, text) = (path.clone(), addresses.join("\n") + "\n");
        let write = move || replace_file(&path, &[text.as_bytes()], FileMode::OwnerOnly);
        match tasks.compute("members", write).await {
            Some(Ok(())) => (recorded, has_warned) = (addresses, false),
            Some(Err(error)) if !has_warned => {
                has_warned = true;
                warn!(%error, "the addresses of the members cannot be written: the next start may not find them");
            }
            Some(Err(_)) | None => {}
        }
    }
}

fn live_peers(cluster: &Cluster) -> Vec<String> {
    let nodes = cluster.admin().status().nodes.into_iter();
    nodes.filter(|node| !node.is_self && node.state == "live").map(|node| node.address).collect()
}
