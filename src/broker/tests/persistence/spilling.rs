//! Queues that spill to disk: clients see no difference.

use parking_lot::Mutex;
use proptest::prelude::*;

use super::*;
use crate::SessionsSettings;

/// A payload size at which a few messages fill one read-ahead.
const PADDING: usize = 60_000;

/// A node and its limits, which can be started again with the same disk.
struct Place {
    memory: Memory,
    sessions: session::Settings,
    queue_memory_max: usize,
    disk_node: DiskNode,
}

impl Place {
    fn new(queue_memory_max: usize, sessions: session::Settings) -> Self {
        let memory = Memory::default();
        let node = Node::with_sessions(sessions.clone());
        let disk_node = DiskNode::start_as(memory.clone(), node, limits(queue_memory_max));
        Self { memory, sessions, queue_memory_max, disk_node }
    }

    /// The node is killed and comes back. Its clients have lost their connections.
    fn restart(&mut self) {
        let node =
            Node { clock: self.disk_node.node.clock.clone(), ..Node::with_sessions(self.sessions.clone()) };
        self.disk_node = DiskNode::start_as(self.memory.clone(), node, limits(self.queue_memory_max));
    }

    /// Returns the queued bytes that are in memory.
    fn bytes_here(&self) -> i64 {
        self.disk_node.node.metrics.queued_memory_bytes.get()
    }

    fn queued(&self) -> [i64; 2] {
        let metrics = &self.disk_node.node.metrics;
        [metrics.queued.get(), metrics.queued_bytes.get()]
    }

    /// Returns all messages that the client receives, without their padding.
    fn consume(&mut self, peer: &Peer) -> Vec<String> {
        let mut got = Vec::new();
        loop {
            self.disk_node.writer.write();
            let more = peer.consume();
            if more.is_empty() {
                return got;
            }
            got.extend(more.iter().map(|message| message.trim_end_matches('.').to_owned()));
        }
    }

    /// Publishes and runs the store's writer.
    fn publish(&mut self, from: &Peer, id: u16, payload: &str) {
        publish(from, id, payload, Qos::AtLeastOnce, false);
        self.disk_node.writer.write();
        assert_eq!(from.received(), [format!("PUBACK #{id} Success")]);
    }

    /// Creates an offline session with these messages queued.
    fn sleeper(&mut self, payloads: impl IntoIterator<Item = String>) {
        let to = self.disk_node.connect("receiver");
        to.send_subscribe("q/#", flockmq_mqtt::codec::SubscribeOptions::with_qos(Qos::AtLeastOnce), None);
        self.disk_node.writer.write();
        to.lose_connection();
        let from = self.disk_node.node.client("sender");
        for (id, payload) in (1..).zip(payloads) {
            self.publish(&from, id, &payload);
        }
    }
}

fn limits(queue_memory_max: usize) -> Settings {
    Settings {
        sessions: SessionsSettings { queue_memory_max, ..SessionsSettings::default() },
        ..Settings::default()
    }
}

fn long(number: usize) -> String {
    format!("{number}{}", ".".repeat(PADDING))
}

fn expected(numbers: impl IntoIterator<Item = usize>) -> Vec<String> {
    numbers.into_iter().map(|number| format!("q/plain:{number}")).collect()
}

#[test]
fn spilled_queue_is_delivered_completely_and_in_order() {
    let mut place = Place::new(1 << 20, session::Settings::default());
    place.sleeper((0..60).map(long));
    let [messages, bytes] = place.queued();
    assert_eq!(messages, 60);
    assert!(60 * PADDING as i64 <= bytes);
    assert!(place.bytes_here() <= 1 << 16, "one session has a part of the memory: {}", place.bytes_here());
    let to = place.disk_node.connect("receiver");
    let mut got = Vec::new();
    let mut most = 0;
    loop {
        place.disk_node.writer.write();
        let lines = to.received();
        most = most.max(place.bytes_here());
        if lines.is_empty() {
            break;
        }
        for line in lines.iter().filter(|line| line.starts_with("PUBLISH")) {
            let words: Vec<&str> = line.split(' ').collect();
            got.push(words[1].trim_end_matches('.').to_owned());
            to.puback(words[3][1..].parse().unwrap());
        }
    }
    assert_eq!(got, expected(0..60));
    assert!(most < 1 << 20, "{most} bytes were in memory");
    assert_eq!((place.queued(), place.bytes_here()), ([0, 0], 0));
}

