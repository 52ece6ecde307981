//! The operator's guide documents every metric that a node exposes.

use std::collections::BTreeSet;

use crate::fixtures::terminal::repository_file;
use crate::support::flock::Flock;
use crate::support::http;
use crate::support::mqtt::{Client, Options, Version};

#[test]
fn every_metric_and_every_reason_of_a_drop_is_explained() {
    let flock = Flock::start(2);
    let client = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "counted"));
    client.disconnect();
    let page = http::get(flock.nodes[0].http(), "/metrics").expect("the page is there").body;
    let guide = repository_file("docs/reference/metrics.md") + &repository_file("docs/alarms.md");

    // The guide names counters as samples do, with `_total`. Metrics without any sample are not on the page
    // yet.
    let shown: BTreeSet<String> = page
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' '))
        .map(|(name, kind)| if kind == "counter" { format!("{name}_total") } else { name.to_owned() })
        .collect();
    assert!(!shown.is_empty(), "{page}");
    let unexplained: Vec<&String> =
        shown.iter().filter(|name| !guide.contains(&format!("| `{name}` |"))).collect();
    assert!(unexplained.is_empty(), "the guide does not explain {unexplained:?}");

    let drops = page.lines().filter_map(|line| line.strip_prefix("flockmq_messages_dropped_total{reason=\""));
    for reason in drops.filter_map(|rest| rest.split('"').next()) {
        assert!(guide.contains(&format!("`{reason}`")), "the guide does not explain the reason {reason}");
    }
}
