//! Runs with a flow of numbers from each node, and a cut of the first node. No subscriber may see a gap, and only that node may
//! close its clients.

use std::collections::BTreeMap;
use std::time::Duration;

use flockmq_mqtt::codec::{Packet, PacketId, Publish, Qos};

use super::Client;
use crate::copies::World;
use crate::copies::dialer::Dialer;
use crate::copies::messenger::read_payload;
use crate::history::NodeAt;
use crate::line::subscribe_packet;
use crate::world::name;

const FLOWS: &str = "flow/+";
const SLOW_LATENCY_MAX: Duration = Duration::from_millis(200);
/// The time between two messages of a client.
const PUBLISH_PAUSE: Duration = Duration::from_millis(20);
/// The nodes' Receive Maximum.
const UNACKNOWLEDGED_MAX: u16 = 256;
/// The time after a heal in which the nodes have closed all clients that they are going to close.
const CLOSED_WITHIN: Duration = Duration::from_secs(10);

/// A clean client that publishes numbers, and gets those of the others at QoS 0. It does not return after a close.
struct Talker {
    dialer: Dialer,
    qos: Qos,
    published: u16,
    unacknowledged: u16,
    /// The last number that has arrived, by topic.
    last: BTreeMap<String, usize>,
    is_closed: bool,
}

impl Talker {
    fn step(&mut self, now: Duration) -> Result<(), String> {
        let mut arrived = Vec::new();
        self.is_closed |= self.dialer.receive(now, |_, packet| match packet {
            Packet::Publish(publish) => {
                arrived.push((publish.topic.to_owned(), read_payload(publish.payload)))
            }
            Packet::PubAck(_) => self.unacknowledged -= 1,
            _ => {}
        })?;
        for (topic, payload) in arrived {
            let (number, _) = payload?;
            if let Some(last) = self.last.insert(topic.clone(), number).filter(|last| last + 1 != number) {
                return Err(format!("at {now:?}: {} got {number} after {last} on {topic}", self.dialer.name));
            }
        }
        if !self.is_closed && self.unacknowledged < UNACKNOWLEDGED_MAX {
            self.published += 1;
            self.unacknowledged += u16::from(self.qos != Qos::AtMostOnce);
            let (topic, payload) = (format!("flow/{}", self.dialer.node), self.published.to_string());
            let packet_id = PacketId::new(self.published).filter(|_| self.qos != Qos::AtMostOnce);
            let publish = Publish { qos: self.qos, packet_id, ..Publish::new(&topic, payload.as_bytes()) };
            self.dialer.send(now, &Packet::Publish(publish));
        }
        Ok(())
    }
}

impl World {
    /// The delays let one stream overtake another.
    pub(super) fn run_slow_heal(&mut self, nodes: &[NodeAt]) -> Result<(), String> {
        let mut talkers = self.add_talkers(Qos::AtMostOnce)?;
        self.sim.set_max_message_latency(SLOW_LATENCY_MAX);
        self.talk_for_ms(&mut talkers, 1_000..=2_000)?;
        self.set_cut(nodes[0], true);
        self.talk_for_ms(&mut talkers, 2_000..=3_200)?;
        self.set_cut(nodes[0], false);
        self.finish_talk(&mut talkers, &nodes[..1])
    }

    /// Holds a node's traffic. Its connections to half of its peers resume just before the verdicts, but no gossip about the
    /// others arrives.
    pub(super) fn run_uneven_heal(&mut self, nodes: &[NodeAt]) -> Result<(), String> {
        let (node, peers) = (nodes[0], &nodes[1..]);
        let (early, late) = peers.split_at(peers.len() / 2);
        let mut devices = self.add_devices_with_wills(late, false)?;
        let mut talkers = self.add_talkers(Qos::AtMostOnce)?;
        self.sim.set_max_message_latency(SLOW_LATENCY_MAX);
        self.talk_for_ms(&mut talkers, 1_000..=2_000)?;

        peers.iter().for_each(|peer| self.sim.hold(name(node), name(*peer)));
        self.talk_for_ms(&mut talkers, 1_900..=2_200)?;
        let until = self.now() + Duration::from_millis(1_500);
        while self.now() < until {
            early.iter().for_each(|peer| self.deliver_held_segments(node, *peer));
            self.talk(&mut talkers, PUBLISH_PAUSE)?;
        }
        peers.iter().for_each(|peer| self.sim.release(name(node), name(*peer)));
        self.finish_talk(&mut talkers, &[node])?;
        self.check_still_connected(&mut devices)
    }

