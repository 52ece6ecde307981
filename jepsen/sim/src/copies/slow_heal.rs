//! A run with one client on each node, and a cut that heals over a slow network at about the time of the verdicts. The delays
//! let one stream overtake another, and one peer return well before the next.

use std::collections::BTreeMap;
use std::time::Duration;

use flockmq_mqtt::codec::{Packet, PacketId, Publish, Qos};
use rand::RngExt as _;

use super::World;
use super::dialer::Dialer;
use super::messenger::read_payload;
use crate::history::NodeAt;
use crate::line::subscribe_packet;
use crate::world::{Outcome, name};

const LATENCY_MAX: Duration = Duration::from_millis(200);
/// The time between two messages of a client.
const PUBLISH_PAUSE: Duration = Duration::from_millis(20);

/// A clean client that publishes numbers at QoS 0, and gets those of the others. It does not return after a close.
struct Talker {
    dialer: Dialer,
    published: usize,
    /// The last number that has arrived, by topic.
    last: BTreeMap<String, usize>,
    is_closed: bool,
}

impl Talker {
    fn step(&mut self, now: Duration) -> Result<(), String> {
        let mut arrived = Vec::new();
        self.is_closed |= self.dialer.receive(now, |_, packet| {
            if let Packet::Publish(publish) = packet {
                arrived.push((publish.topic.to_owned(), read_payload(publish.payload)));
            }
        })?;
        for (topic, payload) in arrived {
            let (number, _) = payload?;
            if let Some(last) = self.last.insert(topic.clone(), number).filter(|last| last + 1 != number) {
                return Err(format!("at {now:?}: {} got {number} after {last} on {topic}", self.dialer.name));
            }
        }
        if !self.is_closed {
            let (topic, payload) = (format!("flow/{}", self.dialer.node), self.published.to_string());
            self.dialer.send(now, &Packet::Publish(Publish::new(&topic, payload.as_bytes())));
            self.published += 1;
        }
        Ok(())
    }
}

impl World {
    pub(super) fn run_slow_heal(&mut self) -> Result<Outcome, String> {
        self.wait("the start", Self::has_all_copies)?;
        let mut talkers: Vec<Talker> = (0..self.machines.len()).map(|node| self.add_talker(node)).collect();
        self.pass(Duration::from_secs(1))?;
        self.sim.set_max_message_latency(LATENCY_MAX);
        let time = Duration::from_millis(self.rng.random_range(1_000..=2_000));
        self.talk(&mut talkers, time)?;

        let nodes = self.shuffled_nodes();
        self.count_fault(&format_args!("SlowHeal"), &nodes);
        match nodes[..] {
            [node, first, last] if self.rng.random_bool(0.5) => {
                self.heal_unevenly(&mut talkers, node, first, last)?
            }
            _ => {
                self.set_cut(nodes[0], true);
                let time = Duration::from_millis(self.rng.random_range(2_000..=3_200));
                self.talk(&mut talkers, time)?;
                self.set_cut(nodes[0], false);
            }
        }
        self.talk(&mut talkers, Duration::from_secs(10))?;

        // With two nodes, both sides close their clients.
        let is_wrongly_closed =
            |talker: &&Talker| talker.is_closed && talker.dialer.node != nodes[0] && 2 < nodes.len();
        if let Some(talker) = talkers.iter().find(is_wrongly_closed) {
            return Err(format!("the cut of another node has closed {}", talker.dialer.name));
        }
        let healed_in = self.wait("the copies after the fault", Self::has_all_copies)?;
        Ok(self.outcome(healed_in))
    }

    /// Holds a node's traffic. Its connections to `first` resume just before the verdicts, but no gossip about `last` arrives.
    fn heal_unevenly(
        &mut self,
        talkers: &mut [Talker],
        node: NodeAt,
        first: NodeAt,
        last: NodeAt,
    ) -> Result<(), String> {
        for peer in [first, last] {
            self.sim.hold(name(node), name(peer));
        }
        let time = Duration::from_millis(self.rng.random_range(1_900..=2_200));
        self.talk(talkers, time)?;
        let (one, other) = (self.sim.lookup(name(node)), self.sim.lookup(name(first)));
        let until = self.now() + Duration::from_millis(1_500);
        while self.now() < until {
            self.sim.links(|links| {
                let resumed = links.filter(|link| [(one, other), (other, one)].contains(&link.pair()));
                let segments =
                    resumed.flatten().filter(|sent| matches!(sent.protocol(), turmoil::Protocol::Tcp(_)));
                segments.for_each(|segment| segment.deliver());
            });
            self.talk(talkers, PUBLISH_PAUSE)?;
        }
        for peer in [first, last] {
            self.sim.release(name(node), name(peer));
        }
        Ok(())
    }

    fn add_talker(&self, node: NodeAt) -> Talker {
        let mut dialer = Dialer::new(format!("talker{node}"), node, false);
        dialer.dial(self.now(), &self.machines, None);
        let packet_id = PacketId::new(1).expect("above 0");
        dialer.send(self.now(), &subscribe_packet(packet_id, &["flow/+"], Qos::AtMostOnce));
        Talker { dialer, published: 0, last: BTreeMap::new(), is_closed: false }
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
