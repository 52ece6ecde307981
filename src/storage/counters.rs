//! The metrics that only this crate changes. Their names and units are part of the outside contract.

use flockmq_runtime::metrics::{Counter, Gauge};

flockmq_runtime::metrics! {
    /// The metrics of the data directory.
    pub struct StorageMetrics {
        storage_commits: Counter = "storage_commits", "Commits to the data directory";
        storage_writes: Counter = "storage_writes",
            "Keys that commits to the data directory wrote or removed";
        storage_errors: Counter = "storage_errors",
            "Commits to the data directory that the disk refused; each is tried again";
        storage_failing: Gauge = "storage_failing", "Whether the data directory cannot be written at present";
        storage_restored_commits: Counter = "storage_restored_commits",
            "Commits that Redis had lost, and that the node has written again";
        storage_missing_commits: Gauge = "storage_missing_commits",
            "Commits that Redis has lost, and that the node cannot write again";
        storage_waiting: Gauge = "storage_waiting", "Changes that are not in the data directory yet";
        storage_waiting_bytes: Gauge = "storage_waiting_bytes",
            "Memory of the changes that are not in the data directory yet, in bytes";
    }
}
