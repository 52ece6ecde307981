//! Fans a request out to its target nodes, so that one node can reply for the cluster.
//!
//! Each peer is addressed by its id and replies only for itself, so a request is never relayed twice, or served by the wrong node.

use std::future::Future;
use std::time::Instant;

use flockmq_api::{
    ApiError, ErrorCode, FanOut, Gathered, HttpRequest, Merge, Part, PeerFailure, PeerFailureCause, Targets,
    Unreachable,
};
use flockmq_cluster::{NodeId, NodeStatus};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::clock;
use futures_util::future::{join, join_all};

use super::context::Context;
use super::peers::{PeerResponse, read_reply, send_request, unreachable_peer};

/// The nodes that a request is about.
pub(crate) struct TargetNodes {
    /// Whether this node is among them.
    pub(crate) includes_self: bool,
    /// False with `scope=node`.
    pub(crate) is_cluster_wide: bool,
    peers: Vec<NodeStatus>,
    /// Nodes that are known to be unreachable, and are not asked.
    absent: Vec<Unreachable>,
    context: Context,
}

/// The outcome of a request at this node: `None` if it is not a target, and an error if it lacks the request's object.
type LocalOutcome<T> = Option<Result<Part<T>, ApiError>>;

impl TargetNodes {
    /// Selects this node for `scope=node`. Otherwise selects all nodes, or those whose id, short id or name is `node`.
    pub(crate) fn select(context: &Context, targets: &Targets) -> Result<Self, ApiError> {
        let own = &context.identity;
        let is_wanted = |id, name: &str| targets.node.as_ref().is_none_or(|node| is_name_of(node, id, name));
        let mut nodes = Self {
            includes_self: is_wanted(own.id, &own.name),
            is_cluster_wide: !targets.is_local,
            peers: Vec::new(),
            absent: Vec::new(),
            context: context.clone(),
        };
        if targets.is_local {
            let misdirected =
                || ApiError::new(ErrorCode::WrongNode, format!("this is {} ({})", own.name, own.id));
            return if nodes.includes_self { Ok(nodes) } else { Err(misdirected()) };
        }
        let mut has_left = false;
        for peer in context.peers().into_iter().filter(|peer| is_wanted(peer.id, &peer.name)) {
            match peer.state {
                // A node that has left has disconnected all its clients, so it has nothing to report.
                "left" => has_left = true,
                "down" => nodes.absent.push(Unreachable::new(&peer, peer.state)),
                _ if peer.http.is_empty() && !context.is_linked_to(peer.id) => {
                    nodes.absent.push(Unreachable::new(&peer, "its HTTP address is not known yet"));
                }
                _ => nodes.peers.push(peer),
            }
        }
        if !nodes.includes_self && nodes.peers.is_empty() && nodes.absent.is_empty() {
            let wanted = targets.node.as_deref().unwrap_or_default();
            let message = if has_left {
                format!("node {wanted:?} has left")
            } else {
                format!("there is no node {wanted:?}")
            };
            return Err(ApiError::new(ErrorCode::UnknownNode, message));
        }
        Ok(nodes)
    }

    /// Stops asking these nodes. Later requests list them as unreachable for the same reasons.
    pub(crate) fn leave_out(&mut self, unreachable: &[Unreachable]) {
        self.peers.retain(|peer| unreachable.iter().all(|node| node.id != peer.id));
        self.absent = unreachable.to_vec();
    }

    /// Stops asking any peer, because this node has all the data.
    pub(crate) fn leave_out_peers(&mut self) {
        self.peers.clear();
        self.absent.clear();
    }

    /// Runs a request at all target nodes at once, and merges their replies. `local` produces this node's.
    pub(crate) async fn run<O: Merge>(
        &self,
        request: &O,
        local: impl Future<Output = Result<O::Reply, ApiError>>,
    ) -> Result<O::Reply, ApiError> {
        request.merge(self.gather(request, local).await?)
    }

