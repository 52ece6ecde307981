//! Persistence with a disk that stops at any commit, or fails for a while.

mod clocks;
mod entries;
mod formats;
mod last_wills;
mod redis;
mod retained;
mod shortage;
mod spilling;
mod streams;
mod takeover;
mod workers;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use flockmq_auth::RulesSettings;
use flockmq_cluster::{Inbound as _, OutOfDate};
use flockmq_mqtt::codec::{Packet, PacketId, PubRel, Publish, Qos, SubscribeOptions, UserProperties};
use flockmq_mqtt::message::{DurabilityWait, Keep};
use flockmq_runtime::net::clock;
use flockmq_storage::torn::ShortWrite;
use flockmq_storage::{
    self as storage, Batch, Disk, Engine, EngineError, Memory, Moment, Store, Ticket, Writer,
};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::super::clients::Client;
use super::super::{Announcement, Duty, Refused, Safety};
use super::replaying::one_by_one;
use super::*;

/// A disk fault and its timing.
#[derive(Clone, Copy, Debug)]
struct Trouble {
    /// Number of successful commits before the fault.
    after: usize,
    /// Number of failing commits before the disk recovers; `None` kills the node.
    errors: Option<usize>,
    /// Whether the first failing commit reaches the disk despite its error.
    is_kept: bool,
}

/// A disk that fails at any of its operations.
struct Faulty<E> {
    engine: E,
    trouble: Trouble,
    commits: usize,
    has_begun: Arc<AtomicBool>,
}

impl<E: Engine> Engine for Faulty<E> {
    fn scan(&mut self, prefix: &[u8], show: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), EngineError> {
        self.engine.scan(prefix, show)
    }

    fn commit(&mut self, batch: &Batch, sync: bool) -> Result<(), EngineError> {
        let Trouble { after, errors, is_kept } = self.trouble;
        self.commits += 1;
        let is_good = self.commits <= after || errors.is_some_and(|errors| after + errors < self.commits);
        let is_first = !is_good && !self.has_begun.swap(true, Ordering::Relaxed);
        if is_good || is_first && is_kept {
            self.engine.commit(batch, sync)?;
        }
        if is_good { Ok(()) } else { Err(EngineError("trouble".to_owned())) }
    }
}

/// A disk that is full as long as a test says so.
struct Full(Memory, Arc<AtomicBool>);

impl Engine for Full {
    fn scan(&mut self, prefix: &[u8], show: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), EngineError> {
        self.0.scan(prefix, show)
    }

    fn commit(&mut self, batch: &Batch, sync: bool) -> Result<(), EngineError> {
        if self.1.load(Ordering::Relaxed) {
            return Err(EngineError("no space left on device".to_owned()));
        }
        self.0.commit(batch, sync)
    }
}

/// A node whose disk is written when a test says so.
struct DiskNode {
    node: Node,
    writer: Writer,
}

impl DiskNode {
    fn start(engine: impl Engine + 'static) -> Self {
        Self::start_as(engine, Node::new(), Settings::default())
    }

    /// Starts a node with the clock and session limits of `node`.
    fn start_as(engine: impl Engine + 'static, mut node: Node, limits: Settings) -> Self {
        let moment = || Moment {
            now: clock::now(),
            unix_ms: clock::unix_ms().saturating_add_signed(clocks::WRONG_BY_MS.get()),
        };
        let retained_memory_max = limits.retained.memory_max;
        let settings = storage::Settings { retained_memory_max, ..storage::Settings::default() };
        let (store, writer, recovered) =
            Store::open(Box::new(engine), settings, moment, Arc::clone(&node.metrics)).unwrap();
        let authenticator = Authenticator::with_credentials(true, None);
        let (metrics, away_limits) = (Arc::clone(&node.metrics), (*node.sessions).clone());
        let broker = Broker::with_store(limits, authenticator, metrics, None, Some(store), away_limits);
        broker.recovery().recover(node.clock.now(), recovered);
        node.broker = Arc::new(broker);
        Self { node, writer }
    }

    /// Starts a node with these authorization rules.
    fn start_with_rules(engine: impl Engine + 'static, rules: RulesSettings) -> Self {
        let Self { mut node, writer } = Self::start(engine);
        let broker = Arc::into_inner(node.broker).expect("nobody else has it yet");
        node.broker = Arc::new(broker.with_rules(rules));
        Self { node, writer }
    }

