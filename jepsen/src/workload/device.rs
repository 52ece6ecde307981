//! A device: a client with a Will that publishes its status without waiting. The device leaves before the
//! node has answered and reconnects at once, usually at another node.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::{Identity, Phase, World, other_node};
use crate::chance::Chance;
use crate::client::codec::{self, Ack, Packet, Publish, Will};
use crate::client::connection::Link;
use crate::client::payload;
use crate::history::{Client, Connection, Message, Node, What};
use crate::net;

/// Longest time that a device waits for an answer.
const PATIENCE: Duration = Duration::from_secs(8);

/// One device.
#[derive(Clone, Debug)]
pub(crate) struct Device {
    pub(crate) client: Client,
    /// The node of the first connection.
    pub(crate) node: Node,
    pub(crate) qos: u8,
    /// Whether its messages are retained.
    pub(crate) retain: bool,
    /// The pause between two connections, when it does not come back at once.
    pub(crate) stay_ms: [u64; 2],
}

/// The topic of a device's status.
pub(crate) fn topic(client: Client) -> String {
    format!("s/{client}")
}

/// The messages for one connection of a device. The Will has the number after them, and the next connection goes on from there.
struct Batch {
    connection: Connection,
    messages: Vec<Message>,
    will: Message,
}

impl Device {
    pub(crate) async fn run(self, world: World) {
        let mut chance = world.chance(self.client);
        let (mut node, mut count) = (self.node, 0);
        while world.phase() == Phase::Work {
            let many = 1 + chance.below(3) as u64;
            let batch = self.prepare(&world, node, &mut count, many);
            if chance.happens(0.4) {
                self.publish_at_once(&world, node, batch).await;
            } else {
                self.publish_connected(&world, node, batch, &mut chance).await;
            }
            if chance.happens(0.7) {
                node = other_node(&mut chance, world.nodes, node);
            }
            if chance.happens(0.3) {
                world.pause(Duration::from_millis(chance.within(self.stay_ms))).await;
            }
        }
        // All subscribers are to have this status in the end.
        while world.phase() != Phase::Over {
            let batch = self.prepare(&world, node, &mut count, 1);
            let Some(mut link) = self.open(&world, node, &batch).await else {
                world.pause(Duration::from_millis(chance.within([50, 250]))).await;
                continue;
            };
            if self.publish_all(&world, &mut link, &batch).await {
                listen(&world, &mut link, self.client, &batch).await;
            }
            link.disconnect().await;
        }
    }

    fn identity(&self) -> Identity {
        Identity::new(self.client, true)
    }

    fn closed(&self, connection: Connection, by_client: bool) -> What {
        What::Closed { client: self.client, connection, reason: None, by_client }
    }

    /// Numbers the messages for the next connection.
    fn prepare(&self, world: &World, node: Node, count: &mut u64, many: u64) -> Batch {
        let connection = world.history.connection();
        let client = self.client;
        let messages = (1..=many).map(|number| Message::new(client, *count + number)).collect();
        *count += many + 1;
        let will = Message::new(client, *count);
        world.history.note(What::Connecting { client, connection, node, clean: true });
        world.history.note(What::Will {
            connection,
            message: will,
            topic: world.history.text(&topic(client)),
        });
        Batch { connection, messages, will }
    }

    /// The CONNECT with the batch's Will.
    fn connect(&self, world: &World, batch: &Batch) -> Vec<u8> {
        let payload = payload::make(world.run, batch.will, 32);
        let will = Will { topic: topic(self.client), payload, qos: self.qos, retain: self.retain };
        codec::connect(&self.identity().request(world, Some(will)))
    }

    /// The PUBLISH of a message, which counts as sent from now on.
    fn publish(&self, world: &World, batch: &Batch, place: usize) -> Vec<u8> {
        let (message, topic) = (batch.messages[place], topic(self.client));
        world.history.note(What::Publish {
            connection: batch.connection,
            message,
            topic: world.history.text(&topic),
            qos: self.qos,
            retain: self.retain,
            erases: false,
            dup: false,
        });
        let (payload, id) = (payload::make(world.run, message, 32), place as u16 + 1);
        let publish = Publish { topic, payload, qos: self.qos, retain: self.retain, dup: false, id };
        codec::publish(self.identity().version, &publish)
    }

    /// Sends CONNECT, messages and DISCONNECT in one go, and closes its side.
    async fn publish_at_once(&self, world: &World, node: Node, batch: Batch) {
        let mut bytes = self.connect(world, &batch);
        for place in 0..batch.messages.len() {
            bytes.extend(self.publish(world, &batch, place));
        }
        bytes.extend(codec::DISCONNECT);
        let Some(mut link) = self.begin(world, node, &batch, &bytes).await else { return };
        world.history.note(What::Leaves { connection: batch.connection, politely: true });
        link.finish().await;
        // Wait for the answer: two concurrent CONNECTs would have no defined order.
        let (world, client) = (world.clone(), self.client);
        let hearing = tokio::spawn(async move { listen(&world, &mut link, client, &batch).await });
        _ = timeout(PATIENCE, hearing).await;
    }

