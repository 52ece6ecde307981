//! Replication of retained messages, tested on the retained store alone.

use std::sync::Arc;
use std::time::Instant;

use flockmq_cluster::retained::{Fetch, Room};
use flockmq_cluster::{Arrival, NodeId, RetainedStore as _, Stamp};
use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::message::{Publication, Tag};
use flockmq_mqtt::topic::{TopicFilter, TopicName, TopicRef};
use flockmq_runtime::metrics::Metrics;
use flockmq_runtime::net::clock;
use parking_lot::Mutex;

use super::secs;
use crate::RetainedSettings;
use crate::context::Context;
use crate::retained::{Backdate, LateWill, Outcome, Retained};

const HERE: NodeId = NodeId::new(1);
const THERE: NodeId = NodeId::new(2);

struct Bench {
    retained: Retained,
    now: Instant,
    time: u64,
    /// Whether the peer is in fetch mode and stores only its own messages.
    keeps_own: bool,
}

impl Bench {
    fn new(settings: RetainedSettings) -> Self {
        let context = Context::new(Arc::new(Metrics::new()), None, None);
        Self {
            retained: Retained::new(&context, settings, Some(HERE)),
            now: clock::now(),
            time: 0,
            keeps_own: false,
        }
    }

    fn publication<'a>(&self, topic: &'a str, payload: &'a str, expiry: Option<u64>) -> Publication<'a> {
        Publication {
            topic: TopicRef::parse(topic).unwrap(),
            payload: payload.as_bytes(),
            qos: Qos::AtLeastOnce,
            retain: true,
            properties: &[],
            expires_at: expiry.map(|seconds| self.now + secs(seconds)),
            publisher: None,
            tag: Tag::NONE,
        }
    }

    /// Retains a message as a local client would.
    fn set(&mut self, topic: &str, payload: &str) -> Stamp {
        self.time += 1;
        let stamp = Stamp { time: self.time, node: HERE };
        let publication = self.publication(topic, payload, None);
        self.retained.set(self.now, &publication, || Some(stamp)).unwrap();
        stamp
    }

    /// Applies a peer's message with this timestamp.
    fn take(&mut self, time: u64, arrival: Arrival, topic: &str, payload: &str) -> Outcome {
        self.time = self.time.max(time);
        let publication = self.publication(topic, payload, None);
        self.retained.apply(self.now, &publication, Stamp { time, node: THERE }, arrival, self.keeps_own)
    }

    /// Returns the payload and version of the retained message on `t`.
    fn kept(&self) -> Option<(String, u64)> {
        let store = self.retained.read();
        let entry = store.messages.get("t")?;
        Some((String::from_utf8(entry.message.in_memory()?.payload().to_vec()).unwrap(), entry.version))
    }

    fn mark(&self) -> Option<(u64, bool)> {
        let mut mark = None;
        self.retained
            .look_at(&mut |replica, _| mark = replica.get("t").map(|(stamp, is_dead)| (stamp.time, is_dead)));
        mark
    }
}

fn kept(payload: &str, version: u64) -> Option<(String, u64)> {
    Some((payload.to_owned(), version))
}

/// A replay skips exactly the messages that its subscription received live.
#[test]
fn retained_version_marks_live_messages_but_not_repairs() {
    let mut bench = Bench::new(RetainedSettings::default());
    bench.set("t", "own");
    assert_eq!(bench.kept(), kept("own", 1));
    assert_eq!(bench.take(5, Arrival::Live, "t", "live"), Outcome::Changed);
    assert_eq!(bench.kept(), kept("live", 2));
    assert_eq!(bench.take(6, Arrival::Repair, "t", "repaired"), Outcome::Changed);
    assert_eq!(bench.kept(), kept("repaired", 0));
    // The repaired message now also arrives live.
    assert_eq!(bench.take(6, Arrival::Live, "t", "repaired"), Outcome::Known);
    assert_eq!(bench.kept(), kept("repaired", 3));
    for arrival in [Arrival::Live, Arrival::Repair] {
        assert_eq!(bench.take(5, arrival, "t", "old"), Outcome::Overtaken(Stamp { time: 6, node: THERE }));
    }
    assert_eq!(bench.kept(), kept("repaired", 3));
    assert_eq!(bench.take(7, Arrival::Live, "t", ""), Outcome::Changed);
    assert_eq!((bench.kept(), bench.mark()), (None, Some((7, true))));
    assert_eq!(
        bench.take(6, Arrival::Repair, "t", "repaired"),
        Outcome::Overtaken(Stamp { time: 7, node: THERE })
    );
    assert_eq!(bench.kept(), None);
}

