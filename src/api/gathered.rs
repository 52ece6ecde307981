//! The replies of several nodes to one request. Every node that has not answered is listed with the reason, so a merged
//! reply has no silent gaps.

use std::time::Instant;

use flockmq_cluster::{NodeId, NodeStatus};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::ask::StatusCode;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;

use crate::error::{ApiError, ErrorCode, Trouble};
use crate::operation::Operation;
use crate::raw::Raw;
use crate::released;

/// An operation that a node passes on to its peers. Each peer then replies only for itself.
pub trait FanOut: Operation<Reply: DeserializeOwned> {
    /// Completes the sentence "it runs an earlier release, which cannot …" for a peer that lacks the route. `None` if every
    /// release has the route.
    const ABILITY: Option<&'static str>;

    /// Replaces a peer's error with a more useful reason, where it can only mean that the peer's release is too old.
    fn explain(&self, _error: &ApiError) -> Option<String> {
        None
    }

    /// Reads a peer's response.
    ///
    /// # Errors
    /// The cause, and the reason to show, if the response is not this operation's reply.
    fn read_response(
        &self,
        status: StatusCode,
        body: Value,
    ) -> Result<Self::Reply, (PeerFailureCause, String)> {
        if status.is_success() {
            let unknown =
                |_| (PeerFailureCause::Unreachable, "it does not look like a FlockMQ node".to_owned());
            return serde_json::from_value(body).map_err(unknown);
        }
        let error = ApiError::from_response(status, &body);
        let explanation = self.explain(&error);
        Err(classify(error, Self::ABILITY, explanation))
    }
}

fn classify(
    error: ApiError,
    ability: Option<&str>,
    explanation: Option<String>,
) -> (PeerFailureCause, String) {
    if !released::lacks_route(&error) {
        let reason = explanation.unwrap_or_else(|| error.message.clone());
        return (PeerFailureCause::Refused(Box::new(error)), reason);
    }
    let too_old = ability.map(|ability| format!("it runs an earlier release, which cannot {ability}"));
    (PeerFailureCause::TooOld, explanation.or(too_old).unwrap_or(error.message))
}

/// An operation whose reply for the cluster follows from the replies of its nodes.
pub trait Merge: FanOut {
    /// Combines the replies of the nodes.
    ///
    /// # Errors
    /// No node that has answered has the object of the request.
    fn merge(&self, gathered: Gathered<Self::Reply>) -> Result<Self::Reply, ApiError>;
}

/// The outcome of one request at each of its target nodes.
pub struct Gathered<T> {
    /// The id of the node that has sent the request.
    pub id: NodeId,
    /// The name of that node.
    pub name: String,
    /// False with `scope=node`, when the reply may itself become a part of a peer's merge.
    pub is_cluster_wide: bool,
    /// The replies, with that of the sending node first.
    pub parts: Vec<Part<T>>,
    /// The errors of the nodes that do not have the object of the request.
    pub misses: Vec<ApiError>,
    /// The other nodes.
    pub failures: Vec<PeerFailure>,
}

/// One node's reply.
pub struct Part<T> {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// Its reply.
    pub reply: T,
    /// The time at which the request was sent, in Unix milliseconds on the sender's clock.
    pub sent_ms: u64,
    /// The time at which the reply arrived, on the same clock.
    pub received_ms: u64,
    /// The same time on the monotonic clock.
    pub received_at: Instant,
}

impl<T> Part<T> {
    /// The milliseconds to add to the times in the reply, given the node's clock as the reply states it. A difference that the
    /// duration of the request can explain counts as none.
    #[must_use]
    pub fn clock_behind_ms(&self, their_now_ms: u64) -> i64 {
        let nearest = their_now_ms.min(self.received_ms).max(self.sent_ms);
        (nearest as i64).saturating_sub(i64::try_from(their_now_ms).unwrap_or(i64::MAX))
    }
}

/// A peer that has not replied.
#[derive(Clone, Debug)]
pub struct PeerFailure {
    /// The node and the reason, as a reply lists them.
    pub node: Unreachable,
    /// The kind of failure.
    pub cause: PeerFailureCause,
}

/// The ways in which a peer can fail to reply.
#[derive(Clone, Debug)]
pub enum PeerFailureCause {
    /// No usable response has arrived.
    Unreachable,
    /// Its release lacks the route.
    TooOld,
    /// It has responded with this error.
    Refused(Box<ApiError>),
}

