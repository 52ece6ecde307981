//! The connection of a simple client, which comes back by itself whenever it has ended.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::codec::{Connect, ConnectProperties, Packet, ReasonCode, Will};
use rand::RngExt as _;
use rand::rngs::SmallRng;

use super::journal::Journal;
use super::machine::Machine;
use super::messenger::pause_after;
use crate::history::NodeAt;
use crate::line::{V5, each_packet, each_whole_packet};
use crate::stream::Stream;

/// One Client Identifier and its connection.
pub struct Dialer {
    pub name: String,
    pub journal: Journal,
    /// The node that it chose last.
    pub node: NodeAt,
    /// The time of the present connection's CONNACK.
    pub accepted_at: Option<Duration>,
    /// The number of CONNECTs that it has sent.
    pub attempts: usize,
    /// The Session Expiry Interval; 0 for a clean session.
    pub session_expiry: u32,
    /// The speed at which it reads, if that is limited.
    pub bytes_per_ms: Option<usize>,
    /// The nodes that have closed one of its accepted connections.
    pub closed_by: BTreeSet<NodeAt>,
    /// The start of a packet that a slow line has not delivered completely.
    unfinished: Vec<u8>,
    /// The time of the last read.
    read_at: Duration,
    stream: Option<Arc<Stream>>,
    away_until: Duration,
}

impl Dialer {
    /// A client that is about to connect to this node.
    pub fn new(name: String, node: NodeAt, is_persistent: bool) -> Self {
        let journal = Journal::new(name.clone());
        Self {
            name,
            journal,
            node,
            accepted_at: None,
            attempts: 0,
            session_expiry: if is_persistent { u32::MAX } else { 0 },
            bytes_per_ms: None,
            closed_by: BTreeSet::new(),
            unfinished: Vec::new(),
            read_at: Duration::ZERO,
            stream: None,
            away_until: Duration::ZERO,
        }
    }

    /// Whether a node has a session for it. A persistent client must have been accepted once.
    pub fn has_session(&self) -> bool {
        self.session_expiry == u32::MAX || self.accepted_at.is_some()
    }

    /// An error unless it is connected.
    pub fn is_served(&self) -> Result<(), String> {
        self.accepted_at.map(drop).ok_or_else(|| format!("{} waits at node{}", self.name, self.node))
    }

    /// Connects if it has no connection, and its pause is over.
    pub fn dial(&mut self, now: Duration, machines: &[Arc<Machine>], will: Option<Will<'_>>) {
        if self.stream.is_some() || now < self.away_until {
            return;
        }
        self.note(now, "connects");
        self.attempts += 1;
        let stream =
            if self.bytes_per_ms.is_some() { Stream::with_small_buffer() } else { Stream::default() };
        machines[self.node].connect(self.stream.insert(Arc::new(stream)));
        self.unfinished.clear();
        let session_expiry = Some(self.session_expiry).filter(|seconds| 0 < *seconds);
        let properties = ConnectProperties { session_expiry, ..ConnectProperties::default() };
        let clean_start = session_expiry.is_none();
        let connect =
            Connect { clean_start, keep_alive: 0, will, properties, ..Connect::new(V5, &self.name) };
        self.send(now, &Packet::Connect(connect));
    }

    /// Passes on the packets that have arrived. Returns whether the node has closed the connection.
    pub fn receive(
        &mut self,
        now: Duration,
        mut on_packet: impl FnMut(&mut Self, &Packet<'_>),
    ) -> Result<bool, String> {
        let Some(stream) = self.stream.clone() else { return Ok(false) };
        let passed = now - std::mem::replace(&mut self.read_at, now);
        let bytes_max = self.bytes_per_ms.map(|speed| speed * passed.as_millis() as usize);
        let mut bytes = std::mem::take(&mut self.unfinished);
        bytes.extend(stream.take_up_to(bytes_max.unwrap_or(usize::MAX)));
        let handle = |packet: &Packet<'_>| {
            match packet {
                Packet::ConnAck(answer) if answer.reason == ReasonCode::Success => {
                    self.note(now, "is accepted");
                    self.accepted_at = Some(now);
                }
                Packet::ConnAck(answer) => {
                    return self.note(now, &format!("is refused ({:?})", answer.reason));
                }
                Packet::Disconnect(end) => self.note(now, &format!("gets DISCONNECT ({:?})", end.reason)),
                _ => {}
            }
            on_packet(self, packet);
        };
        if bytes_max.is_some() {
            self.unfinished = each_whole_packet(&bytes, handle)?.to_vec();
        } else {
            each_packet(&bytes, handle)?;
        }
        if stream.is_over() && self.accepted_at.is_some() {
            self.closed_by.insert(self.node);
        }
        Ok(stream.is_over())
    }

    /// Closes its connection without a DISCONNECT. The next one goes to any of `choices` nodes, or to the same.
    pub fn hang_up(&mut self, now: Duration, choices: Option<usize>, rng: &mut SmallRng) {
        self.note(now, "closes");
        if let Some(stream) = self.stream.take() {
            stream.close(now);
            stream.advance(now);
        }
        (self.accepted_at, self.away_until) = (None, now + pause_after(false, rng));
        self.node = choices.map_or(self.node, |nodes| rng.random_range(0..nodes));
    }

    pub fn send(&self, now: Duration, packet: &Packet<'_>) {
        if let Some(stream) = &self.stream {
            stream.send_packet(packet, now);
            stream.advance(now);
        }
    }

    pub fn note(&mut self, now: Duration, text: &str) {
        self.journal.note(now, None, format!("{text} at node{}", self.node));
    }
}
