//! A worker's connection to its session: MQTT packets on the broker's side, and steps on the bridge's.

use std::collections::VecDeque;
use std::io;
use std::iter::Peekable;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::vec::IntoIter;

use bytes::{Bytes, BytesMut};
use flockmq_cluster::Cluster;
use flockmq_mqtt::codec::{
    self, Packet, PacketId, ProtocolVersion, PubAck, PubComp, PubRec, PubRel, Publish, Qos, ReasonCode,
    UserProperties,
};
use flockmq_mqtt::hashing::HashMap;
use flockmq_mqtt::session::Queued;
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::headroom;
use flockmq_runtime::metrics::DropReason;
use flockmq_runtime::net::clock;
use flockmq_runtime::workers::{
    BoxFuture, Content, DeadLetter, Event, FromBroker, Preview, SessionClosed, SetAside, Settlement, Stored,
    ToBroker, WorkerSession,
};
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::flock::FlockView;
use super::incoming_rules::IncomingRules;
use super::runner::Runner;
use super::{pages, retained_replay};
use crate::capture::envelope;
use crate::clients::{Attached, Burst, Duty, Gone, Wire};
use crate::context::Context;
use crate::events::properties_of;

/// The bytes of the queue in one preview.
const PREVIEW_BYTES: usize = 64 << 10;
/// The pause of a retry that waits for room in the queue, or for the dead letters to follow the worker.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const ARRIVAL_WAIT_MAX: Duration = Duration::from_secs(10);

/// The memory of the User Properties in a worker's unacknowledged events, from which it gets no more events. The
/// session's window counts bytes on the wire, where a property is ten times smaller.
const PROPERTY_BYTES_MAX: usize = 8 << 20;

/// The size from which an event is worth a search among the session's messages.
const SHARED_BYTES_MIN: usize = 1 << 20;

/// The stand-in for a socket. It is never full, because the two in-flight windows bound its contents.
#[derive(Default)]
pub(super) struct WorkerWire {
    written: Mutex<BytesMut>,
    /// Wakes all tasks of the connection.
    changed: Notify,
}

impl Wire for WorkerWire {
    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.written.lock().extend_from_slice(bytes);
        self.wake();
        Ok(bytes.len())
    }

    fn wake(&self) {
        self.changed.notify_waiters();
    }

    fn wake_ups(&self) -> Option<&Notify> {
        Some(&self.changed)
    }
}

impl WorkerWire {
    fn next_packet(&self) -> Option<Bytes> {
        let mut written = self.written.lock();
        let len = codec::peek(&written, u32::MAX).ok()??.total_len;
        if len == written.len() {
            // An idle worker keeps no buffer.
            return Some(std::mem::take(&mut *written).freeze());
        }
        (len < written.len()).then(|| written.split_to(len).freeze())
    }
}

/// One connection of a worker.
pub(super) struct WorkerConnection {
    runner: Runner,
    attached: Attached,
    wire: Arc<WorkerWire>,
    window: Mutex<Window>,
    /// The answers to messages that the session was not given, because it would have closed the connection.
    refusals: Mutex<Vec<FromBroker>>,
    /// The wait of the worker's next message for memory.
    arrival: Mutex<headroom::Arrival>,
}

/// The events that the session has sent, and that the worker has not acknowledged.
#[derive(Default)]
struct Window {
    /// Those that the worker has: the QoS, which decides between PUBACK and PUBREC, and the memory of the properties.
    received: HashMap<PacketId, (Qos, usize)>,
    property_bytes: usize,
    /// The PUBLISH packets that are not decoded yet because of [`PROPERTY_BYTES_MAX`].
    postponed: VecDeque<Bytes>,
}

impl Window {
    fn next_postponed(&mut self) -> Option<Bytes> {
        if self.property_bytes < PROPERTY_BYTES_MAX { self.postponed.pop_front() } else { None }
    }

