//! A client that reads the stream of the ring's messages, and checks each one that it gets.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::codec::{
    Connect, ConnectProperties, Packet, PacketId, PubAck, PubComp, PubRec, Publish, Qos, ReasonCode,
    Subscribe, SubscribeFilter, SubscribeOptions,
};
use rand::RngExt as _;
use rand::rngs::SmallRng;
use tracing::debug;

use super::journal::label;
use super::machine::{Machine, STREAM};
use super::messenger::{Manner, Messenger, pause_after, read_payload, roams};
use crate::history::NodeAt;
use crate::line::{V5, each_packet};
use crate::stream::Stream;

/// The messages by position, each as its topic and number. All readers must agree on them.
pub type Positions = BTreeMap<u64, (String, usize)>;

/// One client.
pub struct Reader {
    name: String,
    /// Whether its session outlives a connection. Otherwise each connection reads the stream from the start.
    is_persistent: bool,
    /// The only topic that it reads; `None` for the whole stream.
    topic: Option<String>,
    receive_maximum: Option<NonZeroU16>,
    step_ms: f64,
    node: NodeAt,
    connection: Option<Arc<Stream>>,
    /// The time of the next attempt to connect.
    away_until: Duration,
    is_accepted: bool,
    session: Session,
    deliveries: usize,
    /// All bytes that it has received, with their times.
    history: DefaultHasher,
}

/// The client's side of its session.
#[derive(Default)]
struct Session {
    is_subscribed: bool,
    unreleased: BTreeSet<PacketId>,
    /// The numbers that have arrived, by topic.
    arrived: BTreeMap<String, BTreeSet<usize>>,
    next_position: u64,
}

impl Reader {
    /// A reader that is about to connect. Half of them have a small window, so that they fall behind.
    pub fn new(
        number: usize,
        is_persistent: bool,
        topic: Option<String>,
        step: Duration,
        rng: &mut SmallRng,
    ) -> Self {
        Self {
            name: format!("reader{number}"),
            is_persistent,
            topic,
            receive_maximum: NonZeroU16::new(rng.random_range(8..=16)).filter(|_| rng.random_bool(0.5)),
            step_ms: step.as_millis() as f64,
            node: 0,
            connection: None,
            away_until: Duration::ZERO,
            is_accepted: false,
            session: Session::default(),
            deliveries: 0,
            history: DefaultHasher::new(),
        }
    }

    /// The node that it chose last.
    pub fn node(&self) -> NodeAt {
        self.node
    }

    /// Whether a node should have a session for it now.
    pub fn has_session(&self) -> bool {
        self.is_persistent || self.is_accepted
    }

    /// The number of messages that it got, with repetitions.
    pub fn deliveries(&self) -> usize {
        self.deliveries
    }

    /// A hash of its history, to compare two runs.
    pub fn fingerprint(&self) -> u64 {
        self.history.finish()
    }

    /// An error unless it is connected and subscribed.
    pub fn is_served(&self) -> Result<(), String> {
        let is_served = self.is_accepted && self.session.is_subscribed;
        if is_served { Ok(()) } else { Err(format!("{} waits at node{}", self.name, self.node)) }
    }

    /// An error unless all of the sender's messages have arrived here, if it reads them.
    pub fn has_all_of(&self, sender: &Messenger) -> Result<(), String> {
        let topic = sender.topic();
        let has = |number: &usize| self.session.arrived.get(&topic).is_some_and(|it| it.contains(number));
        match (0..sender.published()).find(|number| self.reads(&topic) && !has(number)) {
            Some(number) => {
                Err(format!("{} at node{} lacks {}", self.name, self.node, label(&topic, number)))
            }
            None => Ok(()),
        }
    }

    /// Goes on as far as it can without waiting. Without `positions`, it allows any order.
    pub fn step(
        &mut self,
        now: Duration,
        manner: Manner,
        machines: &[Arc<Machine>],
        mut positions: Option<&mut Positions>,
        rng: &mut SmallRng,
    ) -> Result<(), String> {
        let Some(connection) = self.connection.clone() else {
            if self.away_until <= now {
                if manner != Manner::Staying {
                    self.node = rng.random_range(0..machines.len());
                }
                self.connect(now, machines, self.node);
            }
            return Ok(());
        };
        let (bytes, mut outcome) = (connection.take(), Ok(()));
        (now, &bytes).hash(&mut self.history);
        each_packet(&bytes, |packet| {
            outcome = outcome.clone().and(self.on_packet(now, packet, positions.as_deref_mut()));
        })?;
        outcome.map_err(|problem| format!("at {now:?}: {} at node{} {problem}", self.name, self.node))?;
        let is_roaming = self.is_accepted && roams(manner, self.step_ms, rng);
        if is_roaming || connection.is_over() {
            debug!(at = ?now, self.name, is_roaming, "disconnected");
            connection.close(now);
            self.away_until = now + pause_after(is_roaming, rng);
            (self.connection, self.is_accepted) = (None, false);
        }
        connection.advance(now);
        Ok(())
    }