#[test]
fn spilled_queue_resumes_after_a_crash() {
    let mut place = Place::new(0, session::Settings { inflight_max: 2, ..session::Settings::default() });
    place.sleeper((0..30).map(long));
    place.restart();
    assert_eq!((place.queued()[0], place.bytes_here()), (30, 0), "nothing is read before it is wanted");
    let to = place.disk_node.connect("receiver");
    for number in 1..=11 {
        place.disk_node.writer.write();
        to.received();
        to.puback(number);
    }
    place.disk_node.writer.write();
    place.restart();
    let to = place.disk_node.connect("receiver");
    assert_eq!(place.consume(&to), expected(11..30));
    let empty = Place::new(0, session::Settings::default()).memory.len();
    to.disconnect_with(ReasonCode::NormalDisconnection, Some(0));
    place.disk_node.writer.write();
    assert_eq!(place.memory.len(), empty, "nothing is left behind");
}

/// A client may resume a session to drain it and let it end with the connection (MQTT 5: Clean Start 0, no
/// expiry).
#[test]
fn spilled_queue_is_delivered_when_resumed_with_session_expiry_zero() {
    let mut place = Place::new(0, session::Settings::default());
    place.sleeper((0..20).map(long));
    let to = place.disk_node.node.connect(&resuming("receiver", 0));
    assert_eq!(place.consume(&to), expected(0..20));
}

#[test]
fn shared_subscription_redispatches_spilled_messages() {
    for ends in [false, true] {
        let mut place = Place::new(0, session::Settings::default());
        let [a, b] = ["a", "b"].map(|name| place.disk_node.connect(name));
        for peer in [&a, &b] {
            peer.send_subscribe(
                "$share/g/q/#",
                flockmq_mqtt::codec::SubscribeOptions::with_qos(Qos::AtLeastOnce),
                None,
            );
        }
        place.disk_node.writer.write();
        b.disconnect_with(ReasonCode::NormalDisconnection, Some(0));
        a.lose_connection();
        let from = place.disk_node.node.client("sender");
        (0..20).for_each(|number| place.publish(&from, number + 1, &long(usize::from(number))));
        let b = place.disk_node.connect("b");
        b.send_subscribe(
            "$share/g/q/#",
            flockmq_mqtt::codec::SubscribeOptions::with_qos(Qos::AtLeastOnce),
            None,
        );
        if ends {
            place.disk_node.node.connect(&Connect::new(V5, "a")).disconnect();
        }
        let mut got = Vec::new();
        for _ in 0..5 {
            place.disk_node.node.advance(secs(1));
            got.extend(place.consume(&b));
        }
        assert_eq!(got, expected(0..20), "the session ends: {ends}");
        assert_eq!(place.disk_node.node.dropped_in_all(), 0);
        assert_eq!(place.queued(), [0, 0]);
    }
}

/// The node's ledger check fails the test if a copy is unaccounted for.
#[test]
fn session_may_end_during_a_shared_subscription_redispatch() {
    let mut place = Place::new(0, session::Settings::default());
    let [a, b] = ["a", "b"].map(|name| place.disk_node.connect(name));
    let join = |peer: &Peer, group| {
        let filter = format!("$share/{group}/q/#");
        peer.send_subscribe(&filter, flockmq_mqtt::codec::SubscribeOptions::with_qos(Qos::AtLeastOnce), None);
    };
    ["g", "h"].into_iter().for_each(|group| join(&a, group));
    place.disk_node.writer.write();
    a.lose_connection();
    let from = place.disk_node.node.client("sender");
    (0..10).for_each(|number| place.publish(&from, number + 1, &long(usize::from(number))));
    join(&b, "g");
    place.disk_node.node.connect(&Connect::new(V5, "a")).disconnect();
    let mut got = Vec::new();
    for _ in 0..5 {
        place.disk_node.node.advance(secs(1));
        got.extend(place.consume(&b));
    }
    assert_eq!(got, expected(0..10));
    assert_eq!(place.queued(), [0, 0]);
}