    /// Like [`Self::run`], for a change that must not reach the peers if this node refuses it.
    pub(crate) async fn run_here_first<O: Merge>(
        &self,
        request: &O,
        local: impl Future<Output = Result<O::Reply, ApiError>>,
    ) -> Result<O::Reply, ApiError> {
        let outcome = self.run_locally(local).await?;
        let mut gathered = self.ask_peers(request).await;
        gathered.add_local(outcome);
        request.merge(gathered)
    }

    /// Like [`Self::run`], without the merge.
    pub(crate) async fn gather<O: FanOut>(
        &self,
        request: &O,
        local: impl Future<Output = Result<O::Reply, ApiError>>,
    ) -> Result<Gathered<O::Reply>, ApiError> {
        let (outcome, mut gathered) = join(self.run_locally(local), self.ask_peers(request)).await;
        gathered.add_local(outcome?);
        Ok(gathered)
    }

    /// Awaits this node's reply if it is a target. Any error other than a missing object fails the whole request.
    pub(crate) async fn run_locally<T>(
        &self,
        local: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<LocalOutcome<T>, ApiError> {
        if !self.includes_self {
            return Ok(None);
        }
        let sent_ms = clock::unix_ms();
        match local.await {
            Ok(reply) => {
                let own = &self.context.identity;
                let (received_at, received_ms) = clock::both();
                Ok(Some(Ok(Part {
                    id: own.id,
                    name: own.name.clone(),
                    reply,
                    sent_ms,
                    received_ms,
                    received_at,
                })))
            }
            Err(error) if error.is_missing_object => Ok(Some(Err(error))),
            Err(error) => Err(error),
        }
    }

    /// Sends a request to the peers among the target nodes, all at once.
    pub(crate) async fn ask_peers<O: FanOut>(&self, request: &O) -> Gathered<O::Reply> {
        let own = &self.context.identity;
        let sent_ms = clock::unix_ms();
        let (responses, failures) = self.send_to_peers(request.to_http()).await;
        let mut gathered = Gathered {
            id: own.id,
            name: own.name.clone(),
            is_cluster_wide: self.is_cluster_wide,
            parts: Vec::new(),
            misses: Vec::new(),
            failures,
        };
        for (peer, response, received) in responses {
            match read_reply(request, peer, response, sent_ms, received) {
                Ok(part) => gathered.parts.push(part),
                Err(PeerFailure { cause: PeerFailureCause::Refused(error), .. })
                    if error.is_missing_object =>
                {
                    gathered.misses.push(*error);
                }
                Err(failure) => gathered.failures.push(failure),
            }
        }
        gathered
    }

    /// Returns the responses, each with the time of its arrival on both clocks, and the nodes that have sent none.
    async fn send_to_peers(
        &self,
        request: HttpRequest,
    ) -> (Vec<(&NodeStatus, PeerResponse, (Instant, u64))>, Vec<PeerFailure>) {
        let exchanges = self.peers.iter().map(|peer| {
            let request = request.for_node(peer.id);
            async move { (peer, send_request(&self.context, peer, &request).await, clock::both()) }
        });
        let absent = self.absent.iter().cloned();
        let mut failures: Vec<PeerFailure> =
            absent.map(|node| PeerFailure { node, cause: PeerFailureCause::Unreachable }).collect();
        let mut responses = Vec::new();
        for (peer, response, received) in join_all(exchanges).await {
            match response {
                Ok(response) => responses.push((peer, response, received)),
                Err(error) => failures.push(unreachable_peer(peer, &error.message)),
            }
        }
        failures.sort_cold_by(|a, b| a.node.name.cmp(&b.node.name));
        (responses, failures)
    }
}

/// Whether `text` is the node's id, short id or name.
pub(crate) fn is_name_of(text: &str, id: NodeId, name: &str) -> bool {
    text == name || text == id.to_string() || text == id.short()
}
