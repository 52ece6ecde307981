//! The metrics that only this crate changes. Their names and units are part of the outside contract.

use flockmq_runtime::metrics::{Counter, Family, ReasonLabel};

flockmq_runtime::metrics! {
    /// The metrics of the HTTP server.
    pub struct HttpMetrics {
        http_logins_refused: Family<ReasonLabel, Counter> = "http_logins_refused",
            "HTTP requests that were refused for their credentials";
    }
}
