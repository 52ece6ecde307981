//! Messages from the other broker, which gets each acknowledgement only after this broker has given its own. Sans-io.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Instant;

use flockmq_mqtt::codec::{PacketId, ProtocolVersion, PubAck, PubComp, PubRec, Publish, Qos, ReasonCode};
use flockmq_runtime::workers::{Content, ToBroker};

use super::local::{INFLIGHT_MAX, Local, LocalMessage, Origin, RelayedId};
use super::packets::{Failure, content_of};
use super::retained::RetainedSync;
use super::throttle::RateLimit;
use crate::connector::{Received, Rejection};
use crate::counters::Skip;
use crate::intake::{Admission, Intake};
use crate::pacer::Pacer;
use crate::worker::Worker;

/// The memory of waiting messages from which those of QoS 0 are dropped. Reading goes on up to twice as much, because the
/// acknowledgements for the other direction share the connection.
const WAITING_BYTES_MAX: usize = 32 << 20;

/// A message that waits for `start_delay`, the rate limit or this broker.
struct Waiting {
    received: Received,
    /// Its Packet Identifier, and the number of its acknowledgement.
    owed: Option<(PacketId, u64)>,
    dup: bool,
    /// Whether it is a retained value that the SUBSCRIBE has brought.
    is_snapshot: bool,
    /// Whether it is that, or may be part of the remote session's backlog.
    is_early: bool,
    bytes: usize,
}

struct Acknowledgement {
    id: PacketId,
    qos: Qos,
    is_due: bool,
}

pub(super) struct Inbound<'a> {
    worker: &'a Worker,
    state_topic: Option<&'a str>,
    qos_max: Qos,
    pub(super) rate: RateLimit,
    waiting: VecDeque<Waiting>,
    waiting_bytes: usize,
    /// The acknowledgements of this connection by their numbers, since they must leave in order [MQTT5-4.6.0-2].
    owed: BTreeMap<u64, Acknowledgement>,
    count: u64,
    /// The number of the last early message, and the count of those that wait.
    snapshot_through: u64,
    snapshot_waiting: usize,
    /// The identifiers of this connection's PUBRELs that this broker has not answered yet.
    releasing: BTreeSet<PacketId>,
    completed: Vec<PacketId>,
    /// The identifiers that have been relayed for the remote session; `None` if its beginning was not seen.
    relayed: Option<BTreeSet<PacketId>>,
}

impl<'a> Inbound<'a> {
    pub(super) fn new(worker: &'a Worker, state_topic: Option<&'a str>, qos_max: Qos) -> Self {
        Self {
            worker,
            state_topic,
            qos_max,
            rate: RateLimit::new(Pacer::new(&worker.context.settings)),
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            owed: BTreeMap::new(),
            count: 0,
            snapshot_through: 0,
            snapshot_waiting: 0,
            releasing: BTreeSet::new(),
            completed: Vec::new(),
            relayed: None,
        }
    }

    pub(super) fn on_connected(&mut self, is_new_session: bool) {
        self.owed.clear();
        self.releasing.clear();
        self.completed.clear();
        if is_new_session {
            self.relayed = Some(BTreeSet::new());
            self.waiting.iter_mut().for_each(|it| it.owed = None);
        }
        // A resumed session sends its unacknowledged messages again.
        self.waiting.retain(|it| it.owed.is_none());
        self.waiting_bytes = self.waiting.iter().map(|it| it.bytes).sum();
        self.snapshot_waiting = self.waiting.iter().filter(|it| it.is_early).count();
    }

    /// Whether a message of the snapshot or the backlog is not stored yet.
    pub(super) fn has_snapshot(&self) -> bool {
        0 < self.snapshot_waiting
            || self.owed.first_key_value().is_some_and(|(first, _)| *first <= self.snapshot_through)
    }

    pub(super) fn has_room(&self) -> bool {
        self.waiting_bytes < 2 * WAITING_BYTES_MAX
    }

