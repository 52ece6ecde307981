//! A client that publishes, at one node.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use super::{Identity, Phase, World, other_node};
use crate::client::codec::{self, Ack, Packet, Publish};
use crate::client::connection::Link;
use crate::client::payload;
use crate::history::{Connection, Message, Node, What};

/// Messages that may be unacknowledged.
const UNACKED_MAX: usize = 50;

/// The connection is abandoned if a message stays unacknowledged this long.
const ACK_PATIENCE: Duration = Duration::from_secs(12);

/// Time that a publisher waits for its last acknowledgements.
const DRAIN_PATIENCE: Duration = Duration::from_secs(15);

/// The settings of one publisher.
#[derive(Clone, Debug)]
pub(crate) struct Publisher {
    /// With a persistent session, unacknowledged messages are retransmitted on the next connection if the
    /// session is present.
    pub(crate) identity: Identity,
    /// The node of the first connection.
    pub(crate) node: Node,
    /// Time at one node before moving to another without DISCONNECT. `None` for a publisher that stays.
    pub(crate) stay_ms: Option<[u64; 2]>,
    /// Whether a broken or refused connection is followed by one to another node.
    pub(crate) fails_over: bool,
    /// Whether PUBREC, and not only PUBCOMP, counts as the acknowledgement of a QoS 2 message.
    pub(crate) trusts_pubrec: bool,
    /// Whether the messages are retained. Every fifth one then deletes its topic's message.
    pub(crate) retains: bool,
    pub(crate) topics: Vec<String>,
    pub(crate) qos: u8,
    /// Messages in a second.
    pub(crate) rate: u32,
    /// Payload size in bytes; 0 for mixed sizes.
    pub(crate) bytes: usize,
}

/// Why a connection was left.
enum End {
    Done,
    TimeUp,
}

/// A message that was sent and not acknowledged.
#[derive(Clone, Debug)]
struct Unacked {
    message: Message,
    publish: Publish,
    /// PUBREC came, PUBREL is sent.
    released: bool,
    since: Instant,
}

struct Work {
    publisher: Publisher,
    world: World,
    unacked: VecDeque<Unacked>,
    count: u64,
    last_id: u16,
}

impl Publisher {
    pub(crate) async fn run(self, world: World) {
        let mut chance = world.chance(self.identity.client);
        let mut node = self.node;
        let mut work = Work { publisher: self, world, unacked: VecDeque::new(), count: 0, last_id: 0 };
        loop {
            let opened = work.publisher.identity.connect(&work.world, node).await;
            let Some((mut link, connection, present)) = opened else {
                if work.is_over() {
                    break;
                }
                work.world.pause(Duration::from_millis(chance.within([50, 250]))).await;
                if work.publisher.fails_over {
                    node = other_node(&mut chance, work.world.nodes, node);
                }
                continue;
            };
            if !present {
                work.give_up_unacked();
            }
            let stay = work.publisher.stay_ms.map(|stay| Duration::from_millis(chance.within(stay)));
            let ended = work.serve(&mut link, connection, stay).await;
            let client = work.publisher.identity.client;
            let reason = ended.as_ref().err().copied().flatten();
            work.world.history.note(What::Closed { client, connection, reason, by_client: ended.is_ok() });
            match ended {
                Ok(End::Done) => {
                    link.disconnect().await;
                    break;
                }
                Ok(End::TimeUp) => {
                    node = other_node(&mut chance, work.world.nodes, node);
                    continue;
                }
                Err(_) if work.publisher.fails_over => node = other_node(&mut chance, work.world.nodes, node),
                Err(_) => {}
            }
            work.world.pause(Duration::from_millis(chance.within([20, 150]))).await;
        }
        work.give_up_unacked();
    }
}

impl Work {
    /// Whether there is nothing left to do without a connection.
    fn is_over(&self) -> bool {
        let phase = self.world.phase();
        phase == Phase::Over || (phase == Phase::Drain && self.unacked.is_empty())
    }

    fn give_up_unacked(&mut self) {
        let trusts_pubrec = self.publisher.trusts_pubrec;
        for unacked in self.unacked.drain(..).filter(|it| !(trusts_pubrec && it.released)) {
            self.world.history.note(What::Unknown { message: unacked.message });
        }
    }

    /// Publishes until the work is done, or the connection breaks: then with the reason that the node gave, if any.
    async fn serve(
        &mut self,
        link: &mut Link,
        connection: Connection,
        stay: Option<Duration>,
    ) -> Result<End, Option<u8>> {
        let leaves_at = Instant::now() + stay.unwrap_or_default();
        self.send_again(link, connection).await?;
        let mut ticks = interval(Duration::from_secs(1) / self.publisher.rate.max(1));
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut drain_until: Option<Instant> = None;
        loop {
            let works = self.world.phase() == Phase::Work;
            if !works {
                let until = *drain_until.get_or_insert_with(|| Instant::now() + DRAIN_PATIENCE);
                if self.unacked.is_empty() || until < Instant::now() {
                    return Ok(End::Done);
                }
            }
            let has_room = self.unacked.len() < UNACKED_MAX;
            let patience_ends = match self.unacked.front() {
                Some(oldest) => oldest.since + ACK_PATIENCE,
                None => Instant::now() + Duration::from_millis(500),
            };
            tokio::select! {
                packet = link.next() => self.on_packet(link, packet.map_err(|_| None)?).await?,
                _ = ticks.tick(), if works && has_room => self.publish(link, connection).await?,
                () = self.world.until(Phase::Drain), if works => {}
                () = sleep_until(leaves_at), if works && stay.is_some() => return Ok(End::TimeUp),
                () = sleep_until(patience_ends) => {
                    if self.unacked.front().is_some_and(|oldest| oldest.since.elapsed() >= ACK_PATIENCE) {
                        return Err(None);
                    }
                }
            }
        }
    }