#[test]
fn retained_limits_apply_to_replicas_and_superseded_messages_are_dropped() {
    let mut bench =
        Bench::new(RetainedSettings { messages_max: 1, payload_max: 5, ..RetainedSettings::default() });
    bench.set("t", "own");
    assert_eq!(bench.take(5, Arrival::Live, "u", "x"), Outcome::Refused);
    assert_eq!(bench.take(6, Arrival::Live, "t", "x"), Outcome::Changed);
    assert_eq!(bench.take(7, Arrival::Repair, "t", "too long"), Outcome::Refused);
    assert_eq!((bench.kept(), bench.mark()), (None, None), "the one before is out of date");
    // And there is room again.
    assert_eq!(bench.take(5, Arrival::Repair, "u", "x"), Outcome::Changed);
    assert_eq!(bench.retained.read().messages.len(), 1);
}

/// Peers may have deleted the old messages and already purged their tombstones.
#[test]
fn stale_retained_messages_are_dropped_without_tombstones() {
    let mut bench = Bench::new(RetainedSettings::default());
    let at = |unix_ms: u64| unix_ms << 16;
    bench.time = at(1_000);
    bench.set("t", "old");
    bench.take(at(1_500), Arrival::Repair, "u", "");
    bench.take(at(2_000), Arrival::Repair, "v", "new");
    assert_eq!(bench.retained.let_go_before(2_000), 2);
    assert_eq!((bench.kept(), bench.mark(), bench.retained.read().messages.len()), (None, None, 1));
    assert_eq!(bench.take(at(1_200), Arrival::Repair, "u", "x"), Outcome::Changed, "the flock's word counts");
}

#[test]
fn many_stale_retained_messages_vanish_at_once_and_are_deleted_in_slices() {
    let mut bench = Bench::new(RetainedSettings::default());
    bench.retained.retain(bench.now, &bench.publication("$SYS/own", "stays", None));
    let topics: Vec<String> = (0..3_000).map(|n| format!("$things/{n}")).collect();
    topics.iter().for_each(|topic| _ = bench.set(topic, "old"));
    assert_eq!(bench.retained.let_go_before(2_000), 3_000);
    assert_eq!((bench.retained.read().messages.len(), bench.retained.bytes()), (1, 0));
    topics.iter().for_each(|topic| _ = bench.set(topic, "new"));
    assert_eq!([bench.retained.delete_outdated(), bench.retained.delete_outdated()], [true, false]);
    assert_eq!(bench.retained.read().messages.len(), 3_001);
}

#[test]
fn retained_expiry_leaves_a_tombstone_that_replicas_do_not_undo() {
    let mut bench = Bench::new(RetainedSettings::default());
    let stamp = Stamp { time: 5, node: THERE };
    let publication = bench.publication("t", "short", Some(2));
    assert_eq!(bench.retained.apply(bench.now, &publication, stamp, Arrival::Live, false), Outcome::Changed);
    assert_eq!(bench.retained.expire(bench.now + secs(1), false), 0);
    assert_eq!(bench.retained.expire(bench.now + secs(2), false), 1);
    assert_eq!((bench.kept(), bench.mark()), (None, Some((5, true))));
    // A peer on which the message expires slightly later sends it back.
    assert_eq!(
        bench.take(5, Arrival::Repair, "t", "short"),
        Outcome::Overtaken(Stamp { time: 5, node: THERE })
    );
    assert_eq!(bench.kept(), None);
    assert_eq!(bench.take(6, Arrival::Repair, "t", "new"), Outcome::Changed);
    assert_eq!(bench.kept(), kept("new", 0));
}

/// The Will's client connected to this node at time 5. Each case gives the publisher, node and time of the
/// topic's current message.
#[test]
fn recovered_will_never_replaces_its_clients_newer_retained_message() {
    let check = |known: Option<(&str, NodeId, u64)>, expected: LateWill| {
        let bench = Bench::new(RetainedSettings::default());
        if let Some((publisher, node, time)) = known {
            let online = Publication { publisher: Some(publisher), ..bench.publication("t", "online", None) };
            bench.retained.apply(bench.now, &online, Stamp { time, node }, Arrival::Repair, false);
        }
        let offline = Publication { publisher: Some("device"), ..bench.publication("t", "offline", None) };
        let date = Backdate { stamp: Stamp { time: 5, node: HERE }, is_epoch: true, stored_epoch: None };
        assert_eq!(bench.retained.set_late(bench.now, &offline, HERE, date), expected, "{known:?}");
        bench
    };
    let set = |time| LateWill::Set(Stamp { time, node: HERE });
    // The peers would take an old stamp of this node for a deleted message.
    check(None, LateWill::Set(Stamp { time: 6, node: NodeId::new(!HERE.as_u128()) }));
    check(Some(("device", THERE, 4)), set(6));
    check(Some(("other", THERE, 7)), set(8));
    check(Some(("device", THERE, 7)), LateWill::Void);
    let mut bench = check(Some(("device", HERE, 7)), set(8));
    assert_eq!(bench.kept().map(|(payload, _)| payload).as_deref(), Some("offline"));
    // A message that the client has since retained on another node arrives later and still wins.
    assert_eq!(bench.take(9, Arrival::Repair, "t", "online"), Outcome::Changed);
}

