//! A client that subscribes and receives.

use std::time::Duration;

use tokio::time::{Instant, sleep_until, timeout};

use super::receiver::{Receiver, Unreleased};
use super::{Identity, Phase, World, other_node};
use crate::chance::Chance;
use crate::client::codec::{self, Packet, Version};
use crate::client::connection::Link;
use crate::history::{Node, What};

/// Timeout for a SUBACK or PINGRESP, after which the connection is abandoned.
const ANSWER_PATIENCE: Duration = Duration::from_secs(15);

/// Pause between two PINGREQ.
const PING_PAUSE: Duration = Duration::from_secs(3);

/// Time for which an abandoned connection stays open.
const ABANDONED_FOR: Duration = Duration::from_secs(60);

/// The reconnect behaviour of a subscriber.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Habit {
    Stays,
    /// Moves to another node: after a DISCONNECT, without one, or with the old connection still open.
    Hops,
    /// Goes away for a while and comes back to the same node.
    ComesAndGoes,
    /// Goes away for a while and comes back to another node.
    Roams,
    /// Moves to another node, at once or after a while. The old connection may stay open, but is not read.
    Wanders,
    /// Connects only after the faults, and stays.
    ComesLast,
}

/// The settings of one subscriber.
#[derive(Clone, Debug)]
pub(crate) struct Subscriber {
    pub(crate) identity: Identity,
    /// The node of the first connection.
    pub(crate) node: Node,
    pub(crate) habit: Habit,
    /// Whether a broken or refused connection is followed by one to another node.
    pub(crate) fails_over: bool,
    pub(crate) filters: Vec<(String, u8)>,
    pub(crate) stay_ms: [u64; 2],
}

/// The reason why a connection ends.
enum End {
    /// The node or the network closed the connection. Holds the DISCONNECT reason code, if any.
    Broken(Option<u8>),
    /// The subscriber's time at this node is over.
    TimeUp,
    Over,
}

impl Subscriber {
    pub(crate) async fn run(self, world: World) {
        let client = self.identity.client;
        let mut chance = world.chance(client);
        let mut node = self.node;
        let unreleased = Unreleased::default();
        let mut is_subscribed = false;
        if self.habit == Habit::ComesLast {
            world.until(Phase::Drain).await;
        }
        while world.phase() != Phase::Over {
            let Some((mut link, connection, present)) = self.identity.connect(&world, node).await else {
                world.pause(Duration::from_millis(chance.within([50, 250]))).await;
                if self.habit == Habit::Hops || self.fails_over {
                    node = other_node(&mut chance, world.nodes, node);
                }
                continue;
            };
            if !present {
                unreleased.clear();
                is_subscribed = false;
            }
            let receiver =
                Receiver { world: world.clone(), client, connection, unreleased: unreleased.clone() };
            let end = self.serve(&mut link, &receiver, &mut is_subscribed, &mut chance).await;
            let closed = |reason, by_client| What::Closed { client, connection, reason, by_client };
            match end {
                End::Broken(reason) => {
                    world.history.note(closed(reason, false));
                    if self.fails_over {
                        node = other_node(&mut chance, world.nodes, node);
                    }
                    world.pause(Duration::from_millis(chance.within([20, 150]))).await;
                }
                End::Over => {
                    world.history.note(closed(None, true));
                    link.disconnect().await;
                }
                End::TimeUp => {
                    self.leave(link, receiver, &mut chance).await;
                    if matches!(self.habit, Habit::Hops | Habit::Roams | Habit::Wanders) {
                        node = other_node(&mut chance, world.nodes, node);
                    }
                    let hurries = self.habit == Habit::Wanders && chance.happens(0.7);
                    if self.habit != Habit::Hops && !hurries {
                        world.pause(Duration::from_millis(chance.within(self.stay_ms))).await;
                    }
                }
            }
        }
    }

    /// Subscribes if need be and receives until something ends that.
    async fn serve(
        &self,
        link: &mut Link,
        receiver: &Receiver,
        is_subscribed: &mut bool,
        chance: &mut Chance,
    ) -> End {
        if !*is_subscribed {
            for (place, (filter, qos)) in self.filters.iter().enumerate() {
                if let Err(reason) = subscribe(link, receiver, place as u16 + 1, filter, *qos).await {
                    return End::Broken(reason);
                }
            }
            *is_subscribed = true;
        }
        let world = &receiver.world;
        let leaves_at = Instant::now() + Duration::from_millis(chance.within(self.stay_ms));
        let leaves = self.habit != Habit::Stays;
        let mut heard = Instant::now();
        let mut next_ping = Instant::now() + PING_PAUSE;
        loop {
            tokio::select! {
                packet = link.next() => {
                    heard = Instant::now();
                    let Ok(packet) = packet else { return End::Broken(None) };
                    if let Err(reason) = receiver.on_packet(link, packet).await {
                        return End::Broken(reason);
                    }
                }
                () = sleep_until(next_ping) => {
                    next_ping = Instant::now() + PING_PAUSE;
                    if heard.elapsed() > ANSWER_PATIENCE || link.send(&codec::PINGREQ).await.is_err() {
                        return End::Broken(None);
                    }
                }
                () = sleep_until(leaves_at), if leaves && world.phase() == Phase::Work => return End::TimeUp,
                () = world.until(Phase::Over) => return End::Over,
            }
        }
    }

