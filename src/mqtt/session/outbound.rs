//! Messages to the client: the window of unacknowledged ones and the queue behind it.

mod gate;
mod joining;
mod lazy;
mod log;
mod moving;
mod observing;
mod pending;
mod prospects;
mod qos0_queue;
mod spilled;
mod spilling;
mod stub_block;
mod window;
mod withholding;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use gate::Gate;
pub(super) use lazy::{LazyOutbound, shrink};
pub use log::QueueLog;
use observing::Extras;
pub use observing::Observation;
use pending::Pending;
pub(super) use spilled::{Rest, Spilled};

pub(super) use self::window::{Window, fits};
use super::aliases::Aliases;
use super::changes::{Change, Journal};
use super::copies::{Address, Copies, is_expired};
use super::history::{History, Name};
use super::outbox::Outbox;
use super::settings::Settings;
use crate::codec::{PacketId, PacketType, Qos, ReasonCode};
use crate::message::{Message, MessageId, Receipt, Step, Steps};
use crate::seeded_bugs::{self, Bug};
use crate::topic::SubscriptionFilter;

/// The subscription options that apply to one copy.
#[derive(Clone, Copy, Debug)]
pub struct Delivery<'a> {
    /// The highest QoS that the matching subscriptions grant.
    pub qos_max: Qos,
    /// The RETAIN flag of the copy.
    pub retain: bool,
    /// The identifiers of all matching subscriptions that have one [MQTT5-3.3.4-3].
    pub subscription_ids: &'a [u32],
    /// The shared subscription by which the client was chosen, if it was.
    pub share: Option<&'a Arc<SubscriptionFilter>>,
    /// Held until the copy is acknowledged, sent at QoS 0 or 2, or owned by the persistent session of an
    /// offline client.
    pub receipt: Option<&'a Arc<Receipt>>,
}

/// The stage of a QoS 1 or 2 delivery.
#[derive(Debug)]
enum Stage {
    /// PUBLISH is to be acknowledged (PUBACK or PUBREC).
    Published(Pending),
    /// PUBREC came: PUBREL is to be acknowledged (PUBCOMP).
    Released,
}

#[derive(Debug)]
struct Inflight {
    id: PacketId,
    stage: Stage,
    /// Sent on the present connection; false after a reconnect until it is sent again.
    sent: bool,
    /// The times that the PUBLISH may have reached the client. Exact only at QoS 2, and only up to the maximum.
    writes: u8,
    /// When it was sent for the first time; `None` when that was at another node.
    sent_at: Option<Instant>,
    /// Position in the session's journal; 0 if the session is not persisted.
    place: u64,
}

/// State of the direction to the client.
#[derive(Debug, Default)]
pub(super) struct Outbound {
    last_id: u16,
    /// Whether Packet Identifiers have wrapped around past an entry that is still in flight.
    lapped: bool,
    inflight: VecDeque<Inflight>,
    /// Total weight of the messages in `inflight`, see [`Inflight::weight`].
    weight: u16,
    /// Number of `inflight` entries sent on the current connection.
    sent: usize,
    /// Number of `inflight` entries that only await PUBCOMP and hold no message.
    released: usize,
    /// The in-memory front of the queue.
    queue: VecDeque<Pending>,
    queue_bytes: usize,
    pub(super) extras: Extras,
    /// The rest of the queue, which is only on disk.
    spilled: Rest,
    /// Whether newly queued messages also stay in memory, to follow the session to another node.
    collects: bool,
    /// Whether QoS 1 and 2 messages stay in the queue, because older ones are about to be merged into it.
    pub(super) is_held: bool,
    /// Whether QoS 1 and 2 messages stay in the queue, because older ones from a stream go first.
    pub(super) awaits_replay: bool,
    /// Whether the queue has not been empty since the client connected. New QoS 0 messages must not overtake queued ones.
    has_offline_backlog: bool,
    /// Total number of messages ever queued.
    enqueued: u64,
    aliases: Aliases,
    /// Whether messages keep their ids, because the session may move or be merged with another.
    keeps_names: bool,
    history: History,
    pub(super) journal: Journal,
    /// The steps that the black box does not have yet.
    pub(super) steps: Steps,
}

impl super::Blank for Outbound {
    fn blank() -> &'static Self {
        &lazy::UNUSED
    }
}

