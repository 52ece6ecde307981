//! Will replication in simulated clusters, with the owner dying at every step of the protocol.

mod in_transit;
mod stored;

use std::collections::VecDeque;

use flockmq_runtime::net::clock;
use proptest::prelude::*;

use super::*;
use crate::rendezvous::first_nodes;

const DEAD_AFTER: Duration = Duration::from_millis(2_500);
/// The node whose client has the Will.
const OWNER: u128 = 1;

fn node(id: u128) -> NodeId {
    NodeId::new(id)
}

fn client() -> ClientId {
    ClientId::parse("mortal", 64).unwrap()
}

/// A message in flight on a link.
enum Transfer {
    Frame(WillFrame),
    /// The sender claims the client's session.
    Claim(Stamp),
}

struct Site {
    wills: Wills,
    /// The client's Will on this node.
    replica: Option<WillReplica>,
    /// The time at which this node publishes a Will recovered from an earlier incarnation.
    due: Option<Instant>,
    /// Persisted records of spent Wills.
    notes: BTreeMap<(NodeId, ClientId), Stamp>,
    /// The nodes that this node considers down.
    down: BTreeSet<NodeId>,
}

/// The disk of a node that was killed.
struct Remains {
    replica: Option<WillReplica>,
    notes: BTreeMap<(NodeId, ClientId), Stamp>,
}

struct World {
    now: Instant,
    time: u64,
    sites: BTreeMap<NodeId, Site>,
    links: BTreeMap<(NodeId, NodeId), VecDeque<Transfer>>,
    disks: BTreeMap<NodeId, Remains>,
    lives: u64,
    /// Number of nodes that published a Will and died before another node with that Will had learned of it.
    unheard: usize,
    published: Vec<u128>,
    /// The IDs with which holders have published.
    ids: Vec<WillId>,
    outcomes: Vec<WillOutcome>,
}

impl World {
    fn new(nodes: u128) -> Self {
        let mut world = Self {
            now: clock::now(),
            time: 10,
            sites: BTreeMap::new(),
            links: BTreeMap::new(),
            disks: BTreeMap::new(),
            lives: 0,
            unheard: 0,
            published: Vec::new(),
            ids: Vec::new(),
            outcomes: Vec::new(),
        };
        for id in (1..=nodes).map(node) {
            world.start(id, Remains { replica: None, notes: BTreeMap::new() });
        }
        for (at, peer) in world.pairs() {
            world.act(at, |wills, now, out| wills.on_open(now, peer, out));
        }
        world.pass(SETTLE_PAUSE);
        world.run();
        world
    }

    /// A node starts with what its disk has.
    fn start(&mut self, id: NodeId, Remains { replica, notes }: Remains) {
        self.lives += 1;
        let mut wills = Wills::new(id, 1 << 20, self.lives << 20);
        wills.recover_spent(notes.iter().map(|((owner, client), epoch)| (*owner, client.clone(), *epoch)));
        let due = replica.as_ref().map(|_| self.now + RESTART_PAUSE);
        let replica = replica.map(|replica| WillReplica { wait: RESTART_PAUSE, is_away: true, ..replica });
        let site = Site { wills, replica: replica.clone(), due, notes, down: BTreeSet::new() };
        self.sites.insert(id, site);
        self.act(id, |wills, _, out| wills.replicate(&client(), replica, out));
    }

    /// A node that was killed is back, and everybody is linked to it.
    fn restart(&mut self, id: u128) {
        let Some(remains) = self.disks.remove(&node(id)) else { return };
        let peers: Vec<NodeId> = self.sites.keys().copied().collect();
        self.start(node(id), remains);
        for peer in peers {
            if let Some(site) = self.sites.get_mut(&peer) {
                site.down.remove(&node(id));
            }
            self.act(peer, |wills, now, out| {
                wills.on_ended(now, node(id));
                wills.on_open(now, node(id), out);
            });
            self.act(node(id), |wills, now, out| wills.on_open(now, peer, out));
        }
    }

