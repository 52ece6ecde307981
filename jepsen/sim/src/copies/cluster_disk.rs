//! The files of a node's replicas. A write takes time, and a power failure before its end leaves it undone or torn.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use flockmq_cluster::ClusterDisk;
use parking_lot::Mutex;
use tokio::time::sleep;

/// Longer than a commit of the store, so that an acknowledgement which ignores this disk can come first.
const SYNC_TIME: Duration = Duration::from_millis(25);

#[derive(Default)]
pub struct SimulatedClusterDisk {
    files: Mutex<BTreeMap<String, File>>,
}

#[derive(Default)]
struct File {
    synced: Vec<u8>,
    unsynced: Vec<u8>,
}

impl SimulatedClusterDisk {
    /// Changes one byte of each file, at this percentage of its length.
    pub fn damage(&self, percent: usize) {
        for file in self.files.lock().values_mut() {
            let offset = file.synced.len() * percent / 100;
            if let Some(byte) = file.synced.get_mut(offset) {
                *byte ^= 0x10;
            }
        }
    }

    /// Loses the writes that are in progress. If they are torn, their first half stays.
    pub fn lose_power(&self, is_torn: bool) {
        for file in self.files.lock().values_mut() {
            let unsynced = std::mem::take(&mut file.unsynced);
            if is_torn {
                file.synced.extend(&unsynced[..unsynced.len() / 2]);
            }
        }
    }
}

#[async_trait]
impl ClusterDisk for SimulatedClusterDisk {
    async fn list(&self) -> io::Result<Vec<(String, u64)>> {
        Ok(self.files.lock().iter().map(|(name, file)| (name.clone(), file.synced.len() as u64)).collect())
    }

    async fn read(&self, name: &str, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let files = self.files.lock();
        let rest = files.get(name).and_then(|file| file.synced.get(offset as usize..)).unwrap_or_default();
        Ok(rest[..len.min(rest.len())].to_vec())
    }

    async fn append(&self, name: &str, pieces: Vec<Bytes>) -> io::Result<()> {
        self.files.lock().entry(name.to_owned()).or_default().unsynced = pieces.concat();
        sleep(SYNC_TIME).await;
        if let Some(File { synced, unsynced }) = self.files.lock().get_mut(name) {
            synced.append(unsynced);
        }
        Ok(())
    }

    async fn remove(&self, name: &str) -> io::Result<()> {
        self.files.lock().remove(name);
        Ok(())
    }
}