impl Outbound {
    /// Messages that wait or are unacknowledged.
    #[inline]
    pub(super) fn pending(&self) -> usize {
        self.queued().0 + self.inflight.len() - self.released
    }

    /// Returns the number of queued and in-flight entries, including released ones, in constant time.
    pub(super) fn load(&self) -> usize {
        self.queued().0 + self.inflight.len()
    }

    /// Messages that wait, and their bytes, in memory or not.
    #[inline]
    pub(super) fn queued(&self) -> (usize, usize) {
        (self.queue.len() + self.spilled.len(), self.queue_bytes + self.spilled.bytes())
    }

    /// Releases the receipts of all queued and in-flight messages, so that their senders forget them.
    pub(super) fn give_up_receipts(&mut self) {
        let unacknowledged = self.inflight.iter_mut().filter_map(|entry| match &mut entry.stage {
            Stage::Published(pending) => Some(pending),
            Stage::Released => None,
        });
        unacknowledged.chain(&mut self.queue).for_each(|pending| pending.receipt = None);
        self.spilled.give_up_receipts();
    }

    /// A new connection: everything unacknowledged is sent again, in the original order [MQTT5-4.4.0-1].
    pub(super) fn on_connected(&mut self, aliases_max: u16) {
        self.collects = false;
        self.has_offline_backlog = true;
        self.aliases = Aliases::new(aliases_max);
        self.inflight.iter_mut().for_each(|entry| entry.sent = false);
        self.sent = 0;
    }

    /// Drops queued messages that exceed the current, possibly lowered, limits.
    pub(super) fn shrink_queue(&mut self, settings: &Settings, out: &mut Outbox) {
        let (len_max, bytes_max) = settings.queue_capacity();
        let is_too_long = |(len, bytes)| !settings.queue_never_drops && (len_max < len || bytes_max < bytes);
        while is_too_long(self.queued()) && self.drop_one(settings.queue_drops_oldest, out) {}
    }

    /// Drops the message that has waited longest, or the newest one. False when none waits.
    fn drop_one(&mut self, is_oldest: bool, out: &mut Outbox) -> bool {
        let dropped = match is_oldest {
            true => self.queue.pop_front(),
            false if self.spilled.is_empty() => self.queue.pop_back(),
            false => None,
        };
        if let Some(dropped) = dropped {
            self.queue_bytes -= dropped.bytes();
            self.journal.note(|| dropped.gone());
            self.note(&dropped, Step::QueueFull);
        } else {
            let dropped = if is_oldest { self.spilled.pop_front() } else { self.spilled.pop_back() };
            let Some(Spilled { place, name, .. }) = dropped else { return false };
            self.steps.note(self.history.tag(name), Step::QueueFull);
            self.extras.observe(Step::QueueFull, None);
            self.journal.note(|| Change::Forgotten { place });
        }
        out.tally.queue_full += 1;
        true
    }

    /// Sends or queues one copy. `window` is `None` while the client is offline.
    pub(super) fn deliver(
        &mut self,
        now: Instant,
        copies: &mut Copies<'_>,
        delivery: &Delivery<'_>,
        window: Option<&Window>,
        settings: &Settings,
        out: &mut Outbox,
    ) {
        out.traffic.published += 1;
        let qos = copies.publication().qos.min(delivery.qos_max);
        if self.extras.stops(copies.publication().topic) {
            return self.park(now, copies, delivery, window, settings, out);
        }
        if qos == Qos::AtMostOnce {
            return match qos0_queue::limits(self, window.is_some(), settings, out) {
                Some(max) if delivery.share.is_none() => {
                    qos0_queue::enqueue(self, copies, delivery, &max, settings, out)
                }
                _ => self.deliver_at_most_once(now, copies, delivery, window, settings, out),
            };
        }
        let is_held_back = out.holds_back_large() && WEIGHT_BYTES <= copies.publication().payload.len();
        let Some(window) = window.filter(|window| self.is_open(window, settings, out) && !is_held_back)
        else {
            let own = Delivery { receipt: delivery.receipt.filter(|_| window.is_some()), ..*delivery };
            self.enqueue(copies, qos, &own, settings, out);
            return;
        };
        self.send_new(now, copies, qos, delivery, window, out);
    }

