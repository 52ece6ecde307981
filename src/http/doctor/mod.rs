//! `GET /api/v1/doctor`: each node checks its machine and its ways to the others, and the node that is asked compares
//! clocks, versions and settings.

mod finding;
mod ports;

use std::time::Duration;

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::{HeaderMap, StatusCode};
use flockmq_cluster::{NodeId, QueryMethod};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::clock;
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

pub use self::finding::{Finding, Severity};
use super::changes::{Refusal, allow};
use super::flock::{Audience, NODE, SCOPE, Unreachable};
use super::node_labels::NodeLabels;
use super::nodes::Vitals;
use super::openapi::{Routes, Scope, serve};
use super::query::Query;
use super::state::State;
use super::{configuration, monitor};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// Differences between two clocks that are a warning, and that are critical.
const SKEW_WARNING_MS: u64 = 1_000;
const SKEW_CRITICAL_MS: u64 = 60_000;
const UPGRADE: &str = "Finish the upgrade: restart the older nodes with the new binary, one at a time.";

/// The checks that need the node's configuration.
pub trait Examiner: Send + Sync + 'static {
    /// Checks the limits, the disk and the files of this node. It blocks.
    fn examine(&self) -> Vec<Finding>;

    /// Tries the identity sources and the bridges. Only an operator may cause requests to the targets of bridges.
    fn probe(&self, is_operator: bool) -> BoxFuture<'_, Vec<Finding>>;

    /// Measures the use of the machine. It blocks.
    fn vitals(&self) -> Vitals;

    /// Compares the `nodes` of `GET /api/v1/config`.
    fn compare(&self, nodes: Vec<Value>) -> Vec<Finding>;
}

/// The outcome of all checks.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Diagnosis {
    /// Whether no finding is critical or a warning.
    pub healthy: bool,
    /// The nodes that have checked themselves.
    pub nodes: Vec<ExaminedNode>,
    /// The problems, the heaviest first.
    pub findings: Vec<Finding>,
    /// The checks that have passed.
    pub passed: Vec<Finding>,
}

/// A node that has checked itself.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ExaminedNode {
    /// The node's name.
    pub node: String,
    /// The node's id.
    pub node_id: NodeId,
    /// The version of its binary.
    pub version: String,
    /// Its clock before the checks, in Unix milliseconds.
    pub began_ms: u64,
    /// Its clock after the checks.
    pub ended_ms: u64,
}

impl Diagnosis {
    /// Sorts the outcomes into problems and checks that have passed.
    #[must_use]
    pub fn new(nodes: Vec<ExaminedNode>, mut outcomes: Vec<Finding>) -> Self {
        outcomes.sort_cold_by(|a, b| (a.severity, &a.check, &a.node).cmp(&(b.severity, &b.check, &b.node)));
        let healthy = outcomes.iter().all(|it| Severity::Warning < it.severity);
        let (passed, findings) = outcomes.into_iter().partition(|it| it.severity == Severity::Ok);
        Self { healthy, nodes, findings, passed }
    }
}

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, diagnose);
}

/// Check the limits, disks, certificates, ports, clocks, versions, settings, auth sources and bridges of all nodes.
#[utoipa::path(get, path = "/api/v1/doctor", params(Scope),
    responses((status = 200, description = "The findings, each with a remedy.", body = Diagnosis)))]
async fn diagnose(
    Shared(mut state): Shared<State>,
    headers: HeaderMap,
    RawQuery(query): RawQuery,
) -> Result<Json<Diagnosis>, Refusal> {
    state.changes.allowed = allow(&state, &headers).is_ok();
    let query = Query::parse(query.as_deref().unwrap_or_default(), &[NODE, SCOPE]).map_err(Refusal::wrong)?;
    let audience = Audience::of(&state, &query)?;
    let busy = |_| Refusal::new(StatusCode::SERVICE_UNAVAILABLE, "too many checks are running: try again");
    let _place = state.examinations.try_acquire().map_err(busy)?;
    let is_whole = audience.is_flock && query.get(NODE).is_none();
    let (own, (mut nodes, mut outcomes), of_flock) = tokio::join!(
        async { if audience.is_here { Some(examine_self(&state).await) } else { None } },
        examine_peers(&state, &audience),
        async { if is_whole { examine_flock(&state, &audience).await } else { Vec::new() } },
    );
    if let Some((node, findings)) = own {
        nodes.insert(0, node);
        outcomes.extend(findings);
    }
    outcomes.extend(of_flock);
    Ok(Json(Diagnosis::new(nodes, outcomes)))
}