    /// Leaves a connection in one of the ways in which clients do.
    async fn leave(&self, link: Link, receiver: Receiver, chance: &mut Chance) {
        let (world, client, connection) = (receiver.world.clone(), receiver.client, receiver.connection);
        let ways = if matches!(self.habit, Habit::Hops | Habit::Wanders) { 3 } else { 2 };
        match chance.below(ways) {
            0 => {
                world.history.note(What::Closed { client, connection, reason: None, by_client: true });
                link.disconnect().await;
            }
            1 => {
                world.history.note(What::Closed { client, connection, reason: None, by_client: true });
                drop(link);
            }
            // A device that has changed networks cannot close its old connection.
            _ if self.habit == Habit::Wanders => {
                world.history.note(What::Closed { client, connection, reason: None, by_client: true });
                tokio::spawn(async move {
                    world.pause(ABANDONED_FOR).await;
                    drop(link);
                });
            }
            // Leave the connection open. The takeover at the next node must close it.
            _ => {
                tokio::spawn(linger(link, receiver));
            }
        }
    }
}

/// Receives on a connection that was left open, until the node closes it.
async fn linger(mut link: Link, receiver: Receiver) {
    let (world, client, connection) = (receiver.world.clone(), receiver.client, receiver.connection);
    let receiving = async {
        loop {
            let Ok(packet) = link.next().await else { return None };
            if let Err(reason) = receiver.on_packet(&mut link, packet).await {
                return reason;
            }
        }
    };
    let (reason, by_client) = tokio::select! {
        reason = receiving => (reason, false),
        () = world.until(Phase::Over) => (None, true),
    };
    world.history.note(What::Closed { client, connection, reason, by_client });
}

/// Sends SUBSCRIBE and receives until the SUBACK. Returns whether every node was reached.
pub(crate) async fn subscribe(
    link: &mut Link,
    receiver: &Receiver,
    id: u16,
    filter: &str,
    qos: u8,
) -> Result<bool, Option<u8>> {
    let Receiver { world, client, connection, .. } = receiver;
    let (client, connection, text) = (*client, *connection, world.history.text(filter));
    world.history.note(What::Subscribe { client, connection, filter: text, qos });
    link.send(&codec::subscribe(link.version(), id, filter, qos)).await.map_err(|_| None)?;
    let answer = answer(link, receiver, |packet| match packet {
        Packet::Suback { id: of, reasons, user } if of == id => Some((reasons, user)),
        _ => None,
    });
    let (reasons, user) = answer.await?;
    let granted = reasons.first().copied().unwrap_or(0x80);
    // A refused reader would be owed nothing, and pass every check.
    if 0x80 <= granted && filter.starts_with("$stream/") {
        world.history.note(What::Broken { why: format!("client {client} got {granted:#x} for {filter}") });
    }
    // An MQTT 3.1.1 SUBACK cannot report unreached nodes.
    let is_told = link.version() == Version::V5;
    let reached = is_told && !user.iter().any(|(key, _)| key == "flockmq-reached");
    world.history.note(What::Subscribed { client, connection, filter: text, granted, reached });
    Ok(reached)
}

/// Sends UNSUBSCRIBE and receives until the UNSUBACK.
pub(crate) async fn unsubscribe(
    link: &mut Link,
    receiver: &Receiver,
    id: u16,
    filter: &str,
) -> Result<(), Option<u8>> {
    let Receiver { world, client, connection, .. } = receiver;
    let (client, connection, text) = (*client, *connection, world.history.text(filter));
    world.history.note(What::Unsubscribe { client, connection, filter: text });
    link.send(&codec::unsubscribe(link.version(), id, filter)).await.map_err(|_| None)?;
    answer(link, receiver, |packet| {
        matches!(packet, Packet::Unsuback { id: of, .. } if of == id).then_some(())
    })
    .await?;
    world.history.note(What::Unsubscribed { client, connection, filter: text });
    Ok(())
}

/// Receives until the packet comes that `find` wants.
async fn answer<T>(
    link: &mut Link,
    receiver: &Receiver,
    find: impl Fn(Packet) -> Option<T>,
) -> Result<T, Option<u8>> {
    let waiting = async {
        loop {
            let packet = link.next().await.map_err(|_| None)?;
            if let Some(found) = receiver.on_packet(link, packet).await?.and_then(&find) {
                return Ok(found);
            }
        }
    };
    timeout(ANSWER_PATIENCE, waiting).await.unwrap_or(Err(None))
}
