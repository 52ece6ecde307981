//! Several replicas on a network with loss, duplication, delay, reordering, partitions and restarts. Once the
//! faults stop, all replicas converge on the last writes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flockmq_runtime::net::clock;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::map::{Map, retained};
use crate::node_id::NodeId;
use crate::retained::{Answer, Hashes, Repair};
use crate::stamp::{Stamp, StampClock};

const TOPICS: usize = 12;
const NODES: usize = 4;

#[derive(Clone)]
enum Frame {
    /// A write, sent live or in a repair answer.
    Retain {
        topic: String,
        payload: Vec<u8>,
        stamp: Stamp,
    },
    Done(u64),
    Digest {
        time: u64,
        hashes: Box<Hashes>,
    },
    Subscribe {
        id: u64,
        buckets: Vec<(u8, Vec<u64>)>,
    },
}

struct Node {
    id: NodeId,
    clock: StampClock,
    map: Map,
    repair: Repair,
}

impl Node {
    fn new(id: NodeId, life: u64) -> Self {
        let repair = Repair::new(life << 32, 16);
        Self { id, clock: StampClock::new(id), map: Map::new(id), repair }
    }
}

struct World {
    random: SmallRng,
    now: Instant,
    elapsed_ms: u64,
    nodes: Vec<Node>,
    /// Frames in flight: sender, receiver, frame.
    under_way: Vec<(usize, usize, Frame)>,
    /// Which group each node is in; only nodes of the same group hear each other.
    group: [u8; NODES],
    /// The last write of each topic.
    last: BTreeMap<String, (Stamp, Vec<u8>)>,
    loss: f64,
}

impl World {
    fn new(seed: u64) -> Self {
        let nodes = (0..NODES).map(|at| Node::new(NodeId::new(at as u128 + 1), 1)).collect();
        Self {
            random: SmallRng::seed_from_u64(seed),
            now: clock::now(),
            elapsed_ms: 1,
            nodes,
            under_way: Vec::new(),
            group: [0; NODES],
            last: BTreeMap::new(),
            loss: 0.2,
        }
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        self.elapsed_ms += time.as_millis() as u64;
    }

    /// The wall clock of a node; they differ by minutes.
    fn wall(&self, at: usize) -> u64 {
        self.elapsed_ms + at as u64 * 120_000
    }

    fn write(&mut self) {
        let at = self.random.random_range(0..NODES);
        let topic = format!("t/{}", self.random.random_range(0..TOPICS));
        let payload = if self.random.random_bool(0.4) { Vec::new() } else { topic.clone().into_bytes() };
        let wall = self.wall(at);
        let stamp = self.nodes[at].clock.stamp(wall);
        let now = self.now;
        self.nodes[at].map.set(now, &retained(&topic, &payload), stamp);
        let known = self.last.entry(topic.clone()).or_insert((stamp, payload.clone()));
        if known.0 <= stamp {
            *known = (stamp, payload.clone());
        }
        self.send_to_all(at, &Frame::Retain { topic, payload, stamp });
    }

    fn send_to_all(&mut self, from: usize, frame: &Frame) {
        for to in (0..NODES).filter(|to| *to != from) {
            self.under_way.push((from, to, frame.clone()));
        }
    }

    fn digest(&mut self, from: usize) {
        let wall = self.wall(from);
        let node = &self.nodes[from];
        let frame =
            Frame::Digest { time: node.clock.stamp(wall).time, hashes: Box::new(node.map.replica.hashes()) };
        self.send_to_all(from, &frame);
    }

    fn ask(&mut self, at: usize) {
        let now = self.now;
        let Node { map, repair, .. } = &mut self.nodes[at];
        repair.on_timeout(now);
        let ours = map.replica.hashes();
        let Some(ask) = repair.next(now, &ours, |bucket| map.replica.bucket_len(bucket)) else { return };
        let prints = |bucket: &u8| (*bucket, map.replica.fingerprints(*bucket));
        let buckets = ask.buckets.iter().map(prints).collect();
        let to = self.nodes.iter().position(|node| node.id == ask.peer).unwrap();
        self.under_way.push((at, to, Frame::Subscribe { id: ask.id, buckets }));
    }

    fn answer(&mut self, at: usize, to: usize, id: u64, buckets: Vec<(u8, Vec<u64>)>) {
        let mut answer = Answer::new(id, buckets);
        let mut goes_on = true;
        while goes_on {
            self.nodes[at].map.look(&mut |replica, lookup| goes_on = answer.look(replica, lookup));
            while let Some((missing, message)) = answer.first() {
                let payload = message.as_ref().and_then(|message| message.in_memory());
                let payload = payload.map(|message| message.payload().to_vec()).unwrap_or_default();
                let topic = missing.topic.as_str().to_owned();
                self.under_way.push((at, to, Frame::Retain { topic, payload, stamp: missing.stamp }));
                answer.pop();
            }
        }
        self.under_way.push((at, to, Frame::Done(id)));
    }

