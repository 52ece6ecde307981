//! An MQTT 5 client without a network: its packets go through the codec into a broker, and what the broker writes is
//! decoded, acknowledged and noted.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_broker::{Admission, Attached, Broker, Burst, Duty, Wire};
use flockmq_mqtt::codec::{
    Connect, Packet, PacketId, PubAck, PubComp, PubRec, PubRel, Publish, Qos, ReasonCode, Unsubscribe,
    UserProperties,
};
use flockmq_mqtt::session;
use parking_lot::Mutex;

use crate::history::{Delivery, History, Life, Replay, Subscription, View};
use crate::line::{Line, V5, each_packet, subscribe_packet};

/// The request that a pending acknowledgement belongs to.
enum Awaited {
    Subscription(usize),
    End(usize),
    Message(usize),
    Removal,
}

/// A connected client.
pub struct Client {
    number: u32,
    life: Life,
    broker: Arc<Broker>,
    line: Arc<Line>,
    attached: Attached,
    last_id: u16,
    awaited: BTreeMap<u16, Awaited>,
    /// Whether the broker has ended the connection because of a gap.
    pub is_closed: bool,
}

impl Client {
    /// Connects, with a session that ends with the connection.
    pub fn connect(
        number: u32,
        life: Life,
        broker: &Arc<Broker>,
        sessions: &Arc<session::Settings>,
        now: Instant,
    ) -> Result<Self, ReasonCode> {
        let name = format!("client{number}");
        let Admission::Granted(negotiated) =
            broker.gatekeeper().admit(&Connect::new(V5, &name), sessions, u128::from(number), None)?
        else {
            return Err(ReasonCode::NotAuthorized);
        };
        let line = Arc::new(Line::default());
        let wire: Arc<dyn Wire> = Arc::clone(&line) as Arc<dyn Wire>;
        let mut burst = Burst::default();
        let attached = broker.connector().connect(now, &negotiated, &wire, &mut burst).unwrap();
        broker.flush(&mut burst);
        let broker = Arc::clone(broker);
        Ok(Self {
            number,
            life,
            broker,
            line,
            attached,
            last_id: 0,
            awaited: BTreeMap::new(),
            is_closed: false,
        })
    }

    /// Whether the broker has ended the connection, although the client may not have read that yet.
    pub fn has_ended(&self) -> bool {
        matches!(self.attached.client.duty(self.attached.generation), Duty::Close | Duty::Part { .. })
    }

    /// Sends SUBSCRIBE for the subscription at index `at` of the history.
    pub fn subscribe(&mut self, now: Instant, at: usize, filter: &str, qos: Qos) {
        let packet_id = self.next_id(Awaited::Subscription(at));
        self.send(now, subscribe_packet(packet_id, &[filter], qos));
    }

    /// Sends UNSUBSCRIBE for the subscription at index `at` of the history.
    pub fn unsubscribe(&mut self, now: Instant, at: usize, filter: &str) {
        let packet_id = self.next_id(Awaited::End(at));
        let (user, filters) = (UserProperties::default(), vec![filter]);
        self.send(now, Packet::Unsubscribe(Unsubscribe { packet_id, user, filters }));
    }

    /// Sends PUBLISH for the message at index `at` of the history.
    pub fn publish(&mut self, now: Instant, at: usize, topic: &str, qos: Qos, retain: bool) {
        let packet_id = (qos != Qos::AtMostOnce).then(|| self.next_id(Awaited::Message(at)));
        let payload = at.to_string();
        self.send(
            now,
            Packet::Publish(Publish { packet_id, qos, retain, ..Publish::new(topic, payload.as_bytes()) }),
        );
    }

    /// Removes the topic's retained message.
    pub fn remove(&mut self, now: Instant, topic: &str) {
        let (packet_id, qos, retain) = (Some(self.next_id(Awaited::Removal)), Qos::AtLeastOnce, true);
        self.send(now, Packet::Publish(Publish { packet_id, qos, retain, ..Publish::new(topic, b"") }));
    }

    /// Handles the packets that the broker has written. `view` returns the node's current view of its peers.
    pub fn read(&mut self, now: Instant, at: Duration, view: &dyn Fn() -> View, history: &Mutex<History>) {
        loop {
            // After a full outbox, the broker leaves the next write to the connection's task.
            let Attached { client, generation } = &self.attached;
            if matches!(client.duty(*generation), Duty::AwaitRoom | Duty::AwaitRoomOnly) {
                self.broker.on_writable(now, client, *generation);
            }
            let bytes = self.line.take();
            if bytes.is_empty() {
                return;
            }
            let read = each_packet(&bytes, |packet| self.on_packet(now, at, packet, view, history));
            if let Err(nonsense) = read {
                history.lock().impossible.push(nonsense);
            }
        }
    }