    fn connect(&mut self, client_id: &str) -> Peer {
        let peer = self.node.connect(&resuming(client_id, 3_600));
        self.writer.write();
        // As the owner of the connection does when it is woken.
        peer.client().settle(peer.client().generation());
        peer
    }
}

/// A publishing client and its protocol state.
#[derive(Default)]
struct Sender {
    last_id: u16,
    /// By Packet Identifier, in the order in which they were sent: the message, or `None` when it was received.
    open: VecDeque<(u16, Option<(String, Qos)>)>,
    /// Messages that the node refused or may have refused; they arrive out of order.
    refused: BTreeSet<String>,
}

impl Sender {
    fn publish(&mut self, peer: &Peer, payload: String, qos: Qos) {
        self.last_id += 1;
        self.open.push_back((self.last_id, Some((payload.clone(), qos))));
        publish(peer, self.last_id, &payload, qos, false);
    }

    fn resume(&self, peer: &Peer) {
        for (id, message) in &self.open {
            match message {
                Some((payload, qos)) => publish(peer, *id, payload, *qos, true),
                None => release(peer, *id),
            }
        }
    }

    /// Drops the connection with responses unread. Those may be refusals, in which case the messages are
    /// resent out of order.
    fn on_lost(&mut self, peer: &Peer, may_refuse: bool) {
        let open = self.open.iter().filter(|_| may_refuse);
        self.refused.extend(open.filter_map(|(_, message)| Some(message.as_ref()?.0.clone())));
        peer.lose_connection();
    }

    fn on_line(&mut self, peer: &Peer, kind: &str, id: u16, is_refused: bool) {
        let Some(at) = self.open.iter().position(|(open, _)| *open == id) else { return };
        match kind {
            "PUBACK" | "PUBREC" if is_refused => {
                let message = self.open.remove(at).and_then(|(_, message)| message);
                let (payload, qos) = message.expect("what was received is not refused");
                self.refused.insert(payload.clone());
                self.publish(peer, payload, qos);
            }
            "PUBREC" => {
                self.open[at].1 = None;
                release(peer, id);
            }
            "PUBACK" | "PUBCOMP" => _ = self.open.remove(at),
            _ => {}
        }
    }
}

/// A subscribing client and its protocol state.
#[derive(Default)]
struct Receiver {
    got: Vec<String>,
    /// Messages of QoS 2 that were received and not released.
    unreleased: BTreeSet<u16>,
}

impl Receiver {
    fn on_line(&mut self, peer: &Peer, words: &[&str], id: u16) {
        match (words[0], words.get(2)) {
            ("PUBLISH", Some(&"q2")) => {
                if self.unreleased.insert(id) {
                    self.got.push(words[1].to_owned());
                }
                peer.pubrec(id, ReasonCode::Success);
            }
            ("PUBLISH", _) => {
                self.got.push(words[1].to_owned());
                peer.puback(id);
            }
            ("PUBREL", _) => {
                self.unreleased.remove(&id);
                peer.pubcomp(id);
            }
            _ => {}
        }
    }
}

fn id_in(line: &str) -> Option<u16> {
    line.split(' ').find_map(|word| word.strip_prefix('#')).and_then(|id| id.parse().ok())
}

fn publish(peer: &Peer, id: u16, payload: &str, qos: Qos, dup: bool) {
    let retain = payload.ends_with("retained");
    let topic = if retain { "q/retained" } else { "q/plain" };
    let packet_id = PacketId::new(id).filter(|_| qos != Qos::AtMostOnce);
    peer.send(&Packet::Publish(Publish {
        qos,
        dup,
        retain,
        packet_id,
        ..Publish::new(topic, payload.as_bytes())
    }));
}

fn release(peer: &Peer, id: u16) {
    let packet_id = PacketId::new(id).expect("no test uses 0");
    let user = UserProperties::default();
    peer.send(&Packet::PubRel(PubRel { packet_id, reason: ReasonCode::Success, reason_string: None, user }));
}

