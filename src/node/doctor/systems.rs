//! Tries the other systems that a node depends on: its identity sources, and the servers of its bridges.

use std::time::Duration;

use flockmq_api::doctor::{Finding, Severity};
use flockmq_bridges::probe::ServerCheck;
use flockmq_bridges::{BridgeMetrics, Bridges};
use flockmq_identity::{Chain, IdentityMetrics, SourceProbe};
use flockmq_runtime::metrics::Metrics;

use crate::config::Config;
use crate::node::{bridges, identity_sources};

/// Time limit of all probes. The node that collects the findings waits a second longer.
const PROBE_MAX: Duration = Duration::from_secs(2);

pub(super) async fn probe(chain: &Chain, bridges: &Bridges, is_operator: bool) -> Vec<Finding> {
    let (sources, servers) = tokio::join!(chain.probe(PROBE_MAX), bridges.check(PROBE_MAX, is_operator));
    sources.into_iter().map(of_source).chain(servers.into_iter().map(of_server)).collect()
}

/// Probes in place of a node that does not run. The check of its configuration reports what cannot be opened.
pub(super) async fn probe_without_node(config: &Config) -> Vec<Finding> {
    let metrics = Metrics::new();
    let open = |sources| Chain::default().successor(sources, &IdentityMetrics::new(&metrics));
    let chain = identity_sources::open(config).map(open).unwrap_or_default();
    let all = Bridges::new(config.node_name.clone(), BridgeMetrics::new(&metrics));
    all.replace(bridges::open(config).unwrap_or_default());
    probe(&chain, &all, true).await
}

/// One note for each bridge that publishes dead letters.
pub(super) fn dead_letters(config: &Config) -> impl Iterator<Item = Finding> {
    config.bridges.iter().filter_map(|bridge| {
        let text = format!("The ACL of the dead letters' topic applies: {}.", bridge.dead_letter_warning()?);
        let remedy = "Allow that topic only to users who may read everything that the bridge carries.";
        Some(Finding::new("dead_letter", Severity::Note, text, remedy).about(&bridge.settings.name))
    })
}

fn of_source(SourceProbe { name, has_answered, error }: SourceProbe) -> Finding {
    let problem = |severity, text| {
        let remedy =
            "Bring it back, or correct its `[[auth.source]]` and reload. `flockmq auth try` tests it.";
        Finding::new("source", severity, text, remedy)
    };
    let finding = match error {
        None => Finding::passed("source", format!("The auth source {name} responds.")),
        Some(error) if has_answered => problem(
            Severity::Note,
            format!("The auth source {name} has no usable response for an unknown user: {error}."),
        ),
        Some(error) => problem(Severity::Critical, format!("The auth source {name} is failing: {error}.")),
    };
    finding.about(&name)
}

fn of_server(ServerCheck { bridge, server, is_whole, error }: ServerCheck) -> Finding {
    let server = server.as_deref().unwrap_or("its file");
    let finding = match error {
        None if is_whole => Finding::passed("bridge", format!("The bridge {bridge} can use {server}.")),
        None => {
            Finding::passed("bridge", format!("The bridge {bridge} reaches {server}; no login was tried."))
        }
        Some(error) => {
            let remedy = format!("Run `flockmq bridges test {bridge} --config FILE` on that machine.");
            let text = format!("The bridge {bridge} cannot use {server}: {error}.");
            Finding::new("bridge", Severity::Warning, text, &remedy)
        }
    };
    finding.about(&bridge)
}
