//! Tests of the on-disk store. Session persistence is tested with the broker.

mod compacted;
mod damaged;
pub(crate) mod torn;

use std::collections::VecDeque;
use std::sync::Arc;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::{Publication, Qos, Tag};
use flockmq_mqtt::session::{Change, Snapshot};
use flockmq_mqtt::topic::{SubscriptionFilter, TopicFilter, TopicName, TopicRef};
use flockmq_runtime::net::clock;

use super::batch::Batch;
use super::disk::Disk;
use super::engine::{Engine, Memory};
use super::scribe::{Scribe, cancel_delivered, read_copy};
use super::{Ban, Moment, Stamp, Write, recovery};

fn batch(keys: &[(&str, Option<&str>)]) -> Batch {
    let mut batch = Batch::default();
    for (key, value) in keys {
        match value {
            Some(value) => batch.put(key.as_bytes().to_vec(), value.as_bytes().to_vec()),
            None => batch.remove(key.as_bytes().to_vec()),
        }
    }
    batch
}

fn all(disk: &mut Disk) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    disk.scan(b"k", &mut |key, value| found.push((text(key), text(value)))).unwrap();
    found
}

#[test]
fn key_created_and_removed_in_one_batch_is_not_written() {
    let mut batch = Batch::default();
    batch.put_new(b"new".to_vec(), b"1".to_vec());
    batch.put(b"old".to_vec(), b"1".to_vec());
    batch.remove(b"new".to_vec());
    batch.remove(b"old".to_vec());
    assert_eq!(batch.iter().collect::<Vec<_>>(), [(b"old".as_slice(), None)]);
    batch.clear();
    batch.put_new(b"new".to_vec(), b"1".to_vec());
    batch.on_doubt(); // It may have been written.
    batch.remove(b"new".to_vec());
    assert_eq!(batch.iter().collect::<Vec<_>>(), [(b"new".as_slice(), None)]);
}

/// Two sessions have one message at the same position, and only the first delivers it.
#[test]
fn copy_that_is_delivered_before_its_commit_leaves_nothing_and_takes_no_other_with_it() {
    let moment = Moment { now: clock::now(), unix_ms: clock::unix_ms() };
    for (len, keys) in [(10, 1), (10_000, 2)] {
        let message = Publication {
            topic: TopicRef::parse("t").unwrap(),
            payload: &vec![7; len],
            qos: Qos::AtLeastOnce,
            retain: false,
            properties: &[],
            expires_at: None,
            publisher: None,
            tag: Tag::NONE,
        }
        .to_message();
        let copy = Snapshot::of_messages([Arc::clone(&message)]).queue[0].clone();
        let kept = Change::Kept { place: 1, copy, id: None };
        let gone = Change::Gone { place: 1, message: Some(Arc::clone(&message)) };
        let write = |session, change: &Change| Write::Changes { session, changes: vec![change.clone()] };
        let mut writes = VecDeque::from([write(1, &kept), write(2, &kept), write(1, &gone)]);
        let (mut disk, mut scribe, mut batch) = (Memory::default(), Scribe::default(), Batch::default());
        cancel_delivered(&mut writes);
        scribe.look_ahead(&writes);
        writes.iter().for_each(|write| scribe.add(&mut disk, moment, write, &mut batch).unwrap());
        assert_eq!(batch.len(), keys);
        let left = read_copy(&mut scribe, &mut disk, &batch, moment, 2, 1).unwrap().unwrap();
        assert!(left.message.has_contents_of(&message));
        scribe.add(&mut disk, moment, &write(2, &gone), &mut batch).unwrap();
        assert!(batch.is_empty());
    }
}

#[test]
fn batch_sorts_keys_of_any_length_by_their_bytes() {
    let key = |len: usize, fill: u8, last: u8| [vec![fill; len], vec![last]].concat();
    let ends = [(0, 0), (0, 1), (7, 0), (7, 255), (255, 7)];
    let mut keys: Vec<Vec<u8>> =
        (1..30).flat_map(|len| ends.map(|(fill, last)| key(len, fill, last))).collect();
    let mut batch = Batch::default();
    keys.iter().for_each(|key| batch.put(key.clone(), key.clone()));
    keys.sort();
    assert!(batch.iter().map(|(key, _)| key.to_vec()).eq(keys.clone()));
    assert!(keys.iter().all(|key| batch.get(key) == Some(Some(key.as_slice()))));
    assert_eq!(batch.set_below(&[7; 25]).len(), 10);
}

#[test]
fn commits_survive_reopening_the_store() {
    let directory = tempfile::tempdir().unwrap();
    for life in 0..3 {
        let mut disk = Disk::open(directory.path()).unwrap();
        let value = life.to_string();
        disk.commit(&batch(&[("k1", Some(&value)), ("k2", Some("x"))]), true).unwrap();
        disk.commit(&batch(&[("k2", None)]), life == 1).unwrap();
        assert_eq!(all(&mut disk), [("k1".to_owned(), value)]);
    }
    let mut disk = Disk::open(directory.path()).unwrap();
    assert_eq!(all(&mut disk), [("k1".to_owned(), "2".to_owned())]);
}

#[test]
fn get_all_matches_single_lookups() {
    let directory = tempfile::tempdir().unwrap();
    let mut disk = Disk::open(directory.path()).unwrap();
    let key = |number: u64| [b"k".as_slice(), &number.to_be_bytes()].concat();
    let mut batch = Batch::default();
    (0..100).filter(|number| number % 3 != 0).for_each(|number| batch.put(key(number), vec![number as u8]));
    disk.commit(&batch, true).unwrap();
    for numbers in [(0..0).step_by(1), (2..98).step_by(1), (1..100).step_by(7), (95..200).step_by(2)] {
        let keys: Vec<Vec<u8>> = numbers.map(key).collect();
        let each: Vec<Option<Vec<u8>>> = keys.iter().map(|key| disk.get(key).unwrap()).collect();
        assert_eq!(disk.get_all(&keys).unwrap(), each);
    }
}