#[test]
fn queue_limit_and_session_expiry_survive_a_restart() {
    let mut place = Place::new(0, session::Settings { queue_len_max: 5, ..session::Settings::default() });
    place.sleeper((0..5).map(|number| number.to_string()));
    place.restart();
    let now = place.disk_node.node.clock.now();
    let listed = place.disk_node.node.broker.admin().listings.find_session(now, "receiver").unwrap();
    assert_eq!(listed.away_seconds, None, "nobody knows since when");
    assert!(
        listed.expires_in_seconds.is_some_and(|seconds| (3_500..=3_600).contains(&seconds)),
        "{listed:?}"
    );
    let from = place.disk_node.node.client("sender");
    (0..3).for_each(|number| place.publish(&from, number + 1, "more"));
    assert_eq!((place.queued()[0], place.disk_node.node.dropped(DropReason::QueueFull)), (5, 3));
}

#[test]
fn message_removed_during_takeover_is_not_counted_as_unreadable() {
    let mut place = Place::new(0, session::Settings::default());
    place.sleeper((0..3).map(long));
    let read = Arc::new(Mutex::new(None));
    let answer = Arc::clone(&read);
    let then = Box::new(move |snapshot| *answer.lock() = Some(snapshot));
    flockmq_cluster::Sessions::read_waiting(
        place.disk_node.node.broker.takeover(),
        1,
        vec![1, 2, 1_000],
        then,
    );
    place.disk_node.writer.write();
    let read: Option<session::Snapshot> = read.lock().take();
    assert_eq!(read.map(|snapshot| snapshot.queue.len()), Some(2));
    assert_eq!(place.disk_node.node.dropped_in_all(), 0);
}

/// A disk on which reads fail, for some messages or for all.
struct Scratched {
    memory: Memory,
    /// The unreadable keys, by first byte (`b` for message bodies, `s` for sessions' copies) and trailing
    /// number.
    lost: Vec<(u8, u64)>,
    is_away: Arc<AtomicBool>,
}

impl Engine for Scratched {
    fn scan(&mut self, prefix: &[u8], show: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), EngineError> {
        self.memory.scan(prefix, show)
    }

    fn get(&mut self, key: &[u8]) -> Result<Option<Vec<u8>>, EngineError> {
        let is_lost =
            self.lost.iter().any(|(kind, number)| key[0] == *kind && key.ends_with(&number.to_be_bytes()));
        if is_lost || self.is_away.load(Ordering::Relaxed) {
            return Err(EngineError("input/output error".to_owned()));
        }
        self.memory.get(key)
    }

    fn commit(&mut self, batch: &Batch, sync: bool) -> Result<(), EngineError> {
        if self.is_away.load(Ordering::Relaxed) {
            return Err(EngineError("input/output error".to_owned()));
        }
        self.memory.commit(batch, sync)
    }
}

#[test]
fn a_message_that_cannot_be_read_is_counted_and_the_others_come() {
    let mut place = Place::new(0, session::Settings::default());
    place.sleeper((0..10).map(long));
    let lost = vec![(b'b', 3), (b'b', 10)];
    place.disk_node =
        DiskNode::start(Scratched { memory: place.memory.clone(), lost, is_away: Arc::default() });
    let to = place.disk_node.connect("receiver");
    assert_eq!(place.consume(&to), expected((0..9).filter(|number| *number != 2)));
    assert_eq!(place.disk_node.node.dropped(DropReason::Unreadable), 2);
    assert_eq!(place.queued(), [0, 0]);
}

/// An unreadable record cannot be modified either.
#[test]
fn corrupt_record_does_not_block_further_writes() {
    let mut place = Place::new(0, session::Settings::default());
    place.sleeper((0..10).map(|number| number.to_string()));
    let lost = vec![(b's', 4)];
    place.disk_node =
        DiskNode::start(Scratched { memory: place.memory.clone(), lost, is_away: Arc::default() });
    let to = place.disk_node.connect("receiver");
    assert_eq!(place.consume(&to).len(), 9);
    assert_eq!(place.disk_node.node.dropped(DropReason::Unreadable), 1);
    assert_eq!(place.queued(), [0, 0]);
    for _ in 0..3 {
        place.disk_node.writer.write();
        assert_eq!(place.disk_node.node.broker.storage_obstacle(), None);
    }
}

#[test]
fn disk_outage_drops_no_spilled_messages() {
    let mut place = Place::new(0, session::Settings::default());
    place.sleeper((0..30).map(long));
    let is_away = Arc::new(AtomicBool::new(false));
    let (memory, lost) = (place.memory.clone(), Vec::new());
    place.disk_node = DiskNode::start(Scratched { memory, lost, is_away: Arc::clone(&is_away) });
    let to = place.disk_node.connect("receiver");
    is_away.store(true, Ordering::Relaxed);
    let mut got = place.consume(&to);
    assert!((1..30).contains(&got.len()), "{} were read before", got.len());
    is_away.store(false, Ordering::Relaxed);
    got.extend(place.consume(&to));
    assert_eq!(got, expected(0..30));
    assert_eq!(place.disk_node.node.dropped_in_all(), 0);
}