    /// Sends a copy from a stream, which is never queued. Returns false if there is no room for it now.
    pub(super) fn replay(
        &mut self,
        copies: &mut Copies<'_>,
        delivery: &Delivery<'_>,
        window: &Window,
        settings: &Settings,
        out: &mut Outbox,
    ) -> bool {
        let (now, qos) = (copies.now(), copies.publication().qos.min(delivery.qos_max));
        let is_next = (self.has_sent_all() || (self.awaits_replay && self.sent == self.inflight.len()))
            && !self.extras.stops(copies.publication().topic);
        let fits = qos == Qos::AtMostOnce || (self.has_room(window) && !self.is_heavy(settings));
        if self.is_held || !is_next || !fits || !out.has_room(settings.outbox_bytes_max) {
            return false;
        }
        out.traffic.published += 1;
        match qos {
            Qos::AtMostOnce => self.deliver_at_most_once(now, copies, delivery, Some(window), settings, out),
            Qos::AtLeastOnce | Qos::ExactlyOnce => self.send_new(now, copies, qos, delivery, window, out),
        }
        true
    }

    /// Sends a QoS 1 or 2 copy for which the window has room.
    #[inline]
    fn send_new(
        &mut self,
        now: Instant,
        copies: &mut Copies<'_>,
        qos: Qos,
        delivery: &Delivery<'_>,
        window: &Window,
        out: &mut Outbox,
    ) {
        if is_expired(copies.publication(), now) {
            out.tally.expired += 1;
            return self.note_new(copies, qos, Step::Expired);
        }
        let id = self.next_id();
        if !self.send_copy(copies, qos, delivery, Some(id), window, out) {
            return;
        }
        let name = self.name(copies.id());
        let mut pending = Pending::new(copies.message(), qos, delivery, name);
        self.keep(&mut pending, Some(id));
        self.push_inflight(now, id, pending);
    }

    /// Keeps message ids from now on if the session is persistent or an older one may be merged into it.
    pub(super) fn keep_names(&mut self, is_persistent: bool) {
        self.keeps_names = is_persistent || self.history.is_widened();
    }

    /// Widens the deduplication window: another node may hold an older session of the client.
    pub(super) fn widen_dedup_window(&mut self) {
        self.history.widen();
    }

    /// Narrows the deduplication window: no other node holds a session of the client.
    pub(super) fn narrow_dedup_window(&mut self) {
        self.history.narrow();
    }

    fn name(&mut self, id: Option<MessageId>) -> Name {
        let Some(id) = id.filter(|_| self.keeps_names) else { return Name::default() };
        let is_idle = self.load() == 0;
        self.history.name(id, is_idle)
    }

    fn deliver_at_most_once(
        &mut self,
        now: Instant,
        copies: &mut Copies<'_>,
        delivery: &Delivery<'_>,
        window: Option<&Window>,
        settings: &Settings,
        out: &mut Outbox,
    ) {
        let Some(window) = window else {
            out.tally.offline += 1;
            return self.note_new(copies, Qos::AtMostOnce, Step::Offline);
        };
        if !out.has_room(settings.outbox_bytes_max) {
            out.tally.outbox_full += 1;
            return self.note_new(copies, Qos::AtMostOnce, Step::OutboxFull);
        }
        if is_expired(copies.publication(), now) {
            out.tally.expired += 1;
            return self.note_new(copies, Qos::AtMostOnce, Step::Expired);
        }
        let is_sent = self.send_copy(copies, Qos::AtMostOnce, delivery, None, window, out);
        out.traffic.done += u32::from(is_sent);
    }

    /// Appends a PUBLISH for the first time. False, and counted, when it cannot be sent.
    fn send_copy(
        &mut self,
        copies: &mut Copies<'_>,
        qos: Qos,
        delivery: &Delivery<'_>,
        packet_id: Option<PacketId>,
        window: &Window,
        out: &mut Outbox,
    ) -> bool {
        let topic = copies.publication().topic;
        let Some(hidden_len) = window.hidden_len(topic.as_str()) else {
            out.tally.withheld += 1;
            self.note_new(copies, qos, Step::NotAuthorized);
            return false;
        };
        let mut address = Address {
            version: window.version,
            qos,
            retain: delivery.retain,
            packet_id,
            subscription_ids: delivery.subscription_ids,
            alias: self.aliases.get(topic.as_str()),
            hidden_len,
        };
        if !window.takes(&mut address, |address| copies.encoded_len(address)) {
            out.tally.too_large += 1;
            self.note_new(copies, qos, Step::PacketTooLarge);
            return false;
        }
        copies.encode(&address, out);
        out.on_publish(qos, copies.publication().payload.len());
        self.aliases.on_sent(topic.as_str(), address.alias);
        out.tally.delivered += 1;
        self.note_new(copies, qos, if packet_id.is_some() { Step::Sent } else { Step::SentAtMostOnce });
        true
    }