    /// A cluster in which a client with a Will has connected to the owner, after `steps` steps.
    fn armed(nodes: u128, wait: Duration, steps: usize) -> Self {
        let mut world = Self::new(nodes);
        world.connect(OWNER, Some(wait));
        (0..steps).for_each(|_| _ = world.step_on(0));
        world
    }

    fn pairs(&self) -> Vec<(NodeId, NodeId)> {
        let ids: Vec<NodeId> = self.sites.keys().copied().collect();
        let pairs = ids.iter().flat_map(|at| ids.iter().map(move |peer| (*at, *peer)));
        pairs.filter(|(at, peer)| at != peer).collect()
    }

    /// The holders of the owner's Will, in their order.
    fn holders(nodes: u128) -> Vec<u128> {
        let holders = first_nodes(HOLDERS, &client(), (1..=nodes).filter(|id| *id != OWNER).map(node));
        holders.into_iter().map(NodeId::as_u128).collect()
    }

    fn site(&mut self, at: u128) -> &mut Site {
        self.sites.get_mut(&node(at)).unwrap()
    }

    /// The client connects, with a Will or without.
    fn connect(&mut self, at: u128, wait: Option<Duration>) {
        self.time += 1;
        let epoch = Stamp { time: self.time, node: node(at) };
        for (_, peer) in self.pairs().into_iter().filter(|(from, _)| *from == node(at)) {
            self.post(node(at), peer, Transfer::Claim(epoch));
        }
        let replica = wait.map(|wait| WillReplica { epoch, wait, is_away: false, bytes: b"will".to_vec() });
        self.act(node(at), |wills, now, _| wills.on_claim(now, &client(), epoch, node(at)));
        self.leave_behind(at, replica);
    }

    fn leave_behind(&mut self, at: u128, replica: Option<WillReplica>) {
        let site = self.site(at);
        (site.due, site.replica) = (None, replica.clone());
        self.act(node(at), |wills, _, out| wills.replicate(&client(), replica, out));
    }

    fn post(&mut self, from: NodeId, to: NodeId, transfer: Transfer) {
        let is_linked = self.sites.get(&from).is_some_and(|site| site.wills.linked.contains(&to));
        if is_linked {
            self.links.entry((from, to)).or_default().push_back(transfer);
        }
    }

    fn act(&mut self, at: NodeId, act: impl FnOnce(&mut Wills, Instant, &mut Vec<Action>)) {
        let now = self.now;
        let mut out = Vec::new();
        let Some(site) = self.sites.get_mut(&at) else { return };
        act(&mut site.wills, now, &mut out);
        for action in out {
            match action {
                Action::Send { to, frame } => self.post(at, to, Transfer::Frame(frame)),
                Action::Place { to, clients, sweep } => {
                    let Site { wills, replica, due, .. } = self.sites.get_mut(&at).unwrap();
                    let mut replica = replica.clone().filter(|_| !clients.is_empty());
                    if let (Some(replica), Some(due)) = (&mut replica, *due) {
                        replica.wait = due.saturating_duration_since(now);
                    }
                    let replica = replica.or_else(|| wills.in_transit.replica(&client()).cloned());
                    let frame = replica.and_then(|replica| wills.replica_frame(to, &client(), replica));
                    frame.into_iter().for_each(|frame| self.post(at, to, Transfer::Frame(frame)));
                    let sweep = sweep.map(|number| WillFrame::Sweep { number });
                    sweep.into_iter().for_each(|frame| self.post(at, to, Transfer::Frame(frame)));
                }
                Action::Identify(origin) => self.ids.push(origin.id),
                Action::Publish { .. } => self.published.push(at.as_u128()),
                Action::Disarm { epoch, .. } => {
                    if self.sites[&at].replica.as_ref().is_some_and(|replica| replica.epoch == epoch) {
                        self.leave_behind(at.as_u128(), None);
                    }
                }
                Action::Note { owner, client, epoch } => {
                    self.site(at.as_u128()).notes.insert((owner, client), epoch);
                }
                Action::Told { owner, client } => {
                    self.site(at.as_u128()).notes.remove(&(owner, client));
                }
                Action::Count(outcome) => self.outcomes.push(outcome),
            }
        }
    }

