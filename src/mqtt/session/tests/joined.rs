//! Merging the sessions that two nodes held for one client.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use proptest::prelude::*;

use super::*;
use crate::message::{DurabilityWait, MessageId};

const ORIGINS: usize = 3;

/// A message of the model: the origin, and its number there.
type Of = (usize, u64);

/// The sessions that receive a message.
#[derive(Clone, Copy, Debug)]
enum Reaches {
    Older,
    Newer,
    Both,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    /// A client publishes on a node; `gap` sequence numbers are skipped, as if used for other messages.
    Publish { origin: usize, gap: u64, qos: Qos, reaches: Reaches },
    /// The next message in transit from this node reaches the newer session.
    Arrive(usize),
    /// The oldest delivery of the older session, or of the newer one, is acknowledged; at QoS 2 halfway or to the end.
    Acknowledge { by_newer: bool, halfway: bool },
    /// The client of one session disconnects.
    Leave { newer: bool },
}

fn step() -> impl Strategy<Value = Step> {
    let qos = prop_oneof![Just(Qos::AtLeastOnce), Just(Qos::ExactlyOnce)];
    let reaches = prop_oneof![1 => Just(Reaches::Older), 1 => Just(Reaches::Newer), 3 => Just(Reaches::Both)];
    prop_oneof![
        6 => (0..ORIGINS, 0u64..3, qos, reaches)
            .prop_map(|(origin, gap, qos, reaches)| Step::Publish { origin, gap, qos, reaches }),
        6 => (0..ORIGINS).prop_map(Step::Arrive),
        4 => any::<(bool, bool)>()
            .prop_map(|(by_newer, halfway)| Step::Acknowledge { by_newer, halfway }),
        1 => any::<bool>().prop_map(|newer| Step::Leave { newer }),
    ]
}

/// A mock disk that applies a session's journal.
#[derive(Default)]
struct Disk(BTreeMap<u64, Queued>);

impl Disk {
    fn write(&mut self, changes: Vec<Change>) {
        for change in changes {
            let (place, must_be_there) = match &change {
                Change::Kept { place, copy, .. } => {
                    assert!(self.0.insert(*place, copy.clone()).is_none(), "{place} is taken");
                    continue;
                }
                Change::Moved { from, .. } | Change::Forgotten { place: from } => (*from, true),
                Change::Released { place, message, .. } | Change::Gone { place, message } => {
                    (*place, message.is_some())
                }
                _ => continue,
            };
            let copy = self.0.remove(&place);
            assert_eq!(copy.is_some(), must_be_there, "{change:?}");
            if let (Change::Moved { to, .. }, Some(copy)) = (change, copy) {
                self.0.insert(to, copy);
            }
        }
    }

    fn read(&self, places: Vec<u64>) -> Vec<ReadCopy> {
        places.into_iter().map(|place| (place, self.0.get(&place).cloned().ok_or(Absent::Gone))).collect()
    }
}

/// One of the two sessions, and its client.
struct Side {
    peer: Peer,
    /// If set, almost the whole queue is spilled.
    disk: Option<Disk>,
    /// Sent and not acknowledged: the message, its QoS and its Packet Identifier.
    unacknowledged: VecDeque<(Of, u8, u16)>,
    acknowledged: BTreeSet<Of>,
    /// Packet Identifiers whose PUBREL has come and has no PUBCOMP yet.
    released: Vec<u16>,
    /// In the order in which they were sent for the first time.
    sent: Vec<Of>,
}

impl Side {
    fn new(has_disk: bool) -> Self {
        let settings = Settings { inflight_max: 4, ..Settings::default() };
        let mut peer = Peer::connected(&connect(V5, false, persistent()), settings);
        if has_disk {
            peer.session.start_changes();
        }
        Self {
            peer,
            disk: has_disk.then(Disk::default),
            unacknowledged: VecDeque::new(),
            acknowledged: BTreeSet::new(),
            released: Vec::new(),
            sent: Vec::new(),
        }
    }

    fn deliver(&mut self, of: Of, qos: Qos) {
        self.append(of, qos);
        self.read();
    }