/// Lets both read and answer until nothing more comes; the disk is written between any two rounds.
fn settle(
    disk_node: &mut DiskNode,
    sender: &mut Sender,
    receiver: &mut Receiver,
    [from, to]: [Option<&Peer>; 2],
    rounds_max: usize,
) {
    for _ in 0..rounds_max {
        disk_node.writer.write();
        let mut is_quiet = true;
        for (peer, is_sender) in [(from, true), (to, false)] {
            let Some(peer) = peer else { continue };
            for line in peer.received() {
                let words: Vec<&str> = line.split(' ').collect();
                let Some(id) = id_in(&line) else { continue };
                is_quiet = false;
                if is_sender {
                    sender.on_line(peer, words[0], id, line.ends_with("QuotaExceeded"));
                } else {
                    receiver.on_line(peer, &words, id);
                }
            }
        }
        // Spilled messages may still be being read, or output may be held for the next commit.
        let awaits_disk = to.is_some_and(|to| {
            let client = to.client();
            client.is_reading.load(Ordering::Relaxed) || client.is_held.load(Ordering::Relaxed)
        });
        if is_quiet && !awaits_disk {
            return;
        }
    }
}

/// Runs one incarnation with a faulty disk, then restarts the node. Returns false if the script ended before
/// the fault.
///
/// The script has one publisher and one subscriber, both with persistent sessions, that disconnect and
/// reconnect at random.
fn suffer(script: u64, trouble: Trouble) -> bool {
    let memory = Memory::default();
    suffer_on(memory.clone(), || memory, script, trouble)
}

/// Runs the script on `engine`; `next` opens the store for the next incarnation.
fn suffer_on<N: Engine + 'static>(
    engine: impl Engine + 'static,
    next: impl FnOnce() -> N,
    script: u64,
    trouble: Trouble,
) -> bool {
    const MESSAGES: usize = 24;
    let mut random = StdRng::seed_from_u64(script);
    let has_begun = Arc::new(AtomicBool::new(false));
    let engine = Faulty { engine, trouble, commits: 0, has_begun: Arc::clone(&has_begun) };
    let is_dead = || trouble.errors.is_none() && has_begun.load(Ordering::Relaxed);
    let mut disk_node = DiskNode::start(engine);
    let (mut sender, mut receiver) = (Sender::default(), Receiver::default());
    let mut from = disk_node.connect("sender");
    let mut to = Some(disk_node.connect("receiver"));
    if let Some(to) = &to {
        to.send_subscribe("q/#", flockmq_mqtt::codec::SubscribeOptions::with_qos(Qos::ExactlyOnce), Some(7));
    }
    disk_node.writer.write();
    let has_subscribed =
        to.as_ref().is_some_and(|to| to.received().iter().any(|line| line == "SUBACK GrantedQos2"));
    assert!(has_subscribed || has_begun.load(Ordering::Relaxed));
    let mut sent = Vec::new();
    for number in 0..MESSAGES {
        if !has_subscribed || is_dead() {
            break; // A node that is dead refuses nothing.
        }
        match random.random_range(0..10) {
            0 if to.is_some() => to.take().iter().for_each(Peer::lose_connection),
            0 | 1 if to.is_none() => to = Some(disk_node.connect("receiver")),
            2 => sender.on_lost(&from, has_begun.load(Ordering::Relaxed)),
            _ => {}
        }
        if from.is_closed() {
            sender.on_lost(&from, has_begun.load(Ordering::Relaxed));
            from = disk_node.connect("sender");
            sender.resume(&from);
        }
        if to.as_ref().is_some_and(Peer::is_closed) {
            to.take().iter().for_each(Peer::lose_connection);
        }
        if is_dead() {
            break;
        }
        let qos = if random.random_range(0..3) == 0 { Qos::AtLeastOnce } else { Qos::ExactlyOnce };
        let kind = if random.random_range(0..5) == 0 { "retained" } else { "plain" };
        let payload = format!("{number:02}-{kind}");
        sent.push((payload.clone(), qos));
        sender.publish(&from, payload, qos);
        // Sometimes several events share a commit, and flows are cut in their middle.
        let rounds_max = random.random_range(0..4);
        settle(&mut disk_node, &mut sender, &mut receiver, [Some(&from), to.as_ref()], rounds_max);
    }
    drop((from, to, disk_node));

    let at = format!("script {script}, {trouble:?}");
    let mut disk_node = DiskNode::start(next());
    let to = disk_node.connect("receiver");
    if has_subscribed {
        let connack = to.take("CONNACK");
        assert_eq!(connack, "Success present", "{at}");
    }
    let from = disk_node.connect("sender");
    sender.resume(&from);
    settle(&mut disk_node, &mut sender, &mut receiver, [Some(&from), Some(&to)], 1_000);
    assert!(sender.open.is_empty(), "{at}: {:?}", sender.open);
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    let mut order = Vec::new();
    for message in &receiver.got {
        let payload = message.split_once(':').map_or("", |(_, payload)| payload);
        let count = counts.entry(payload).or_default();
        *count += 1;
        if *count == 1 {
            order.push(payload);
        }
    }
    for (payload, qos) in &sent {
        let count = counts.get(payload.as_str()).copied().unwrap_or_default();
        let is_right = if *qos == Qos::ExactlyOnce { count == 1 } else { 1 <= count };
        assert!(is_right, "{at}: {payload} came {count} times of {:?}", receiver.got);
    }
    if let Some(last) = order.iter().rfind(|payload| payload.ends_with("retained")) {
        let late = disk_node.node.client("late");
        late.subscribe("q/retained", Qos::AtMostOnce);
        let kept = late.take("PUBLISH");
        let payload = kept.split([':', ' ']).nth(1).unwrap_or_default();
        // A retransmitted QoS 1 message is published, and retained, again.
        assert!(payload == *last || 1 < counts[payload], "{at}: {kept}, not {last}");
    }
    let in_turn = |payload: &&str| !sender.refused.contains(*payload);
    let plain: Vec<&str> = sent.iter().map(|(payload, _)| payload.as_str()).filter(in_turn).collect();
    order.retain(in_turn);
    assert_eq!(order, plain, "{at}: the order of one publisher");
    has_begun.load(Ordering::Relaxed)
}

