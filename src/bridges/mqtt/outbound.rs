//! Messages for the other broker. Each has the Packet Identifier that the worker's session gave it, and leaves that
//! session only with the other broker's answer. The session's window bounds everything here. Sans-io.

use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

use flockmq_mqtt::codec::{PacketId, PubRel, Qos, ReasonCode};
use flockmq_runtime::workers::{Event, Settlement, ToBroker};

use super::local::{Local, Origin};
use super::packets::{BATCH_BYTES, Failure, Terms};
use super::throttle::{RateLimit, SlowStart};
use crate::connector::Rejection;
use crate::health::Direction;
use crate::pacer::Pacer;
use crate::pump::expiry_of;
use crate::record::Record;
use crate::worker::Worker;

/// The number of working connections that a message must end, sent alone, to be rejected.
const CLOSINGS_MAX: u8 = 5;
/// The window while QoS 2 is in flight with MQTT 3, which has no Receive Maximum. mosquitto takes no more by default.
const QOS2_WINDOW_V3: usize = 20;
/// Most topics that are left out of a replay of retained messages.
const UNREPLAYED_MAX: usize = 1_024;

struct Flight {
    /// The position in the order of the queue.
    number: u64,
    id: PacketId,
    event: Box<Event>,
    record: Record,
    expires: Option<Instant>,
    /// Whether the session has it at QoS 2.
    is_exactly_once: bool,
    /// Whether the other broker may have it.
    dup: bool,
    /// The QoS of the last attempt.
    qos: Qos,
    closings: u8,
}

/// The progress of a message of QoS 2 after its PUBREC.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Release {
    /// The session is storing the PUBREC.
    Storing,
    Due,
    Sent,
}

pub(super) struct Outbound<'a> {
    worker: &'a Worker,
    pub(super) rate: RateLimit,
    pub(super) slow_start: SlowStart,
    /// The time since which an answer is missing.
    pub(super) unanswered_since: Option<Instant>,
    waiting: VecDeque<Box<Flight>>,
    sent: VecDeque<Box<Flight>>,
    releases: VecDeque<(PacketId, Release)>,
    /// Events of QoS 2 that went out at a lower one, so that their release is not relayed.
    lowered: BTreeSet<PacketId>,
    /// The identifiers that the remote session is known not to hold; `None` if its beginning was seen.
    free: Option<BTreeSet<PacketId>>,
    /// The topics whose retained messages have ended connections. Replaying them would end each new session too.
    unreplayed: BTreeSet<String>,
    count: u64,
    /// The number of messages that were sent on this connection.
    attempts: u64,
    qos_max: Qos,
    is_away: bool,
}

impl<'a> Outbound<'a> {
    pub(super) fn new(worker: &'a Worker) -> Self {
        Self {
            worker,
            rate: RateLimit::new(Pacer::new(&worker.context.settings)),
            slow_start: SlowStart::new(worker.backoff()),
            unanswered_since: None,
            waiting: VecDeque::new(),
            sent: VecDeque::new(),
            releases: VecDeque::new(),
            lowered: BTreeSet::new(),
            free: None,
            unreplayed: BTreeSet::new(),
            count: 0,
            attempts: 0,
            qos_max: Qos::ExactlyOnce,
            is_away: false,
        }
    }

    pub(super) fn on_connected(&mut self, terms: &Terms, is_same_server: bool) {
        (self.qos_max, self.attempts, self.is_away) = (terms.qos_max, 0, false);
        if terms.is_resumed == Some(false) {
            self.free = None;
        } else if !is_same_server {
            self.free = Some(BTreeSet::new());
        }
    }

    /// Takes back the unanswered messages. Returns whether one was rejected for ending the connection.
    pub(super) fn on_failure(&mut self, failure: &Failure, local: &mut Local<'_>) -> bool {
        (self.unanswered_since, self.is_away) = (None, true);
        let is_suspect = self.attempts == 1 && matches!(failure, Failure::Closed(_));
        let mut has_rejected = false;
        while let Some(mut flight) = self.sent.pop_back() {
            self.slow_start.restart();
            flight.closings += u8::from(is_suspect);
            if flight.closings < CLOSINGS_MAX {
                self.put_back(flight);
                continue;
            }
            let rejection = Rejection::new(format!("it has ended {CLOSINGS_MAX} connections: {failure}"));
            local.reject(Origin::Queue(flight.id), &flight.event, &rejection);
            if flight.record.retain && self.unreplayed.len() < UNREPLAYED_MAX {
                self.unreplayed.insert(flight.record.target);
            }
            has_rejected = true;
        }
        self.releases.iter_mut().filter(|it| it.1 == Release::Sent).for_each(|it| it.1 = Release::Due);
        self.waiting.retain(|flight| {
            let is_dropped = self.worker.is_volatile(&flight.event);
            if is_dropped {
                local.settle(flight.id, Settlement::Offline);
            }
            !is_dropped
        });
        has_rejected
    }