    /// Delivers the next message of the link selected by `choice`; false if none is left.
    fn step_on(&mut self, choice: usize) -> bool {
        self.links.retain(|_, transfers| !transfers.is_empty());
        let busy: Vec<(NodeId, NodeId)> = self.links.keys().copied().collect();
        let Some((from, to)) = busy.get(choice % busy.len().max(1)).copied() else { return false };
        match self.links.get_mut(&(from, to)).and_then(VecDeque::pop_front) {
            Some(Transfer::Frame(frame)) => {
                self.act(to, |wills, now, out| wills.on_frame(now, from, frame, out));
            }
            Some(Transfer::Claim(epoch)) => {
                self.act(to, |wills, now, _| wills.on_claim(now, &client(), epoch, from));
                self.yield_to(to.as_u128(), epoch);
            }
            None => {}
        }
        true
    }

    /// Cancels the delayed Will of a client that has connected elsewhere [MQTT5-3.1.4-3].
    fn yield_to(&mut self, at: u128, epoch: Stamp) {
        if self.site(at).replica.as_ref().is_some_and(|replica| replica.epoch < epoch) {
            self.leave_behind(at, None);
        }
    }

    fn run(&mut self) {
        while self.step_on(0) {}
    }

    fn pass(&mut self, time: Duration) {
        self.now += time;
        for at in self.sites.keys().copied().collect::<Vec<_>>() {
            let down = self.sites[&at].down.clone();
            let live: BTreeSet<NodeId> = self.sites.keys().copied().filter(|id| !down.contains(id)).collect();
            self.act(at, |wills, now, out| wills.on_timeout(now, |id| live.contains(&id), out));
            if self.sites[&at].due.is_some_and(|due| due <= self.now) {
                self.published.push(at.as_u128());
                self.leave_behind(at.as_u128(), None);
            }
        }
    }

    /// Delivers all frames and advances time until nothing is pending.
    fn settle(&mut self) {
        for _ in 0..40 {
            self.run();
            self.pass(Duration::from_millis(500));
        }
        self.run();
    }

    /// Kills a node and drops its frames in flight.
    fn kill(&mut self, dead: u128) {
        if let Some(Site { replica, notes, .. }) = self.sites.remove(&node(dead)) {
            self.disks.insert(node(dead), Remains { replica, notes });
        }
        self.links.retain(|(from, to), _| *from != node(dead) && *to != node(dead));
        for at in self.sites.keys().copied().collect::<Vec<_>>() {
            self.act(at, |wills, now, _| wills.on_close(now, node(dead)));
        }
        let is_held = self.sites.values().any(|site| site.wills.held().0 == 1 || site.replica.is_some());
        let is_left =
            is_held || self.disks.iter().any(|(id, disk)| *id != node(dead) && disk.replica.is_some());
        self.unheard += usize::from(self.published.contains(&dead) && is_left);
    }

    /// Advances time until the other nodes detect that the node is down.
    fn miss(&mut self, gone: u128) {
        let since = self.now;
        self.now += DEAD_AFTER;
        for at in self.sites.keys().copied().filter(|at| *at != node(gone)).collect::<Vec<_>>() {
            self.sites.get_mut(&at).unwrap().down.insert(node(gone));
            self.act(at, |wills, now, _| wills.on_down(now, node(gone), since));
        }
    }

    /// Partitions the node from all others.
    fn cut_off(&mut self, alone: u128) {
        let pairs = self.pairs();
        for (at, peer) in pairs.into_iter().filter(|(at, peer)| *at == node(alone) || *peer == node(alone)) {
            self.links.remove(&(at, peer));
            self.act(at, |wills, now, _| wills.on_close(now, peer));
        }
        self.miss(alone);
    }

