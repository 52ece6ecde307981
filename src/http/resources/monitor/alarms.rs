//! `GET /api/v1/alarms`: the alarms of all nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use flockmq_api::doctor::{Finding, Severity};
use flockmq_api::monitor::{Alarm, AlarmList, ListAlarms};
use flockmq_api::{ApiError, Unreachable};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::clock;

use super::conditions::{AlarmKey, alarm_key};
use super::reports::refresh_reports;
use crate::executor::context::Context;
use crate::resources::node_labels::NodeLabels;
use crate::state::State;

/// Time that the answer waits for peers: longer than a query to a silent one takes to fail.
const PEER_TIMEOUT: Duration = Duration::from_secs(4);

pub(super) async fn list_alarms(context: Context, _: ListAlarms) -> Result<AlarmList, ApiError> {
    let unreachable = refresh_reports(&context, PEER_TIMEOUT).await;
    Ok(merge_alarms(&context, unreachable))
}

/// The alarms of all nodes, as findings of the doctor.
pub(crate) async fn alarms_as_findings(context: &Context) -> Vec<Finding> {
    let labels = NodeLabels::new(context.cluster.as_deref());
    let finding = |alarm: Alarm| {
        let severity = if alarm.severity == "critical" { Severity::Critical } else { Severity::Warning };
        Finding::new("alarm", severity, alarm.text, &alarm.remedy)
            .at(&labels.of(alarm.node_id, &alarm.node))
            .about(&alarm.name)
    };
    let unreachable = refresh_reports(context, PEER_TIMEOUT).await;
    merge_alarms(context, unreachable).alarms.into_iter().map(finding).collect()
}

/// Merges the alarms of this node and of the peers that have answered. Several nodes can report the same one.
pub(super) fn merge_alarms(state: &State, unreachable: Vec<Unreachable>) -> AlarmList {
    let mut merged: BTreeMap<AlarmKey, Alarm> = BTreeMap::new();
    let flock = state.monitor.flock.lock();
    let peers = flock.peers.iter().filter(|(id, _)| unreachable.iter().all(|it| it.id != **id));
    for alarm in flock.own.alarms.iter().chain(peers.flat_map(|(_, peer)| &peer.record.alarms)) {
        let add = |known: &mut Alarm| {
            known.since_ms = known.since_ms.min(alarm.since_ms);
            known.seen_by.extend(alarm.seen_by.iter().cloned());
        };
        merged.entry(alarm_key(alarm)).and_modify(add).or_insert_with(|| alarm.clone());
    }
    drop(flock);
    // Nodes declare a peer down at slightly different times.
    let is_superseded = |it: &Alarm| {
        it.name == "node_suspect" && merged.contains_key(&("node_down".to_owned(), it.node_id, String::new()))
    };
    let mut alarms: Vec<Alarm> = merged.values().filter(|it| !is_superseded(it)).cloned().collect();
    alarms.sort_cold_by_key(|alarm| (alarm.severity != "critical", alarm.since_ms));
    let (id, name) = (state.identity.id, state.identity.name.clone());
    AlarmList { id, name, now_ms: clock::unix_ms(), alarms, unreachable }
}