    /// Keeps a PUBLISH for later if there is no room for it. Returns any other packet.
    fn pass_or_postpone(&mut self, packet: Bytes) -> Option<Bytes> {
        let has_room = self.property_bytes < PROPERTY_BYTES_MAX && self.postponed.is_empty();
        if has_room || !matches!(codec::decode(ProtocolVersion::V5, &packet), Ok(Packet::Publish(_))) {
            return Some(packet);
        }
        self.postponed.push_back(packet);
        None
    }

    fn on_received(&mut self, id: PacketId, qos: Qos, event: &Event) {
        let bytes = event.message.as_ref().map_or(0, |message| size_of_val(&message.properties.user[..]));
        self.on_acknowledged(id);
        self.received.insert(id, (qos, bytes));
        self.property_bytes += bytes;
    }

    fn on_acknowledged(&mut self, id: PacketId) -> Option<Qos> {
        let (qos, bytes) = self.received.remove(&id)?;
        self.property_bytes -= bytes;
        Some(qos)
    }
}

impl WorkerSession for WorkerConnection {
    fn receive<'a>(&'a self, steps: &'a mut Vec<FromBroker>) -> BoxFuture<'a, Result<(), SessionClosed>> {
        Box::pin(async move {
            let before = steps.len();
            tokio::task::coop::consume_budget().await;
            loop {
                let changed = self.wire.changed.notified();
                self.duty()?;
                steps.extend(std::iter::from_fn(|| self.next_packet()).filter_map(|it| self.step_of(&it)));
                steps.append(&mut self.refusals.lock());
                if before < steps.len() {
                    return Ok(());
                }
                changed.await;
            }
        })
    }