    pub(super) fn on_deliver(
        &mut self,
        now: Instant,
        id: PacketId,
        is_exactly_once: bool,
        dup: bool,
        event: Box<Event>,
        local: &mut Local<'_>,
    ) {
        if self.is_away && self.worker.is_volatile(&event) {
            return local.settle(id, Settlement::Offline);
        }
        match Record::render(&self.worker.context, &event) {
            Ok(record)
                if record.retain && event.address.is_none() && self.unreplayed.contains(&record.target) =>
            {
                local.reject(
                    Origin::Queue(id),
                    &event,
                    &Rejection::new("its topic has ended earlier connections"),
                );
            }
            Ok(record) => {
                self.count += 1;
                let (number, expires, qos) = (self.count, expiry_of(now, &event), record.qos);
                self.waiting.push_back(Box::new(Flight {
                    number,
                    id,
                    event,
                    record,
                    expires,
                    is_exactly_once,
                    dup,
                    qos,
                    closings: 0,
                }));
            }
            Err(rejection) => local.reject(Origin::Queue(id), &event, &rejection),
        }
    }

    /// Takes the session's PUBREL.
    pub(super) fn on_release(&mut self, id: PacketId, local: &mut Local<'_>) {
        match self.releases.iter_mut().find(|it| it.0 == id) {
            Some((_, release)) => *release = Release::Due,
            None if self.lowered.remove(&id) => local.acknowledgements.push(ToBroker::Complete(id)),
            None => self.releases.push_back((id, Release::Due)),
        }
    }

    /// Takes a PUBACK or a PUBREC.
    pub(super) fn on_answer(
        &mut self,
        now: Instant,
        id: PacketId,
        code: ReasonCode,
        text: Option<&str>,
        local: &mut Local<'_>,
    ) {
        let position = self.sent.iter().position(|flight| flight.id == id);
        let Some(mut flight) = position.and_then(|at| self.sent.remove(at)) else { return };
        self.on_progress(now);
        // Some brokers answer so to the repeat of a message that they have.
        let is_known = code == ReasonCode::PacketIdentifierInUse && flight.qos == Qos::ExactlyOnce;
        if !is_known && matches!(code, ReasonCode::QuotaExceeded | ReasonCode::PacketIdentifierInUse) {
            if self.slow_start.on_refused(now) {
                self.worker.on_failure(
                    Direction::Out,
                    &format!("the other broker cannot take a message: {}", code.name()),
                );
            }
            flight.dup = false;
            return self.put_back(flight);
        }
        if self.slow_start.on_settled(now) {
            self.worker.health.on_success(Direction::Out);
        }
        if code.is_error() && !is_known {
            let rejection = Rejection::new(format!("the other broker has refused it: {}", code.name()));
            return local.reject(
                Origin::Queue(id),
                &flight.event,
                &rejection.with_detail(text.unwrap_or_default()),
            );
        }
        self.on_delivered(&flight, local);
    }

    pub(super) fn on_pubcomp(&mut self, now: Instant, id: PacketId, local: &mut Local<'_>) {
        let Some(at) = self.releases.iter().position(|it| *it == (id, Release::Sent)) else { return };
        self.releases.remove(at);
        if let Some(free) = &mut self.free {
            free.insert(id);
        }
        self.on_progress(now);
        local.acknowledgements.push(ToBroker::Complete(id));
    }

    /// The identifiers that the other broker may hold.
    pub(super) fn ids_in_use(&self) -> BTreeSet<PacketId> {
        let flights = self.sent.iter().chain(&self.waiting).filter(|flight| flight.dup);
        flights.map(|flight| flight.id).chain(self.releases.iter().map(|it| it.0)).collect()
    }

