//! The metrics, the alert rules and the Grafana dashboard, checked with `promtool`. `tests/system/alerts.py` makes each
//! alert's fault.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use flockmq::metrics::{CertificateLabels, ReasonLabel, ServerLabel};
use flockmq_broker::BrokerMetrics;
use flockmq_cluster::ClusterMetrics;
use flockmq_http::HttpMetrics;
use regex::Regex;
use serde_json::{Value, json};

use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Node;

fn file(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(name)
}

fn read(name: &str) -> String {
    std::fs::read_to_string(file(name)).expect("the file is in the repository")
}

const RULES: &str = "config/prometheus/alerts.yml";
const DASHBOARD: &str = "config/grafana/flockmq.json";

/// The one complaint that stays, because users' dashboards and rules have this name.
const KNOWN_COMPLAINT: &str =
    r#"flockmq_tls_certificate_days_left use base unit "seconds" instead of "days""#;

/// Runs a `promtool check`, which must have no other complaint.
#[track_caller]
fn check(command: &mut Command) {
    let output = command.output().expect("promtool starts: run scripts/setup-tests first");
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said);
    assert!(output.status.success() || said.trim() == KNOWN_COMPLAINT, "{command:?}: {said}");
}

fn check_rules(rules: &Path) {
    check(Command::new("promtool").args(["check", "rules"]).arg(rules));
}

/// The metrics in the Prometheus text format, the only one that promtool reads.
fn plain_metrics(node: &Node) -> String {
    let mut stream = TcpStream::connect(node.http()).expect("the node listens");
    stream.write_all(b"GET /metrics HTTP/1.0\r\nAccept: text/plain\r\n\r\n").expect("the node reads");
    let mut answer = String::new();
    stream.read_to_string(&mut answer).expect("the node answers");
    answer.split_once("\r\n\r\n").expect("an answer has a body").1.to_owned()
}

/// The metrics with a sample in each family that a node shows only after a fault, or with TLS.
fn metrics_after_faults() -> String {
    let metrics = flockmq::node::all_metrics();
    let (cluster, broker) = (ClusterMetrics::new(&metrics), BrokerMetrics::new(&metrics));
    for family in [
        &cluster.cluster_repairs,
        &metrics.connections_refused,
        &cluster.directory_fallbacks,
        &broker.filters_refused,
        &cluster.held_will_fates,
        &HttpMetrics::new(&metrics).http_logins_refused,
        &broker.protocol_errors,
        &cluster.takeovers_failed,
        &metrics.throttled,
    ] {
        family.get_or_create(&ReasonLabel { reason: "any" }).inc();
    }
    let (server, file) = ("tls".to_owned(), "cert.pem".to_owned());
    metrics.tls.files_broken.get_or_create(&ServerLabel { server: server.clone() }).set(1);
    metrics.tls.days_left.get_or_create(&CertificateLabels { server, file }).set(3.5);
    for gauge in [&broker.bridge_dead_letters, &broker.bridge_queued_messages] {
        gauge.get_or_create(&[("bridge", "hook".to_owned())]).set(1);
    }
    let alarm = ["name", "severity", "node", "subject"].map(|label| (label, "any".to_owned()));
    HttpMetrics::new(&metrics).alarm.get_or_create(&alarm).set(1);
    let source = vec![("source", "http".to_owned())];
    flockmq_identity::IdentityMetrics::new(&metrics).auth_source_up.get_or_create(&source).set(0);
    metrics.encode_plain().expect("the metrics can be written")
}

/// The queries of the dashboard's panels, with values in place of Grafana's variables.
fn queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&read(DASHBOARD)).expect("the dashboard is JSON");
    let panels = dashboard["panels"].as_array().expect("the dashboard has panels");
    let targets = panels.iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    let queries = targets.map(|target| target["expr"].as_str().expect("a target has a query"));
    queries.map(|query| query.replace("$__rate_interval", "1m").replace("$__range", "1h")).collect()
}

#[test]
fn the_metrics_are_valid_and_include_all_that_the_rules_and_the_dashboard_name() {
    let flock = Flock::start(2);
    let mut client = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "c").persistent());
    client.subscribe("t", 1);
    client.publish("t", b"x", 1);
    let pages = [plain_metrics(&flock.nodes[0]), metrics_after_faults()];
    let saved = flock.directory().join("metrics.txt");
    for page in &pages {
        std::fs::write(&saved, page).expect("the directory is writable");
        let input = std::fs::File::open(&saved).expect("the page is saved");
        check(Command::new("promtool").args(["check", "metrics"]).stdin(input));
    }

    let page = pages.concat();
    let name = Regex::new(r"flockmq_[a-z0-9_]+").expect("a valid pattern");
    let known: BTreeSet<&str> = name.find_iter(&page).map(|found| found.as_str()).collect();
    for source in [RULES, DASHBOARD] {
        let text = read(source);
        let named: BTreeSet<&str> = name.find_iter(&text).map(|found| found.as_str()).collect();
        assert!(10 < named.len(), "{source} names only {named:?}");
        assert_eq!(named.difference(&known).collect::<Vec<_>>(), [&""; 0], "unknown metrics in {source}");
    }
}

#[test]
fn each_alert_is_valid_has_a_sentence_and_a_remedy_and_is_documented() {
    check_rules(&file(RULES));
    let (rules, page, faults) = (read(RULES), read("docs/alarms.md"), read("tests/system/alerts.py"));
    let alerts: Vec<&str> = rules.split("- alert: ").skip(1).collect();
    assert!(10 < alerts.len());
    for alert in alerts {
        let name = alert.lines().next().expect("an alert has a name");
        for part in ["severity: ", "summary: ", "remedy: "] {
            assert!(alert.contains(part), "{name} lacks {part}");
        }
        assert!(page.contains(&format!("`{name}`")), "docs/alarms.md lacks {name}");
        assert!(faults.contains(&format!("\"{name}\"")), "tests/system/alerts.py makes no fault for {name}");
    }
}

#[test]
fn each_query_of_the_dashboard_is_valid() {
    let rule = |(number, query)| json!({ "record": format!("panel:{number}"), "expr": query });
    let rules: Vec<Value> = queries().into_iter().enumerate().map(rule).collect();
    assert!(10 < rules.len());
    let directory = tempfile::tempdir().expect("a temporary directory");
    let saved = directory.path().join("queries.yml");
    let groups = json!({ "groups": [{ "name": "panels", "rules": rules }] });
    std::fs::write(&saved, groups.to_string()).expect("the directory is writable");
    check_rules(&saved);
}