    fn send(&self, steps: Vec<ToBroker>) -> BoxFuture<'_, Result<(), SessionClosed>> {
        Box::pin(async move {
            let mut steps = steps.into_iter().peekable();
            loop {
                self.context().thawed().await;
                self.duty()?;
                let mut burst = Burst::default();
                let taken = self.take_burst(&mut steps, &mut burst);
                burst.touch(&self.attached.client);
                burst.flush(self.context());
                taken.map_err(|Gone| SessionClosed)?;
                if !self.window.lock().postponed.is_empty() {
                    self.wire.wake();
                }
                match steps.peek() {
                    None => return Ok(()),
                    Some(ToBroker::Publish(..)) => self.resumed().await?,
                    Some(_) => {}
                }
                if self.arrival.lock().is_waiting() {
                    tokio::time::sleep(headroom::RETRY_PAUSE).await;
                }
                tokio::task::yield_now().await;
            }
        })
    }

    fn queue_retained(&self, topics: Option<Vec<String>>) -> BoxFuture<'_, Result<(), SessionClosed>> {
        Box::pin(async move { retained_replay::run(&self.runner, topics, || self.duty().map(drop)).await })
    }

    fn may_have_twin(&self) -> bool {
        self.context().cluster.is_some() && self.context().strict().is_none()
    }

    fn has_backlog(&self) -> bool {
        let backlog = self.attached.client.state.lock().session.pending();
        let window = self.window.lock();
        // Events that were fetched ahead would only be postponed too.
        window.received.len() < backlog && window.postponed.is_empty()
    }

    fn in_flight(&self) -> Box<dyn Iterator<Item = Event>> {
        let messages = Vec::from_iter(self.attached.client.state.lock().session.in_flight().cloned());
        Box::new(messages.into_iter().filter_map(envelope::decode_message))
    }

    fn preview(&self, after: u64) -> BoxFuture<'_, Result<Preview, SessionClosed>> {
        Box::pin(async move {
            tokio::task::yield_now().await;
            // Retransmissions that wait for the window are older than anything in the queue.
            self.send_ahead(Vec::new())?;
            let run =
                pages::read(self.context(), &self.attached.client, after, PREVIEW_BYTES, |_| true).await;
            let pages::Run { copies, through, is_last } = run.ok_or(SessionClosed)?;
            let decode = |copy: Queued| envelope::decode_message(copy.message);
            let events =
                copies.into_iter().filter_map(|(place, copy)| Some((place, decode(copy)?))).collect();
            Ok(Preview { events, through, is_last })
        })
    }

    fn fetch(&self, positions: Vec<u64>) -> BoxFuture<'_, Result<bool, SessionClosed>> {
        Box::pin(async move {
            let after = positions.first().map_or(0, |first| first.saturating_sub(1));
            let is_wanted = |place| positions.binary_search(&place).is_ok();
            // A message is charged a little differently in memory and on the disk.
            let run =
                pages::read(self.context(), &self.attached.client, after, 2 * PREVIEW_BYTES, is_wanted).await;
            let run = run.ok_or(SessionClosed)?;
            let is_complete = run.is_last || positions.last().is_none_or(|last| *last <= run.through);
            Ok(is_complete && self.send_ahead(run.copies)?)
        })
    }

    fn set_aside(&self, letters: Vec<SetAside>) -> BoxFuture<'_, Result<Stored, SessionClosed>> {
        Box::pin(async move {
            self.duty()?;
            let Runner { workers, bridge, .. } = &self.runner;
            Ok(workers.dead_letters.set_aside(bridge, self.runner.worker(), letters).await)
        })
    }

    fn retry<'a>(
        &'a self,
        is_due: &'a (dyn Fn(&DeadLetter) -> bool + Sync),
    ) -> BoxFuture<'a, Result<(), SessionClosed>> {
        Box::pin(async move {
            let (Runner { workers, bridge, .. }, began) = (&self.runner, clock::now());
            loop {
                self.duty()?;
                let retried = workers.dead_letters.retry(bridge, self.runner.worker(), is_due).await;
                if !(retried.lacks_room || (retried.is_moving && clock::now() < began + ARRIVAL_WAIT_MAX)) {
                    return Ok(());
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        })
    }

    fn dead_letters_arrived(&self) -> BoxFuture<'_, ()> {
        // The future counts every notification from its creation on.
        Box::pin(self.context().worker_session_arrived.notified())
    }

    fn is_rule_elsewhere(&self, rule: Option<u64>, origin: &str) -> bool {
        FlockView::new(self.context(), &self.runner.workers.capture).may_have_rule(
            &self.runner.bridge,
            rule,
            origin,
        )
    }

    fn is_incoming_rule_elsewhere(&self) -> bool {
        self.incoming_rules().may_be_elsewhere()
    }

    fn reconcile_incoming_rules(&self) -> Vec<String> {
        self.incoming_rules().reconcile()
    }

    fn discard<'a>(&'a self, is_unwanted: &'a (dyn Fn(&DeadLetter) -> bool + Sync)) -> BoxFuture<'a, usize> {
        Box::pin(async move {
            // A standalone node may have been restored from a cluster's backup, and knows nothing of that cluster's rules.
            if self.context().cluster.is_none() {
                return 0;
            }
            self.runner
                .workers
                .dead_letters
                .purge(&self.runner.worker().dead_letters, Some(is_unwanted))
                .await
        })
    }

    fn is_member(&self, node: &str) -> bool {
        let is_named =
            |cluster: &Arc<Cluster>| cluster.membership().standings().iter().any(|it| it.name == node);
        self.context().cluster.as_ref().is_none_or(is_named)
    }

    fn count_drop(&self, reason: DropReason) {
        self.context().metrics.dropped(reason).inc();
    }
}

impl WorkerConnection {
    pub(super) fn new(runner: Runner, attached: Attached, wire: Arc<WorkerWire>) -> Self {
        Self {
            runner,
            attached,
            wire,
            window: Mutex::default(),
            refusals: Mutex::default(),
            arrival: Mutex::default(),
        }
    }

    fn context(&self) -> &Context {
        &self.runner.workers.context
    }