/// Runs every script with the fault at each commit, both with and without that commit reaching the disk.
#[track_caller]
fn suffer_everywhere(scripts: std::ops::Range<u64>, errors: Option<usize>) {
    let mut points = 0;
    for script in scripts {
        for is_kept in [false, true] {
            points +=
                (1..).take_while(|after| suffer(script, Trouble { after: *after, errors, is_kept })).count();
        }
    }
    assert!(1_000 < points, "only {points} commits of all scripts had trouble");
}

/// Holds for a kill at any commit, whether or not that commit reaches the disk.
#[test]
fn acknowledged_messages_survive_a_crash_at_any_commit() {
    suffer_everywhere(0..40, None);
}

/// Uses real files, with the last commit torn at an arbitrary point.
#[test]
fn acknowledged_messages_survive_any_torn_write() {
    let mut points = 0;
    for script in 80..84 {
        let is_left = |after: &usize| {
            // In memory if possible, so that syncs are free.
            let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
            let share = 173 * (after + script as usize) % 1_000;
            let engine = ShortWrite::open(directory.path(), *after, share).unwrap();
            let trouble = Trouble { after: *after, errors: None, is_kept: true };
            suffer_on(engine, || Disk::open(directory.path()).unwrap(), script, trouble)
        };
        points += (1..).take_while(is_left).count();
    }
    assert!(100 < points, "only {points} commits of all scripts were cut");
}

/// Acknowledged messages also survive transient disk errors followed by a kill.
#[test]
fn an_error_at_any_commit_is_followed_by_no_false_acknowledgement() {
    suffer_everywhere(40..60, Some(1));
    suffer_everywhere(60..80, Some(3));
}

#[test]
fn nothing_is_acknowledged_before_it_is_written() {
    let mut disk_node = DiskNode::start(Memory::default());
    let to = disk_node.connect("receiver");
    to.send_subscribe("q/#", flockmq_mqtt::codec::SubscribeOptions::with_qos(Qos::AtLeastOnce), None);
    assert_eq!(to.received(), ["CONNACK Success"]);
    disk_node.writer.write();
    assert_eq!(to.received(), ["SUBACK GrantedQos1"]);
    let from = disk_node.node.client("sender");
    publish(&from, 1, "nobody", Qos::AtMostOnce, false);
    publish(&from, 2, "one", Qos::AtLeastOnce, false);
    assert_eq!(from.received(), [""; 0]);
    assert_eq!(
        to.received(),
        ["PUBLISH q/plain:nobody q0", "PUBLISH q/plain:one q1 #1"],
        "QoS 1 waits for nothing"
    );
    disk_node.writer.write();
    assert_eq!(from.received(), ["PUBACK #2 Success"]);
    // A message that needs no persistence is acknowledged at once.
    publish(&from, 3, "retained", Qos::AtMostOnce, false);
    let other = disk_node.node.client("other");
    assert_eq!(other.publish("elsewhere", "x", Qos::ExactlyOnce), "NoMatchingSubscribers");
}