    fn heal(&mut self, alone: u128) {
        let pairs = self.pairs();
        for (at, peer) in pairs.into_iter().filter(|(at, peer)| *at == node(alone) || *peer == node(alone)) {
            self.sites.get_mut(&at).unwrap().down.remove(&peer);
            self.act(at, |wills, now, out| wills.on_open(now, peer, out));
            self.act(at, |wills, _, out| wills.on_back(peer, out));
        }
    }
}

/// Delay before a restarted node publishes the Wills of its earlier incarnation.
const RESTART_PAUSE: Duration = Duration::from_secs(10);
const FRAME_MS_MAX: u64 = 100;
const NO_DELAY: Duration = Duration::ZERO;
const DELAY: Duration = Duration::from_secs(5);

/// At whichever step the owner dies, the Will is published once if any holder has it, and otherwise not at
/// all.
#[test]
fn the_will_of_a_client_whose_node_dies_is_published_once() {
    for wait in [NO_DELAY, DELAY] {
        for nodes in [2, 3, 5] {
            for steps in 0..10 {
                let mut world = World::armed(nodes, wait, steps);
                world.kill(OWNER);
                let is_held = world.sites.values().any(|site| site.wills.held().0 == 1);
                world.miss(OWNER);
                world.settle();
                let expected = usize::from(is_held);
                assert_eq!(world.published.len(), expected, "{nodes} nodes, {wait:?}, {steps} steps");
            }
        }
    }
}

#[test]
fn will_delay_counts_from_the_owners_last_sign_of_life() {
    let mut world = World::armed(3, DELAY, 99);
    world.kill(OWNER);
    world.miss(OWNER);
    world.pass(DELAY - DEAD_AFTER - Duration::from_millis(1));
    world.run();
    assert_eq!(world.published, [0_u128; 0]);
    world.pass(Duration::from_millis(1));
    world.run();
    assert_eq!(world.published, [World::holders(3)[0]]);
}

/// A client that had been away for a while when its node died.
#[test]
fn will_delay_of_an_offline_client_continues_after_node_death() {
    let mut world = World::armed(3, DELAY, 99);
    let epoch = world.site(OWNER).replica.clone().unwrap().epoch;
    let left = Duration::from_secs(4);
    world
        .leave_behind(OWNER, Some(WillReplica { epoch, wait: left, is_away: true, bytes: b"will".to_vec() }));
    world.run();
    world.pass(Duration::from_secs(1));
    world.kill(OWNER);
    world.miss(OWNER);
    world.pass(Duration::from_millis(499));
    world.run();
    assert_eq!(world.published, [0_u128; 0]);
    world.pass(Duration::from_millis(1));
    world.run();
    assert_eq!(world.published.len(), 1);
}

#[test]
fn normal_disconnect_revokes_the_will_replicas() {
    let mut world = World::armed(3, NO_DELAY, 99);
    world.leave_behind(OWNER, None);
    world.run();
    assert!(world.sites.values().all(|site| site.wills.held() == (0, 0)));
    world.kill(OWNER);
    world.miss(OWNER);
    world.settle();
    assert_eq!(world.published, [0_u128; 0]);
}

/// Before the death is noticed, after it, and when only one of the holders has heard of it.
#[test]
fn the_will_of_a_client_that_came_back_elsewhere_in_time_is_not_published() {
    for is_noticed in [false, true] {
        for heard_by in [0, 1, 2] {
            let mut world = World::armed(4, DELAY, 99);
            let holders = World::holders(4);
            world.kill(OWNER);
            if is_noticed {
                world.miss(OWNER);
            }
            let elsewhere = (2..=4).find(|id| !holders.contains(id)).unwrap();
            world.connect(elsewhere, None);
            if heard_by < 2 {
                // The other one was not linked to it.
                world.links.remove(&(node(elsewhere), node(holders[1 - heard_by])));
            }
            world.run();
            if !is_noticed {
                world.miss(OWNER);
            }
            world.settle();
            assert_eq!(world.published, [0_u128; 0], "noticed: {is_noticed}, heard by {heard_by}");
        }
    }
}

