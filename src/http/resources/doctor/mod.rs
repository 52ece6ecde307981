//! `GET /api/v1/doctor`: each node checks its machine and its ways to the others, and the node that is asked compares
//! clocks, versions and settings.

mod ports;

use std::time::Duration;

use flockmq_api::doctor::{Diagnose, Diagnosis, ExaminedNode, Finding, Severity};
use flockmq_api::{ApiError, ErrorCode, PeerFailure, PeerFailureCause};
use flockmq_runtime::net::clock;

use super::config::gather_configuration;
use super::monitor::alarms::alarms_as_findings;
use super::node_labels::NodeLabels;
use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::executor::targets::TargetNodes;
use crate::state::State;

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Differences between two clocks that are a warning, and that are critical.
const SKEW_WARNING_MS: u64 = 1_000;
const SKEW_CRITICAL_MS: u64 = 60_000;
const UPGRADE: &str = "Finish the upgrade: restart the older nodes with the new binary, one at a time.";

pub(super) fn register(routes: &mut Routes) {
    routes.add(diagnose);
}

async fn diagnose(context: Context, request: Diagnose) -> Result<Diagnosis, ApiError> {
    let targets = TargetNodes::select(&context, &request.targets)?;
    let busy = |_| ApiError::new(ErrorCode::Busy, "too many checks are running: try again");
    let _permit = context.examinations.try_acquire().map_err(busy)?;
    let (own, (mut nodes, mut findings), of_cluster) = tokio::join!(
        async { if targets.includes_self { Some(examine_self(&context).await) } else { None } },
        examine_peers(&context, &targets),
        async {
            if request.targets.are_all() { examine_cluster(&context, &targets).await } else { Ok(Vec::new()) }
        },
    );
    if let Some((node, own_findings)) = own {
        nodes.insert(0, node);
        findings.extend(own_findings);
    }
    findings.extend(of_cluster?);
    Ok(Diagnosis::new(nodes, findings))
}

async fn examine_self(context: &Context) -> (ExaminedNode, Vec<Finding>) {
    let (began_ms, examiner, name) = (clock::unix_ms(), context.examiner.clone(), &context.identity.name);
    let probes = async {
        match &context.examiner {
            Some(examiner) => examiner.probe(context.is_operator()).await,
            None => Vec::new(),
        }
    };
    let (of_machine, mut findings, of_probes) = tokio::join!(
        context.tasks.compute("doctor", move || examiner.map(|it| it.examine())),
        ports::examine(context.cluster.as_deref()),
        probes,
    );
    findings.extend(of_machine.flatten().into_iter().flatten().chain(of_probes));
    findings.extend(examine_minority_wait(context).or_else(|| examine_majority(context)));
    let (node_id, version) = (context.identity.id, VERSION.to_owned());
    let node = ExaminedNode { node: name.clone(), node_id, version, began_ms, ended_ms: clock::unix_ms() };
    let label = NodeLabels::new(context.cluster.as_deref()).of(node_id, name);
    (node, findings.into_iter().map(|it| it.at(&label)).collect())
}

async fn examine_peers(state: &State, targets: &TargetNodes) -> (Vec<ExaminedNode>, Vec<Finding>) {
    let labels = NodeLabels::new(state.cluster.as_deref());
    let own = labels.of(state.identity.id, &state.identity.name);
    let gathered = targets.ask_peers(&Diagnose::default()).await;
    let mut nodes = Vec::new();
    let mut findings = Vec::new();
    for part in gathered.parts {
        let label = labels.of(part.id, &part.name);
        for node in part.reply.nodes {
            findings.push(compare_clocks(&own, &node, part.sent_ms, part.received_ms).at(&label));
            findings.push(compare_versions(&own, &node.version).at(&label));
            nodes.push(node);
        }
        findings.extend(part.reply.findings.into_iter().chain(part.reply.passed));
    }
    for PeerFailure { node, cause } in gathered.failures {
        let finding = match cause {
            PeerFailureCause::TooOld => compare_versions(&own, "an earlier release without these checks"),
            PeerFailureCause::Unreachable | PeerFailureCause::Refused(_) => {
                let text = format!("The node did not run its checks: {}.", node.reason);
                Finding::new(
                    "node",
                    Severity::Critical,
                    text,
                    "Run `flockmq doctor --config FILE` on its machine.",
                )
            }
        };
        findings.push(finding.at(&labels.of(node.id, &node.name)));
    }
    (nodes, findings)
}