async fn examine_self(state: &State) -> (ExaminedNode, Vec<Finding>) {
    let (began_ms, examiner, name) = (clock::unix_ms(), state.examiner.clone(), &state.identity.name);
    let probes = async {
        match &state.examiner {
            Some(examiner) => examiner.probe(state.changes.allowed).await,
            None => Vec::new(),
        }
    };
    let (of_machine, mut findings, of_probes) = tokio::join!(
        state.tasks.compute("doctor", move || examiner.map(|it| it.examine())),
        ports::examine(state.cluster.as_deref()),
        probes,
    );
    findings.extend(of_machine.flatten().into_iter().flatten().chain(of_probes));
    findings.extend(examine_minority_wait(state).or_else(|| examine_majority(state)));
    let (node_id, version) = (state.identity.id, VERSION.to_owned());
    let node = ExaminedNode { node: name.clone(), node_id, version, began_ms, ended_ms: clock::unix_ms() };
    let label = NodeLabels::new(state.cluster.as_deref()).of(node_id, name);
    (node, findings.into_iter().map(|it| it.at(&label)).collect())
}

async fn examine_peers(state: &State, audience: &Audience) -> (Vec<ExaminedNode>, Vec<Finding>) {
    let labels = NodeLabels::new(state.cluster.as_deref());
    let (own, asked_ms) = (labels.of(state.identity.id, &state.identity.name), clock::unix_ms());
    let (replies, mut unreachable) = audience.ask_timed(&QueryMethod::Get, "/api/v1/doctor").await;
    let (mut nodes, mut findings) = (Vec::new(), Vec::new());
    for (reply, at) in replies {
        let label = labels.of(reply.id, &reply.name);
        match Diagnosis::deserialize(&reply.value) {
            Ok(theirs) => {
                let answered_ms = monitor::unix_ms_of(at, clock::both());
                for node in theirs.nodes {
                    findings.push(compare_clocks(&own, &node, asked_ms, answered_ms).at(&label));
                    findings.push(compare_versions(&own, &node.version).at(&label));
                    nodes.push(node);
                }
                findings.extend(theirs.findings.into_iter().chain(theirs.passed));
            }
            Err(_) if reply.status == StatusCode::NOT_FOUND => {
                findings.push(compare_versions(&own, "an earlier release without these checks").at(&label));
            }
            Err(_) => unreachable.push(Unreachable::refused(&reply)),
        }
    }
    for Unreachable { id, name, reason, .. } in unreachable {
        let text = format!("The node did not run its checks: {reason}.");
        let remedy = "Run `flockmq doctor --config FILE` on its machine.";
        findings.push(Finding::new("node", Severity::Critical, text, remedy).at(&labels.of(id, &name)));
    }
    (nodes, findings)
}

async fn examine_flock(state: &State, audience: &Audience) -> Vec<Finding> {
    let ((mut nodes, _), mut findings) =
        tokio::join!(configuration::gather(state, audience), monitor::as_findings(state));
    let labels = NodeLabels::new(state.cluster.as_deref());
    for node in &mut nodes {
        if let Ok(id) = NodeId::deserialize(&node["node_id"]) {
            let label = labels.of(id, node["node"].as_str().unwrap_or_default());
            node["node"] = Value::String(label);
        }
    }
    // Certificates have a check of their own.
    findings.retain(|it| it.subject != "certificate");
    findings.extend(state.examiner.as_ref().map(|it| it.compare(nodes)).unwrap_or_default());
    findings.extend(examine_zones(state));
    findings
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