/// The first holder dies after any number of steps: the second one publishes, unless it had given the Will up for the
/// first one just before. Never both.
#[test]
fn second_holder_publishes_the_will_when_the_first_dies_too() {
    let holders = World::holders(4);
    for steps in 0..8 {
        for (place, dead) in holders.iter().copied().enumerate() {
            let mut world = World::armed(4, NO_DELAY, 99);
            world.kill(OWNER);
            world.miss(OWNER);
            world.pass(NO_DELAY);
            (0..steps).for_each(|_| _ = world.step_on(0));
            let given_up = world.outcomes.contains(&WillOutcome::GivenUp);
            world.kill(dead);
            world.miss(dead);
            world.settle();
            let what = format!("holder {place} dies after {steps} steps: {:?}", world.published);
            assert!(world.published.len() <= 1, "{what}");
            assert!(world.published.len() == 1 || (place == 0 && given_up), "{what}");
        }
    }
}

#[test]
fn partitioned_owner_does_not_publish_a_will_again() {
    let mut world = World::armed(3, NO_DELAY, 99);
    world.cut_off(OWNER);
    world.settle();
    assert_eq!(world.published.len(), 1);
    assert!(world.site(OWNER).replica.is_some(), "it does not know");
    world.heal(OWNER);
    world.settle();
    assert!(world.site(OWNER).replica.is_none(), "it was told");
    world.kill(OWNER);
    world.miss(OWNER);
    world.settle();
    assert_eq!(world.published.len(), 1, "once and for all");
}

#[test]
fn a_node_that_returns_before_the_delay_is_over_keeps_its_wills() {
    let mut world = World::armed(3, DELAY, 99);
    world.cut_off(OWNER);
    world.heal(OWNER);
    world.settle();
    assert_eq!(world.published, [0_u128; 0]);
    assert!(world.site(OWNER).replica.is_some());
    world.kill(OWNER);
    world.miss(OWNER);
    world.settle();
    assert_eq!(world.published.len(), 1, "and they are held again");
}

/// The replica of an ended incarnation survives the new incarnation's sweep.
#[test]
fn will_replica_survives_the_sweep_of_a_restarted_owner() {
    let mut world = World::armed(3, DELAY, 99);
    world.kill(OWNER);
    for at in [2, 3] {
        world.act(node(at), |wills, now, out| {
            wills.on_ended(now, node(OWNER));
            wills.on_open(now, node(OWNER), out);
            wills.on_frame(now, node(OWNER), WillFrame::Sweep { number: u64::MAX }, out);
            wills.on_back(node(OWNER), out);
        });
    }
    world.settle();
    assert_eq!(world.published.len(), 1);
}

/// The holders publish the Will and are then killed too. The nodes restart in varying order.
#[test]
fn will_published_for_a_dead_node_is_not_repeated_after_restart() {
    let others = [2, 3, 4];
    for killed in 0..=others.len() {
        for first in 1..=4 {
            let mut world = World::armed(4, NO_DELAY, 99);
            world.kill(OWNER);
            world.miss(OWNER);
            world.settle();
            assert_eq!(world.published.len(), 1);
            others[..killed].iter().for_each(|id| world.kill(*id));
            for id in (1..=4).map(|place| 1 + (first + place) % 4) {
                world.restart(id);
                world.run();
            }
            world.settle();
            assert_eq!(world.published.len(), 1, "{killed} killed, the first that is back follows {first}");
            let notes = world.sites.values().filter(|site| !site.notes.is_empty()).count();
            assert!(notes < 2, "{notes} nodes go on remembering what the owner knows");
        }
    }
}