/// Recovery yields the latest state of each Topic Filter, and none from a peer's earlier incarnation.
#[test]
fn persistent_subscriptions_of_peers_are_recovered() {
    let moment = Moment { now: clock::now(), unix_ms: clock::unix_ms() };
    let (mut disk, mut scribe) = (Memory::default(), Scribe::default());
    let mut write = |writes: &[Write]| {
        let mut batch = Batch::default();
        writes.iter().for_each(|write| scribe.add(&mut disk, moment, write, &mut batch).unwrap());
        disk.commit(&batch, true).unwrap();
        let wanted = recovery::load(&mut disk, moment, &mut Scribe::default()).unwrap().wanted;
        wanted.into_iter().map(|(peer, filter)| format!("{peer} {filter}")).collect::<Vec<_>>()
    };
    let at = |incarnation, number| LogPosition { incarnation, seq: number };
    let changes = |peer, place, changes: &[(&str, bool)]| {
        let filter = |text: &str| SubscriptionFilter::parse(text).unwrap();
        let changes = changes.iter().map(|(text, is_wanted)| (filter(text), *is_wanted)).collect();
        Write::Wanted { peer, place, changes }
    };
    let both = [
        changes(1, at(5, 2), &[("a/#", true), ("$share/g/b", true)]),
        changes(2, at(9, 1), &[("a/#", true)]),
    ];
    assert_eq!(write(&both), ["1 $share/g/b", "1 a/#", "2 a/#"]);
    assert_eq!(
        write(&[changes(1, at(5, 4), &[("c", true), ("$share/g/b", false)])]),
        ["1 a/#", "1 c", "2 a/#"]
    );
    // A new incarnation, with one of its subscriptions in the same commit as the cleanup.
    let anew = [changes(1, at(6, 1), &[("d", true)]), Write::Unwanted { peer: 1, before: at(6, 0) }];
    assert_eq!(write(&anew), ["1 d", "2 a/#"]);
    assert_eq!(write(&[Write::Unwanted { peer: 2, before: at(u64::MAX, 0) }]), ["1 d"]);
}

/// MQTT strings can be as long as the longest key, and keys add a prefix.
#[test]
fn longest_mqtt_strings_fit_in_keys() {
    let directory = tempfile::tempdir().unwrap();
    let moment = Moment { now: clock::now(), unix_ms: clock::unix_ms() };
    let (mut disk, mut scribe, mut batch) =
        (Disk::open(directory.path()).unwrap(), Scribe::default(), Batch::default());
    let long = "x".repeat(65_535);
    let topic: TopicName = TopicRef::parse(&long).unwrap().into();
    let publication = Publication {
        topic: topic.as_ref(),
        payload: b"kept",
        qos: Qos::AtLeastOnce,
        retain: true,
        properties: &[],
        expires_at: None,
        publisher: None,
        tag: Tag::NONE,
    };
    let filter = TopicFilter::parse(&long).unwrap();
    let place = LogPosition { incarnation: 1, seq: 1 };
    let ban = Ban {
        who: format!("client:{long}"),
        stamp: Stamp { time: 1, node: 1 },
        until: None,
        reason: String::new(),
        is_lifted: false,
    };
    for write in [
        Write::Retained { topic: topic.clone(), stamp: None, message: Some(publication.to_message()) },
        Write::Wanted { peer: 1, place, changes: vec![(filter.into(), true)] },
        Write::Banned(ban),
    ] {
        scribe.add(&mut disk, moment, &write, &mut batch).unwrap();
    }
    disk.commit(&batch, true).unwrap();
    let recovered = recovery::load(&mut disk, moment, &mut Scribe::default()).unwrap();
    assert!(recovered.retained.iter().any(|(found, ..)| *found == topic));
}

#[test]
fn a_retained_message_under_a_damaged_topic_is_reported() {
    let moment = Moment { now: clock::now(), unix_ms: clock::unix_ms() };
    let (mut disk, mut scribe, mut batch) = (Memory::default(), Scribe::default(), Batch::default());
    let topic: TopicName = TopicRef::parse("a").unwrap().into();
    let stamp = Some(Stamp { time: 1, node: 1 });
    scribe.add(&mut disk, moment, &Write::Retained { topic, stamp, message: None }, &mut batch).unwrap();
    let deleted = batch.get(b"ra").flatten().unwrap().to_vec();
    batch.put(b"r\xff".to_vec(), deleted);
    disk.commit(&batch, true).unwrap();
    assert!(recovery::load(&mut disk, moment, &mut Scribe::default()).is_err());
}

/// fjall silently truncates its journal at a flipped bit.
#[test]
fn missing_acknowledged_commit_is_reported() {
    let directory = tempfile::tempdir().unwrap();
    let mut disk = Disk::open(directory.path()).unwrap();
    for number in 0..20 {
        disk.commit(&batch(&[("k", Some(&number.to_string()))]), true).unwrap();
    }
    drop(disk);
    let mark = directory.path().join("last-commit");
    std::fs::write(&mark, 21_u64.to_be_bytes()).unwrap();
    let error = Disk::open(directory.path()).err().expect("one commit is missing").to_string();
    assert!(
        error.contains("commit 20") && error.contains("commit 21") && error.contains("last-commit"),
        "{error}"
    );
    std::fs::remove_file(&mark).unwrap();
    let mut disk = Disk::open(directory.path()).unwrap();
    assert_eq!(all(&mut disk), [("k".to_owned(), "19".to_owned())]);
}