    /// Waits for the CONNACK, publishes, and leaves: with DISCONNECT, without it, or with the connection left open.
    async fn publish_connected(&self, world: &World, node: Node, batch: Batch, chance: &mut Chance) {
        let connection = batch.connection;
        let Some(mut link) = self.open(world, node, &batch).await else {
            return world.pause(Duration::from_millis(chance.within([20, 150]))).await;
        };
        if !self.publish_all(world, &mut link, &batch).await {
            return;
        }
        if self.qos > 0 && chance.happens(0.5) && !await_pubacks(world, &mut link, &batch).await {
            world.history.note(self.closed(connection, false));
            return;
        }
        let politely = chance.happens(0.5);
        world.history.note(What::Leaves { connection, politely });
        if politely {
            // An error means that the node has closed, which the history shows as well.
            _ = link.send(&codec::DISCONNECT).await;
            link.finish().await;
        } else if chance.happens(0.5) {
            world.history.note(self.closed(connection, true));
            return;
        }
        // The connection of a client that has vanished stays open until a node closes it.
        let (world, client) = (world.clone(), self.client);
        tokio::spawn(async move { listen(&world, &mut link, client, &batch).await });
    }

    async fn begin(&self, world: &World, node: Node, batch: &Batch, bytes: &[u8]) -> Option<Link> {
        let began = timeout(PATIENCE, Link::begin(net::mqtt(node), self.identity().version, bytes)).await;
        match began {
            Ok(Ok(link)) => Some(link),
            Ok(Err(error)) => {
                self.note_refused(world, batch, error.to_string());
                None
            }
            Err(_) => {
                self.note_refused(world, batch, "no connection".to_owned());
                None
            }
        }
    }

    async fn open(&self, world: &World, node: Node, batch: &Batch) -> Option<Link> {
        let (client, connection) = (self.client, batch.connection);
        let mut link = self.begin(world, node, batch, &self.connect(world, batch)).await?;
        match timeout(PATIENCE, link.accepted()).await {
            Ok(Ok(present)) => {
                world.history.note(What::Connected { client, connection, present });
                Some(link)
            }
            Ok(Err(refusal)) => {
                self.note_refused(world, batch, refusal.to_string());
                None
            }
            Err(_) => {
                self.note_refused(world, batch, "no CONNACK".to_owned());
                None
            }
        }
    }

    fn note_refused(&self, world: &World, batch: &Batch, why: String) {
        let (client, connection) = (self.client, batch.connection);
        world.history.note(What::Refused { client, connection, why });
    }

    /// False when the connection is broken.
    async fn publish_all(&self, world: &World, link: &mut Link, batch: &Batch) -> bool {
        for place in 0..batch.messages.len() {
            let bytes = self.publish(world, batch, place);
            if link.send(&bytes).await.is_err() {
                world.history.note(self.closed(batch.connection, false));
                return false;
            }
        }
        true
    }
}

/// Waits until every message of QoS 1 is acknowledged. False when the connection is broken.
async fn await_pubacks(world: &World, link: &mut Link, batch: &Batch) -> bool {
    let hearing = async {
        let mut count = 0;
        while count < batch.messages.len() {
            let Ok(packet) = link.next().await else { return false };
            count += usize::from(note_acked(world, batch, &packet));
        }
        true
    };
    timeout(PATIENCE, hearing).await.unwrap_or(false)
}

fn note_acked(world: &World, batch: &Batch, packet: &Packet) -> bool {
    let Packet::Ack { kind: Ack::Puback, id, reason } = *packet else { return false };
    let message = batch.messages.get(usize::from(id).wrapping_sub(1));
    message.inspect(|message| _ = world.history.note(What::Acked { message: **message, reason })).is_some()
}

/// Writes down the node's last answers, until it closes.
async fn listen(world: &World, link: &mut Link, client: Client, batch: &Batch) {
    let connection = batch.connection;
    let mut reason = None;
    let hearing = async {
        while let Ok(packet) = link.next().await {
            match packet {
                Packet::Connack { present, reason: 0 } => {
                    world.history.note(What::Connected { client, connection, present });
                }
                Packet::Disconnect { reason: told } => reason = Some(told),
                other => _ = note_acked(world, batch, &other),
            }
        }
    };
    tokio::select! {
        () = hearing => {}
        () = world.until(Phase::Over) => {}
        // Longer than a node keeps a connection whose client is silent.
        () = sleep(Duration::from_secs(60)) => {}
    }
    world.history.note(What::Closed { client, connection, reason, by_client: false });
}
