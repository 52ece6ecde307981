//! The metrics that only this crate changes. Their names and units are part of the outside contract.

use flockmq_runtime::metrics::{Counter, Family, Gauge, ReasonLabel};

flockmq_runtime::metrics! {
    /// The metrics of the HTTP server.
    pub struct HttpMetrics {
        http_logins_refused: Family<ReasonLabel, Counter> = "http_logins_refused",
            "HTTP requests refused for their credentials: `missing`, `wrong`, or `locked_out` after too many \
             failures. Label: `reason`";
        alarm: Family<[(&'static str, String); 4], Gauge> = "alarm",
            "1 for each alarm that this node has raised, about itself or a peer. Labels: `name`, `severity`, \
             `node`, `subject`";
        alarms: Family<[(&'static str, &'static str); 1], Gauge> = "alarms",
            "The number of alarms that this node has raised. Label: `severity`";
    }
}