#[test]
fn full_disk_refuses_only_messages_that_need_persistence() {
    let (memory, is_full) = (Memory::default(), Arc::new(AtomicBool::new(false)));
    let mut disk_node = DiskNode::start(Full(memory.clone(), Arc::clone(&is_full)));
    let to = disk_node.connect("receiver");
    to.send_subscribe("q/#", flockmq_mqtt::codec::SubscribeOptions::with_qos(Qos::AtLeastOnce), None);
    disk_node.writer.write();
    to.received();
    to.lose_connection();
    let from = disk_node.node.client("sender");
    let old = disk_node.node.accept(&Connect::new(V311, "old"));

    is_full.store(true, Ordering::Relaxed);
    publish(&from, 1, "first", Qos::AtLeastOnce, false);
    disk_node.writer.write();
    let obstacle = disk_node.node.broker.storage_obstacle();
    assert!(obstacle.is_some_and(|obstacle| obstacle.contains("no space left")));
    // A client that waits for the disk is disconnected without an acknowledgement.
    assert_eq!(from.received(), ["DISCONNECT QuotaExceeded"]);
    let from = disk_node.node.client("sender");
    assert_eq!(from.publish("q/plain", "second", Qos::AtLeastOnce), "QuotaExceeded");
    assert_eq!(from.publish("q/plain", "third", Qos::ExactlyOnce), "QuotaExceeded");
    publish(&old, 1, "fourth", Qos::AtLeastOnce, false);
    assert!(old.is_closed());
    assert_eq!(old.received(), [""; 0], "older clients know only promises");
    // Clean sessions and QoS 0 carry on.
    let clean = disk_node.node.client("clean");
    assert_eq!(clean.subscribe("c", Qos::ExactlyOnce), "GrantedQos2");
    assert_eq!(from.publish("c", "x", Qos::ExactlyOnce), "Success");
    assert_eq!(clean.consume(), ["c:x"]);
    assert_eq!(disk_node.node.dropped(DropReason::StorageFailing), 3);

    is_full.store(false, Ordering::Relaxed);
    disk_node.writer.write();
    assert_eq!(disk_node.node.broker.storage_obstacle(), None);
    publish(&from, 9, "fifth", Qos::AtLeastOnce, false);
    disk_node.writer.write();
    assert_eq!(from.received(), ["PUBACK #9 Success"]);
    drop(disk_node);
    let mut disk_node = DiskNode::start(memory);
    let to = disk_node.connect("receiver");
    assert_eq!(to.consume(), ["q/plain:first", "q/plain:fifth"]);
}

/// The HTTP response guarantees the same durability as a PUBACK.
#[test]
fn admin_publish_is_durable_before_it_is_acknowledged() {
    let is_full = Arc::new(AtomicBool::new(false));
    let mut disk_node = DiskNode::start(Full(Memory::default(), Arc::clone(&is_full)));
    let to = disk_node.connect("receiver");
    to.send_subscribe("q/#", flockmq_mqtt::codec::SubscribeOptions::with_qos(Qos::AtLeastOnce), None);
    disk_node.writer.write();
    to.lose_connection();
    let (broker, now) = (Arc::clone(&disk_node.node.broker), disk_node.node.clock.now());
    let announce = |topic: &str, qos, retain| {
        let announcement = Announcement::new(topic, b"x".to_vec()).and_then(|it| it.at_qos(qos)).unwrap();
        broker.admin().publisher.publish(now, &announcement.retained(retain)).map(|it| it.durability)
    };
    let check_kept = |writer: &mut Writer, topic, qos, retain| {
        let durability = announce(topic, qos, retain).unwrap();
        assert_eq!(durability.safety(), Safety::Waiting, "{topic}");
        let is_told = Arc::new(AtomicBool::new(false));
        let told = Arc::clone(&is_told);
        durability.on_news(Box::new(move || told.store(true, Ordering::Relaxed)));
        writer.write();
        assert_eq!((is_told.load(Ordering::Relaxed), durability.safety()), (true, Safety::Safe), "{topic}");
    };
    check_kept(&mut disk_node.writer, "q/plain", 1, false);
    check_kept(&mut disk_node.writer, "retained", 0, true);
    check_kept(&mut disk_node.writer, "$delayed/100/q/later", 0, false);
    assert_eq!(announce("q/fleeting", 0, false).unwrap().safety(), Safety::Safe);
    assert_eq!(announce("nobody", 2, false).unwrap().safety(), Safety::Safe);

    is_full.store(true, Ordering::Relaxed);
    let durability = announce("q/plain", 1, false).unwrap();
    disk_node.writer.write();
    assert!(matches!(durability.safety(), Safety::Refused(why) if why.contains("no space left")));
    for (topic, qos, retain) in [("q/plain", 1, false), ("r", 0, true), ("$delayed/9/a", 0, false)] {
        let refused = announce(topic, qos, retain).err().unwrap();
        assert!(matches!(&refused, Refused::Storage(why) if why.contains("no space left")), "{refused}");
    }
    assert_eq!(disk_node.node.dropped(DropReason::StorageFailing), 3);
    assert_eq!(announce("nobody", 1, false).unwrap().safety(), Safety::Safe, "nothing has to be kept");
}

