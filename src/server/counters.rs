//! The metrics that only this crate changes. Their names and units are part of the outside contract.

use flockmq_runtime::metrics::Counter;

flockmq_runtime::metrics! {
    /// The metrics of listeners.
    pub struct ServerMetrics {
        connections_delayed: Counter = "connections_delayed",
            "Network connections delayed because too many arrived at once";
        connects_held: Counter = "connects_held", "CONNECTs that have waited for the end of a transient fault";
    }
}
