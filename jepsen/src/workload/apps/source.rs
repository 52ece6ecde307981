//! A publisher with a clean session that never waits for an acknowledgement, and never sends DISCONNECT.

use std::time::Duration;

use tokio::time::Instant;

use super::line::{Line, Lost, Retention};
use super::{FLOW, STATE, WILL, pause_before_reconnect};
use crate::chance::Chance;
use crate::client::codec::{Packet, Will};
use crate::client::payload;
use crate::history::{Message, Node};
use crate::workload::{Identity, Phase, World, other_node};

/// Range of the pause between two numbered messages.
const PAUSE_MS: [u64; 2] = [1, 500];
/// The share of numbered messages that a retained value follows.
const WITH_STATE: f64 = 0.4;
/// The share of retained values that are deletions.
const DELETIONS: f64 = 0.15;
/// Range of the time for which a moving source stays at a node that responds.
const STAY_MS: [u64; 2] = [500, 15_000];
/// Range of the silence after which a moving source gives up its node. It is above the interval of the pings.
const SILENCE_MS: [u64; 2] = [1_300, 8_000];
/// Maximum number of unacknowledged messages, which is below the node's Receive Maximum.
const UNACKNOWLEDGED_MAX: usize = 200;

pub(super) struct Source {
    pub(super) identity: Identity,
    pub(super) node: Node,
    pub(super) qos: u8,
    pub(super) has_will: bool,
    /// Whether it changes nodes. Otherwise it outwaits every fault, and returns to its node when it is closed.
    pub(super) moves: bool,
}

/// The state of a source that outlives its connections.
struct Progress {
    chance: Chance,
    /// The number of its last message or Will.
    number: u64,
    /// The number of retained values that it has written.
    writes: u64,
}

impl Source {
    pub(super) async fn run(self, world: World) {
        let client = self.identity.client;
        let mut progress = Progress { chance: world.chance(client), number: 0, writes: 0 };
        let mut node = self.node;
        while world.phase() == Phase::Work {
            let will = self.has_will.then(|| self.will(&world, &mut progress));
            let mut has_left = false;
            if let Some((link, connection, _)) = self.identity.connect_with(&world, node, will).await {
                let mut line = Line::new(&world, client, link, connection);
                let outcome = self.publish(&world, &mut line, &mut progress).await;
                has_left = outcome.is_ok();
                line.close(outcome);
            }
            // A move is immediate, so that the new connection races with the old one's last packets.
            if !has_left {
                pause_before_reconnect(&mut progress.chance).await;
            }
            if self.moves {
                node = other_node(&mut progress.chance, world.nodes, node);
            }
        }
    }

    fn will(&self, world: &World, progress: &mut Progress) -> (Will, Message) {
        let message = self.next_message(progress);
        let topic = format!("{WILL}{}", self.identity.client);
        let payload = payload::make(world.run, message, 0);
        (Will { topic, payload, qos: self.qos, retain: false }, message)
    }

    /// Publishes on one connection. Returns `Ok` to move to another node.
    async fn publish(&self, world: &World, line: &mut Line, progress: &mut Progress) -> Result<(), Lost> {
        let leaves_at = Instant::now() + Duration::from_millis(progress.chance.within(STAY_MS));
        let silence_max = Duration::from_millis(progress.chance.within(SILENCE_MS));
        let mut sends_at = Instant::now();
        let mut unacknowledged = 0;
        loop {
            let is_working = world.phase() == Phase::Work;
            if is_working && sends_at <= Instant::now() {
                sends_at = Instant::now() + Duration::from_millis(progress.chance.within(PAUSE_MS));
                if unacknowledged < UNACKNOWLEDGED_MAX {
                    unacknowledged += self.send(line, progress) * usize::from(self.qos);
                }
                let wants_to_leave = leaves_at <= Instant::now() || silence_max <= line.silence();
                if self.moves && wants_to_leave {
                    return line.flush().await;
                }
            }
            if let Some(Packet::Ack { .. }) = line.next(is_working.then_some(sends_at)).await? {
                unacknowledged = unacknowledged.saturating_sub(1);
            }
        }
    }

    /// Sends a numbered message, and sometimes a retained value. Returns the number of messages.
    fn send(&self, line: &mut Line, progress: &mut Progress) -> usize {
        let client = self.identity.client;
        line.publish(format!("{FLOW}{client}"), self.next_message(progress), self.qos, Retention::None);
        if !progress.chance.happens(WITH_STATE) {
            return 1;
        }
        // Each topic is written only twice, because a later value would hide the loss of an earlier one.
        let topic = format!("{STATE}{client}/{}", progress.writes / 2);
        progress.writes += 1;
        let retention = if progress.chance.happens(DELETIONS) { Retention::Erase } else { Retention::Set };
        line.publish(topic, self.next_message(progress), self.qos, retention);
        2
    }

    fn next_message(&self, progress: &mut Progress) -> Message {
        progress.number += 1;
        Message::new(self.identity.client, progress.number)
    }
}