/// The CONNACK of a client that reconnects at once waits for the same commit as its old connection did.
#[test]
fn takeover_before_a_commit_wakes_the_new_connection() {
    let mut disk_node = DiskNode::start(Memory::default());
    let old = disk_node.node.connect(&resuming("restless", 100));
    let new = disk_node.node.connect(&resuming("restless", 100));
    old.was_woken();
    new.was_woken();
    disk_node.writer.write();
    assert!(new.was_woken());
}

#[test]
fn bans_survive_a_restart_until_they_expire() {
    let memory = Memory::default();
    let mut disk_node = DiskNode::start(memory.clone());
    let (broker, now) = (&disk_node.node.broker, disk_node.node.clock.now());
    for (who, seconds) in [("client:a", None), ("user:b", Some(1_000)), ("address:10.0.0.0/8", None)] {
        broker.bans().ban(now, who.parse().unwrap(), seconds.map(secs), "why").unwrap();
    }
    assert!(broker.bans().lift(now, &"client:a".parse().unwrap()));
    disk_node.writer.write();
    drop(disk_node);
    let disk_node = DiskNode::start(memory.clone());
    let listed = || disk_node.node.broker.bans().list(disk_node.node.clock.now());
    let who: Vec<String> = listed().into_iter().map(|ban| ban.who).collect();
    assert_eq!(who, ["user:b", "address:10.0.0.0/8"]);
    assert!(listed()[0].seconds_left.is_some_and(|left| (990..=1_000).contains(&left)), "{:?}", listed());
}

/// Subscriptions, Will, delayed messages and session expiry are recovered, and ended state leaves no records.
#[test]
fn recovery_restores_subscriptions_will_and_delayed_messages() {
    use flockmq_mqtt::codec::{Will, WillProperties};
    let memory = Memory::default();
    let mut disk_node = DiskNode::start(memory.clone());
    let empty = memory.len();
    let properties = WillProperties { delay: Some(60), ..WillProperties::default() };
    let will = Will { topic: "will", payload: b"gone", qos: Qos::AtLeastOnce, retain: false, properties };
    let peer = disk_node.node.connect(&Connect { will: Some(will), ..resuming("fin", 100) });
    let options = flockmq_mqtt::codec::SubscribeOptions {
        no_local: true,
        ..flockmq_mqtt::codec::SubscribeOptions::with_qos(Qos::AtLeastOnce)
    };
    peer.send_subscribe("a/+", options, Some(5));
    publish(&peer, 2, "x-retained", Qos::AtLeastOnce, false);
    peer.send(&Packet::Publish(Publish {
        qos: Qos::AtLeastOnce,
        packet_id: PacketId::new(3),
        ..Publish::new("$delayed/20/a/later", b"y")
    }));
    disk_node.writer.write();
    drop((peer, disk_node));

    let mut disk_node = DiskNode::start(memory.clone());
    assert_eq!(disk_node.node.gauges(), [0, 1, 1]);
    assert_eq!(
        (
            crate::BrokerMetrics::new(&disk_node.node.metrics).retained.get(),
            disk_node.node.metrics.delayed.get()
        ),
        (1, 1)
    );
    let watcher = disk_node.node.client("watcher");
    watcher.subscribe("will", Qos::AtLeastOnce);
    let gus = disk_node.node.client("gus");
    gus.publish("a/b", "z", Qos::AtMostOnce);
    disk_node.node.advance(secs(25));
    disk_node.node.advance(secs(36));
    assert_eq!(watcher.consume(), ["will:gone"], "its delay counts from the end of the node");
    disk_node.writer.write();
    let peer = disk_node.connect("fin");
    peer.take("CONNACK");
    assert_eq!(peer.received(), [""; 0], "No Local: the delayed message was its own");
    peer.disconnect_with(ReasonCode::NormalDisconnection, Some(0));
    gus.publish_with(Publish { retain: true, ..Publish::new("q/retained", b"") });
    disk_node.writer.write();
    assert_eq!(memory.len(), empty, "nothing is left behind");
}