    /// Takes a retained message for a new subscription. False when there is no room for it now.
    pub(super) fn deliver_retained(
        &mut self,
        now: Instant,
        message: &Arc<Message>,
        delivery: &Delivery<'_>,
        window: &Window,
        settings: &Settings,
        out: &mut Outbox,
    ) -> bool {
        let qos = message.qos().min(delivery.qos_max);
        if !self.takes_retained(qos, window, settings, out) {
            return false;
        }
        out.traffic.replayed += 1;
        let pending = Pending::new(Arc::clone(message), qos, delivery, Name::default());
        if qos == Qos::AtMostOnce {
            let step = pending.send(now, window, None, false, &mut self.aliases, out);
            self.steps.note(message.tag(), step);
            self.extras.observe(step, Some(&pending));
            let is_sent = u32::from(!step.is_drop());
            out.tally.delivered += is_sent;
            out.traffic.done += is_sent;
            return true;
        }
        self.start(now, window, pending, out);
        true
    }

    /// Whether [`Outbound::deliver_retained`] has room for a message that goes out at this QoS.
    pub(super) fn takes_retained(
        &self,
        qos: Qos,
        window: &Window,
        settings: &Settings,
        out: &Outbox,
    ) -> bool {
        if !out.has_room(settings.replay_bytes_max(out.crowding().outboxes)) {
            return false;
        }
        match qos {
            // Do not overtake queued messages, which may be older ones on the same topic.
            Qos::AtMostOnce => self.has_sent_all(),
            Qos::AtLeastOnce | Qos::ExactlyOnce => self.is_open(window, settings, out),
        }
    }

    /// Sends what the window and the outbox have room for: first what was unacknowledged when the last
    /// connection ended, then the queue.
    pub(super) fn pump(&mut self, now: Instant, window: &Window, settings: &Settings, out: &mut Outbox) {
        if self.sent < self.inflight.len() {
            self.resend(now, window, settings, out);
        }
        while !self.is_held
            && !self.awaits_replay
            && self.has_room(window)
            && !self.is_heavy(settings)
            && self.sent == self.inflight.len()
            && out.has_room(settings.outbox_bytes_max)
        {
            let next = match self.extras.gate() {
                Some(gate) => gate.next(&mut self.queue),
                None if seeded_bugs::has(Bug::QueueReversed) => self.queue.pop_back(),
                None => self.queue.pop_front(),
            };
            let Some(pending) = next else { break };
            self.queue_bytes -= pending.bytes();
            self.start(now, window, pending, out);
        }
        if self.has_offline_backlog {
            let is_drained = self.queue.back().is_none_or(|last| last.is_parked) && self.spilled.is_empty();
            self.has_offline_backlog = self.is_held || !is_drained;
        }
        if self.queue.is_empty() && self.queue.capacity() > 64 {
            self.queue = VecDeque::new();
        }
    }

    /// Sends a queued or retained message for the first time.
    fn start(&mut self, now: Instant, window: &Window, mut pending: Pending, out: &mut Outbox) {
        if pending.message.qos() == Qos::AtMostOnce {
            return qos0_queue::send(self, now, window, pending, out);
        }
        let id = self.next_id();
        let step = pending.send(now, window, Some(id), false, &mut self.aliases, out);
        self.note(&pending, step);
        if step.is_drop() {
            self.forget(&pending);
            return;
        }
        out.tally.delivered += 1;
        self.keep(&mut pending, Some(id));
        self.push_inflight(now, id, pending);
    }

    fn push_inflight(&mut self, now: Instant, id: PacketId, mut pending: Pending) {
        pending.on_sent();
        let entry = Inflight::new(id, pending, now);
        self.weight = self.weight.saturating_add(entry.weight());
        self.inflight.push_back(entry);
        self.sent += 1;
    }