    /// Delivers a message, and leaves its packet in the outbox.
    fn append(&mut self, (origin, seq): Of, qos: Qos) {
        let topic = format!("{origin}/{seq}");
        let publication = Publication {
            topic: TopicRef::parse(&topic).unwrap(),
            payload: b"payload",
            qos,
            retain: false,
            properties: &[],
            expires_at: None,
            publisher: None,
            tag: crate::message::Tag::NONE,
        };
        let id = MessageId { node: origin as u128, incarnation: 1, seq };
        let mut copies = Copies::new(publication, self.peer.now, 1).named(Some(id));
        let delivery = Delivery {
            qos_max: Qos::ExactlyOnce,
            retain: false,
            subscription_ids: &[],
            share: None,
            receipt: None,
        };
        self.peer.session.deliver(self.peer.now, &mut copies, &delivery, &mut self.peer.out);
    }

    /// Applies the journal, spills the queue and serves the session's reads.
    fn use_disk(&mut self) {
        let (Some(disk), Peer { session, out, now, .. }) = (&mut self.disk, &mut self.peer) else { return };
        loop {
            disk.write(session.take_changes().0);
            session.spill(1_000);
            let places = session.next_spilled(400);
            if places.is_empty() {
                return;
            }
            session.on_read(disk.read(places), |_, _| true, out);
            session.on_drained(*now, out);
        }
    }

    fn read(&mut self) {
        self.use_disk();
        self.peer.sent().iter().for_each(|line| self.read_line(line));
    }

    fn acknowledge(&mut self, halfway: bool) -> bool {
        let Some((of, qos, packet_id)) = self.unacknowledged.pop_front() else { return false };
        self.acknowledged.insert(of);
        if qos == 1 {
            self.peer.send(puback(packet_id)).unwrap();
        } else {
            self.peer.send(pubrec(packet_id, ReasonCode::Success)).unwrap();
            self.read();
            if !halfway {
                self.released.retain(|released| *released != packet_id);
                self.peer.send(pubcomp(packet_id)).unwrap();
            }
        }
        self.read();
        true
    }

    fn leave(&mut self) {
        self.peer.session.on_closed(self.peer.now, Closing::Ended);
        self.unacknowledged.clear();
        self.released.clear();
        self.use_disk();
    }

    /// The client connects again and takes everything.
    fn take_everything(&mut self) {
        self.leave();
        let connect = connect(V5, false, persistent());
        let negotiated = Negotiated::new(&connect, &self.peer.settings, 1).unwrap();
        self.peer.session.on_connected(self.peer.now, &negotiated, true, &mut self.peer.out);
        self.read();
        loop {
            // Complete the QoS 2 exchanges whose PUBREL was retransmitted.
            for packet_id in std::mem::take(&mut self.released) {
                self.peer.send(pubcomp(packet_id)).unwrap();
            }
            self.read();
            if !self.acknowledge(false) && self.released.is_empty() {
                return;
            }
        }
    }

    fn read_line(&mut self, line: &str) {
        if let Some((_, released)) = line.split_once('#').filter(|_| line.starts_with("PUBREL")) {
            self.released.push(released.split(' ').next().unwrap().parse().unwrap());
        }
        let Some(rest) = line.strip_prefix("PUBLISH ") else { return };
        let mut words = rest.split(' ');
        let (origin, seq) = words.next().unwrap().split_once('/').unwrap();
        let of = (origin.parse().unwrap(), seq.parse().unwrap());
        let qos = words.next().unwrap()[1..].parse().unwrap();
        let packet_id = words.next().unwrap()[1..].parse().unwrap();
        if words.next() != Some("dup") {
            self.sent.push(of);
        }
        self.unacknowledged.push_back((of, qos, packet_id));
    }
}

/// Encodes and decodes a snapshot, as a transfer to another node does.
fn carried(mut snapshot: Snapshot, disk: Option<&Disk>, now: Instant) -> Snapshot {
    let mut arrived = Snapshot::default();
    loop {
        if let (Some((_, places)), Some(disk)) = (snapshot.take_missing(500), disk) {
            let read = disk.read(places).into_iter().map(|(_, copy)| copy.expect("it is on its way"));
            snapshot.supply(Snapshot::of_queue(read));
        }
        let Some(piece) = snapshot.give_piece(now, 100) else { return arrived };
        arrived.take_piece(now, &piece).unwrap();
    }
}

