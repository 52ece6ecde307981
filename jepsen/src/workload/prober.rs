//! Subscribes at one node and publishes at another one as soon as the SUBACK is there; unsubscribes, and publishes again.

use std::time::Duration;

use tokio::time::timeout;

use super::receiver::Receiver;
use super::subscriber::{subscribe, unsubscribe};
use super::{Identity, Phase, World};
use crate::client::codec::{self, Ack, Packet, Publish, Version};
use crate::client::connection::Link;
use crate::client::payload;
use crate::history::{Client, Connection, Message, Node, What};

/// Time that a probe waits for its message. The checks decide whether a missing message is a violation.
const DELIVERY_PATIENCE: Duration = Duration::from_secs(4);
const ACK_PATIENCE: Duration = Duration::from_secs(12);

/// Delay between the UNSUBACK and the publish that must not be delivered.
pub(crate) const FORGOTTEN_AFTER: Duration = Duration::from_millis(1_500);

/// Two clients that work together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Prober {
    pub(crate) subscriber: Client,
    pub(crate) publisher: Client,
    /// The subscriber's node. The publisher moves between nodes.
    pub(crate) node: Node,
}

/// A connection with its number.
pub(super) struct End {
    link: Link,
    connection: Connection,
    client: Client,
}

impl Prober {
    pub(crate) async fn run(self, world: World) {
        let mut chance = world.chance(self.subscriber);
        let (mut ends, mut messages, mut round) = (None, 0, 0_u64);
        while world.phase() == Phase::Work {
            let Some((mut subscriber, mut publisher)) = ends.take() else {
                let other = (self.node + 1 + chance.below(usize::from(world.nodes).max(2) - 1) as Node)
                    % world.nodes.max(1);
                ends = self.connect(&world, other).await;
                if ends.is_none() {
                    world.pause(Duration::from_millis(chance.within([50, 250]))).await;
                }
                continue;
            };
            round += 1;
            let topic = format!("p/{}/{round}", self.subscriber);
            // Every eighth round also checks that the subscription has ended.
            let looks_at_end = round.is_multiple_of(8);
            let probed = probe(&world, &mut subscriber, &mut publisher, &topic, &mut messages, looks_at_end);
            let result = probed.await;
            let moves = round.is_multiple_of(16);
            match result {
                Ok(()) if !moves => ends = Some((subscriber, publisher)),
                result => {
                    close(&world, subscriber, result.is_ok()).await;
                    close(&world, publisher, result.is_ok()).await;
                }
            }
            world.pause(Duration::from_millis(chance.within([5, 60]))).await;
        }
        if let Some((subscriber, publisher)) = ends {
            close(&world, subscriber, true).await;
            close(&world, publisher, true).await;
        }
    }

    async fn connect(self, world: &World, other: Node) -> Option<(End, End)> {
        let subscriber = open(world, self.subscriber, self.node).await?;
        let Some(publisher) = open(world, self.publisher, other).await else {
            close(world, subscriber, true).await;
            return None;
        };
        Some((subscriber, publisher))
    }
}

pub(super) async fn open(world: &World, client: Client, node: Node) -> Option<End> {
    // Use MQTT 5, whose SUBACK reports whether all nodes were reached.
    let identity = Identity { version: Version::V5, ..Identity::new(client, true) };
    let (link, connection, _) = identity.connect(world, node).await?;
    Some(End { link, connection, client })
}

pub(super) async fn close(world: &World, end: End, by_client: bool) {
    let End { client, connection, .. } = end;
    world.history.note(What::Closed { client, connection, reason: None, by_client });
    end.link.disconnect().await;
}

async fn probe(
    world: &World,
    subscriber: &mut End,
    publisher: &mut End,
    topic: &str,
    messages: &mut u64,
    looks_at_end: bool,
) -> Result<(), Option<u8>> {
    let receiver = Receiver::new(world, subscriber.client, subscriber.connection);
    subscribe(&mut subscriber.link, &receiver, 1, topic, 1).await?;
    let delivered = receive(&mut subscriber.link, &receiver, topic, DELIVERY_PATIENCE);
    let (delivered, published) = tokio::join!(delivered, publish(world, publisher, topic, messages));
    delivered?;
    published?;
    unsubscribe(&mut subscriber.link, &receiver, 2, topic).await?;
    if looks_at_end {
        receive(&mut subscriber.link, &receiver, topic, FORGOTTEN_AFTER).await?;
        publish(world, publisher, topic, messages).await?;
        receive(&mut subscriber.link, &receiver, topic, Duration::from_millis(300)).await?;
    }
    Ok(())
}

/// Receives until a message for the topic arrives or `patience` has passed.
pub(super) async fn receive(
    link: &mut Link,
    receiver: &Receiver,
    topic: &str,
    patience: Duration,
) -> Result<(), Option<u8>> {
    let waiting = async {
        loop {
            let packet = link.next().await.map_err(|_| None)?;
            let is_it = matches!(&packet, Packet::Publish(publish) if publish.topic == topic);
            receiver.on_packet(link, packet).await?;
            if is_it {
                return Ok(());
            }
        }
    };
    timeout(patience, waiting).await.unwrap_or(Ok(()))
}

pub(super) async fn publish(
    world: &World,
    end: &mut End,
    topic: &str,
    messages: &mut u64,
) -> Result<(), Option<u8>> {
    *messages += 1;
    let message = Message::new(end.client, *messages);
    let publish = Publish {
        topic: topic.to_owned(),
        payload: payload::make(world.run, message, 32),
        qos: 1,
        retain: false,
        dup: false,
        id: 1,
    };
    world.history.note(What::Publish {
        connection: end.connection,
        message,
        topic: world.history.text(topic),
        qos: 1,
        retain: false,
        erases: false,
        dup: false,
    });
    let acknowledged = async {
        end.link.send(&codec::publish(Version::V5, &publish)).await.map_err(|_| None)?;
        loop {
            match end.link.next().await.map_err(|_| None)? {
                Packet::Ack { kind: Ack::Puback, id: 1, reason } => return Ok(reason),
                Packet::Disconnect { reason } => return Err(Some(reason)),
                _ => {}
            }
        }
    };
    let result = timeout(ACK_PATIENCE, acknowledged).await.unwrap_or(Err(None));
    match result {
        Ok(reason) => world.history.note(What::Acked { message, reason }),
        Err(_) => world.history.note(What::Unknown { message }),
    };
    result.map(|_| ())
}