    /// Delivers a random frame.
    fn deliver(&mut self) {
        if self.under_way.is_empty() {
            return;
        }
        let at = self.random.random_range(0..self.under_way.len());
        let (from, to, frame) = if self.random.random_bool(self.loss) {
            self.under_way[at].clone() // Delivered again later.
        } else {
            self.under_way.swap_remove(at)
        };
        if self.group[from] != self.group[to] || self.random.random_bool(self.loss) {
            return;
        }
        let (now, wall, peer) = (self.now, self.wall(to), self.nodes[from].id);
        let node = &mut self.nodes[to];
        match frame {
            Frame::Retain { topic, payload, stamp } => {
                node.clock.observe(stamp, wall).unwrap();
                node.map.take(now, &retained(&topic, &payload), stamp);
            }
            Frame::Done(id) => {
                let ours = node.map.replica.hashes();
                node.repair.on_done(now, id, &ours);
            }
            Frame::Digest { time, hashes } => {
                node.clock.observe(Stamp { time, node: peer }, wall).unwrap();
                node.map.replica.compare(peer, time, &hashes);
                let ours = node.map.replica.hashes();
                node.repair.on_digest(peer, true, &hashes, &ours);
            }
            Frame::Subscribe { id, buckets } => self.answer(to, from, id, buckets),
        }
    }

    fn collect(&mut self, at: usize) {
        let ids: Vec<NodeId> = self.nodes.iter().map(|node| node.id).collect();
        let now = self.now;
        let node = &mut self.nodes[at];
        let peers: Vec<NodeId> = ids.into_iter().filter(|id| *id != node.id).collect();
        for bucket in 0..=u8::MAX {
            node.map.replica.collect(now, bucket, &peers);
        }
    }

    /// Restarts a node with empty state. Its frames in flight are lost, and the other nodes notice the
    /// restart.
    fn restart(&mut self, at: usize, life: u64) {
        let id = self.nodes[at].id;
        self.nodes[at] = Node::new(id, life);
        self.under_way.retain(|(from, to, _)| *from != at && *to != at);
        for node in &mut self.nodes {
            node.map.replica.on_restarted(id);
            node.repair.on_gone(id);
        }
    }

    fn step(&mut self) {
        let at = self.random.random_range(0..NODES);
        match self.random.random_range(0..100) {
            0..15 => self.write(),
            15..60 => self.deliver(),
            60..75 => self.digest(at),
            75..88 => self.ask(at),
            88..93 => self.collect(at),
            93..98 => {
                let pauses = [10, 1_000, 10_000, 40_000];
                let pause = *pauses.choose(&mut self.random).unwrap();
                self.pass(Duration::from_millis(pause));
            }
            _ => self.group = std::array::from_fn(|_| self.random.random_range(0..2)),
        }
    }

    /// Stops all faults and returns the number of rounds until the replicas converge.
    fn calm_down(&mut self) -> usize {
        self.group = [0; NODES];
        self.loss = 0.0;
        for round in 0..200 {
            self.pass(Duration::from_secs(30));
            for at in 0..NODES {
                self.digest(at);
            }
            while !self.under_way.is_empty() {
                self.deliver();
                for at in 0..NODES {
                    self.ask(at);
                }
            }
            let first = self.nodes[0].map.payloads();
            let hashes = self.nodes[0].map.replica.hashes();
            if self
                .nodes
                .iter()
                .all(|node| node.map.payloads() == first && node.map.replica.hashes() == hashes)
            {
                return round;
            }
        }
        panic!("they never became equal");
    }
}

#[test]
fn retained_replicas_converge_on_last_write_under_network_faults() {
    for seed in 0..300 {
        let mut world = World::new(seed);
        for _ in 0..600 {
            world.step();
        }
        world.calm_down();
        let last = world.last.iter().filter(|(_, (_, payload))| !payload.is_empty());
        let expected: BTreeMap<String, Vec<u8>> =
            last.map(|(topic, (_, payload))| (topic.clone(), payload.clone())).collect();
        assert_eq!(world.nodes[0].map.payloads(), expected, "seed {seed}");
        // All tombstones are eventually collected.
        for _ in 0..3 {
            world.pass(Duration::from_secs(60));
            (0..NODES).for_each(|at| world.digest(at));
            while !world.under_way.is_empty() {
                world.deliver();
            }
            (0..NODES).for_each(|at| world.collect(at));
        }
        let left: Vec<usize> = world.nodes.iter().map(|node| node.map.replica.tombstones()).collect();
        assert_eq!(left, [0; NODES], "seed {seed}");
    }
}

#[test]
fn restarted_nodes_recover_all_retained_messages() {
    for seed in 0..200 {
        let mut world = World::new(seed);
        for step in 0..400 {
            world.step();
            if step % 100 == 99 {
                let at = world.random.random_range(0..NODES);
                world.restart(at, step);
            }
        }
        world.calm_down();
        // After convergence, restarting one node loses nothing.
        let before = world.nodes[0].map.payloads();
        world.restart(1, 1_000);
        world.calm_down();
        assert_eq!(world.nodes[1].map.payloads(), before, "seed {seed}");
    }
}