async fn examine_cluster(context: &Context, targets: &TargetNodes) -> Result<Vec<Finding>, ApiError> {
    let (configuration, mut findings) =
        tokio::join!(gather_configuration(context, targets), alarms_as_findings(context));
    let labels = NodeLabels::new(context.cluster.as_deref());
    let mut nodes = Vec::new();
    for mut node in configuration?.nodes {
        if let Ok(id) = node.text("node_id").parse() {
            let label = labels.of(id, node.text("node"));
            node.set("node", label);
        }
        nodes.push(node.into_json());
    }
    // Certificates have a check of their own.
    findings.retain(|finding| finding.subject != "certificate");
    findings.extend(context.examiner.as_ref().map(|examiner| examiner.compare(nodes)).unwrap_or_default());
    findings.extend(examine_zones(context));
    Ok(findings)
}

/// Reports only the difference that the time on the network cannot explain.
fn compare_clocks(own: &str, peer: &ExaminedNode, asked_ms: u64, answered_ms: u64) -> Finding {
    let (ahead, behind) = (peer.ended_ms.saturating_sub(answered_ms), asked_ms.saturating_sub(peer.began_ms));
    let (skew_ms, side) = if behind < ahead { (ahead, "ahead of") } else { (behind, "behind") };
    if skew_ms < SKEW_WARNING_MS {
        return Finding::passed("clock", format!("The clock agrees with that of {own}."));
    }
    let severity = if skew_ms < SKEW_CRITICAL_MS { Severity::Warning } else { Severity::Critical };
    let skew = humantime::format_duration(Duration::from_secs(skew_ms.saturating_add(500) / 1_000));
    let text = format!("The clock is {skew} {side} that of {own}, so the two disagree about expiry times.");
    Finding::new("clock", severity, text, "Synchronize both machines with NTP: `timedatectl set-ntp true`.")
}

fn examine_minority_wait(state: &State) -> Option<Finding> {
    let older = state.cluster.as_ref()?.standby().members_without_minority_wait();
    (!older.is_empty()).then(|| {
        let text = format!(
            "`cluster.minority_wait` has no effect, because these members do not support it: {}.",
            older.join(", ")
        );
        Finding::new("version", Severity::Warning, text, UPGRADE)
    })
}

fn examine_majority(state: &State) -> Option<Finding> {
    let majority = state.cluster.as_ref()?.standby().majority().filter(|it| !it.survives_loss)?;
    let text = format!(
        "If this node fails, the others have no majority and stop serving: {} of {} members are reachable.",
        majority.reachable, majority.members
    );
    let remedy = "Keep at least three nodes running, and remove lost ones with `flockmq cluster forget`.";
    Some(Finding::new("majority", Severity::Warning, text, remedy))
}

fn examine_zones(state: &State) -> Option<Finding> {
    let cluster = state.cluster.as_ref()?;
    if let Some(zone) = cluster.membership().voters().ineffective_tie_zone() {
        let text = format!("cluster.tie_zone is {zone:?}, but that zone would not win a tie.");
        let remedy = "Set it to the node.zone of a running node. Give all nodes the same value, and cluster.minority_wait.";
        return Some(Finding::new("majority", Severity::Warning, text, remedy));
    }
    let zone = cluster.standby().decisive_zone()?;
    let text =
        format!("If the zone {zone:?} fails, the nodes in other zones have no majority and stop serving.");
    let remedy = "Spread the nodes over at least three zones, with fewer than half of them in each. With two equal zones, \
         cluster.tie_zone chooses the one that survives.";
    Some(Finding::new("majority", Severity::Warning, text, remedy))
}

fn compare_versions(own: &str, version: &str) -> Finding {
    if version == VERSION {
        return Finding::passed("version", format!("The node runs {version}, as {own} does."));
    }
    let text = format!("The node runs {version}, and {own} runs {VERSION}.");
    Finding::new("version", Severity::Warning, text, UPGRADE)
}