/// Runs the steps and checks the merge. The newer session starts after `before` steps; `reads_on` lets the
/// older session's client keep acknowledging; `disks` selects the sessions that spill.
fn check(steps: &[Step], before: usize, reads_on: bool, disks: [bool; 2]) {
    let [mut older, mut newer] = disks.map(Side::new);
    let mut next = [1_u64; ORIGINS];
    let mut on_their_way: [VecDeque<(Of, Qos)>; ORIGINS] = Default::default();
    let mut published: BTreeMap<Of, Qos> = BTreeMap::new();
    let (mut began_at, mut lost_if_unacknowledged) = (older.peer.now, BTreeSet::new());
    for (n, step) in steps.iter().enumerate() {
        let now = older.peer.now + Duration::from_millis(1);
        (older.peer.now, newer.peer.now) = (now, now);
        if n == before {
            began_at = now;
            lost_if_unacknowledged = older.sent.iter().copied().collect();
        }
        let has_begun = before <= n;
        match *step {
            Step::Publish { origin, gap, qos, reaches } => {
                let of = (origin, next[origin] + gap);
                next[origin] = of.1 + 1;
                let reaches = if has_begun { reaches } else { Reaches::Older };
                published.insert(of, qos);
                if matches!(reaches, Reaches::Older | Reaches::Both) {
                    older.deliver(of, qos);
                }
                if matches!(reaches, Reaches::Newer | Reaches::Both) {
                    on_their_way[origin].push_back((of, qos));
                }
            }
            Step::Arrive(origin) => {
                if let Some((of, qos)) = on_their_way[origin].pop_front() {
                    newer.deliver(of, qos);
                }
            }
            Step::Acknowledge { by_newer: true, halfway } if has_begun => _ = newer.acknowledge(halfway),
            Step::Acknowledge { by_newer: false, halfway } if reads_on || !has_begun => {
                older.acknowledge(halfway);
            }
            Step::Leave { newer: true } if has_begun => newer.leave(),
            Step::Leave { newer: false } => older.leave(),
            Step::Acknowledge { .. } | Step::Leave { .. } => {}
        }
    }
    // Messages sent to both sessions have reached the newer one or are still in transit.
    let earlier: BTreeSet<Of> = newer.sent.drain(..).collect();
    let snapshot = older.peer.session.snapshot_to_join(Some(began_at));
    let snapshot = carried(snapshot, older.disk.as_ref(), newer.peer.now);
    let joined = newer.peer.session.join(snapshot, 0, Place::Before, &mut newer.peer.out);
    newer.peer.session.on_drained(newer.peer.now, &mut newer.peer.out);
    newer.read();
    newer.take_everything();
    let at_once = newer.sent.len();
    for ((origin, seq), qos) in on_their_way.into_iter().flatten() {
        let id = MessageId { node: origin as u128, incarnation: 1, seq };
        if !joined.expected.contains(&id) {
            newer.deliver((origin, seq), qos);
        }
    }
    newer.take_everything();
    assert!(newer.disk.is_none_or(|disk| disk.0.is_empty()), "something is left on the disk");

    let mut left_out = 0;
    for (of, qos) in &published {
        let after = newer.sent.iter().filter(|sent| *sent == of).count();
        let had = older.acknowledged.contains(of) || earlier.contains(of);
        if had {
            assert_eq!(after, 0, "{of:?} was had before");
        } else if after == 0 {
            left_out += 1;
            assert_eq!(*qos, Qos::ExactlyOnce, "{of:?} is lost");
            assert!(lost_if_unacknowledged.contains(of), "{of:?} is lost");
        } else {
            assert_eq!(after, 1, "{of:?} came more than once");
        }
    }
    assert!(left_out <= joined.left_out, "{left_out} are lost, and {joined:?} are counted");
    for origin in 0..ORIGINS {
        let of_origin: Vec<&Of> = newer.sent[..at_once].iter().filter(|of| of.0 == origin).collect();
        assert!(of_origin.is_sorted(), "{of_origin:?}");
    }
}

proptest! {
    /// For any deliveries and acknowledgements, the merged session sends each message once, in order per
    /// origin. QoS 2 messages that were in flight when the client moved may have arrived, so they are dropped
    /// and counted.
    #[test]
    fn session_merge_delivers_each_message_once(
        steps in prop::collection::vec(step(), 0..80),
        before in 0usize..40,
        reads_on: bool,
        disks: [bool; 2],
    ) {
        check(&steps, before, reads_on, disks);
    }
}

