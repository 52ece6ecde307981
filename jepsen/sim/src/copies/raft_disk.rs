//! The files of a Raft member. A write takes time, and a crash before its end leaves it undone or torn.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use async_trait::async_trait;
use flockmq_cluster::{RaftDisk, RaftFile};
use parking_lot::Mutex;
use tokio::time::sleep;

const SYNC_TIME: Duration = Duration::from_millis(2);

pub type Files = BTreeMap<RaftFile, Vec<u8>>;

#[derive(Default)]
pub struct SimulatedDisk(pub Mutex<Files>);

#[async_trait]
impl RaftDisk for SimulatedDisk {
    async fn read(&self, file: RaftFile) -> io::Result<Vec<u8>> {
        Ok(self.0.lock().get(&file).cloned().unwrap_or_default())
    }

    async fn replace(&self, file: RaftFile, bytes: Vec<u8>) -> io::Result<()> {
        sleep(SYNC_TIME).await;
        self.0.lock().insert(file, bytes);
        Ok(())
    }

    async fn append(&self, bytes: Vec<u8>) -> io::Result<()> {
        let (first, second) = bytes.split_at(bytes.len() / 2);
        self.0.lock().entry(RaftFile::Log).or_default().extend(first);
        sleep(SYNC_TIME).await;
        self.0.lock().entry(RaftFile::Log).or_default().extend(second);
        Ok(())
    }
}
