//! Merging is a join: the order of what arrives, and how often, does not matter.

use std::time::{Duration, Instant};

use flockmq_mqtt::topic::TopicName;
use flockmq_runtime::net::clock;
use proptest::prelude::*;

use super::map::{Map, retained};
use crate::node_id::NodeId;
use crate::retained::replica::{DEAD_AGE_MAX, SETTLE};
use crate::retained::{BUCKETS, News, Replica, bucket_of};
use crate::stamp::Stamp;

const ME: NodeId = NodeId::new(9);

/// Topic, time, node, whether it is a deletion.
type Write = (u8, u64, u128, bool);

fn stamp(time: u64, node: u128) -> Stamp {
    Stamp { time, node: NodeId::new(node) }
}

fn merged(now: Instant, writes: &[Write]) -> Map {
    let mut map = Map::new(ME);
    for (topic, time, node, is_dead) in writes {
        let payload = if *is_dead { String::new() } else { format!("{time}/{node}") };
        map.take(now, &retained(&format!("t/{topic}"), payload.as_bytes()), stamp(*time, *node));
    }
    map
}

fn writes() -> impl Strategy<Value = Vec<Write>> {
    prop::collection::vec((0..6u8, 1..8u64, 1..4u128, any::<bool>()), 0..40)
}

proptest! {
    #[test]
    fn retained_merge_is_commutative_and_idempotent(
        writes in writes(),
        order in any::<Vec<prop::sample::Index>>(),
    ) {
        let now = clock::now();
        let once = merged(now, &writes);
        let mut shuffled: Vec<Write> = writes.clone();
        if !writes.is_empty() {
            shuffled.extend(order.iter().map(|at| writes[at.index(writes.len())]));
        }
        shuffled.reverse();
        let again = merged(now, &shuffled);
        prop_assert_eq!(once.payloads(), again.payloads());
        prop_assert_eq!(once.replica.hashes(), again.replica.hashes());
        for topic in 0..6 {
            let topic = format!("t/{topic}");
            prop_assert_eq!(once.replica.get(&topic), again.replica.get(&topic));
            // The highest of all, and a deletion when both have the same stamp.
            let highest = writes
                .iter()
                .filter(|write| format!("t/{}", write.0) == topic)
                .map(|(_, time, node, is_dead)| (stamp(*time, *node), *is_dead))
                .max();
            prop_assert_eq!(once.replica.get(&topic), highest);
        }
    }

    /// The digest depends only on the current messages, not on their history.
    #[test]
    fn retained_digest_depends_only_on_current_messages(writes in writes()) {
        let now = clock::now();
        let map = merged(now, &writes);
        let mut fresh = Replica::new(ME);
        for topic in 0..6 {
            let topic = format!("t/{topic}");
            if let Some((stamp, false)) = map.replica.get(&topic) {
                fresh.put(&TopicName::parse(&topic).unwrap(), stamp);
            }
        }
        prop_assert_eq!(fresh.hashes(), map.replica.hashes());
        prop_assert_eq!((fresh.len(), fresh.tombstones()), (map.payloads().len(), 0));
    }
}

/// A map whose only topic was deleted at time 7, and the bucket.
fn with_deletion(now: Instant) -> (Map, u8) {
    let mut map = Map::new(ME);
    map.take(now, &retained("t", b"value"), stamp(5, 1));
    map.take(now, &retained("t", b""), stamp(7, 2));
    (map, bucket_of("t"))
}

#[test]
fn tombstone_seen_by_all_is_collected_and_the_value_stays_deleted() {
    let start = clock::now();
    let (mut map, bucket) = with_deletion(start);
    let peers = [NodeId::new(1), NodeId::new(2)];
    let later = start + SETTLE;
    assert_eq!(map.replica.collect(later, bucket, &peers), 0, "nobody has seen it");
    let empty = [0; BUCKETS];
    map.replica.compare(peers[0], 20, &empty);
    assert_eq!(map.replica.collect(later, bucket, &peers), 0, "one has not");
    map.replica.compare(peers[1], 6, &empty);
    assert_eq!(map.replica.collect(later, bucket, &peers), 0, "one agreed before that");
    map.replica.compare(peers[1], 20, &empty);
    assert_eq!(map.replica.collect(start, bucket, &peers), 0, "it is too young");
    assert_eq!(map.replica.collect(later, bucket, &peers), 1);
    assert_eq!(map.replica.get("t"), None);

    // A late copy of the value is recognised as deleted, and the tombstone is recreated for its sender.
    assert_eq!(map.replica.judge("t", stamp(5, 1), false), News::Deleted);
    map.take(later, &retained("t", b"value"), stamp(5, 1));
    assert_eq!(map.replica.get("t"), Some((stamp(5, 1), true)));
    // Later writes are accepted, as are writes by an unknown node.
    assert_eq!(map.replica.judge("t", stamp(21, 1), false), News::Newer);
    assert_eq!(map.replica.judge("t", stamp(6, 3), false), News::Newer);
}