/// A restored backup holds a Will and delayed messages, some of which a later incarnation has already
/// published.
#[test]
fn restored_backup_does_not_republish_wills_or_delayed_messages() {
    use flockmq_mqtt::codec::{Will, WillProperties};
    let memory = Memory::default();
    let mut disk_node = DiskNode::start(memory.clone());
    let properties = WillProperties { delay: Some(60), ..WillProperties::default() };
    let will = Will { topic: "will", payload: b"gone", qos: Qos::AtLeastOnce, retain: false, properties };
    let peer = disk_node.node.connect(&Connect { will: Some(will), ..resuming("fin", 100) });
    for (id, topic) in [(1, "$delayed/20/done"), (2, "$delayed/50/due")] {
        let (qos, packet_id) = (Qos::AtLeastOnce, PacketId::new(id));
        peer.send(&Packet::Publish(Publish { qos, packet_id, ..Publish::new(topic, b"later") }));
    }
    disk_node.writer.write();
    drop((peer, disk_node));

    let disk_node = DiskNode::start(memory);
    let watcher = disk_node.node.client("watcher");
    watcher.subscribe("#", Qos::AtLeastOnce);
    let now = disk_node.node.clock.now();
    let restored = OutOfDate { until_ms: u64::MAX, is_restored: true };
    disk_node.node.broker.on_out_of_date(now, Some(now + secs(30)), restored);
    disk_node.node.advance(secs(55));
    disk_node.node.advance(secs(36));
    assert_eq!(watcher.consume(), ["due:later"]);
    assert_eq!(disk_node.node.dropped(DropReason::OutOfDate), 1);
}

/// A long replay resumes after a restart at the point that it had reached.
#[test]
fn retained_replay_resumes_after_a_crash() {
    let memory = Memory::default();
    let mut disk_node = DiskNode::start(memory.clone());
    let empty = memory.len();
    let publisher = disk_node.node.client("publisher");
    let retain = |peer: &Peer, payload: &str| {
        for (id, topic) in (1..).zip(["t/1", "t/2", "t/3", "t/4"]) {
            let publish = Publish::new(topic, payload.as_bytes());
            let packet_id = PacketId::new(id);
            let qos = Qos::AtLeastOnce;
            peer.send(&Packet::Publish(Publish { qos, packet_id, retain: true, ..publish }));
        }
    };
    retain(&publisher, "kept");
    let peer = disk_node.node.connect(&one_by_one("c"));
    peer.send_subscribe("t/#", SubscribeOptions::with_qos(Qos::AtLeastOnce), None);
    disk_node.writer.write();
    drop((peer, publisher, disk_node));

    let mut disk_node = DiskNode::start(memory.clone());
    let peer = disk_node.node.connect(&one_by_one("c"));
    disk_node.writer.write();
    assert_eq!(peer.received(), ["CONNACK Success present", "PUBLISH t/1:kept q1 #1 dup retain"]);
    peer.puback(1);
    assert_eq!(peer.received(), ["PUBLISH t/2:kept q1 #2 retain"]);
    disk_node.writer.write();
    drop((peer, disk_node));

    let mut disk_node = DiskNode::start(memory.clone());
    let peer = disk_node.node.connect(&one_by_one("c"));
    disk_node.writer.write();
    assert_eq!(peer.consume(), ["t/2:kept", "t/3:kept", "t/4:kept"]);
    peer.disconnect_with(ReasonCode::NormalDisconnection, Some(0));
    let publisher = disk_node.node.client("publisher");
    retain(&publisher, "");
    disk_node.writer.write();
    assert_eq!(memory.len(), empty, "nothing is left behind");
}

/// A mock peer that checks the client's state at the earliest moment at which it could call back.
struct Hasty {
    client: Arc<Client>,
    was_held: AtomicBool,
}

impl Keep for Hasty {
    fn has_kept(&self, _number: u64) -> bool {
        false
    }

    fn on_kept(&self, _number: u64, _call: Box<dyn FnOnce() + Send>) {
        self.was_held.store(self.client.is_held.load(Ordering::Relaxed), Ordering::Relaxed);
    }
}

