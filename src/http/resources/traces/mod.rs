//! `/api/v1/traces`: starts, lists and stops traces on all nodes. `reading` has their steps.

mod reading;

use std::time::Duration;

use flockmq_api::traces::{ListTraces, NewTrace, StartTrace, StopTrace, TraceInfo, TraceList, TraceReply};
use flockmq_api::{ApiError, Merge as _, Operation as _, PeerFailureCause, Targets};
use flockmq_cluster::{NodeId, NodeStatus};
use flockmq_runtime::net::clock;
use flockmq_runtime::trace::{Target, Trace};

use crate::executor::context::Context;
use crate::executor::peers::send_request;
use crate::executor::routes::Routes;
use crate::executor::targets::TargetNodes;
use crate::state::State;

const SECONDS_DEFAULT: u64 = 5 * 60;
const SECONDS_MAX: u64 = 24 * 60 * 60;
/// Interval at which the running traces are offered to nodes that have joined, restarted or come back.
const OFFER_PAUSE: Duration = Duration::from_millis(500);

pub(super) fn register(routes: &mut Routes) {
    routes.add(start);
    routes.add(list);
    routes.add(stop);
    routes.add(reading::read);
    routes.add_custom(reading::follow);
}

async fn start(context: Context, mut request: StartTrace) -> Result<TraceReply, ApiError> {
    // A peer that restarts after this look has another incarnation, and is offered the trace again.
    let peers = live_peers(&context);
    let nodes = TargetNodes::select(&context, &request.targets)?;
    let trace = &mut request.body;
    let target =
        Target::new(trace.client.as_deref(), trace.topic.as_deref()).map_err(ApiError::bad_request)?;
    let seconds = trace.seconds.unwrap_or(SECONDS_DEFAULT);
    if !(1..=SECONDS_MAX).contains(&seconds) {
        return Err(ApiError::bad_request("seconds: must be from 1 s to 24 h"));
    }
    let id = trace.id.as_deref().map_or_else(|| Ok(rand::random()), parse_id)?;
    trace.id = Some(format!("{id:016x}"));
    let local = async {
        let started = context
            .traces
            .tracer
            .start(id, target, Duration::from_secs(seconds))
            .map_err(ApiError::conflict)?;
        Ok(TraceReply { trace: describe_trace(&context, &started), unreachable: Vec::new() })
    };
    let outcome = nodes.run_locally(local).await?;
    let mut gathered = nodes.ask_peers(&request).await;
    if request.targets.are_all() {
        let refusals = gathered
            .failures
            .iter()
            .filter(|failure| !matches!(failure.cause, PeerFailureCause::Unreachable));
        let responders: Vec<NodeId> = refusals
            .map(|failure| failure.node.id)
            .chain(gathered.parts.iter().map(|part| part.id))
            .collect();
        let notified = peers.iter().filter(|peer| responders.contains(&peer.id));
        context.traces.notified.lock().insert(id, notified.map(|peer| (peer.id, peer.incarnation)).collect());
    }
    gathered.add_local(outcome);
    request.merge(gathered)
}

async fn list(context: Context, request: ListTraces) -> Result<TraceList, ApiError> {
    let local = async {
        let traces =
            context.traces.tracer.all().iter().map(|trace| describe_trace(&context, trace)).collect();
        Ok(TraceList { traces, unreachable: Vec::new() })
    };
    TargetNodes::select(&context, &request.targets)?.run(&request, local).await
}

async fn stop(context: Context, request: StopTrace) -> Result<TraceReply, ApiError> {
    let id = parse_id(&request.id)?;
    let local = async {
        let trace = context.traces.tracer.find(id).ok_or_else(|| ApiError::missing("such trace"))?;
        trace.stop();
        Ok(TraceReply { trace: describe_trace(&context, &trace), unreachable: Vec::new() })
    };
    TargetNodes::select(&context, &request.targets)?.run_here_first(&request, local).await
}

fn describe_trace(state: &State, trace: &Trace) -> TraceInfo {
    let progress = trace.progress(clock::now());
    let (client, topic) = match &trace.target {
        Target::Client(client) => (Some(client.to_string()), None),
        Target::Topic(topic) => (None, Some(topic.to_string())),
    };
    TraceInfo {
        id: format!("{:016x}", trace.id),
        client,
        topic,
        running: !progress.left.is_zero(),
        started_ms: state.traces.tracer.unix_us(trace.started) / 1_000,
        seconds: trace.length.as_secs(),
        seconds_left: progress.left.as_secs_f64().ceil() as u64,
        steps: progress.steps,
        overwritten: progress.overwritten,
        nodes: vec![state.identity.name.clone()],
    }
}

fn parse_id(text: &str) -> Result<u64, ApiError> {
    let id = u64::from_str_radix(text, 16).ok().filter(|id| format!("{id:016x}") == text);
    id.ok_or_else(|| {
        ApiError::bad_request("a trace id must have 16 hexadecimal digits: `flockmq trace --list` shows it")
    })
}

/// Passes the traces that began here on to the nodes that have missed their start, until this node stops.
pub(super) async fn offer_to_newcomers(context: Context) {
    let offers = async {
        loop {
            tokio::time::sleep(OFFER_PAUSE).await;
            let running = context.traces.tracer.running();
            context.traces.notified.lock().retain(|id, _| context.traces.tracer.find(*id).is_some());
            for trace in running.iter() {
                for peer in live_peers(&context) {
                    offer(&context, trace, &peer).await;
                }
            }
        }
    };
    context.tasks.stopping().run_until_cancelled(offers).await;
}

async fn offer(context: &Context, trace: &Trace, peer: &NodeStatus) {
    let incarnation = (peer.id, peer.incarnation);
    let is_new = context
        .traces
        .notified
        .lock()
        .get(&trace.id)
        .is_some_and(|notified| !notified.contains(&incarnation));
    let TraceInfo { id, client, topic, running, seconds_left, .. } = describe_trace(context, trace);
    if !is_new || !running {
        return;
    }
    let request = StartTrace {
        targets: Targets::default(),
        body: NewTrace { client, topic, seconds: Some(seconds_left), id: Some(id) },
    };
    let response = send_request(context, peer, &request.to_http().for_node(peer.id)).await;
    // A node that has just started responds with 503 for a moment.
    if response.is_ok_and(|response| !response.status.is_server_error()) {
        context.traces.notified.lock().entry(trace.id).or_default().insert(incarnation);
    }
}

fn live_peers(state: &State) -> Vec<NodeStatus> {
    state.peers().into_iter().filter(|peer| peer.state == "live").collect()
}