#[test]
fn collected_tombstone_counts_again_when_the_writer_returns_with_an_old_disk() {
    let start = clock::now();
    let (mut map, bucket) = with_deletion(start);
    let (writer, later) = (NodeId::new(1), start + SETTLE);
    assert_eq!(map.replica.collect(later, bucket, &[]), 1);
    map.replica.on_restarted(writer);
    map.replica.recall_deletions(later);
    assert_eq!(map.replica.judge("t", stamp(5, 1), false), News::Older);
    assert_eq!(map.replica.collect(later + SETTLE, bucket, &[writer]), 0, "the writer has not seen it");

    assert_eq!(map.replica.collect(later + SETTLE, bucket, &[]), 1);
    map.take(later, &retained("t", b"again"), stamp(9, 2));
    map.replica.recall_deletions(later);
    assert_eq!(map.replica.get("t"), Some((stamp(9, 2), false)), "a later message stays");
}

#[test]
fn archive_keeps_only_the_latest_tombstones() {
    let (now, mut replica) = (clock::now(), Replica::new(ME));
    let topics = (0..).map(|n| format!("{n:01000}")).filter(|topic| bucket_of(topic) == 0);
    let topics: Vec<String> = topics.take(20).collect();
    for topic in &topics {
        replica.bury(now, &TopicName::parse(topic).unwrap(), stamp(1, 1));
        replica.collect(now + SETTLE, 0, &[]);
    }
    replica.recall_deletions(now);
    assert!(replica.get(&topics[0]).is_none() && replica.get(&topics[19]).is_some());
}

#[test]
fn diverged_peer_keeps_a_tombstone_for_a_day() {
    let start = clock::now();
    let (mut map, bucket) = with_deletion(start);
    let peer = NodeId::new(1);
    let mut theirs = [0; BUCKETS];
    theirs[usize::from(bucket)] = 1;
    map.replica.compare(peer, 20, &theirs);
    let nearly = start + DEAD_AGE_MAX - Duration::from_secs(1);
    assert_eq!(map.replica.collect(nearly, bucket, &[peer]), 0);
    assert_eq!(map.replica.collect(start + DEAD_AGE_MAX, bucket, &[peer]), 1);
}

#[test]
fn tombstone_collection_waits_for_a_new_incarnation_to_agree() {
    let start = clock::now();
    let (mut map, bucket) = with_deletion(start);
    let peer = NodeId::new(1);
    map.replica.compare(peer, 20, &[0; BUCKETS]);
    map.replica.on_restarted(peer);
    assert_eq!(map.replica.collect(start + SETTLE, bucket, &[peer]), 0);
}

#[test]
fn number_of_tombstones_is_bounded() {
    let now = clock::now();
    let mut replica = Replica::with_dead_max(ME, 10);
    for n in 0..1_000 {
        replica.bury(
            now + Duration::from_secs(n),
            &TopicName::parse(&format!("t/{n}")).unwrap(),
            stamp(n, 1),
        );
    }
    assert_eq!(replica.tombstones(), 10);
    assert_eq!(replica.hashes(), [0; BUCKETS]);
}

/// A restarted node's empty digest does not imply that its earlier incarnation's writes were deleted.
#[test]
fn empty_new_incarnation_does_not_delete_earlier_retained_messages() {
    let mut here = Replica::new(ME);
    let peer = NodeId::new(1);
    let check = |here: &Replica, time, expected| {
        assert_eq!(here.judge("t", stamp(time, 1), false), expected, "at {time}");
    };
    here.compare(peer, 5, &[0; BUCKETS]);
    check(&here, 4, News::Deleted);
    here.on_restarted(peer);
    check(&here, 10, News::Newer);
    here.compare(peer, 20, &[0; BUCKETS]);
    here.compare(peer, 30, &[0; BUCKETS]);
    check(&here, 10, News::Newer);
    check(&here, 25, News::Deleted);
    check(&here, 31, News::Newer);
}