    /// Recomputes the sent count and weight of `inflight` after entries were removed.
    fn recount(&mut self) {
        self.sent = self.inflight.iter().filter(|entry| entry.sent).count();
        self.weight = self.inflight.iter().map(Inflight::weight).fold(0, u16::saturating_add);
    }

    /// Whether the limit on in-flight bytes is reached.
    fn is_heavy(&self, settings: &Settings) -> bool {
        self.weight != 0 && settings.inflight_bytes_max <= usize::from(self.weight) * WEIGHT_BYTES
    }

    /// Journals the message and the Packet Identifier that it was sent with. A QoS 2 PUBLISH is held until
    /// the commit: resent under a new identifier after a restart, it would be a duplicate.
    fn keep(&mut self, pending: &mut Pending, id: Option<PacketId>) {
        if !self.journal.is_on() {
            return;
        }
        if id.is_some() && pending.qos == Qos::ExactlyOnce {
            self.journal.bind();
        }
        match (pending.place, id) {
            (0, _) => {
                pending.place = self.journal.next_place();
                let (place, copy) = (pending.place, self.copy_of(pending));
                self.journal.note(|| Change::Kept { place, copy, id });
            }
            (place, Some(id)) => {
                let expires = pending.message.expires_at().is_some();
                let is_urgent = expires || pending.qos == Qos::ExactlyOnce;
                self.journal.note(|| Change::Sent { place, id, is_urgent });
            }
            (_, None) => {}
        }
    }

    fn forget(&mut self, pending: &Pending) {
        if pending.place != 0 {
            self.journal.note(|| pending.gone());
        }
    }

    fn resend(&mut self, now: Instant, window: &Window, settings: &Settings, out: &mut Outbox) {
        let mut index = self.inflight.iter().position(|entry| !entry.sent).unwrap_or(self.inflight.len());
        while index < self.inflight.len() && self.has_room(window) && out.has_room(settings.outbox_bytes_max)
        {
            let entry = &mut self.inflight[index];
            let keep = match &entry.stage {
                Stage::Published(pending) if self.extras.stops(pending.message.topic().as_ref()) => break,
                Stage::Published(pending) => {
                    if pending.qos == Qos::ExactlyOnce {
                        self.journal.bind(); // As when it was sent for the first time.
                    }
                    let step = pending.send(now, window, Some(entry.id), true, &mut self.aliases, out);
                    self.steps.note(pending.tag(&self.history), step);
                    self.extras.observe(step, Some(pending));
                    !step.is_drop()
                }
                Stage::Released => {
                    self.journal.bind();
                    out.acknowledge(window.version, PacketType::PubRel, entry.id, ReasonCode::Success);
                    true
                }
            };
            if keep {
                (entry.sent, entry.writes) = (true, entry.writes.saturating_add(1));
                self.sent += 1;
                index += 1;
            } else if let Some(entry) = self.inflight.remove(index) {
                self.weight = self.weight.saturating_sub(entry.weight());
                self.journal.note(|| entry.gone());
            }
        }
    }

    /// PUBACK: true when a QoS 1 message waited for it.
    pub(super) fn on_puback(&mut self, id: PacketId, reason: ReasonCode, out: &mut Outbox) -> bool {
        let is_known = self.finish(
            id,
            if reason.is_error() { Step::Rejected } else { Step::Acknowledged },
            |stage| matches!(stage, Stage::Published(pending) if pending.qos == Qos::AtLeastOnce),
        );
        out.traffic.done += u32::from(is_known);
        is_known
    }