    fn incoming_rules(&self) -> IncomingRules<'_> {
        let Runner { workers, bridge, address, .. } = &self.runner;
        IncomingRules { workers, bridge, address, client: &self.attached.client }
    }

    /// Does the work of a connection's task until the connection is to end.
    pub(super) async fn serve(&self) {
        let Attached { client, generation } = &self.attached;
        loop {
            let changed = self.wire.changed.notified();
            client.settle(*generation);
            self.runner.workers.clients.send_read(clock::now(), client, *generation);
            match self.duty() {
                Err(SessionClosed) => return,
                Ok(Duty::AwaitRoom | Duty::AwaitRoomOnly) => {
                    let _transaction = self.context().transaction();
                    client.on_writable(*generation, clock::now());
                }
                Ok(_) => changed.await,
            }
            tokio::task::coop::consume_budget().await;
        }
    }

    fn duty(&self) -> Result<Duty, SessionClosed> {
        match self.attached.client.duty(self.attached.generation) {
            Duty::Close | Duty::Part { .. } | Duty::TakeLastPackets => Err(SessionClosed),
            _ if self.context().holds_workers() => Err(SessionClosed),
            duty => Ok(duty),
        }
    }

    fn send_ahead(&self, copies: Vec<(u64, Queued)>) -> Result<bool, SessionClosed> {
        self.duty()?;
        let Attached { client, generation } = &self.attached;
        let _transaction = self.context().transaction();
        let is_sent =
            client.with_connection(*generation, |session, out| session.send_ahead(clock::now(), copies, out));
        client.flush();
        is_sent.ok_or(SessionClosed)
    }

    /// Waits while the worker is paused as a publisher.
    async fn resumed(&self) -> Result<(), SessionClosed> {
        loop {
            let changed = self.wire.changed.notified();
            self.duty()?;
            if !self.attached.client.state.lock().is_waiting {
                return Ok(());
            }
            changed.await;
        }
    }

    /// The next packet that the worker may have.
    fn next_packet(&self) -> Option<Bytes> {
        let postponed = self.window.lock().next_postponed();
        postponed.or_else(|| {
            let mut written = std::iter::from_fn(|| self.wire.next_packet());
            written.find_map(|packet| self.window.lock().pass_or_postpone(packet))
        })
    }

    fn step_of(&self, packet: &Bytes) -> Option<FromBroker> {
        let publish = match codec::decode(ProtocolVersion::V5, packet).ok()? {
            Packet::Publish(publish) => publish,
            Packet::PubAck(PubAck { packet_id, reason, .. })
            | Packet::PubRec(PubRec { packet_id, reason, .. }) => {
                return Some(FromBroker::Published(packet_id, reason));
            }
            Packet::PubRel(it) => return Some(FromBroker::Release(it.packet_id)),
            Packet::PubComp(it) => return Some(FromBroker::Completed(it.packet_id)),
            _ => return None,
        };
        let id = publish.packet_id?;
        let Some(mut event) = self.event_of(packet, publish.payload) else {
            _ = self.give_up(clock::now(), id, DropReason::Unreadable);
            self.attached.client.flush();
            return None;
        };
        if let Some(message) = &mut event.message {
            message.properties.expiry_s = publish.properties.message_expiry.or(message.properties.expiry_s);
        }
        self.window.lock().on_received(id, publish.qos, &event);
        let is_exactly_once = publish.qos == Qos::ExactlyOnce;
        Some(FromBroker::Deliver { id, is_exactly_once, is_repeat: publish.dup, event: Box::new(event) })
    }

    /// Decodes the payload of a PUBLISH. A large event shares the session's message instead, so that the packet is freed.
    fn event_of(&self, packet: &Bytes, payload: &[u8]) -> Option<Event> {
        let find_message = || {
            let state = self.attached.client.state.lock();
            state.session.in_flight().find(|message| message.payload() == payload).cloned()
        };
        match (SHARED_BYTES_MIN <= payload.len()).then(find_message).flatten() {
            Some(message) => envelope::decode_message(message),
            None => envelope::decode(&packet.slice_ref(payload)),
        }
    }

    /// Takes steps until the burst is spent, or a message must wait.
    fn take_burst(&self, steps: &mut Peekable<IntoIter<ToBroker>>, burst: &mut Burst) -> Result<(), Gone> {
        let now = clock::now();
        while !burst.is_spent()
            && let Some(step) = steps.peek()
        {
            let (reason, reason_string, user) = (ReasonCode::Success, None, UserProperties::default());
            let mut take = |packet| self.runner.host.take_packet(now, &self.attached, packet, burst);
            match *step {
                ToBroker::Acknowledge(packet_id, settlement) => {
                    let qos = self.window.lock().on_acknowledged(packet_id);
                    match (drop_reason(settlement), qos) {
                        (Some(reason), _) => self.give_up(now, packet_id, reason)?,
                        (None, Some(Qos::AtLeastOnce)) => {
                            take(Packet::PubAck(PubAck { packet_id, reason, reason_string, user }))?
                        }
                        (None, _) => take(Packet::PubRec(PubRec { packet_id, reason, reason_string, user }))?,
                    }
                }
                ToBroker::Complete(packet_id) => {
                    take(Packet::PubComp(PubComp { packet_id, reason, reason_string, user }))?
                }
                ToBroker::Release(packet_id) => {
                    take(Packet::PubRel(PubRel { packet_id, reason, reason_string, user }))?
                }
                ToBroker::Publish(id, ref content) => {
                    if !self.publish(now, id, content, burst)? {
                        break;
                    }
                }
            }
            steps.next();
        }
        Ok(())
    }

    /// Publishes or refuses a message. Returns false if it must wait.
    fn publish(
        &self,
        now: Instant,
        packet_id: Option<PacketId>,
        content: &Content,
        burst: &mut Burst,
    ) -> Result<bool, Gone> {
        let user: Vec<(&str, &str)> =
            content.properties.user.iter().map(|(name, value)| (&**name, &**value)).collect();
        let publish = Publish {
            qos: packet_id.map_or(Qos::AtMostOnce, |_| content.qos.max(Qos::AtLeastOnce)),
            retain: content.retain,
            packet_id,
            properties: properties_of(&content.properties, &user),
            ..Publish::new(&content.topic, &content.payload)
        };
        if let Some((code, reason)) = self.fault_of(&publish) {
            self.context().metrics.dropped(reason).inc();
            self.refusals.lock().extend(packet_id.map(|id| FromBroker::Published(id, code)));
            self.wire.wake();
            return Ok(true);
        }
        let (host, Attached { client, generation }) = (&self.runner.host, &self.attached);
        if host.backpressure().must_wait(now, client, *generation, &publish)
            || !self.arrival.lock().claim(content.payload.len())
        {
            return Ok(false);
        }
        burst.on_taken(content.payload.len());
        host.take_packet(now, &self.attached, Packet::Publish(publish), burst).map(|()| true)
    }

    /// Makes the checks for which a client would lose its connection.
    fn fault_of(&self, publish: &Publish<'_>) -> Option<(ReasonCode, DropReason)> {
        let limits = &self.runner.bridge.limits;
        let is_topic =
            |text| TopicRef::parse(text).is_ok_and(|topic| limits.takes_topic(text, topic.levels()));
        if !is_topic(publish.topic) || !publish.properties.response_topic.is_none_or(is_topic) {
            return Some((ReasonCode::TopicNameInvalid, DropReason::TopicRefused));
        }
        match publish.encoded_len(ProtocolVersion::V5) {
            Ok(len) if len <= limits.packet_size_max as usize && !publish.properties.user.are_too_many() => {
                None
            }
            Ok(_) => Some((ReasonCode::PacketTooLarge, DropReason::PacketTooLarge)),
            Err(_) => Some((ReasonCode::MalformedPacket, DropReason::BridgeRejected)),
        }
    }

    /// Drops an unacknowledged event, and sends the next.
    fn give_up(&self, now: Instant, id: PacketId, reason: DropReason) -> Result<(), Gone> {
        let _transaction = self.context().transaction();
        let given_up = self.attached.client.with_connected(self.attached.generation, |state| {
            let (session, out) = state.session_and_outbox();
            let was_there = session.give_up(id, reason.step());
            session.on_drained(now, out);
            state.queue_metrics.on_dropped(reason, usize::from(was_there));
        });
        given_up.ok_or(Gone)
    }
}

fn drop_reason(settlement: Settlement) -> Option<DropReason> {
    match settlement {
        Settlement::Delivered => None,
        Settlement::Rejected => Some(DropReason::BridgeRejected),
        Settlement::Offline => Some(DropReason::Offline),
        Settlement::Expired => Some(DropReason::Expired),
    }
}