/// One holder dies during the vote, and the other learns of that only when the restarted owner's timer is about to end.
#[test]
fn a_holder_that_is_late_leaves_the_will_to_its_restarted_owner() {
    for dead in World::holders(3) {
        let mut world = World::armed(3, DELAY, 99);
        world.kill(OWNER);
        world.restart(OWNER);
        world.pass(SETTLE_PAUSE);
        world.run();
        world.pass(RESTART_PAUSE - SETTLE_PAUSE - DEAD_AFTER);
        world.kill(dead);
        world.miss(dead);
        world.pass(NO_DELAY);
        world.settle();
        assert_eq!(world.published, [OWNER], "holder {dead} dies");
    }
}

/// No holder could publish the Will, since all nodes were dead.
#[test]
fn the_will_is_published_once_when_all_nodes_were_killed() {
    for pause in [0, 3, 12] {
        for first in 1..=3 {
            let mut world = World::armed(3, NO_DELAY, 99);
            (1..=3).for_each(|id| world.kill(id));
            for id in (1..=3).map(|place| 1 + (first + place) % 3) {
                world.restart(id);
                (0..2 * pause).for_each(|_| {
                    world.run();
                    world.pass(Duration::from_millis(500));
                });
            }
            world.settle();
            assert_eq!(world.published, [OWNER], "{pause} s between them, the first follows {first}");
        }
    }
}

/// The owner restarts before or after its failure is detected. The holders know that the client has connected
/// elsewhere.
#[test]
fn a_node_that_is_back_does_not_publish_the_will_of_a_client_that_was_elsewhere() {
    for is_missed in [false, true] {
        for stays in [false, true] {
            let mut world = World::armed(4, DELAY, 99);
            let elsewhere = (2..=4).find(|id| !World::holders(4).contains(id)).unwrap();
            world.kill(OWNER);
            world.connect(elsewhere, stays.then_some(DELAY));
            world.run();
            if is_missed {
                world.miss(OWNER);
                world.settle();
            }
            world.restart(OWNER);
            world.settle();
            assert_eq!(world.published, [0_u128; 0], "missed: {is_missed}, stays: {stays}");
        }
    }
}

#[test]
fn a_node_that_leaves_has_published_its_wills_itself() {
    let mut world = World::armed(3, NO_DELAY, 99);
    world.kill(OWNER);
    for at in [2, 3] {
        world.act(node(at), |wills, _, _| wills.on_left(node(OWNER)));
    }
    world.miss(OWNER);
    world.settle();
    assert_eq!(world.published, [0_u128; 0]);
}

#[test]
fn dead_will_holders_are_replaced() {
    let mut world = World::armed(5, NO_DELAY, 99);
    for dead in World::holders(5) {
        world.kill(dead);
        world.miss(dead);
    }
    world.settle();
    world.kill(OWNER);
    world.miss(OWNER);
    world.settle();
    assert_eq!(world.published.len(), 1);
}

/// [`WillOutcome::Refused`] and [`WillOutcome::TooLong`]: what is held is bounded, and what is not held is counted.
#[test]
fn will_replicas_over_the_limits_are_counted() {
    let (mut out, now) = (Vec::new(), clock::now());
    let mut holder = Wills::new(node(2), 1_000, 0);
    for n in 0..10 {
        let frame = WillFrame::Entrust {
            number: 1,
            client: ClientId::parse(&format!("c{n}"), 64).unwrap(),
            epoch: Stamp { time: 1, node: node(1) },
            holders: vec![node(2)],
            wait_ms: 0,
            is_away: false,
            bytes: vec![0; 100],
        };
        holder.on_frame(now, node(1), frame, &mut out);
    }
    let (held, bytes) = holder.held();
    assert!(0 < held && held < 10 && bytes <= 1_000, "{held} with {bytes} bytes");
    assert_eq!(out.iter().filter(|it| **it == Action::Count(WillOutcome::Refused)).count(), 10 - held);
    let mut owner = Wills::new(node(1), 1_000, 0);
    out.clear();
    let epoch = Stamp { time: 1, node: node(1) };
    let bytes = vec![0; WILL_BYTES_MAX + 1];
    owner.replicate(&client(), Some(WillReplica { epoch, wait: NO_DELAY, is_away: false, bytes }), &mut out);
    assert_eq!(out, [Action::Count(WillOutcome::TooLong)]);
}