#[derive(Clone, Debug)]
enum Step {
    Publish {
        qos: Qos,
        is_long: bool,
        expiry: Option<u32>,
    },
    Leave,
    Return,
    /// Answers so many packets.
    Answer(usize),
    Restart,
    Wait,
}

fn step() -> impl Strategy<Value = Step> {
    let qos = prop_oneof![Just(Qos::AtLeastOnce), Just(Qos::ExactlyOnce)];
    let expiry = prop_oneof![3 => Just(None), 1 => (1_u32..8).prop_map(Some)];
    prop_oneof![
        12 => (qos, any::<bool>(), expiry)
            .prop_map(|(qos, is_long, expiry)| Step::Publish { qos, is_long, expiry }),
        2 => Just(Step::Leave),
        3 => Just(Step::Return),
        5 => (1_usize..12).prop_map(Step::Answer),
        1 => Just(Step::Restart),
        2 => Just(Step::Wait),
    ]
}

/// One node and its two clients with their protocol state.
struct Side {
    place: Place,
    restarts: bool,
    from: Peer,
    to: Option<Peer>,
    sender: Sender,
    receiver: Receiver,
    /// Packets that the receiver has not answered.
    unanswered: VecDeque<String>,
    dropped: [u64; 2],
}

impl Side {
    fn new(queue_memory_max: usize, restarts: bool, sessions: session::Settings) -> Self {
        let mut place = Place::new(queue_memory_max, sessions);
        let to = place.disk_node.connect("receiver");
        to.send_subscribe("q/#", flockmq_mqtt::codec::SubscribeOptions::with_qos(Qos::ExactlyOnce), None);
        let from = place.disk_node.connect("sender");
        Self {
            place,
            restarts,
            from,
            to: Some(to),
            sender: Sender::default(),
            receiver: Receiver::default(),
            unanswered: VecDeque::new(),
            dropped: [0; 2],
        }
    }

    fn take(&mut self, number: usize, step: &Step) {
        match step {
            Step::Publish { qos, is_long, expiry } => {
                let padding = if *is_long { PADDING } else { 0 };
                self.sender.last_id += 1;
                let payload = format!("{number}{}", ".".repeat(padding));
                let properties = flockmq_mqtt::codec::PublishProperties {
                    message_expiry: *expiry,
                    ..flockmq_mqtt::codec::PublishProperties::default()
                };
                self.from.send(&Packet::Publish(Publish {
                    qos: *qos,
                    packet_id: PacketId::new(self.sender.last_id),
                    properties,
                    ..Publish::new("q/plain", payload.as_bytes())
                }));
                self.sender.open.push_back((self.sender.last_id, Some((payload, *qos))));
            }
            Step::Leave => self.leave(),
            Step::Return if self.to.is_none() => self.to = Some(self.place.disk_node.connect("receiver")),
            Step::Return => {}
            Step::Answer(count) => self.answer(*count),
            Step::Restart => {
                self.leave();
                self.settle();
                if self.restarts {
                    self.dropped = self.dropped();
                    // Force the records of just-sent messages to disk, which would otherwise be written some
                    // milliseconds later.
                    let DiskNode { node, writer } = &mut self.place.disk_node;
                    node.broker.context.store.as_ref().unwrap().close();
                    writer.write();
                    self.place.restart();
                } else {
                    self.from.lose_connection();
                }
                self.from = self.place.disk_node.connect("sender");
                self.sender.resume(&self.from);
                // A recovered session gets its listener's limits only when its client connects.
                self.to = Some(self.place.disk_node.connect("receiver"));
            }
            Step::Wait => self.place.disk_node.node.advance(Duration::from_millis(1_370)),
        }
        self.settle();
    }

    fn leave(&mut self) {
        self.to.take().into_iter().for_each(|to| to.lose_connection());
        self.unanswered.clear();
    }

    fn answer(&mut self, count: usize) {
        let Some(to) = &self.to else { return };
        for line in self.unanswered.drain(..count.min(self.unanswered.len())) {
            let words: Vec<&str> = line.split(' ').collect();
            self.receiver.on_line(to, &words, id_in(&line).unwrap());
        }
    }

