//! The cluster's own files in the data directory.
//!
//! They are kept outside the store, because replicas are written once and rarely read. The store's merges would only wear the
//! disk.

use std::io;

use async_trait::async_trait;
use bytes::Bytes;

/// A flat directory of files. Every write is synced when it returns.
#[async_trait]
pub trait ClusterDisk: Send + Sync {
    /// Lists the names of the files, each with its size.
    async fn list(&self) -> io::Result<Vec<(String, u64)>>;

    /// Reads up to `len` bytes from `offset`. Returns fewer only at the end of the file, and none if it does not exist.
    async fn read(&self, name: &str, offset: u64, len: usize) -> io::Result<Vec<u8>>;

    /// Appends to a file, which is created if need be. Fails with [`io::ErrorKind::StorageFull`] well before the disk is
    /// full, so that the node's own data always has room.
    async fn append(&self, name: &str, pieces: Vec<Bytes>) -> io::Result<()>;

    /// Removes a file if it exists. A power failure may bring it back.
    async fn remove(&self, name: &str) -> io::Result<()>;
}