    fn on_packet(
        &mut self,
        now: Instant,
        at: Duration,
        packet: &Packet<'_>,
        view: &dyn Fn() -> View,
        history: &Mutex<History>,
    ) {
        let (reason, reason_string, user) = (ReasonCode::Success, None, UserProperties::default());
        match packet {
            Packet::Publish(publish) => {
                self.on_publish(at, publish, history);
                let Some(packet_id) = publish.packet_id else { return };
                let answer = match publish.qos {
                    Qos::ExactlyOnce => Packet::PubRec(PubRec { packet_id, reason, reason_string, user }),
                    _ => Packet::PubAck(PubAck { packet_id, reason, reason_string, user }),
                };
                self.send(now, answer);
            }
            Packet::PubRel(release) => {
                let packet_id = release.packet_id;
                self.send(now, Packet::PubComp(PubComp { packet_id, reason, reason_string, user }));
            }
            Packet::PubAck(PubAck { packet_id, .. }) => self.on_message_acknowledged(*packet_id, history),
            Packet::PubRec(received) => {
                // No PUBREL follows a PUBREC with an error code [MQTT5-4.3.3-4].
                if received.reason as u8 >= 0x80 {
                    self.on_message_acknowledged(received.packet_id, history);
                    return;
                }
                let packet_id = received.packet_id;
                self.send(now, Packet::PubRel(PubRel { packet_id, reason, reason_string, user }));
            }
            Packet::PubComp(PubComp { packet_id, .. }) => self.on_message_acknowledged(*packet_id, history),
            Packet::SubAck(answer) => {
                let Some(Awaited::Subscription(place)) = self.awaited.remove(&answer.packet_id.get()) else {
                    return;
                };
                let reached_all = answer.user.iter().all(|(name, _)| name != "flockmq-reached");
                let mut history = history.lock();
                history.mark(at, &[1, u64::from(self.number), place as u64, u64::from(reached_all)]);
                let subscription = &mut history.subscriptions[place];
                subscription.acknowledged = Some(at);
                subscription.reached = if reached_all { view() } else { View::new() };
            }
            Packet::UnsubAck(answer) => {
                if let Some(Awaited::End(place)) = self.awaited.remove(&answer.packet_id.get()) {
                    history.lock().subscriptions[place].ended = Some(at);
                }
            }
            Packet::ConnAck(_) => {}
            Packet::Disconnect(goodbye) if goodbye.reason == ReasonCode::ImplementationSpecificError => {
                self.on_closed(now, at, &mut history.lock());
            }
            other => history.lock().impossible.push(format!("the broker sent {other:?}")),
        }
    }

    /// Ends the session, and with it the subscriptions.
    fn on_closed(&mut self, now: Instant, at: Duration, history: &mut History) {
        self.is_closed = true;
        self.broker.lifecycle().on_closed(now, &self.attached.client, self.attached.generation);
        *history.closes.entry((self.life, self.number)).or_default() += 1;
        history.mark(at, &[11, u64::from(self.number)]);
        let is_own = |subscription: &&mut Subscription| {
            (subscription.life, subscription.client) == (self.life, self.number)
        };
        for subscription in history.subscriptions.iter_mut().filter(is_own) {
            subscription.ending.get_or_insert(at);
            subscription.ended.get_or_insert(at);
        }
    }

    fn on_publish(&self, at: Duration, publish: &Publish<'_>, history: &Mutex<History>) {
        if publish.payload.is_empty() {
            if publish.retain {
                history.lock().impossible.push(format!("a removal is retained: {publish:?}"));
            }
            return;
        }
        let number = std::str::from_utf8(publish.payload).ok().and_then(|text| text.parse::<usize>().ok());
        let mut history = history.lock();
        let Some(message) = number.filter(|number| *number < history.messages.len()) else {
            history.impossible.push(format!("nobody ever published {:?}", publish.payload));
            return;
        };
        history.mark(at, &[2, u64::from(self.number), message as u64, u64::from(publish.retain)]);
        if publish.retain {
            let replay =
                Replay { life: self.life, client: self.number, topic: publish.topic.to_owned(), message };
            let of_device = history.messages[message].connection.is_some();
            let replays = if of_device { &mut history.states } else { &mut history.replays };
            replays.push(replay);
            return;
        }
        history.deliveries.push(Delivery {
            life: self.life,
            client: self.number,
            message,
            qos: publish.qos,
            at,
        });
    }

    fn on_message_acknowledged(&mut self, id: PacketId, history: &Mutex<History>) {
        if let Some(Awaited::Message(place)) = self.awaited.remove(&id.get()) {
            history.lock().messages[place].acknowledged = true;
        }
    }

    fn send(&self, now: Instant, packet: Packet<'_>) {
        let mut burst = Burst::default();
        let Attached { client, generation } = &self.attached;
        // Errors show up in the broker's response.
        let _ = self.broker.on_packet(now, client, *generation, packet, &mut burst);
        self.broker.flush(&mut burst);
        client.flush();
    }

    fn next_id(&mut self, awaited: Awaited) -> PacketId {
        loop {
            self.last_id = self.last_id.wrapping_add(1);
            let Some(id) = PacketId::new(self.last_id) else { continue };
            if let Entry::Vacant(place) = self.awaited.entry(id.get()) {
                place.insert(awaited);
                return id;
            }
        }
    }
}