    /// Runs until the disk is idle and everything possible has been sent.
    fn settle(&mut self) {
        loop {
            self.place.disk_node.writer.write();
            let answers = self.from.received();
            for line in &answers {
                if let Some(id) = id_in(line) {
                    let (kind, is_refused) =
                        (line.split(' ').next().unwrap(), line.ends_with("QuotaExceeded"));
                    self.sender.on_line(&self.from, kind, id, is_refused);
                }
            }
            let packets = self.to.as_ref().map_or(Vec::new(), |to| to.received());
            let is_idle = answers.is_empty() && packets.is_empty();
            self.unanswered.extend(packets.into_iter().filter(|line| line.contains(" #")));
            let is_reading =
                self.to.as_ref().is_some_and(|to| to.client().is_reading.load(Ordering::Relaxed));
            if is_idle && !is_reading {
                return;
            }
        }
    }

    fn dropped(&self) -> [u64; 2] {
        let now =
            [DropReason::QueueFull, DropReason::Expired].map(|it| self.place.disk_node.node.dropped(it));
        [0, 1].map(|at| self.dropped[at] + now[at])
    }

    /// Drains the queue and returns the distinct messages received and the drop counts.
    fn end(mut self) -> (Vec<String>, [u64; 2]) {
        self.take(0, &Step::Return);
        while !self.unanswered.is_empty() {
            self.take(0, &Step::Answer(usize::MAX));
        }
        assert_eq!(self.place.queued(), [0, 0]);
        let mut got = Vec::new();
        for message in &self.receiver.got {
            let message = message.trim_end_matches('.').to_owned();
            if !got.contains(&message) {
                got.push(message);
            }
        }
        (got, self.dropped())
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, ..ProptestConfig::default() })]

    /// For any history, including restarts, a spilled queue delivers and drops the same messages, in the same
    /// order, as one in memory.
    #[test]
    fn a_queue_on_the_disk_is_like_one_in_memory(
        mut steps in prop::collection::vec(step(), 1..60),
        has_limits: bool,
        queue_drops_oldest: bool,
        memory in prop_oneof![Just(0_usize), Just(16 * 100_000)],
    ) {
        // A full queue can evict expired messages only if they are in memory.
        for step in steps.iter_mut().filter(|_| has_limits) {
            if let Step::Publish { expiry, .. } = step {
                *expiry = None;
            }
        }
        let sessions = session::Settings {
            inflight_max: 3,
            queue_len_max: if has_limits { 12 } else { usize::MAX },
            queue_bytes_max: if has_limits { 8 * PADDING } else { usize::MAX },
            queue_drops_oldest,
            ..session::Settings::default()
        };
        let ends = [(usize::MAX, false), (memory, true)].map(|(memory, restarts)| {
            let mut side = Side::new(memory, restarts, sessions.clone());
            steps.iter().enumerate().for_each(|(number, step)| side.take(number, step));
            side.end()
        });
        prop_assert_eq!(&ends[0], &ends[1]);
    }
}

/// No tail can repeat messages that are on the disk, so the session stays and its next node fetches it again.
#[test]
fn leaving_session_with_a_queue_on_the_disk_takes_older_messages_in_order() {
    use flockmq_cluster::Sessions as _;

    use crate::tests::arriving::yield_session;
    use crate::tests::broken_moves::{MOVE, arrive, client, hold, install, node_with};

    let (dead, mut place) = (node_with(&[1]), Place::new(0, session::Settings::default()));
    install(&place.disk_node.node, yield_session(&dead, 1));
    arrive(&dead, &[2]);
    hold(&place.disk_node.node);
    arrive(&place.disk_node.node, &[3, 4]);
    place.disk_node.writer.write();
    let node = &place.disk_node.node;
    let (now, takeover) = (node.clock.now(), node.broker.takeover());
    let (snapshot, epoch) = yield_session(node, 1);
    assert!(snapshot.queue.len() < 3, "some messages are on the disk");
    install(node, yield_session(&dead, 2));
    takeover.end_arrival(now, &client(), true);
    // A new link repeats the request.
    yield_session(node, 1);
    takeover.withdraw_session(now, &client(), MOVE, epoch);
    assert_eq!(takeover.epoch_of(&client()), Some(epoch));
    let peer = place.disk_node.connect("c");
    // A message at QoS 2 waits for a read and then for a commit.
    let received: Vec<String> = (0..8).flat_map(|_| place.consume(&peer)).collect();
    assert_eq!(received, ["t:1", "t:2", "t:3", "t:4"]);
}