    async fn on_packet(&mut self, link: &mut Link, packet: Packet) -> Result<(), Option<u8>> {
        match packet {
            Packet::Ack { kind: kind @ (Ack::Puback | Ack::Pubcomp), id, reason } => {
                let expected = if self.publisher.qos == 2 { Ack::Pubcomp } else { Ack::Puback };
                let place = self.unacked.iter().position(|unacked| unacked.publish.id == id);
                if let Some(unacked) =
                    place.filter(|_| kind == expected).and_then(|it| self.unacked.remove(it))
                    && !(self.publisher.trusts_pubrec && unacked.released)
                {
                    self.world.history.note(What::Acked { message: unacked.message, reason });
                }
                Ok(())
            }
            Packet::Ack { kind: Ack::Pubrec, id, reason } => {
                let place = self.unacked.iter().position(|unacked| unacked.publish.id == id);
                let Some(place) = place else { return Ok(()) };
                if reason >= 0x80 {
                    let message = self.unacked[place].message;
                    self.unacked.remove(place);
                    self.world.history.note(What::Acked { message, reason });
                    return Ok(());
                }
                let unacked = &mut self.unacked[place];
                if self.publisher.trusts_pubrec && !unacked.released {
                    self.world.history.note(What::Acked { message: unacked.message, reason });
                }
                unacked.released = true;
                link.send(&codec::ack(Ack::Pubrel, id)).await.map_err(|_| None)
            }
            Packet::Disconnect { reason } => Err(Some(reason)),
            _ => Ok(()),
        }
    }

    /// Retransmits unacknowledged packets in order, as the standard requires for a resumed session.
    async fn send_again(&mut self, link: &mut Link, connection: Connection) -> Result<(), Option<u8>> {
        for place in 0..self.unacked.len() {
            self.unacked[place].since = Instant::now();
            let Unacked { message, mut publish, released, .. } = self.unacked[place].clone();
            if released {
                link.send(&codec::ack(Ack::Pubrel, publish.id)).await.map_err(|_| None)?;
                continue;
            }
            publish.dup = true;
            self.send(link, connection, message, &publish).await?;
        }
        Ok(())
    }

    async fn publish(&mut self, link: &mut Link, connection: Connection) -> Result<(), Option<u8>> {
        self.count += 1;
        let message = Message::new(self.publisher.identity.client, self.count);
        let retain = self.publisher.retains;
        // A retained topic is written twice in a row, and every second one again a little later. Then it is left
        // alone, so that a lost write still shows at the end of the run.
        let place = match self.count % 3 {
            _ if !retain => self.count,
            2 => self.count / 6 * 2,
            _ => self.count / 3 + 4,
        };
        let topic = &self.publisher.topics[(place % self.publisher.topics.len() as u64) as usize];
        let erases = retain && self.count.is_multiple_of(5);
        // Most messages are small; some fill more than one frame, or more than one segment.
        let size = match self.count % 100 {
            _ if self.publisher.bytes > 0 => self.publisher.bytes,
            0 => 40_000,
            25 | 50 | 75 => 3_000,
            other => 16 + other as usize,
        };
        let publish = Publish {
            topic: topic.clone(),
            payload: if erases { Vec::new() } else { payload::make(self.world.run, message, size) },
            qos: self.publisher.qos,
            retain,
            dup: false,
            id: self.next_id(),
        };
        self.unacked.push_back(Unacked {
            message,
            publish: publish.clone(),
            released: false,
            since: Instant::now(),
        });
        self.send(link, connection, message, &publish).await
    }

    async fn send(
        &self,
        link: &mut Link,
        connection: Connection,
        message: Message,
        publish: &Publish,
    ) -> Result<(), Option<u8>> {
        self.world.history.note(What::Publish {
            connection,
            message,
            topic: self.world.history.text(&publish.topic),
            qos: publish.qos,
            retain: publish.retain,
            erases: publish.payload.is_empty(),
            dup: publish.dup,
        });
        link.send(&codec::publish(link.version(), publish)).await.map_err(|_| None)
    }

    fn next_id(&mut self) -> u16 {
        loop {
            self.last_id = self.last_id.checked_add(1).unwrap_or(1);
            if self.unacked.iter().all(|unacked| unacked.publish.id != self.last_id) {
                return self.last_id;
            }
        }
    }
}
