//! One line of a trace.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Bytes that a step keeps of a name or a detail.
const TEXT_BYTES_MAX: usize = 1_024;

/// One thing that happened to a connection or a message. It never has a password or a payload.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub struct TraceStep {
    /// The time on the clock of the node that responds, in microseconds since 1970.
    pub time_us: u64,
    /// The name of the node at which it happened.
    pub node: String,
    /// The id of that node.
    pub node_id: String,
    /// The number of the step at that node.
    pub seq: u64,
    /// `packet_in`, `packet_out` or `closed` for a connection. `accepted`, `forwarded`, `received`, `queued`, `sent`,
    /// `acknowledged`, `dropped` or a rarer step for a message. `gap` where steps are missing.
    #[schema(value_type = String)]
    pub kind: Cow<'static, str>,
    /// The type of the packet, such as `CONNECT`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub packet: Option<String>,
    /// The Client Identifier of the connection, the publisher or the subscriber.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// The Topic Name or Topic Filter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The id of the message, as `flockmq why` takes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The other node, for a step on the way to it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<String>,
    /// The fields of a packet, or the reason.
    pub detail: String,
}

impl TraceStep {
    /// A step without time and place.
    #[must_use]
    pub fn new(kind: &'static str, detail: &str) -> Self {
        Self { kind: kind.into(), detail: shortened(detail), ..Self::default() }
    }

    /// Adds the client and the topic.
    #[must_use]
    pub fn of(self, client: Option<&str>, topic: Option<&str>) -> Self {
        Self { client: client.map(shortened), topic: topic.map(shortened), ..self }
    }

    /// The memory that the step takes.
    pub(super) fn bytes(&self) -> usize {
        let texts = [&self.packet, &self.client, &self.topic, &self.message, &self.peer];
        size_of::<Self>() + self.detail.len() + texts.into_iter().flatten().map(String::len).sum::<usize>()
    }
}

/// Cuts a text that a user sent to the length that a trace keeps.
#[must_use]
pub fn shortened(text: &str) -> String {
    match text.floor_char_boundary(TEXT_BYTES_MAX) {
        end if end < text.len() => format!("{}…", &text[..end]),
        _ => text.to_owned(),
    }
}