/// Otherwise an early wake-up finds nothing to do, and the client waits forever.
#[test]
fn output_is_marked_held_before_durability_callbacks_can_run() {
    let mut disk_node = DiskNode::start(Memory::default());
    let peer = disk_node.connect("publisher");
    let client = Arc::clone(peer.client());
    let hasty = Arc::new(Hasty { client: Arc::clone(&client), was_held: AtomicBool::new(false) });
    let mut durability_wait = DurabilityWait::default();
    durability_wait.add(Arc::clone(&hasty) as Arc<dyn Keep>, 1);
    client.with_state(|state| {
        let (session, out) = state.session_and_outbox();
        session.on_packet(disk_node.node.clock.now(), Packet::PingReq, out).unwrap();
        client.hold(state, Ticket::default(), durability_wait);
    });
    assert!(hasty.was_held.load(Ordering::Relaxed));
}

/// A mock peer whose copy becomes durable after this many looks.
struct KeptAfter(AtomicUsize);

impl Keep for KeptAfter {
    fn has_kept(&self, _number: u64) -> bool {
        self.0.try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1)).is_err()
    }

    fn on_kept(&self, _number: u64, call: Box<dyn FnOnce() + Send>) {
        call();
    }
}

#[test]
fn held_output_is_sent_whenever_its_last_copy_becomes_durable() {
    for looks in 0..12 {
        let mut disk_node = DiskNode::start(Memory::default());
        let peer = disk_node.connect("publisher");
        let (client, mut durability_wait) = (peer.client(), DurabilityWait::default());
        durability_wait.add(Arc::new(KeptAfter(AtomicUsize::new(looks))), 1);
        client.with_state(|state| {
            let (session, out) = state.session_and_outbox();
            session.on_packet(disk_node.node.clock.now(), Packet::PingReq, out).unwrap();
            client.hold(state, Ticket::default(), durability_wait);
        });
        peer.was_woken();
        client.flush();
        while peer.was_woken() {
            client.settle(client.generation());
        }
        assert!(client.with_state(|state| state.outbox.is_empty()), "after {looks} looks");
    }
}

/// Responses are held for the disk while the client keeps sending requests.
#[test]
fn a_client_that_waits_for_the_disk_cannot_fill_the_memory() {
    let sessions = session::Settings { outbox_bytes_max: 64, ..session::Settings::default() };
    let mut disk_node =
        DiskNode::start_as(Memory::default(), Node::with_sessions(sessions), Settings::default());
    let peer = disk_node.connect("client");
    publish(&peer, 1, "retained", Qos::AtLeastOnce, false);
    let (client, generation) = (peer.client(), peer.client().generation());
    let mut answers = 0;
    while client.duty(generation) == Duty::Wait {
        peer.send(&Packet::PingReq);
        answers += 1;
        assert!(answers < 100, "it is read all the time");
    }
    assert_eq!(client.duty(generation), Duty::AwaitWakeUp);
    disk_node.writer.write();
    client.settle(generation);
    disk_node.node.broker.on_writable(disk_node.node.clock.now(), client, generation);
    assert_eq!(client.duty(generation), Duty::Wait);
}

#[test]
fn qos_2_message_that_a_full_disk_left_unacknowledged_is_published_when_it_comes_again() {
    let is_full = Arc::new(AtomicBool::new(false));
    let mut disk_node = DiskNode::start(Full(Memory::default(), Arc::clone(&is_full)));
    let connect = Connect { clean_start: false, ..Connect::new(V311, "old") };
    let old = disk_node.node.connect(&connect);
    disk_node.writer.write();
    old.client().settle(old.client().generation());
    let reader = disk_node.node.client("reader");
    reader.subscribe("q/plain", Qos::AtMostOnce);

    is_full.store(true, Ordering::Relaxed);
    publish(&disk_node.node.client("other"), 1, "retained", Qos::AtLeastOnce, false);
    disk_node.writer.write();
    publish(&old, 1, "precious", Qos::ExactlyOnce, false);
    assert_eq!(disk_node.node.dropped(DropReason::StorageFailing), 1);
    old.lose_connection();

    is_full.store(false, Ordering::Relaxed);
    disk_node.writer.write();
    publish(&disk_node.node.connect(&connect), 1, "precious", Qos::ExactlyOnce, true);
    disk_node.writer.write();
    assert_eq!(reader.consume(), ["q/plain:precious"]);
}