fn name(topic: &str) -> TopicName {
    TopicRef::parse(topic).unwrap().into()
}

/// In fetch mode, a newer message on a peer removes the local one, and tombstones are stored on every node.
#[test]
fn retained_fetch_mode_drops_the_local_message_for_a_peers_newer_one() {
    let mut bench = Bench::new(RetainedSettings::default());
    bench.keeps_own = true;
    assert_eq!(bench.take(5, Arrival::Live, "t", "theirs"), Outcome::Changed);
    assert_eq!((bench.kept(), bench.mark()), (None, None));
    let own = bench.set("t", "own");
    assert_eq!(bench.take(5, Arrival::Live, "t", "old"), Outcome::Overtaken(own));
    assert_eq!(bench.kept().map(|(payload, _)| payload).as_deref(), Some("own"));
    assert_eq!(bench.take(9, Arrival::Live, "t", "newer"), Outcome::Changed);
    assert_eq!((bench.kept(), bench.mark()), (None, None));

    let own = bench.set("t", "own again");
    for (time, is_kept) in [(own.time - 1, true), (own.time, true), (own.time + 1, false)] {
        bench.retained.on_moved(TopicRef::parse("t").unwrap(), Stamp { time, node: HERE });
        assert_eq!(bench.kept().is_some(), is_kept, "moved at {time}");
    }
    bench.set("t", "and again");
    assert_eq!(bench.take(20, Arrival::Fetched(7), "t", ""), Outcome::Changed);
    assert_eq!((bench.kept(), bench.mark()), (None, Some((20, true))));
    bench.retained.on_moved(TopicRef::parse("t").unwrap(), Stamp { time: 30, node: THERE });
    assert_eq!(bench.mark(), Some((20, true)), "a deletion stays");
}

#[test]
fn retained_fetch_tracks_live_messages_and_deletions() {
    let mut bench = Bench::new(RetainedSettings::default());
    bench.keeps_own = true;
    let fetch = Arc::new(Mutex::new(Fetch::new(Room { topics: 10, bytes: 10_000 })));
    bench.retained.follow(&TopicFilter::parse("t/+").unwrap(), &fetch);
    let check = |topic: &str, covered: &[(u64, bool)]| {
        for (time, expected) in covered {
            let stamp = Stamp { time: *time, node: THERE };
            assert_eq!(fetch.lock().covers(&name(topic), stamp), *expected, "{topic} at {time}");
        }
    };
    bench.take(5, Arrival::Live, "t/live", "x");
    bench.take(6, Arrival::Fetched(1), "t/deleted", "");
    bench.take(7, Arrival::Repair, "t/repaired", "x");
    bench.take(7, Arrival::Live, "other", "x");
    check("t/live", &[(4, true), (5, true), (6, false)]);
    check("t/deleted", &[(6, true), (7, false)]);
    check("t/repaired", &[(7, false)]);
    check("other", &[(7, false)]);
}

#[test]
fn retained_search_for_a_peer_finds_every_message_in_batches() {
    let mut bench = Bench::new(RetainedSettings::default());
    for n in 0..500 {
        bench.set(&format!("many/{n}"), "x");
        bench.set(&format!("else/{n}"), "x");
    }
    let filter = TopicFilter::parse("many/#").unwrap();
    let (mut found, mut from, mut pieces) = (Vec::new(), None, 0);
    loop {
        pieces += 1;
        let mut piece = Vec::new();
        from = bench.retained.search(&filter, from.as_ref(), &mut piece);
        assert!(piece.len() <= 128, "{}", piece.len());
        found.extend(piece.into_iter().map(|(topic, ..)| topic));
        if from.is_none() {
            break;
        }
    }
    found.sort_unstable();
    found.dedup();
    assert_eq!(found.len(), 500);
    assert!(4 <= pieces, "{pieces}");
}

#[test]
fn copy_in_fetch_mode_is_adopted_unless_it_was_superseded() {
    let table: [(fn(&mut Bench), _); 5] = [
        (|_| {}, kept("copy", 0)),
        (|it| _ = it.take(4, Arrival::Live, "t", "older"), kept("copy", 0)),
        (|it| _ = it.take(6, Arrival::Live, "t", ""), None),
        (|it| it.retained.on_moved(TopicRef::parse("t").unwrap(), Stamp { time: 6, node: THERE }), None),
        (|it| it.retained.drop_copies(THERE), None),
    ];
    for (row, (act, expected)) in table.into_iter().enumerate() {
        let mut bench = Bench { keeps_own: true, ..Bench::new(RetainedSettings::default()) };
        let stamp = Stamp { time: 5, node: THERE };
        bench.retained.keep_copy(bench.now, THERE, &bench.publication("t", "copy", None), stamp);
        assert_eq!(bench.kept(), None, "no client sees a copy");
        act(&mut bench);
        bench.retained.adopt_copies(bench.now, THERE);
        assert_eq!(bench.kept(), expected, "row {row}");
    }
}
