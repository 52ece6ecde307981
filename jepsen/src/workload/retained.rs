//! Writers that set and remove retained messages at every node, and readers that record the final state.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::timeout;

use super::{Identity, Phase, World};
use crate::client::codec::{self, Ack, Packet, Publish};
use crate::client::payload;
use crate::history::{Client, Message, Node, What};

const ACK_PATIENCE: Duration = Duration::from_secs(12);

/// Topics that all writers write.
fn topic(number: usize) -> String {
    format!("r/{number}")
}

/// Writes one message after the other at one node, to any of the topics.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Writer {
    pub(crate) client: Client,
    pub(crate) node: Node,
    pub(crate) topics: usize,
    pub(crate) rate: u32,
}

impl Writer {
    pub(crate) async fn run(self, world: World) {
        let identity = Identity::new(self.client, true);
        let mut chance = world.chance(self.client);
        let mut count = 0;
        while world.phase() == Phase::Work {
            let Some((mut link, connection, _)) = identity.connect(&world, self.node).await else {
                world.pause(Duration::from_millis(chance.within([50, 250]))).await;
                continue;
            };
            let mut is_broken = false;
            while world.phase() == Phase::Work && !is_broken {
                count += 1;
                let message = Message::new(self.client, count);
                let topic = topic(chance.below(self.topics));
                let erases = chance.happens(0.25);
                let size = 16 + chance.below(200);
                let payload = if erases { Vec::new() } else { payload::make(world.run, message, size) };
                let publish = Publish {
                    topic: topic.clone(),
                    payload,
                    qos: 1,
                    retain: true,
                    dup: false,
                    id: 1 + (count % 60_000) as u16,
                };
                world.history.note(What::Publish {
                    connection,
                    message,
                    topic: world.history.text(&topic),
                    qos: 1,
                    retain: true,
                    erases,
                    dup: false,
                });
                let acknowledged = async {
                    link.send(&codec::publish(link.version(), &publish)).await?;
                    loop {
                        if let Packet::Ack { kind: Ack::Puback, id, reason } = link.next().await?
                            && id == publish.id
                        {
                            return std::io::Result::Ok(reason);
                        }
                    }
                };
                match timeout(ACK_PATIENCE, acknowledged).await {
                    Ok(Ok(reason)) => world.history.note(What::Acked { message, reason }),
                    _ => {
                        is_broken = true;
                        world.history.note(What::Unknown { message })
                    }
                };
                let pause = Duration::from_secs(1) / self.rate.max(1);
                tokio::time::sleep(pause.mul_f64(0.5 + chance.below(1_000) as f64 / 1_000.0)).await;
            }
            let client = self.client;
            world.history.note(What::Closed { client, connection, reason: None, by_client: !is_broken });
            link.disconnect().await;
        }
    }
}

/// Subscribes at one node at the end of the run and records its retained messages.
#[derive(Clone, Debug)]
pub(crate) struct Reader {
    pub(crate) client: Client,
    pub(crate) node: Node,
    /// The Topic Filter of its subscription.
    pub(crate) filter: &'static str,
    /// The topics that it writes down.
    pub(crate) topics: Vec<String>,
}

/// The Topic Filter and the topics of all writers, for their readers.
pub(crate) fn written(topics: usize) -> (&'static str, Vec<String>) {
    ("r/#", (0..topics).map(topic).collect())
}

impl Reader {
    pub(crate) async fn run(self, world: World) {
        world.until(Phase::Look).await;
        while world.phase() == Phase::Look {
            if let Some(kept) = self.look(&world).await {
                for name in &self.topics {
                    let message = kept.get(name).copied();
                    let topic = world.history.text(name);
                    world.history.note(What::Retained { node: self.node, topic, message });
                }
                return;
            }
            world.pause(Duration::from_millis(200)).await;
        }
    }

    /// The retained messages that a new subscriber receives, by topic. `None` if the connection broke.
    async fn look(&self, world: &World) -> Option<BTreeMap<String, Message>> {
        let (mut link, connection, _) = Identity::new(self.client, true).connect(world, self.node).await?;
        link.send(&codec::subscribe(link.version(), 1, self.filter, 0)).await.ok()?;
        let mut kept = BTreeMap::new();
        // Nothing is published any more: silence after the first answer means that this was everything.
        let mut silence = ACK_PATIENCE;
        while let Ok(packet) = timeout(silence, link.next()).await {
            silence = Duration::from_millis(1_500);
            let Packet::Publish(publish) = packet.ok()? else { continue };
            let (message, sound) = payload::read(world.run, &publish.payload)?;
            if !sound {
                let why = format!("{} is kept damaged", publish.topic);
                world.history.note(What::Broken { why });
            }
            kept.insert(publish.topic, message);
        }
        let client = self.client;
        world.history.note(What::Closed { client, connection, reason: None, by_client: true });
        link.disconnect().await;
        Some(kept)
    }
}