#[derive(Clone, Debug)]
enum Event {
    Steps(Vec<usize>),
    Pass(u64),
    Connect(u128, bool),
    Goodbye,
    Kill(u128),
    Miss,
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        6 => proptest::collection::vec(any::<usize>(), 1..20).prop_map(Event::Steps),
        3 => (1..2_000u64).prop_map(Event::Pass),
        1 => (2..=5u128, any::<bool>()).prop_map(|(at, armed)| Event::Connect(at, armed)),
        1 => Just(Event::Goodbye),
        2 => (1..=5u128).prop_map(Event::Kill),
        3 => Just(Event::Miss),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2_000))]

    /// Nodes die in any order with frames in flight and are detected later. A Will is published at most once.
    /// It is published exactly once if only its owner died, a holder had it, and the client neither
    /// disconnected normally nor reconnected.
    #[test]
    fn a_will_is_published_once_at_most_and_when_it_is_due(
        wait in 0..6_000u64,
        events in proptest::collection::vec(event(), 1..40),
    ) {
        let mut world = World::armed(5, Duration::from_millis(wait), 0);
        let (mut dead, mut missed, mut is_due, mut wills) = (Vec::new(), 0, None, 1);
        for event in events {
            match event {
                Event::Steps(choices) => choices.into_iter().for_each(|choice| _ = world.step_on(choice)),
                Event::Pass(ms) => world.pass(Duration::from_millis(ms)),
                Event::Connect(at, is_armed) if world.sites.contains_key(&node(at)) => {
                    is_due = Some(false);
                    wills += usize::from(is_armed);
                    world.connect(at, is_armed.then_some(DELAY));
                }
                Event::Goodbye if world.sites.contains_key(&node(OWNER)) => {
                    is_due = Some(false);
                    world.leave_behind(OWNER, None);
                }
                Event::Kill(id) if world.sites.contains_key(&node(id)) && dead.len() < 3 => {
                    world.kill(id);
                    let is_held = world.sites.values().any(|site| site.wills.held().0 == 1);
                    is_due = Some(is_due.is_none() && id == OWNER && is_held);
                    dead.push(id);
                }
                Event::Miss if missed < dead.len() => {
                    world.miss(dead[missed]);
                    missed += 1;
                }
                _ => {}
            }
        }
        for id in dead.into_iter().skip(missed) {
            world.miss(id);
        }
        world.settle();
        prop_assert!(world.published.len() <= wills + world.unheard, "{:?}", world.published);
        if is_due == Some(true) {
            prop_assert_eq!(world.published.len(), 1);
        }
    }

    /// Nodes are killed and restarted in any order, detected or not. A Will is published at most once. It is
    /// published exactly once if only its owner was killed, however often, and the client neither
    /// disconnected normally nor reconnected.
    #[test]
    fn a_will_is_published_once_however_often_nodes_restart(
        wait in 0..6_000u64,
        are_others_killed in any::<bool>(),
        events in proptest::collection::vec(event(), 1..60),
    ) {
        let mut world = World::armed(4, Duration::from_millis(wait), 99);
        let (mut was_killed, mut is_due, mut wills) = (false, true, 1);
        for event in events {
            match event {
                Event::Steps(choices) => choices.into_iter().for_each(|choice| _ = world.step_on(choice)),
                Event::Pass(ms) => {
                    // Frames between running nodes are not delayed for seconds.
                    if FRAME_MS_MAX < ms {
                        world.run();
                    }
                    world.pass(Duration::from_millis(ms));
                }
                Event::Connect(at, is_armed) if world.sites.contains_key(&node(at)) => {
                    is_due = false;
                    wills += usize::from(is_armed);
                    world.connect(at, is_armed.then_some(DELAY));
                }
                Event::Goodbye if world.sites.contains_key(&node(OWNER)) => {
                    is_due = false;
                    world.leave_behind(OWNER, None);
                }
                Event::Kill(id) if id == OWNER || are_others_killed => {
                    was_killed |= id == OWNER;
                    is_due &= id == OWNER;
                    // Kill a running node, or restart a dead one.
                    if world.sites.contains_key(&node(id)) { world.kill(id) } else { world.restart(id) }
                }
                Event::Miss => {
                    let is_missed = |id: &NodeId| world.sites.values().any(|site| site.down.contains(id));
                    let dead = world.disks.keys().copied().find(|id| !is_missed(id));
                    dead.into_iter().for_each(|id| world.miss(id.as_u128()));
                }
                _ => {}
            }
        }
        for id in world.disks.keys().copied().collect::<Vec<_>>() {
            world.restart(id.as_u128());
        }
        world.settle();
        prop_assert!(world.published.len() <= wills + world.unheard, "{:?}", world.published);
        if is_due && was_killed {
            prop_assert_eq!(world.published.len(), 1);
        }
    }
}

