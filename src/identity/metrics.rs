//! The metrics of the sources.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

type Labels = Vec<(&'static str, String)>;

flockmq_runtime::metrics! {
    /// The metrics of all sources of a node.
    pub struct IdentityMetrics {
        auth_requests: Family<Labels, Counter> = "auth_requests",
            "Requests to an auth source. The result is `allow`, `deny`, `ignore`, `rules` for a fetched list, \
             `error` or `busy`. Labels: `source`, `result`";
        auth_cache_hits: Family<Labels, Counter> = "auth_cache_hits",
            "Logins and rule lists that were served from the cache. Label: `source`";
        auth_skipped_rules: Family<Labels, Counter> = "auth_skipped_rules",
            "Invalid allow rules that were skipped, counted each time they are read. Label: `source`";
        auth_source_up: Family<Labels, Gauge> = "auth_source_up",
            "0 while the auth source is down, after five failures in a row. Label: `source`";
    }
}

/// The label `result` of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) enum RequestResult {
    Allow,
    Deny,
    Ignore,
    /// A list of rules was fetched.
    Rules,
    Error,
    Busy,
}

/// The metrics of one source.
#[derive(Debug)]
pub(crate) struct SourceMetrics {
    requests: [Counter; 6],
    pub(crate) cache_hits: Counter,
    pub(crate) skipped_rules: Counter,
    pub(crate) up: Gauge,
}

impl SourceMetrics {
    pub(crate) fn new(all: &IdentityMetrics, name: &str) -> Self {
        let source = || ("source", name.to_owned());
        let requests = ["allow", "deny", "ignore", "rules", "error", "busy"].map(|result| {
            all.auth_requests.get_or_create_owned(&vec![source(), ("result", result.to_owned())])
        });
        let up = all.auth_source_up.get_or_create_owned(&vec![source()]);
        up.set(1);
        let [cache_hits, skipped_rules] =
            [&all.auth_cache_hits, &all.auth_skipped_rules].map(|it| it.get_or_create_owned(&vec![source()]));
        Self { requests, cache_hits, skipped_rules, up }
    }

    pub(crate) fn requests(&self, result: RequestResult) -> &Counter {
        &self.requests[result as usize]
    }
}