    fn reads(&self, topic: &str) -> bool {
        self.topic.as_ref().is_none_or(|only| only == topic)
    }

    /// Opens a connection to this node.
    pub fn connect(&mut self, now: Duration, machines: &[Arc<Machine>], node: NodeAt) {
        self.node = node;
        machines[node].connect(self.connection.insert(Arc::default()));
        let clean_start = !self.is_persistent;
        if clean_start {
            self.session = Session::default();
        }
        let properties = ConnectProperties {
            session_expiry: self.is_persistent.then_some(u32::MAX),
            receive_maximum: self.receive_maximum,
            ..ConnectProperties::default()
        };
        let connect = Connect { clean_start, keep_alive: 0, properties, ..Connect::new(V5, &self.name) };
        self.send(now, &Packet::Connect(connect));
    }

    fn send(&self, now: Duration, packet: &Packet<'_>) {
        self.connection.iter().for_each(|connection| connection.send_packet(packet, now));
    }

    fn on_packet(
        &mut self,
        now: Duration,
        packet: &Packet<'_>,
        positions: Option<&mut Positions>,
    ) -> Result<(), String> {
        const SUCCESS: ReasonCode = ReasonCode::Success;
        match packet {
            Packet::ConnAck(answer) if answer.reason == SUCCESS => {
                self.on_accepted(now, answer.session_present)?
            }
            Packet::SubAck(answer) if answer.codes.iter().any(|code| code.is_error()) => {
                return Err(format!("is refused: {answer:?}"));
            }
            Packet::SubAck(_) => self.session.is_subscribed = true,
            Packet::PubRel(release) => {
                self.session.unreleased.remove(&release.packet_id);
                self.send(now, &Packet::PubComp(PubComp::new(release.packet_id, SUCCESS)));
            }
            Packet::Publish(publish @ Publish { packet_id: Some(id), qos: Qos::AtLeastOnce, .. }) => {
                self.send(now, &Packet::PubAck(PubAck::new(*id, SUCCESS)));
                self.on_message(now, publish, positions)?;
            }
            Packet::Publish(publish @ Publish { packet_id: Some(id), .. }) => {
                self.send(now, &Packet::PubRec(PubRec::new(*id, SUCCESS)));
                if self.session.unreleased.insert(*id) {
                    self.on_message(now, publish, positions)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn on_accepted(&mut self, now: Duration, has_session: bool) -> Result<(), String> {
        debug!(at = ?now, self.name, self.node, has_session, "accepted");
        self.is_accepted = true;
        if self.session.is_subscribed && !has_session {
            return Err("has lost its session".to_owned());
        }
        // Many clients subscribe again after each CONNACK, which must not move their position.
        if !self.session.is_subscribed || self.deliveries.is_multiple_of(2) {
            let part = self.topic.as_ref().map(|topic| format!("/{topic}")).unwrap_or_default();
            let filter = &format!("$stream/{STREAM}{part}");
            let filters =
                vec![SubscribeFilter { filter, options: SubscribeOptions::with_qos(Qos::ExactlyOnce) }];
            let offset: &[(&str, &str)] = &[("stream-offset", "earliest")];
            let packet_id = PacketId::new(1).expect("above 0");
            let subscribe = Subscribe { packet_id, subscription_id: None, user: offset.into(), filters };
            self.send(now, &Packet::Subscribe(subscribe));
        }
        Ok(())
    }

    fn on_message(
        &mut self,
        now: Duration,
        publish: &Publish<'_>,
        positions: Option<&mut Positions>,
    ) -> Result<(), String> {
        let (topic, (number, may_overtake)) = (publish.topic, read_payload(publish.payload)?);
        let position = publish.properties.user.iter().find(|(key, _)| *key == "stream-position");
        let position: u64 = position.and_then(|(_, text)| text.parse().ok()).ok_or("got no position")?;
        debug!(at = ?now, self.name, number, topic, position, id = ?publish.packet_id, publish.dup, "gets");
        self.deliveries += 1;
        let wrong =
            |problem: &str| Err(format!("got {} at position {position} {problem}", label(topic, number)));
        if !self.reads(topic) {
            return wrong("without asking for it");
        }
        let arrived = self.session.arrived.entry(topic.to_owned()).or_default();
        let is_new = arrived.insert(number);
        if !is_new && publish.qos == Qos::ExactlyOnce {
            return wrong("twice at QoS 2");
        }
        let Some(positions) = positions else { return Ok(()) };
        if 0 < number && !may_overtake && !arrived.contains(&(number - 1)) {
            return wrong("before its predecessor");
        }
        let known = positions.entry(position).or_insert_with(|| (topic.to_owned(), number));
        if (known.0.as_str(), known.1) != (topic, number) {
            return wrong(&format!("where {known:?} was read before"));
        }
        let next = self.session.next_position;
        if self.topic.is_none() && next < position {
            return wrong(&format!("before position {next}"));
        }
        self.session.next_position = next.max(position + 1);
        Ok(())
    }
}
