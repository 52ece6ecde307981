//! The metrics that only this crate changes. Their names and units are part of the outside contract.

use flockmq_runtime::metrics::{Counter, Gauge};

flockmq_runtime::metrics! {
    /// The metrics of the data directory.
    pub struct StorageMetrics {
        storage_commits: Counter = "storage_commits", "Commits to the data directory";
        storage_writes: Counter = "storage_writes", "Keys written or removed";
        storage_errors: Counter = "storage_errors", "Failed commits, which are retried, and failed reads";
        storage_failing: Gauge = "storage_failing", "1 while the disk is failing or nearly full";
        storage_damaged: Gauge = "storage_damaged", "1 while the scrub finds damage that replicas cannot repair now";
        storage_repairs: Counter = "storage_repairs", "Damaged stores that the node has replaced after a failover";
        storage_restored_commits: Counter = "storage_restored_commits",
            "Commits that Redis had lost, and that the node has rewritten";
        storage_missing_commits: Gauge = "storage_missing_commits",
            "Commits that Redis has lost and the node cannot restore; `/health/live` fails while it is above 0";
        storage_waiting: Gauge = "storage_waiting", "Uncommitted changes";
        storage_waiting_bytes: Gauge = "storage_waiting_bytes", "Memory used by uncommitted changes";
    }
}