#[test]
fn many_wills_are_placed_and_published_in_slices() {
    let (mut out, now) = (Vec::new(), clock::now());
    let [mut owner, mut holder] = [1, 2].map(|id| Wills::new(node(id), 1 << 30, 0));
    let replica = WillReplica {
        epoch: Stamp { time: 1, node: node(1) },
        wait: NO_DELAY,
        is_away: false,
        bytes: b"will".to_vec(),
    };
    for n in 0..=SLICE {
        owner.replicate(&ClientId::parse(&format!("c{n}"), 64).unwrap(), Some(replica.clone()), &mut out);
    }
    owner.on_open(now, node(2), &mut out);
    owner.on_timeout(now + SETTLE_PAUSE, |_| true, &mut out);
    assert!(out.is_empty() && !owner.is_idle());
    owner.on_timeout(now + SETTLE_PAUSE, |_| true, &mut out);
    let Some(Action::Place { clients, sweep: Some(_), .. }) = out.pop() else {
        panic!("no list with a sweep")
    };
    for client in clients {
        holder.on_frame(
            now,
            node(1),
            owner.replica_frame(node(2), &client, replica.clone()).unwrap(),
            &mut out,
        );
    }
    holder.on_down(now, node(1), now);
    for expected in [SLICE, 1, 0] {
        holder.on_timeout(now, |_| false, &mut out);
        assert_eq!(out.drain(..).filter(|it| matches!(it, Action::Publish { .. })).count(), expected);
    }
    assert!(owner.is_idle() && holder.is_idle());
}

#[test]
fn will_gets_a_holder_in_another_zone() {
    for outside in 2..10 {
        let (now, mut wills, mut out) = (clock::now(), Wills::new(node(OWNER), 0, 0), Vec::new());
        (2..10).for_each(|peer| wills.on_open(now, node(peer), &mut out));
        let epoch = Stamp { time: 1, node: node(OWNER) };
        let replica = WillReplica { epoch, wait: Duration::ZERO, is_away: false, bytes: b"will".to_vec() };
        wills.replicate(&client(), Some(replica.clone()), &mut out);
        let settled = now + SETTLE_PAUSE;
        wills.place(settled, &mut out);
        wills.set_same_zone(settled, (2..10).filter(|it| *it != outside).map(node).collect());
        wills.place(settled, &mut out);
        let holds = |peer: &u128| wills.replica_frame(node(*peer), &client(), replica.clone()).is_some();
        assert!(holds(&outside), "node {outside}");
        assert_eq!((2..10).filter(holds).count(), HOLDERS);
    }
}