/// Has a client go offline with a small message and nine large ones in flight, and with two more in its queue. Returns the
/// payloads, without their padding.
fn leave_large_messages_in_flight(place: &mut Place, qos: Qos, reads: bool) -> Vec<String> {
    let to = place.disk_node.connect("receiver");
    to.send_subscribe("q/#", flockmq_mqtt::codec::SubscribeOptions::with_qos(qos), None);
    place.disk_node.writer.write();
    to.received();
    if !reads {
        to.stop_reading();
    }
    let from = place.disk_node.node.client("sender");
    let send = |place: &mut Place, number: u16, padding: usize| {
        publish(&from, number + 1, &format!("{number}{}", ".".repeat(padding)), qos, false);
        place.disk_node.writer.write();
        if reads {
            to.received();
        }
    };
    send(place, 0, 0);
    to.received();
    (1..10).for_each(|number| send(place, number, 2 << 20));
    to.received();
    to.lose_connection();
    (10..12).for_each(|number| send(place, number, 0));
    place.disk_node.node.advance(Duration::from_secs(1));
    place.disk_node.writer.write();
    expected(0..12)
}

fn place_for_large_messages() -> Place {
    let bytes_max = 64 << 20;
    let sessions = session::Settings {
        queue_bytes_max: bytes_max,
        outbox_bytes_max: bytes_max,
        ..session::Settings::default()
    };
    Place::new(1 << 20, sessions)
}

#[test]
fn large_messages_in_flight_spill_when_their_client_has_gone() {
    for (qos, reads) in [(Qos::AtLeastOnce, true), (Qos::AtLeastOnce, false), (Qos::ExactlyOnce, false)] {
        for restarts in [false, true] {
            let mut place = place_for_large_messages();
            let messages = leave_large_messages_in_flight(&mut place, qos, reads);
            if restarts {
                place.restart();
            }
            assert_eq!(place.queued()[0], 11, "{qos:?}: only the small message is still in flight");
            assert!(place.bytes_here() < 1 << 20);
            let to = place.disk_node.connect("receiver");
            assert_eq!(place.consume(&to), messages);
        }
    }
}

#[test]
fn large_qos_2_messages_that_the_client_may_have_keep_their_packet_identifiers() {
    let mut place = place_for_large_messages();
    let messages = leave_large_messages_in_flight(&mut place, Qos::ExactlyOnce, true);
    assert_eq!(place.queued()[0], 2);
    let to = place.disk_node.connect("receiver");
    assert_eq!(place.consume(&to), messages);
}

#[test]
fn large_messages_stay_on_the_disk_while_too_many_cannot_leave_the_memory() {
    let mut place = place_for_large_messages();
    let other = place.disk_node.connect("other");
    other.send_subscribe("other", flockmq_mqtt::codec::SubscribeOptions::with_qos(Qos::AtLeastOnce), None);
    let holder = place.disk_node.connect("holder");
    holder.send_subscribe("q/#", flockmq_mqtt::codec::SubscribeOptions::with_qos(Qos::ExactlyOnce), None);
    let from = place.disk_node.node.client("sender");
    for id in 1..=9 {
        publish(&from, id, &".".repeat(8 << 20), Qos::ExactlyOnce, false);
        place.disk_node.writer.write();
        holder.received();
    }
    holder.lose_connection();
    place.disk_node.node.advance(Duration::from_secs(1));

    for (id, payload) in
        (10..).zip(["first".to_owned(), format!("large{}", ".".repeat(1 << 20)), "last".to_owned()])
    {
        let publish = Publish::new("other", payload.as_bytes());
        from.send(&Packet::Publish(Publish {
            qos: Qos::AtLeastOnce,
            packet_id: PacketId::new(id),
            ..publish
        }));
    }
    assert_eq!(place.consume(&other), ["other:first"]);
    assert_eq!(place.bytes_here(), 0);

    let holder = place.disk_node.connect("holder");
    assert_eq!(place.consume(&holder).len(), 9);
    place.disk_node.node.advance(Duration::from_secs(1));
    assert_eq!(place.consume(&other), ["other:large", "other:last"]);
}