    /// Appends the releases that are due, and a batch of messages.
    pub(super) fn transmit(
        &mut self,
        now: Instant,
        terms: &Terms,
        local: &mut Local<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        if terms.qos_max < Qos::ExactlyOnce {
            let due = self.releases.iter().filter(|it| it.1 == Release::Due);
            local.acknowledgements.extend(due.map(|it| ToBroker::Complete(it.0)));
            self.releases.retain(|it| it.1 != Release::Due);
        }
        for (id, release) in self.releases.iter_mut().filter(|it| it.1 == Release::Due) {
            PubRel::new(*id, ReasonCode::Success).encode(terms.version, out)?;
            *release = Release::Sent;
            self.unanswered_since.get_or_insert(now);
        }
        while out.len() < BATCH_BYTES
            && !self.waiting.is_empty()
            && self.has_window(now, terms)
            && self.rate.admit(now)
            && let Some(flight) = self.waiting.pop_front()
        {
            self.send(now, flight, terms, local, out)?;
        }
        Ok(())
    }

    fn has_window(&self, now: Instant, terms: &Terms) -> bool {
        let inflight = self.sent.len() + self.releases.len();
        let has_qos2 =
            !self.releases.is_empty() || self.sent.back().is_some_and(|it| it.qos == Qos::ExactlyOnce);
        let is_guessed = has_qos2 && !terms.version.has_properties();
        inflight < if is_guessed { QOS2_WINDOW_V3 } else { terms.receive_maximum }
            && self.slow_start.allows(now, inflight)
    }

    fn send(
        &mut self,
        now: Instant,
        mut flight: Box<Flight>,
        terms: &Terms,
        local: &mut Local<'_>,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        // A broker of MQTT 3 cannot say that it lacks QoS 2, so the last attempt does without.
        if flight.is_exactly_once && flight.closings + 1 == CLOSINGS_MAX {
            self.qos_max = self.qos_max.min(Qos::AtLeastOnce);
        }
        let (id, queued) =
            (flight.id, if flight.is_exactly_once { Qos::ExactlyOnce } else { Qos::AtLeastOnce });
        flight.qos = flight.record.qos.min(queued).min(self.qos_max);
        let is_relayed = flight.qos == Qos::ExactlyOnce;
        if let Some(left) = flight.expires.map(|at| at.saturating_duration_since(now)) {
            // A flow of QoS 2 that has begun must be finished [MQTT5-4.3.3-7].
            if left.is_zero() && !(is_relayed && flight.dup) {
                local.settle(id, Settlement::Expired);
                return Ok(());
            }
            flight.record.properties.expiry_s = u32::try_from(left.as_millis().div_ceil(1_000).max(1)).ok();
        }
        // The remote session may hold the identifier from a queue that was purged or lost, and would take this message
        // for a repeat.
        if is_relayed && self.free.as_mut().is_some_and(|free| !free.remove(&id)) && !flight.dup {
            PubRel::new(id, ReasonCode::Success).encode(terms.version, out)?;
        }
        if let Err(rejection) = terms.encode(&flight.record, flight.qos, id, flight.dup, out) {
            local.reject(Origin::Queue(id), &flight.event, &rejection);
            return Ok(());
        }
        self.attempts += 1;
        if flight.qos == Qos::AtMostOnce {
            self.on_delivered(&flight, local);
        } else {
            flight.dup = true;
            self.unanswered_since.get_or_insert(now);
            self.sent.push_back(flight);
        }
        Ok(())
    }

    fn on_delivered(&mut self, flight: &Flight, local: &mut Local<'_>) {
        if flight.qos == Qos::ExactlyOnce {
            self.releases.push_back((flight.id, Release::Storing));
        } else if flight.is_exactly_once {
            self.lowered.insert(flight.id);
        }
        if flight.record.retain {
            self.unreplayed.remove(&flight.record.target);
        }
        self.worker.counters.sent.inc();
        local.settle(flight.id, Settlement::Delivered);
    }

    fn on_progress(&mut self, now: Instant) {
        let is_waiting = !self.sent.is_empty() || self.releases.iter().any(|it| it.1 == Release::Sent);
        self.unanswered_since = is_waiting.then_some(now);
    }

    fn put_back(&mut self, flight: Box<Flight>) {
        self.waiting.insert(self.waiting.partition_point(|it| it.number < flight.number), flight);
    }
}