    /// PUBREC. False when the identifier is unknown. An error code ends the flow [MQTT5-4.3.3-4].
    pub(super) fn on_pubrec(&mut self, id: PacketId, reason: ReasonCode, out: &mut Outbox) -> bool {
        if reason.is_error() {
            let is_known = self.finish(
                id,
                Step::Rejected,
                |stage| matches!(stage, Stage::Published(pending) if pending.qos == Qos::ExactlyOnce),
            );
            out.traffic.done += u32::from(is_known);
            return is_known;
        }
        let Some(index) = self.position(id, self.released) else { return false };
        let entry = &mut self.inflight[index];
        match &entry.stage {
            Stage::Published(pending) if pending.qos == Qos::ExactlyOnce => {
                self.history.note(pending.name);
                self.steps.note(pending.tag(&self.history), Step::Acknowledged);
                self.extras.observe(Step::Acknowledged, Some(pending));
                self.weight = self.weight.saturating_sub(entry.weight());
                let (place, message) = (entry.place, &pending.message);
                self.journal.note(|| Change::Released { place, id, message: Some(Arc::clone(message)) });
                entry.stage = Stage::Released;
                self.released += 1;
                out.traffic.done += 1;
            }
            Stage::Published(_) => return false,
            Stage::Released => {}
        }
        self.journal.bind(); // The PUBREL lets the client forget the message.
        true
    }

    /// PUBCOMP: true when a released message waited for it.
    pub(super) fn on_pubcomp(&mut self, id: PacketId) -> bool {
        self.finish(id, Step::Acknowledged, |stage| matches!(stage, Stage::Released))
    }

    /// Finds an entry in flight. Acknowledgements come in the order of the messages, so the caller knows its usual index.
    #[inline]
    fn position(&self, id: PacketId, usual: usize) -> Option<usize> {
        let is_it = |entry: &Inflight| entry.id == id;
        if self.inflight.get(usual).is_some_and(is_it) {
            Some(usual)
        } else {
            self.inflight.iter().position(is_it)
        }
    }

    fn finish(&mut self, id: PacketId, step: Step, expected: impl Fn(&Stage) -> bool) -> bool {
        let Some(index) = self.position(id, 0) else { return false };
        if !expected(&self.inflight[index].stage) {
            return false;
        }
        if let Some(entry) = if index == 0 { self.inflight.pop_front() } else { self.inflight.remove(index) }
        {
            self.journal.note(|| entry.gone());
            self.weight = self.weight.saturating_sub(entry.weight());
            self.sent -= usize::from(entry.sent);
            match &entry.stage {
                Stage::Published(pending) => {
                    self.history.note(pending.name);
                    self.steps.note(pending.tag(&self.history), step);
                    self.extras.observe(step, Some(pending));
                }
                Stage::Released => self.released -= 1,
            }
        }
        true
    }

    fn enqueue(
        &mut self,
        copies: &mut Copies<'_>,
        qos: Qos,
        delivery: &Delivery<'_>,
        settings: &Settings,
        out: &mut Outbox,
    ) {
        let message = copies.message_for_queue(settings.queue_expiry);
        let bytes = queued_bytes(&message, delivery.subscription_ids);
        let max = self.queue_max(settings, out);
        if !self.queue_takes(bytes, &max) {
            out.tally.expired += self.drop_expired(copies.now()) as u32;
        }
        let may_make_room = settings.queue_drops_oldest && bytes <= max.bytes;
        while may_make_room && !self.queue_takes(bytes, &max) && self.drop_one(true, out) {}
        if !self.queue_takes(bytes, &max) {
            out.tally.queue_full += 1;
            return self.note_new(copies, qos, Step::QueueFull);
        }
        self.enqueued += 1;
        self.note_new(copies, qos, Step::Queued);
        let name = self.name(copies.id());
        let mut pending = Pending::new(message, qos, delivery, name);
        self.keep(&mut pending, None);
        self.push_back(pending);
    }

    /// Notes a step of a copy that is being made.
    #[inline]
    fn note_new(&mut self, copies: &mut Copies<'_>, qos: Qos, step: Step) {
        self.steps.note(copies.publication().tag, step);
        self.extras.observe_new(step, copies, qos);
    }

    #[inline]
    fn note(&mut self, pending: &Pending, step: Step) {
        self.steps.note(pending.tag(&self.history), step);
        self.extras.observe(step, Some(pending));
    }

    /// Notes a step for all in-flight messages, and for the oldest `queued` messages of the queue.
    fn note_all(&mut self, queued: usize, step: Step) {
        let sent = self.inflight.iter().filter_map(Inflight::pending).map(|it| it.tag(&self.history));
        let here = self.queue.iter().map(|pending| pending.tag(&self.history));
        let spilled = self.spilled.iter().map(|spilled| self.history.tag(spilled.name));
        sent.chain(here.chain(spilled).take(queued)).for_each(|tag| self.steps.note(tag, step));
    }