    /// The first node loses its link to the second, and a little later that to its standby, which is the third. The failover
    /// brings the messages in between only to the persistent session.
    pub(super) fn run_relayed_flow(&mut self, nodes: &[NodeAt]) -> Result<(), String> {
        let mut archive =
            self.add_subscriber(Client::new("archive", nodes[1], true), FLOWS, Qos::AtLeastOnce)?;
        archive.dialer.hang_up(self.now(), None, &mut self.rng);
        let mut talkers = self.add_talkers(Qos::AtLeastOnce)?;
        self.talk_for_ms(&mut talkers, 200..=500)?;
        // A node that loses its link to the Raft leader has a fault of its own, and its lease may end before the election.
        let leader = self.machines[nodes[1]].raft_status().ok().and_then(|status| status.leader);
        let affected = if leader == Some(self.machines[nodes[0]].id()) { &nodes[..2] } else { &nodes[..1] };
        self.sim.partition(name(nodes[0]), name(nodes[1]));
        self.talk_for_ms(&mut talkers, 500..=2_000)?;
        self.set_cut(nodes[0], true);
        self.talk_for_ms(&mut talkers, 2_500..=6_000)?;
        self.set_cut(nodes[0], false);
        self.finish_talk(&mut talkers, affected)
    }

    fn deliver_held_segments(&mut self, node: NodeAt, peer: NodeAt) {
        let (one, other) = (self.sim.lookup(name(node)), self.sim.lookup(name(peer)));
        self.sim.links(|links| {
            let resumed = links.filter(|link| [(one, other), (other, one)].contains(&link.pair()));
            let segments =
                resumed.flatten().filter(|sent| matches!(sent.protocol(), turmoil::Protocol::Tcp(_)));
            segments.for_each(|segment| segment.deliver());
        });
    }

    fn add_talkers(&mut self, qos: Qos) -> Result<Vec<Talker>, String> {
        let add_talker = |node| {
            let mut dialer = Dialer::new(format!("talker{node}"), node, false);
            dialer.dial(self.now(), &self.machines, None);
            let packet_id = PacketId::new(u16::MAX).expect("above 0");
            dialer.send(self.now(), &subscribe_packet(packet_id, &[FLOWS], Qos::AtMostOnce));
            Talker { dialer, qos, published: 0, unacknowledged: 0, last: BTreeMap::new(), is_closed: false }
        };
        let talkers = (0..self.machines.len()).map(add_talker).collect();
        self.pass(Duration::from_secs(1))?;
        Ok(talkers)
    }

    fn finish_talk(&mut self, talkers: &mut [Talker], affected: &[NodeAt]) -> Result<(), String> {
        self.talk(talkers, CLOSED_WITHIN)?;
        // With two nodes, both sides close their clients.
        let has_majority = 2 < self.machines.len();
        let is_bystander = |talker: &Talker| has_majority && !affected.contains(&talker.dialer.node);
        match talkers.iter().find(|talker| talker.is_closed && is_bystander(talker)) {
            Some(talker) => Err(format!("the cut of another node has closed {}", talker.dialer.name)),
            None => Ok(()),
        }
    }

    fn talk_for_ms(
        &mut self,
        talkers: &mut [Talker],
        range: std::ops::RangeInclusive<u64>,
    ) -> Result<(), String> {
        let time = self.draw_ms(range);
        self.talk(talkers, time)
    }

    fn talk(&mut self, talkers: &mut [Talker], time: Duration) -> Result<(), String> {
        let until = self.now() + time;
        while self.now() < until {
            talkers.iter_mut().try_for_each(|talker| talker.step(self.now()))?;
            self.pass(PUBLISH_PAUSE)?;
        }
        Ok(())
    }
}
