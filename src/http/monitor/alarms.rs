//! `GET /api/v1/alarms`: the alarms of all nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use flockmq_cluster::NodeId;
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::clock;
use serde::Serialize;
use utoipa::ToSchema;

use super::conditions::{Alarm, AlarmKey};
use super::reports::refresh;
use crate::changes::Refusal;
use crate::doctor::{Finding, Severity};
use crate::flock::Unreachable;
use crate::node_labels::NodeLabels;
use crate::openapi::{Routes, serve};
use crate::query::Query;
use crate::state::State;

/// Time that the answer waits for peers: longer than a query to a silent one takes to fail.
const PATIENCE: Duration = Duration::from_secs(4);

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, list);
}

/// The alarms of the cluster.
#[derive(Serialize, ToSchema)]
pub(super) struct AlarmList {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of that node.
    name: String,
    /// Its clock, in Unix milliseconds.
    now_ms: u64,
    /// The alarms: critical ones first, then the oldest.
    pub(super) alarms: Vec<Alarm>,
    /// The nodes whose own alarms are not known.
    pub(super) unreachable: Vec<Unreachable>,
}

/// List the alarms of all nodes.
#[utoipa::path(get, path = "/api/v1/alarms",
    responses((status = 200, description = "The alarms, each with a remedy.", body = AlarmList)))]
async fn list(Shared(state): Shared<State>, RawQuery(query): RawQuery) -> Result<Json<AlarmList>, Refusal> {
    Query::parse(query.as_deref().unwrap_or_default(), &[]).map_err(Refusal::wrong)?;
    let unreachable = refresh(&state, PATIENCE).await;
    Ok(Json(AlarmList::new(&state, unreachable)))
}

/// The alarms of all nodes, as findings of the doctor.
pub(crate) async fn as_findings(state: &State) -> Vec<Finding> {
    let labels = NodeLabels::new(state.cluster.as_deref());
    let finding = |alarm: Alarm| {
        let severity = if alarm.severity == "critical" { Severity::Critical } else { Severity::Warning };
        Finding::new("alarm", severity, alarm.text, &alarm.remedy)
            .at(&labels.of(alarm.node_id, &alarm.node))
            .about(&alarm.name)
    };
    AlarmList::new(state, refresh(state, PATIENCE).await).alarms.into_iter().map(finding).collect()
}

impl AlarmList {
    /// Merges the alarms of this node and of the peers that have answered. Several nodes can report the same one.
    pub(super) fn new(state: &State, unreachable: Vec<Unreachable>) -> Self {
        let mut merged: BTreeMap<AlarmKey, Alarm> = BTreeMap::new();
        let flock = state.monitor.flock.lock();
        let peers = flock.peers.iter().filter(|(id, _)| unreachable.iter().all(|it| it.id != **id));
        for alarm in flock.own.alarms.iter().chain(peers.flat_map(|(_, peer)| &peer.record.alarms)) {
            let add = |known: &mut Alarm| {
                known.since_ms = known.since_ms.min(alarm.since_ms);
                known.seen_by.extend(alarm.seen_by.iter().cloned());
            };
            merged.entry(alarm.key()).and_modify(add).or_insert_with(|| alarm.clone());
        }
        drop(flock);
        // Nodes declare a peer down at slightly different times.
        let is_superseded = |it: &Alarm| {
            it.name == "node_suspect"
                && merged.contains_key(&("node_down".to_owned(), it.node_id, String::new()))
        };
        let mut alarms: Vec<Alarm> = merged.values().filter(|it| !is_superseded(it)).cloned().collect();
        alarms.sort_cold_by_key(|alarm| (alarm.severity != "critical", alarm.since_ms));
        let (id, name) = (state.identity.id, state.identity.name.clone());
        Self { id, name, now_ms: clock::unix_ms(), alarms, unreachable }
    }
}
