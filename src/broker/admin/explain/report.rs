//! The answer to a question about a topic, as it is written in JSON.

use flockmq_cluster::{Hop, NodeId};
use flockmq_mqtt::sorting::SortCold as _;
use serde::Serialize;
use utoipa::ToSchema;

/// The recipients of a message with their subscriptions, and the reasons why other clients would not receive
/// it.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Explanation {
    /// The response in one line, as this node sees it.
    pub verdict: String,
    /// The Topic Name of the query.
    pub topic: String,
    /// The topic that subscribers would see; none if the message would be refused.
    pub published_as: Option<String>,
    /// Whether `[[rewrite]]` gives it another topic.
    pub rewritten: bool,
    /// The reason why the message would be refused.
    pub refused: Option<String>,
    /// The delay before publishing, in seconds.
    pub delay_seconds: Option<u64>,
    /// The QoS of the PUBLISH.
    pub qos: u8,
    /// Client Identifier of the publisher, when that was given.
    pub publisher: Option<String>,
    /// The client of the query.
    pub client: Option<ClientReport>,
    /// The topic's retained message on this node.
    pub retained: Option<RetainedReport>,
    /// Matching subscriptions of this node's clients.
    pub copies: Vec<CopyReport>,
    /// Number of matching subscriptions that are not listed.
    pub unlisted: usize,
    /// Whether any matching subscriptions are unlisted.
    pub truncated: bool,
    /// The queried client's other subscriptions.
    pub not_matching: Vec<NotMatching>,
    /// The other nodes, as this node sees them.
    pub nodes: Vec<Hop>,
    /// Matching shared subscriptions that have members at several nodes, or at others only.
    pub groups: Vec<GroupReport>,
}

/// A shared subscription with members at other nodes, and the node whose member would get the message.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct GroupReport {
    /// Share and Topic Filter.
    pub share: String,
    /// The chosen node.
    pub node: NodeId,
    /// The name of the chosen node.
    pub name: String,
    /// Whether the chosen node is the one that answered the query.
    pub here: bool,
    /// The dispatch strategy.
    pub strategy: &'static str,
    /// The load of each node's members, as known to this node.
    pub nodes: Vec<GroupNode>,
}

/// The members of a shared subscription at one node.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
pub struct GroupNode {
    /// The node.
    pub id: NodeId,
    /// Members that could be sent a message at once.
    pub ready: u32,
    /// Members that are connected and busy.
    pub busy: u32,
    /// Offline members with room in their queue.
    pub away: u32,
    /// Members without room.
    pub full: u32,
}

/// The client of the query.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct ClientReport {
    /// Its Client Identifier.
    pub id: String,
    /// Its session on this node; none when it has none.
    pub session: Option<SessionReport>,
    /// Other reasons why the client misses messages on the topic.
    pub notes: Vec<NoteReport>,
}

/// Something that keeps messages of a topic from a client, apart from its subscriptions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct NoteReport {
    /// In one word, for programs: `expired` or `not_authorized`.
    pub reason: &'static str,
    /// In a sentence.
    pub why: String,
}

/// A session and its backlog.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
pub struct SessionReport {
    /// Whether the client is connected.
    pub connected: bool,
    /// Whether the session outlives the connection.
    pub persistent: bool,
    /// Number of subscriptions.
    pub subscriptions: usize,
    /// Messages in its queue.
    pub queued: usize,
    /// The limit on queued messages.
    pub queued_max: usize,
    /// QoS 1 and 2 messages without an acknowledgement.
    pub unacknowledged: usize,
    /// The limit on in-flight messages.
    pub unacknowledged_max: u16,
}

/// A retained message.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
pub struct RetainedReport {
    /// Its QoS.
    pub qos: u8,
    /// Size of its payload.
    pub payload_bytes: usize,
    /// When it expires, if it does.
    pub expires_in_seconds: Option<u32>,
}

/// One delivery, or why there is none, of a client whose subscription matches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct CopyReport {
    /// Its Client Identifier.
    pub client: String,
    /// The matching subscriptions that bring this delivery.
    pub filters: Vec<String>,
    /// Whether it is connected.
    pub connected: bool,
    /// The QoS of the delivery.
    pub qos: u8,
    /// The predicted outcome.
    pub outcome: Outcome,
    /// A machine-readable reason; for a dropped delivery, the label in `flockmq_messages_dropped_total`.
    pub reason: &'static str,
    /// Number of older messages that would be dropped from the client's queue to make room.
    pub displaced: usize,
    /// The outcome as a sentence.
    pub why: String,
}

