//! One connection of an application.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::pause_before_reconnect;
use crate::chance::Chance;
use crate::client::codec::{self, Packet, Publish};
use crate::client::connection::Link;
use crate::client::payload;
use crate::history::{Client, Connection, Message, Node, Text, What};
use crate::workload::receiver::Receiver;
use crate::workload::{Identity, World};

const PING_INTERVAL: Duration = Duration::from_secs(1);
/// Pause after a refused SUBSCRIBE.
const RESUBSCRIBE_PAUSE: Duration = Duration::from_millis(300);

/// The end of a connection that the client did not want, with the reason code of the node's DISCONNECT, if any.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lost(Option<u8>);

/// An accepted connection. It pings, and records what it sends and receives.
pub(super) struct Line {
    link: Link,
    receiver: Receiver,
    /// Packets that the next call of [`Line::next`] writes together.
    output: Vec<u8>,
    last_id: u16,
    /// The filters whose SUBACK is outstanding, by Packet Identifier.
    subscribing: Vec<(u16, Text)>,
    /// The time at which [`Line::next_message`] has to subscribe.
    subscribes_at: Option<Instant>,
    next_ping: Instant,
    last_received: Instant,
}

impl Line {
    pub(super) fn new(world: &World, client: Client, link: Link, connection: Connection) -> Self {
        Self {
            link,
            receiver: Receiver::new(world, client, connection),
            output: Vec::new(),
            last_id: 0,
            subscribing: Vec::new(),
            subscribes_at: Some(Instant::now()),
            next_ping: Instant::now() + PING_INTERVAL,
            last_received: Instant::now(),
        }
    }

    /// Connects a client without a Will, trying until the node accepts it.
    pub(super) async fn open(world: &World, identity: &Identity, node: Node, chance: &mut Chance) -> Self {
        loop {
            if let Some((link, connection, _)) = identity.connect(world, node).await {
                return Self::new(world, identity.client, link, connection);
            }
            pause_before_reconnect(chance).await;
        }
    }

    pub(super) fn subscribe(&mut self, filter: &str, qos: u8) {
        let id = self.next_id();
        self.output.extend(codec::subscribe(self.link.version(), id, filter, qos));
        let Receiver { client, connection, .. } = self.receiver;
        let filter = self.text(filter);
        self.subscribing.push((id, filter));
        self.note(What::Subscribe { client, connection, filter, qos });
    }

    pub(super) fn unsubscribe(&mut self, filter: &str) {
        let id = self.next_id();
        self.output.extend(codec::unsubscribe(self.link.version(), id, filter));
    }

    pub(super) fn publish(&mut self, topic: String, message: Message, qos: u8, retention: Retention) {
        let retain = retention != Retention::None;
        let erases = retention == Retention::Erase;
        let connection = self.receiver.connection;
        let text = self.text(&topic);
        self.note(What::Publish { connection, message, topic: text, qos, retain, erases, dup: false });
        let payload = if erases { Vec::new() } else { payload::make(self.receiver.world.run, message, 0) };
        let id = if qos == 0 { 0 } else { self.next_id() };
        let publish = Publish { topic, payload, qos, retain, dup: false, id };
        self.output.extend(codec::publish(self.link.version(), &publish));
    }

    pub(super) async fn flush(&mut self) -> Result<(), Lost> {
        let output = std::mem::take(&mut self.output);
        if self.link.send(&output).await.is_ok() {
            return Ok(());
        }
        // A DISCONNECT with the reason may still be unread.
        loop {
            match self.link.next().await {
                Ok(Packet::Disconnect { reason }) => return Err(Lost(Some(reason))),
                Ok(_) => {}
                Err(_) => return Err(Lost(None)),
            }
        }
    }

    /// Writes the output, and waits for a packet. Returns `None` at `deadline`, or earlier when it has to ping.
    pub(super) async fn next(&mut self, deadline: Option<Instant>) -> Result<Option<Packet>, Lost> {
        if self.next_ping <= Instant::now() {
            self.next_ping = Instant::now() + PING_INTERVAL;
            self.output.extend(codec::PINGREQ);
        }
        self.flush().await?;
        let wake_up = deadline.map_or(self.next_ping, |deadline| deadline.min(self.next_ping));
        let packet = tokio::select! {
            packet = self.link.next() => packet.map_err(|_| Lost(None))?,
            () = sleep_until(wake_up) => return Ok(None),
        };
        self.last_received = Instant::now();
        match &packet {
            Packet::Publish(publish) => self.on_publish(publish),
            Packet::Suback { id, reasons, .. } => self.on_suback(*id, reasons),
            Packet::Disconnect { reason } => return Err(Lost(Some(*reason))),
            _ => {}
        }
        Ok(Some(packet))
    }

    /// The time since the last packet from the node, which responds to each ping.
    pub(super) fn silence(&self) -> Duration {
        self.last_received.elapsed()
    }

    /// Returns the next message for a client with one filter. It subscribes at the first call, and again after a
    /// refusal, which a node without a lease sends in Raft mode.
    pub(super) async fn next_message(&mut self, filter: &str, qos: u8) -> Result<Publish, Lost> {
        loop {
            if self.subscribes_at.is_some_and(|time| time <= Instant::now()) {
                self.subscribes_at = None;
                self.subscribe(filter, qos);
            }
            match self.next(self.subscribes_at).await? {
                Some(Packet::Publish(publish)) => return Ok(publish),
                Some(Packet::Suback { reasons, .. }) if reasons.iter().any(|reason| 0x80 <= *reason) => {
                    self.subscribes_at = Some(Instant::now() + RESUBSCRIBE_PAUSE);
                }
                _ => {}
            }
        }
    }

    /// Closes the socket without a DISCONNECT. `outcome` is `Ok` if the client has chosen to.
    pub(super) fn close(self, outcome: Result<(), Lost>) {
        let Receiver { client, connection, .. } = self.receiver;
        let reason = outcome.err().and_then(|lost| lost.0);
        self.note(What::Closed { client, connection, reason, by_client: outcome.is_ok() });
    }

    fn on_publish(&mut self, publish: &Publish) {
        if publish.payload.is_empty() {
            let topic = self.text(&publish.topic);
            self.note(What::Erased { connection: self.receiver.connection, topic });
        } else {
            self.receiver.note(publish);
        }
        if publish.qos == 1 {
            self.output.extend(codec::ack(codec::Ack::Puback, publish.id));
        }
    }

    fn on_suback(&mut self, id: u16, reasons: &[u8]) {
        let Some(place) = self.subscribing.iter().position(|(pending, _)| *pending == id) else { return };
        let (_, filter) = self.subscribing.remove(place);
        let Receiver { client, connection, .. } = self.receiver;
        let granted = reasons.first().copied().unwrap_or(0x80);
        // An ordinary application does not ask which nodes its subscription has reached.
        self.note(What::Subscribed { client, connection, filter, granted, reached: false });
    }

    fn next_id(&mut self) -> u16 {
        self.last_id = self.last_id % u16::MAX + 1;
        self.last_id
    }

    fn text(&self, text: &str) -> Text {
        self.receiver.world.history.text(text)
    }

    fn note(&self, what: What) {
        self.receiver.world.history.note(what);
    }
}

/// The effect of a publish on the retained message of its topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retention {
    None,
    Set,
    Erase,
}