    pub(super) fn on_publish(
        &mut self,
        (now, unix_ns): (Instant, u64),
        publish: &Publish<'_>,
        is_backlog: bool,
        retained: &mut RetainedSync,
        intake: &Intake<'_>,
    ) -> Result<(), Failure> {
        if publish.properties.topic_alias.is_some() {
            return Err(Failure::Other(
                "the broker sent a Topic Alias, although none was allowed".to_owned(),
            ));
        }
        self.check_window()?;
        // The bridge's own Will would overwrite the newer local state.
        let is_state = Some(publish.topic) == self.state_topic;
        self.count += 1;
        let owed = publish.packet_id.map(|id| (id, self.count));
        self.owed.extend(
            owed.map(|(id, number)| (number, Acknowledgement { id, qos: publish.qos, is_due: is_state })),
        );
        if owed.is_none() && WAITING_BYTES_MAX <= self.waiting_bytes {
            intake.skip(Skip::Overflow);
            self.worker
                .health
                .on_rejection(&Rejection::new("it has QoS 0, and too many incoming messages are waiting"));
        } else if !is_state {
            let content = content_of(publish);
            let bytes = size_of::<Waiting>()
                + size_of_val(&content.properties.user[..])
                + publish.encoded_len(ProtocolVersion::V5).unwrap_or(publish.payload.len());
            let received = Received { id: String::new(), unix_ns, key: None, content };
            self.waiting_bytes += bytes;
            let is_snapshot =
                publish.retain && !publish.dup && !is_backlog && retained.on_retained(publish.topic);
            let is_early = is_snapshot || retained.expects_backlog(now);
            if is_early {
                (self.snapshot_through, self.snapshot_waiting) = (self.count, self.snapshot_waiting + 1);
            }
            self.waiting.push_back(Waiting {
                received,
                owed,
                dup: publish.dup,
                is_snapshot,
                is_early,
                bytes,
            });
        }
        Ok(())
    }

    pub(super) fn on_pubrel(&mut self, id: PacketId, local: &mut Local<'_>) -> Result<(), Failure> {
        if self.releasing.insert(id) {
            local.acknowledgements.push(ToBroker::Release(id));
        }
        self.check_window()
    }

    pub(super) fn on_completed(&mut self, id: PacketId) {
        self.completed.extend(self.releasing.take(&id));
    }

    /// Applies the rules to some waiting messages. Returns whether there were any.
    pub(super) fn admit(&mut self, now: Instant, retained: &mut RetainedSync, local: &mut Local<'_>) -> bool {
        let mut count = 0;
        while count < INFLIGHT_MAX
            && self.rate.is_ready(now)
            && let Some(Waiting { received, owed, dup, is_snapshot, is_early, bytes }) =
                self.waiting.pop_front_if(|it| !it.received.content.retain || retained.is_scanned())
        {
            count += 1;
            self.rate.on_passed(now);
            self.waiting_bytes -= bytes;
            self.snapshot_waiting -= usize::from(is_early);
            let (id, number) = owed.unzip();
            let (origin, Content { topic, payload, retain, .. }) =
                (Origin::Remote(number), &received.content);
            if is_snapshot && retained.is_outdated(topic, payload) {
                local.intake.skip(Skip::RetainedOutdated);
                local.stored.extend(number);
                continue;
            }
            let is_contested = *retain && is_early && retained.is_contested(topic);
            if *retain && !is_contested {
                retained.on_exchanged(topic, payload);
            }
            match local.intake.admit(received) {
                Admission::Publish(mut content, original) => {
                    if is_contested {
                        content.retain = false;
                        retained.on_contested(&content.topic);
                    }
                    content.qos = content.qos.min(if id.is_some() { self.qos_max } else { Qos::AtLeastOnce });
                    let relayed = id.filter(|_| content.qos == Qos::ExactlyOnce).map(|id| {
                        let is_first_use = self.relayed.as_mut().is_some_and(|ids| ids.insert(id));
                        RelayedId { id, is_new: is_first_use || !dup }
                    });
                    local.publish(LocalMessage { content, origin, relayed, original: Some(original) });
                }
                Admission::Skipped => local.stored.extend(number),
                Admission::Rejected(letter) => local.letters.push((number, letter)),
            }
        }
        0 < count
    }

    /// Appends the acknowledgements that are due.
    pub(super) fn transmit(
        &mut self,
        version: ProtocolVersion,
        local: &mut Local<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        for number in local.stored.drain(..) {
            self.owed.entry(number).and_modify(|it| it.is_due = true);
        }
        for id in self.completed.drain(..) {
            PubComp::new(id, ReasonCode::Success).encode(version, out)?;
        }
        while let Some(first) = self.owed.first_entry().filter(|it| it.get().is_due) {
            match first.remove() {
                Acknowledgement { id, qos: Qos::ExactlyOnce, .. } => {
                    PubRec::new(id, ReasonCode::Success).encode(version, out)?
                }
                Acknowledgement { id, .. } => PubAck::new(id, ReasonCode::Success).encode(version, out)?,
            }
        }
        Ok(())
    }

    fn check_window(&self) -> Result<(), Failure> {
        if usize::from(u16::MAX) < self.owed.len() + self.completed.len() {
            return Err(Failure::Other("the broker sends without reading the acknowledgements".to_owned()));
        }
        Ok(())
    }
}