proptest! {
    /// A session has moved, and its tail comes. Some messages of one publisher reached both nodes, some only one of them.
    #[test]
    fn takeover_tail_and_direct_messages_are_merged_in_order(direct: u16, tail: u16) {
        let [mut here, mut there] = [Side::new(false), Side::new(false)];
        for (side, numbers) in [(&mut here, direct), (&mut there, tail)] {
            side.leave();
            for seq in (0..u16::BITS).filter(|seq| numbers & (1 << seq) != 0) {
                side.deliver((0, u64::from(seq)), Qos::ExactlyOnce);
            }
        }
        let snapshot = carried(there.peer.session.snapshot(), None, here.peer.now);
        here.peer.session.join(snapshot, direct.count_ones() as usize, Place::Behind, &mut here.peer.out);
        here.take_everything();
        let sent: Vec<u64> = here.sent.iter().map(|of| of.1).collect();
        let all: Vec<u64> =
            (0..u16::BITS).filter(|seq| (direct | tail) & (1 << seq) != 0).map(u64::from).collect();
        prop_assert_eq!(sent, all);
    }
}

/// The publisher has gone from the new node to the old one, which still collects its own clients' messages.
#[test]
fn tail_does_not_overtake_a_direct_message_of_another_origin() {
    let [mut here, mut there] = [Side::new(false), Side::new(false)];
    for (side, messages) in [(&mut here, [(0, 2), (1, 3)]), (&mut there, [(0, 1), (1, 3)])] {
        side.leave();
        for message in messages {
            side.deliver(message, Qos::ExactlyOnce);
        }
    }
    let snapshot = carried(there.peer.session.snapshot(), None, here.peer.now);
    here.peer.session.join(snapshot, 2, Place::Behind, &mut here.peer.out);
    here.take_everything();
    assert_eq!(Vec::from_iter(here.sent.iter().map(|of| of.1)), [1, 2, 3]);
}

#[test]
fn merge_sends_the_qos_2_messages_that_the_older_session_has_never_written() {
    let (mut older, mut newer) = (Side::new(false), Side::new(false));
    older.deliver((0, 1), Qos::ExactlyOnce);
    older.append((0, 2), Qos::ExactlyOnce);
    older.peer.out.hold(1, DurabilityWait::default());
    older.append((0, 3), Qos::AtLeastOnce);
    older.append((0, 4), Qos::ExactlyOnce);
    let Peer { session, out, now, .. } = &mut older.peer;
    // The retransmissions on a second connection are not written either.
    for _ in 0..2 {
        session.on_closed(*now, Closing::Ended);
        session.discard_output(out);
        let negotiated = Negotiated::new(&connect(V5, false, persistent()), &newer.peer.settings, 1).unwrap();
        session.on_connected(*now, &negotiated, true, out);
    }
    session.discard_output(out);
    let snapshot = session.snapshot_to_join(None);
    let joined = newer.peer.session.join(snapshot, 0, Place::Before, &mut newer.peer.out);
    newer.take_everything();
    assert_eq!((joined.left_out, newer.sent), (1, vec![(0, 2), (0, 3), (0, 4)]));
}

/// The session moved, its client acknowledged a message, and both nodes restart with the session on their disks.
#[test]
fn stored_session_knows_messages_that_were_acknowledged_after_its_head_was_written() {
    let [mut old, mut new] = [Side::new(false), Side::new(false)];
    old.leave();
    new.peer.session.widen_dedup_window();
    for side in [&mut old, &mut new] {
        (1..=2).for_each(|seq| side.deliver((0, seq), Qos::ExactlyOnce));
    }
    let mut stored = new.peer.session.snapshot_of_self();
    // Only the second message is left on the new node's disk.
    stored.queue.extend(old.peer.session.snapshot().queue.pop_back());
    let client = new.peer.session.client_id().clone();
    let mut recovered = Session::from_snapshot(client, stored, &new.peer.settings);
    let acknowledged: Vec<u64> = recovered.snapshot().acknowledged().map(|id| id.seq).collect();
    assert_eq!(acknowledged, [1]);
    recovered.join(old.peer.session.snapshot(), 0, Place::Before, &mut new.peer.out);
    assert_eq!(recovered.snapshot().message_ids().map(|id| id.seq).collect::<Vec<_>>(), [2]);
}
