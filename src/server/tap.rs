//! Reports a connection's packets to the running traces.
//!
//! Outboxes hold encoded bytes, so the packets to the client are decoded again from the bytes that the socket takes.

mod wording;

use std::collections::BTreeMap;
use std::io::{self, IoSlice};

use flockmq_mqtt::codec::{self, Packet, PacketType, ProtocolVersion};
use flockmq_mqtt::session::ClientId;
use flockmq_runtime::trace::{TraceStep, Tracer};
use once_cell::race::OnceBox;
use parking_lot::{Mutex, MutexGuard};

/// Bytes that are kept of a packet to the client: enough for the topic and the properties.
const HEAD_BYTES_MAX: usize = 16 << 10;
/// Bytes of a fixed header.
const HEADER_BYTES_MAX: usize = 5;
/// Bytes of the topics that a connection remembers, each with a flat amount for its entry.
const TOPICS_BYTES_MAX: usize = 256 << 10;
const ENTRY_BYTES: usize = 48;

/// The place for a connection's state in traces. Every connection has one, so it is a single pointer.
#[derive(Default)]
pub(super) struct Slot(OnceBox<Mutex<State>>);

/// A connection as traces see it.
#[derive(Clone, Copy)]
pub(super) struct Tap<'a> {
    pub(super) tracer: &'a Tracer,
    pub(super) slot: &'a Slot,
    /// The client, once it is admitted.
    pub(super) client: Option<(&'a ClientId, ProtocolVersion)>,
}

struct State {
    client: ClientId,
    version: ProtocolVersion,
    /// Present while a trace may want this client's packets.
    followed: Option<Box<Followed>>,
}