/// The predicted outcome of a delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = CopyOutcome)]
pub enum Outcome {
    /// Sent to the client at once.
    Sent,
    /// Queued for a connected client.
    Waits,
    /// Queued for an offline client.
    Kept,
    /// The client does not get it, although its subscription matches.
    Dropped,
    /// Another member of the group gets it.
    PassedOver,
    /// The client's own message, which it does not want back (No Local).
    Own,
}

impl Outcome {
    /// Whether the client gets it, now or later.
    #[must_use]
    pub fn is_got(self) -> bool {
        matches!(self, Self::Sent | Self::Waits | Self::Kept)
    }
}

/// A subscription of the queried client that does not match.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct NotMatching {
    /// The Topic Filter, including any prefix.
    pub filter: String,
    /// The point at which the topic differs from the filter.
    pub why: String,
}

impl Explanation {
    /// Fills in the verdict from the other fields.
    pub(super) fn with_verdict(mut self) -> Self {
        self.verdict = self.judge();
        self
    }

    fn judge(&self) -> String {
        if let Some(refused) = &self.refused {
            return format!("no client would receive it: {refused}");
        }
        let mut parts = vec![self.judge_here()];
        if let Some(seconds) = self.delay_seconds {
            parts.insert(0, format!("in {seconds} s, not now"));
        }
        let names: Vec<&str> =
            self.nodes.iter().filter(|hop| hop.forwarded).map(|hop| hop.name.as_str()).collect();
        if !names.is_empty() {
            parts.push(format!("it would go to {}", names.join(", ")));
        }
        let away: Vec<&str> =
            self.nodes.iter().filter(|hop| hop.spooled).map(|hop| hop.name.as_str()).collect();
        if !away.is_empty() {
            parts.push(format!("it would be queued for {}, which is offline", away.join(", ")));
        }
        parts.join("; ")
    }

    fn judge_here(&self) -> String {
        if let Some(client) = &self.client {
            return self.judge_client(client);
        }
        let count = |wanted: &dyn Fn(&CopyReport) -> bool| {
            let mut clients: Vec<&str> =
                self.copies.iter().filter(|copy| wanted(copy)).map(|copy| copy.client.as_str()).collect();
            clients.sort_cold();
            clients.dedup();
            clients.len()
        };
        let got = count(&|copy| copy.outcome.is_got());
        let refused: Vec<&CopyReport> = self
            .copies
            .iter()
            .filter(|copy| matches!(copy.outcome, Outcome::Dropped | Outcome::Own))
            .collect();
        let mut text = match got {
            0 if self.copies.is_empty() => {
                "no client on this node would receive it: no subscription matches".to_owned()
            }
            0 => "no client on this node would receive it".to_owned(),
            1 => "1 client on this node would receive it".to_owned(),
            _ => format!("{got} clients on this node would receive it"),
        };
        let mut reasons: Vec<&str> = refused.iter().map(|copy| copy.reason).collect();
        reasons.sort_cold();
        reasons.dedup();
        if !refused.is_empty() {
            text += &format!("; {} would not: {}", refused.len(), reasons.join(", "));
        }
        if self.unlisted > 0 {
            text += &format!("; {} more subscriptions match and are not listed", self.unlisted);
        }
        text
    }

    fn judge_client(&self, client: &ClientReport) -> String {
        let notes: String = client.notes.iter().map(|note| format!("; {}", note.why)).collect();
        self.judge_session(client) + &notes
    }

    fn judge_session(&self, client: &ClientReport) -> String {
        let id = &client.id;
        if client.session.is_none() {
            return format!("{id} has no session on this node");
        }
        let mut own = self.copies.iter().filter(|copy| copy.client == *id);
        match (own.clone().find(|copy| copy.outcome.is_got()), own.next()) {
            (Some(copy), _) => format!("{id} would receive it: {}", copy.why),
            (None, Some(copy)) => format!("{id} would not receive it: {}", copy.why),
            (None, None) => format!("{id} would not receive it: none of its subscriptions matches"),
        }
    }
}