impl PeerFailure {
    /// The peer's error, if it has responded with this status.
    #[must_use]
    pub fn refusal_with(&self, status: StatusCode) -> Option<&ApiError> {
        match &self.cause {
            PeerFailureCause::Refused(error) if error.status == status => Some(error),
            _ => None,
        }
    }
}

/// A node that gave no response, and the reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Unreachable {
    /// The node's id.
    pub id: NodeId,
    /// The node's name.
    pub name: String,
    /// The reason for the missing response.
    pub reason: String,
    /// Whether this node has all of that node's retained messages, when they are fully replicated.
    #[serde(skip)]
    pub is_mirrored: bool,
}

impl Unreachable {
    /// Describes a node of the cluster's status.
    #[must_use]
    pub fn new(node: &NodeStatus, reason: &str) -> Self {
        // Unreplicated messages of a node that is down count as lost, not as a gap in the listing.
        let is_mirrored = node.state == "down" || node.retained_agrees == Some(true);
        Self { id: node.id, name: node.name.clone(), reason: reason.to_owned(), is_mirrored }
    }
}

impl<T> Gathered<T> {
    /// Adds the outcome at the sending node, if that is among the targets: its part, or its miss.
    pub fn add_local(&mut self, outcome: Option<Result<Part<T>, ApiError>>) {
        match outcome {
            Some(Ok(part)) => self.parts.insert(0, part),
            Some(Err(miss)) => self.misses.push(miss),
            None => {}
        }
    }

    /// The nodes that have not replied, as a reply lists them.
    #[must_use]
    pub fn unreachable(&self) -> Vec<Unreachable> {
        self.failures.iter().map(|failure| failure.node.clone()).collect()
    }

    /// Takes the replies out.
    pub fn take_replies(&mut self) -> impl Iterator<Item = T> + use<T> {
        std::mem::take(&mut self.parts).into_iter().map(|part| part.reply)
    }

    /// Takes the replies out, and joins their rows, of which each node has one. The result is sorted by the node's name.
    pub(crate) fn take_node_rows<R>(&mut self, rows_of: fn(T) -> Vec<Raw<R>>) -> Vec<Raw<R>> {
        let mut rows: Vec<Raw<R>> = self.take_replies().flat_map(rows_of).collect();
        rows.sort_cold_by(|a, b| a.text("node").cmp(b.text("node")));
        rows
    }

    /// The incidents that the nodes without the object have reported.
    pub(crate) fn troubles(&self) -> Vec<Raw<Trouble>> {
        self.misses.iter().flat_map(|miss| miss.troubles.iter().cloned()).collect()
    }

    /// Fails unless a node has the object. The object counts as absent only if every node has said so.
    pub(crate) fn require_found(&self, object: &str) -> Result<(), ApiError> {
        if !self.parts.is_empty() {
            return Ok(());
        }
        let unreachable = self.unreachable();
        if !unreachable.is_empty() {
            let nodes: Vec<String> =
                unreachable.iter().map(|node| format!("{} ({})", node.name, node.reason)).collect();
            let message = format!("no responding node has a {object}; not known: {}", nodes.join(", "));
            return Err(ApiError { unreachable, ..ApiError::new(ErrorCode::NodeUnreachable, message) });
        }
        let mut error = ApiError { troubles: self.troubles(), ..ApiError::missing(object) };
        if !error.troubles.is_empty() {
            let texts: Vec<&str> = error.troubles.iter().map(|trouble| trouble.text("text")).collect();
            error.message = format!("{}; last incident: {}", error.message, texts.join("; "));
        }
        Err(error)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::config::GetConfiguration;

    #[test]
    fn a_peer_that_cannot_show_its_configuration_is_named_with_the_reason() {
        let request = GetConfiguration::default();
        let check = |status, error: &str, expected: &str| {
            let (_, reason) = request.read_response(status, json!({ "error": error })).err().unwrap();
            assert!(reason.contains(expected), "{reason}");
        };
        check(StatusCode::NOT_FOUND, "not found: /api/v1/config", "an earlier release");
        check(StatusCode::SERVICE_UNAVAILABLE, "too many requests at once", "too many requests");
        check(StatusCode::OK, "", "does not look like a FlockMQ node");
    }

    #[test]
    fn the_row_of_another_release_passes_through_unchanged() {
        let row = json!({ "node": "node2", "of_a_later_release": { "a": 1 } });
        let body = json!({ "id": NodeId::new(2), "name": "node2", "nodes": [row], "unreachable": [] });
        let reply = GetConfiguration::default().read_response(StatusCode::OK, body).unwrap();
        assert_eq!(json!(reply.nodes), json!([row]));
    }
}