    /// Whether a new QoS 1 or 2 message is sent at once.
    fn is_open(&self, window: &Window, settings: &Settings, out: &Outbox) -> bool {
        !self.is_held
            && !self.awaits_replay
            && self.has_sent_all()
            && self.has_room(window)
            && !self.is_heavy(settings)
            && out.has_room(settings.outbox_bytes_max)
    }

    /// Whether nothing is queued but parked messages, and nothing awaits retransmission.
    fn has_sent_all(&self) -> bool {
        self.queue.back().is_none_or(|it| it.is_parked)
            && self.spilled.is_empty()
            && self.sent == self.inflight.len()
    }

    fn has_room(&self, window: &Window) -> bool {
        self.sent < usize::from(window.inflight_max)
    }

    /// Returns the queue's effective limits, which shrink when the node-wide limits are nearly reached.
    /// Messages already queued stay.
    fn queue_max(&self, settings: &Settings, out: &Outbox) -> QueueMax {
        let (len, bytes) = match settings.queue_never_drops {
            true => settings.queue_capacity(),
            false => settings.queue_limits(self.queued(), out.queue_room(), out.is_overflow_full()),
        };
        QueueMax { len, bytes }
    }

    fn queue_takes(&self, bytes: usize, max: &QueueMax) -> bool {
        let (queued, queued_bytes) = self.queued();
        let has_room = queued < max.len && queued_bytes + bytes <= max.bytes;
        has_room || seeded_bugs::has(Bug::QueueUnbounded)
    }

    /// The next Packet Identifier that is not in use [MQTT5-2.2.1-4]. One is free: the window is narrower than
    /// the range of identifiers, and it is not full.
    #[inline]
    fn next_id(&mut self) -> PacketId {
        if self.inflight.is_empty() {
            self.lapped = false;
        }
        loop {
            self.last_id = self.last_id.wrapping_add(1);
            let Some(id) = PacketId::new(self.last_id) else { continue };
            // Identifiers increase from the oldest entry to the newest, so the first collision can only be
            // with the oldest. After that the order is lost, and all entries are compared until the window is
            // empty.
            self.lapped |= self.inflight.front().is_some_and(|oldest| oldest.id == id);
            if !self.lapped || !self.inflight.iter().any(|entry| entry.id == id) {
                return id;
            }
        }
    }
}

/// The unit in which in-flight bytes are counted. Smaller messages are ignored, since the in-flight count
/// bounds them well enough.
const WEIGHT_BYTES: usize = 64 << 10;

/// A queue's effective limits, in messages and bytes.
struct QueueMax {
    len: usize,
    bytes: usize,
}

/// Minimum interval between scans of a full queue for expired messages.
const CLEAR_PAUSE: Duration = Duration::from_secs(1);

/// Returns the size charged to a client's queue: the message's full memory, even if it is shared, plus this
/// copy's Subscription Identifiers, of which there can be thousands.
#[must_use]
pub fn queued_bytes(message: &Message, subscription_ids: &[u32]) -> usize {
    message.bytes() + size_of_val(subscription_ids)
}

impl Inflight {
    fn new(id: PacketId, pending: Pending, now: Instant) -> Self {
        let place = pending.place;
        Self { id, stage: Stage::Published(pending), sent: true, writes: 1, sent_at: Some(now), place }
    }

    fn gone(&self) -> Change {
        let message = self.pending().map(|pending| Arc::clone(&pending.message));
        Change::Gone { place: self.place, message }
    }

    /// Returns the payload size in units of [`WEIGHT_BYTES`], so only large messages count.
    fn weight(&self) -> u16 {
        let payload_len = self.pending().map_or(0, |pending| pending.message.payload().len());
        u16::try_from(payload_len / WEIGHT_BYTES).unwrap_or(u16::MAX)
    }

    /// Whether this is a QoS 2 message that was sent on the present connection, and awaits its PUBREC.
    fn is_sent_exactly_once(&self) -> bool {
        self.sent && self.pending().is_some_and(|pending| pending.qos == Qos::ExactlyOnce)
    }

    /// The message, until PUBREC has come.
    fn pending(&self) -> Option<&Pending> {
        match &self.stage {
            Stage::Published(pending) => Some(pending),
            Stage::Released => None,
        }
    }
}