#[derive(Default)]
struct Followed {
    /// The tracer's round in which this was made.
    round: u32,
    /// The packet that is being written; `None` until a write begins with a packet.
    outgoing: Option<Outgoing>,
    /// Whether the trace has been told that the first packets are missing.
    has_gap: bool,
    /// The topics that Packet Identifiers and Topic Aliases stand for.
    topics: BTreeMap<(Number, Way, u16), Box<str>>,
    topics_bytes: usize,
    /// The first reason for which this node ends the connection.
    reason: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Number {
    Packet,
    Alias,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Way {
    In,
    Out,
}

/// Splits a stream into packets, and keeps the beginning of each.
#[derive(Default)]
struct Outgoing {
    head: Vec<u8>,
    /// Bytes of the packet so far.
    seen: usize,
}

impl<'a> Tap<'a> {
    /// Locks the state if a trace may want this client's packets.
    fn follow(self) -> Option<MutexGuard<'a, State>> {
        let round = self.tracer.round()?;
        let is_wanted = |client: &ClientId| self.tracer.any(|target| target.may_want(client.as_str()));
        let state = self.slot.0.get().or_else(|| {
            let (client, version) = self.client.filter(|(client, _)| is_wanted(client))?;
            let state = State { client: client.clone(), version, followed: None };
            Some(self.slot.0.get_or_init(|| Box::new(Mutex::new(state))))
        });
        let mut state = state?.lock();
        if !is_wanted(&state.client) {
            state.followed = None;
            return None;
        }
        if state.followed.as_ref().is_none_or(|followed| followed.round != round) {
            state.followed = Some(Box::new(Followed { round, ..Followed::default() }));
        }
        Some(state)
    }

    /// Reports a packet from the client. `origin` describes the connection, for a CONNECT.
    #[cold]
    pub(super) fn on_packet(self, packet: &Packet<'_>, origin: impl FnOnce() -> String) {
        let connect = if let Packet::Connect(connect) = packet { Some(connect) } else { None };
        let named =
            connect.and_then(|it| Some((ClientId::parse(it.client_id, usize::MAX).ok()?, it.version)));
        let client = self.client.or(named.as_ref().map(|(client, version)| (client, *version)));
        if let Some(mut state) = (Tap { client, ..self }).follow() {
            let origin = connect.map(|_| origin()).unwrap_or_default();
            state.report(self.tracer, Way::In, packet, &(wording::detail(packet, 0) + &origin));
        }
    }

    /// Calls `write`, which gives `pieces` to the socket, and reports the packets that it completes. `is_cut` tells
    /// whether the write before may have ended inside a packet.
    #[cold]
    pub(super) fn write(
        self,
        pieces: &[IoSlice<'_>],
        is_cut: bool,
        write: impl FnOnce() -> io::Result<usize>,
    ) -> io::Result<usize> {
        // The lock keeps the client's answer to a packet behind that packet.
        let state = self.follow();
        let written = write()?;
        if let Some(mut state) = state {
            state.on_written(self.tracer, pieces, written, is_cut);
        }
        Ok(written)
    }

    /// Notes the reason for which this node ends the connection.
    pub(super) fn on_reason(self, reason: impl FnOnce() -> String) {
        if let Some(followed) = self.follow().as_mut().and_then(|state| state.followed.as_mut()) {
            followed.reason.get_or_insert_with(reason);
        }
    }

    /// Reports the end of the connection. `end` is its reason, unless this node had one.
    pub(super) fn on_closed(self, end: &str) {
        let Some(mut state) = self.follow() else { return };
        let reason = state.followed.take().and_then(|followed| followed.reason);
        let client = Some(state.client.as_str());
        let step = TraceStep::new("closed", reason.as_deref().unwrap_or(end)).of(client, None);
        self.tracer.record(|target| target.wants(client, None), &step);
    }
}

impl State {
    #[cold]
    fn on_written(&mut self, tracer: &Tracer, pieces: &[IoSlice<'_>], mut written: usize, was_cut: bool) {
        let outgoing = self.followed.as_mut().and_then(|followed| followed.outgoing.take());
        let Some(mut outgoing) = outgoing.or_else(|| (!was_cut).then(Outgoing::default)) else {
            if self.followed.as_mut().is_some_and(|followed| !std::mem::replace(&mut followed.has_gap, true))
            {
                let client = Some(self.client.as_str());
                let detail = "the trace started during a backlog for the client: its packets are not shown";
                tracer.record(
                    |target| target.wants(client, None),
                    &TraceStep::new("gap", detail).of(client, None),
                );
            }
            return;
        };
        for piece in pieces {
            let mut bytes = &piece[..piece.len().min(written)];
            written -= bytes.len();
            while !bytes.is_empty() {
                match outgoing.take(self.version, &mut bytes) {
                    Ok(Some((frame, left_out))) => self.on_frame(tracer, &frame, left_out),
                    Ok(None) => {}
                    // The next write that begins with a packet starts afresh.
                    Err(_) => return,
                }
            }
        }
        if let Some(followed) = &mut self.followed {
            followed.outgoing = Some(outgoing);
        }
    }

    fn on_frame(&mut self, tracer: &Tracer, frame: &[u8], left_out: usize) {
        if let Ok(packet) = codec::decode(self.version, frame) {
            return self.report(tracer, Way::Out, &packet, &wording::detail(&packet, left_out));
        }
        let client = Some(self.client.as_str());
        let packet = frame.first().and_then(|byte| PacketType::from_u8(byte >> 4)).map(wording::name);
        let step =
            TraceStep { packet, ..TraceStep::new("packet_out", "too long to be shown").of(client, None) };
        tracer.record(|target| target.wants(client, None), &step);
    }

    fn report(&mut self, tracer: &Tracer, way: Way, packet: &Packet<'_>, detail: &str) {
        let Some(followed) = &mut self.followed else { return };
        let client = Some(self.client.as_str());
        let is_wanted = |topic: Option<&str>| tracer.any(|target| target.wants(client, topic));
        let topic = followed.topic_of(way, packet, |topic| is_wanted(Some(topic)));
        if is_wanted(topic.as_deref()) {
            let kind = if way == Way::In { "packet_in" } else { "packet_out" };
            let step = TraceStep::new(kind, detail).of(client, topic.as_deref());
            let step = TraceStep { packet: Some(wording::name(packet.packet_type())), ..step };
            tracer.record(|target| target.wants(client, topic.as_deref()), &step);
        }
    }
}

impl Followed {
    /// The wanted topic that a packet is about. An acknowledgement has that of the packet which it answers.
    fn topic_of(
        &mut self,
        way: Way,
        packet: &Packet<'_>,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Option<Box<str>> {
        let back = if way == Way::In { Way::Out } else { Way::In };
        let (topic, id) = match packet {
            Packet::Publish(publish) => {
                let mut topic =
                    Some(publish.topic).filter(|it| !it.is_empty() && is_wanted(it)).map(Box::from);
                match publish.properties.topic_alias.map(|alias| (Number::Alias, way, alias.get())) {
                    Some(alias) if publish.topic.is_empty() => topic = self.topics.get(&alias).cloned(),
                    Some(alias) => _ = self.replace(alias, topic.clone()),
                    None => {}
                }
                (topic, publish.packet_id)
            }
            Packet::Subscribe(it) => (
                it.filters.iter().map(|it| it.filter).find(|it| is_wanted(it)).map(Box::from),
                Some(it.packet_id),
            ),
            Packet::Unsubscribe(it) => {
                (it.filters.iter().copied().find(|it| is_wanted(it)).map(Box::from), Some(it.packet_id))
            }
            Packet::PubRec(it) => {
                return self.topics.get(&(Number::Packet, back, it.packet_id.get())).cloned();
            }
            Packet::PubRel(it) => {
                return self.topics.get(&(Number::Packet, way, it.packet_id.get())).cloned();
            }
            Packet::PubAck(codec::PubAck { packet_id, .. })
            | Packet::PubComp(codec::PubComp { packet_id, .. })
            | Packet::SubAck(codec::SubAck { packet_id, .. })
            | Packet::UnsubAck(codec::UnsubAck { packet_id, .. }) => {
                return self.replace((Number::Packet, back, packet_id.get()), None);
            }
            _ => return None,
        };
        if let Some(id) = id {
            self.replace((Number::Packet, way, id.get()), topic.clone());
        }
        topic
    }

    /// Remembers or forgets the topic of a number. Returns the one before.
    fn replace(&mut self, number: (Number, Way, u16), topic: Option<Box<str>>) -> Option<Box<str>> {
        let before = self.topics.remove(&number);
        self.topics_bytes -= before.as_ref().map_or(0, |topic| ENTRY_BYTES + topic.len());
        if let Some(topic) = topic.filter(|_| self.topics_bytes < TOPICS_BYTES_MAX) {
            self.topics_bytes += ENTRY_BYTES + topic.len();
            self.topics.insert(number, topic);
        }
        before
    }
}

impl Outgoing {
    /// Takes bytes of the current packet. At its end, returns a frame of its beginning and the number of bytes left out.
    fn take(
        &mut self,
        version: ProtocolVersion,
        bytes: &mut &[u8],
    ) -> Result<Option<(Vec<u8>, usize)>, codec::DecodeError> {
        let header = codec::peek_in(version, &self.head, u32::MAX)?;
        let count = header.map_or(1, |header| header.total_len - self.seen).min(bytes.len());
        self.head.extend_from_slice(&bytes[..count.min(HEAD_BYTES_MAX - self.head.len())]);
        self.seen += count;
        *bytes = &bytes[count..];
        let header = codec::peek_in(version, &self.head, u32::MAX)?;
        let Some(header) = header.filter(|header| header.total_len == self.seen) else { return Ok(None) };
        let Self { head, seen } = std::mem::take(self);
        if head.len() == seen {
            return Ok(Some((head, 0)));
        }
        // The Remaining Length of the shortened packet takes two bytes.
        const _: () = assert!(128 + HEADER_BYTES_MAX <= HEAD_BYTES_MAX && HEAD_BYTES_MAX <= 128 * 128);
        let body = &head[header.header_len..];
        let length = [body.len() as u8 | 0x80, (body.len() >> 7) as u8];
        Ok(Some(([&head[..1], &length, body].concat(), seen - head.len())))
    }
}

#[cfg(test)]
mod tests {
    use flockmq_mqtt::codec::Publish;

    use super::*;

    #[test]
    fn packets_are_found_however_the_writes_cut_them() {
        let version = ProtocolVersion::V5;
        let sizes = [0, 200, HEAD_BYTES_MAX - 8, HEAD_BYTES_MAX, 3 * HEAD_BYTES_MAX, 1];
        let mut stream = Vec::new();
        for size in sizes {
            Publish::new("a/b", &vec![0x30; size]).encode(version, &mut stream).unwrap();
        }
        for write_bytes in [1, 7, 1_000, stream.len()] {
            let (mut outgoing, mut found) = (Outgoing::default(), Vec::new());
            for mut bytes in stream.chunks(write_bytes) {
                while !bytes.is_empty() {
                    let Some((frame, left_out)) = outgoing.take(version, &mut bytes).unwrap() else {
                        continue;
                    };
                    let Ok(Packet::Publish(publish)) = codec::decode(version, &frame) else {
                        panic!("{frame:?}")
                    };
                    found.push(publish.payload.len() + left_out);
                }
            }
            assert_eq!(found, sizes, "{write_bytes}");
        }
    }
}
