//! Deliberately corrupts real store files, and checks the report and the data that can be salvaged.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use flockmq_mqtt::message::{Message, Publication, Qos, Tag};
use flockmq_mqtt::session::{Change, ClientId, Queued};
use flockmq_mqtt::topic::{TopicName, TopicRef};
use flockmq_runtime::net::clock;

use super::super::batch::Batch;
use super::super::disk::{Disk, Opened};
use super::super::engine::Engine;
use super::super::identity::CLOCK_SET_BACK_MS;
use super::super::journals::all_certain;
use super::super::keys::TABLE_BYTES_MAX;
use super::super::log::{COVERAGE, Coverage};
use super::super::record::{FORMAT, FORMAT_KEY, encode};
use super::super::recovery;
use super::super::scribe::{Scribe, read_copy};
use super::super::{Away, DataDir, Findings, Head, Later, Moment, Stamp, Write, check, export, import};
use super::torn;

const UNIX_MS: u64 = 1_700_000_000_000;

fn moment() -> Moment {
    Moment { now: clock::now(), unix_ms: UNIX_MS }
}

fn message(topic: &str, payload: &str) -> Arc<Message> {
    let publication = Publication {
        topic: TopicRef::parse(topic).unwrap(),
        payload: payload.as_bytes(),
        qos: Qos::AtLeastOnce,
        retain: true,
        properties: &[],
        expires_at: None,
        publisher: Some("writer"),
        tag: Tag::NONE,
    };
    publication.to_message()
}

fn retained(topic: &str) -> Write {
    let stamp = Some(Stamp { time: 7, node: 1 });
    Write::Retained { topic: TopicName::parse(topic).unwrap(), stamp, message: Some(message(topic, "warm")) }
}

/// A data directory with one session that has two queued messages, one retained and one delayed message, and
/// `more` retained messages in separate commits.
fn filled(more: usize) -> tempfile::TempDir {
    let directory = torn::directory();
    DataDir::open(directory.path()).unwrap().next_incarnation(0xF10C, 5).unwrap();
    let mut disk = Disk::open(directory.path()).unwrap();
    let (now, mut scribe) = (moment(), Scribe::default());
    let head = Head {
        client: ClientId::parse("fin", 9).unwrap(),
        epoch: Stamp { time: 3, node: 1 },
        clean_since: None,
        away: Some(Away { ends_at: None, will_at: None }),
        snapshot: Box::default(),
    };
    let copy = |place, payload| {
        let (message, subscription_ids) = (message("a", payload), Box::default());
        let copy =
            Queued { message, qos: Qos::AtLeastOnce, retain: false, subscription_ids, share: None, id: None };
        Change::Kept { place, copy, id: None }
    };
    let first = [
        Write::Head { session: 1, head },
        Write::Changes { session: 1, changes: vec![copy(1, "one"), copy(2, "two")] },
        Write::Delayed {
            serial: 1,
            due: now.now,
            later: Later { message: message("later", "x"), author: Some("fin".into()) },
        },
        retained("kept"),
    ];
    let mut commit = |writes: &[Write]| {
        let mut batch = Batch::default();
        batch.put(FORMAT_KEY.to_vec(), vec![FORMAT]);
        for write in writes {
            scribe.add(&mut disk, now, write, &mut batch).unwrap();
        }
        disk.commit(&batch, true).unwrap();
    };
    commit(&first);
    (0..more).for_each(|number| commit(&[retained(&format!("more/{number}"))]));
    directory
}

/// Every file under a directory, with its contents.
fn files(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            all.append(&mut files(&path));
        } else {
            all.insert(path.clone(), fs::read(&path).unwrap());
        }
    }
    all
}

/// Checks a store, asserting that the check modifies nothing.
fn checked(directory: &Path) -> Findings {
    let before = files(directory);
    let findings = check(directory, moment()).unwrap();
    assert!(before == files(directory), "the check has changed something: {findings:?}");
    findings
}

/// The state recovered after exporting this directory and importing it elsewhere.
fn saved(directory: &Path) -> recovery::Recovered {
    saved_with(directory, |_| ()).0
}

/// Like `saved`, and also returns the result of `look` on the imported store.
fn saved_with<T>(directory: &Path, look: impl FnOnce(&mut Disk) -> T) -> (recovery::Recovered, T) {
    let (mut text, target) = (Vec::new(), torn::directory());
    let findings = export(directory, moment(), &mut text).unwrap();
    let entries = import(target.path(), moment(), &mut &text[..]).unwrap();
    assert_eq!(entries, findings.entries);
    assert!(checked(target.path()).is_sound());
    let mut disk = Disk::open(target.path()).unwrap();
    (recovery::load(&mut disk, moment(), &mut Scribe::default()).unwrap(), look(&mut disk))
}

fn journal(directory: &Path) -> PathBuf {
    let mut files = files(&directory.join("store")).into_keys();
    files.find(|path| path.extension().is_some_and(|it| it == "jnl")).expect("there is a journal")
}

/// The offset of the first occurrence of `text` in the journal.
fn place_of(journal: &Path, text: &str) -> usize {
    let bytes = fs::read(journal).unwrap();
    bytes.windows(text.len()).position(|window| window == text.as_bytes()).expect("it is in the journal")
}

fn flip(file: &Path, at: usize) {
    let mut bytes = fs::read(file).unwrap();
    bytes[at] ^= 0x10;
    fs::write(file, bytes).unwrap();
}

#[test]
fn export_and_import_round_trip() {
    let directory = filled(3);
    let found = checked(directory.path());
    assert!(found.is_sound(), "{found:?}");
    assert_eq!([found.sessions, found.waiting, found.retained, found.delayed], [1, 2, 4, 1]);
    let (saved, queue) = saved_with(directory.path(), |disk| {
        [1, 2].map(|place| {
            let copy =
                read_copy(&mut Scribe::default(), disk, &Batch::default(), moment(), 1, place).unwrap();
            copy.map(|copy| copy.message.payload().to_vec())
        })
    });
    let [session] = &saved.sessions[..] else { panic!("{saved:?}") };
    assert_eq!((session.client.as_str(), queue), ("fin", [&b"one"[..], b"two"].map(|it| Some(it.to_vec()))));
    assert_eq!((saved.retained.len(), saved.delayed.len()), (4, 1));
}

#[test]
fn export_is_human_readable_and_carries_the_node_identity() {
    let (directory, target) = (filled(0), tempfile::tempdir().unwrap());
    let mut text = Vec::new();
    export(directory.path(), moment(), &mut text).unwrap();
    let shown = String::from_utf8(text.clone()).unwrap();
    for part in [r#""kind":"session""#, r#""client":"fin""#, r#""topic":"kept""#, r#""payload":"warm""#] {
        assert!(shown.contains(part), "{part} is not in {shown}");
    }
    import(target.path(), moment(), &mut &text[..]).unwrap();
    let identity = DataDir::open(target.path()).unwrap().next_incarnation(1, 1).unwrap();
    assert_eq!((identity.node, identity.incarnation), (0xF10C, 5 + CLOCK_SET_BACK_MS));
}

#[test]
fn flipped_bit_in_the_journal_loses_only_later_commits() {
    let directory = filled(40);
    let journal = journal(directory.path());
    flip(&journal, place_of(&journal, "more/20"));
    let found = checked(directory.path());
    assert!(!found.is_sound());
    assert!(found.last_commit < found.acknowledged_commit, "{found:?}");
    let told = found.problems.join("; ");
    assert!(told.contains("commit 41 was acknowledged"), "{told}");
    let saved = saved(directory.path());
    assert_eq!((saved.sessions.len(), saved.delayed.len()), (1, 1));
    assert_eq!(saved.retained.len(), 21, "{told}");
}

#[test]
fn only_a_sound_store_keeps_its_coverage_in_an_export() {
    let directory = filled(0);
    let mut batch = Batch::default();
    batch.put(vec![COVERAGE], encode(&Coverage { life: 5, from: Some(1) }));
    Disk::open(directory.path()).unwrap().commit(&batch, true).unwrap();
    assert!(saved(directory.path()).coverage.is_some());

    fs::write(directory.path().join("last-commit"), 1_000_u64.to_be_bytes()).unwrap();
    assert!(saved(directory.path()).coverage.is_none());
}

#[test]
fn a_journal_that_was_cut_off_is_noticed() {
    let directory = filled(10);
    let journal = journal(directory.path());
    let length = place_of(&journal, "more/5") as u64;
    fs::File::options().write(true).open(&journal).unwrap().set_len(length).unwrap();
    let told = checked(directory.path()).problems.join("; ");
    assert!(told.contains("it ends with commit 6, and commit 11 was acknowledged"), "{told}");
    assert_eq!(saved(directory.path()).retained.len(), 6);
}

/// Tables hold the data flushed from the journal.
#[test]
fn damaged_table_loses_only_its_damaged_blocks() {
    let directory = filled(2_000);
    let opened = Opened::open(&directory.path().join("store"), TABLE_BYTES_MAX, 1).unwrap();
    opened.write_table();
    drop(opened);
    let tables = files(&directory.path().join("store/keyspaces/1/tables"));
    let (table, bytes) = tables.into_iter().max_by_key(|(_, bytes)| bytes.len()).unwrap();
    flip(&table, bytes.len() / 2);
    let found = checked(directory.path());
    let told = found.problems.join("; ");
    assert!(told.contains("cannot be read"), "{told}");
    assert!((1..2_001).contains(&found.retained), "{found:?}");
    assert_eq!(saved(directory.path()).retained.len(), found.retained);
}

#[test]
fn import_of_an_invalid_export_leaves_no_store() {
    let directory = filled(0);
    let mut text = Vec::new();
    export(directory.path(), moment(), &mut text).unwrap();
    let text = String::from_utf8(text).unwrap();
    let lines: Vec<&str> = text.lines().collect();
    let check = |text: String, expected: &str| {
        let target = tempfile::tempdir().unwrap();
        let error = import(target.path(), moment(), &mut text.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(expected), "{expected:?} is not in {error:?}");
        assert!(!target.path().join("store").exists() && !target.path().join("last-commit").exists());
    };
    check(String::new(), "not an export of a store");
    check("{}".to_owned(), "not an export of a store");
    check(text.replacen("export\":1", "export\":2", 1), "the export has version 2, this release knows 1");
    check(lines[..lines.len() - 1].join("\n"), "the export is truncated");
    check([&lines[..2], &lines[3..]].concat().join("\n"), "entries came before it, not");
    check(text.replacen("\"key\":\"", "\"key\":\"!", 1), "line 2: Invalid symbol");
    let error = import(directory.path(), moment(), &mut text.as_bytes()).unwrap_err().to_string();
    assert!(error.ends_with("store already exists: move it away, or import elsewhere"), "{error}");
    assert!(checked(directory.path()).is_sound(), "it is as it was");
}

#[test]
fn check_fails_on_a_missing_or_locked_store() {
    let directory = tempfile::tempdir().unwrap();
    let missing = directory.path().join("missing");
    let error = check(&missing, moment()).unwrap_err().to_string();
    assert!(error.ends_with("missing has no store"), "{error}");
    assert!(!missing.exists());
    let in_use = filled(0);
    let _node = DataDir::open(in_use.path()).unwrap();
    let error = check(in_use.path(), moment()).unwrap_err().to_string();
    assert!(error.contains("is in use by another process"), "{error}");
}

/// fjall opens nothing if one of its metadata files is damaged, although the journal or intact tables still
/// hold all data.
#[test]
fn damaged_metadata_file_loses_no_readable_data() {
    for is_in_tables in [false, true] {
        let directory = filled(30);
        let store = directory.path().join("store");
        if is_in_tables {
            Opened::open(&store, TABLE_BYTES_MAX, 1).unwrap().write_table();
        }
        for (journal, bytes) in all_certain(&store).unwrap() {
            let bytes = if is_in_tables { 0 } else { bytes };
            File::options().write(true).open(journal).unwrap().set_len(bytes).unwrap();
        }
        let is_small = |path: &PathBuf| path.extension().is_none() && !path.ends_with("lock");
        let files: Vec<(PathBuf, Vec<u8>)> =
            files(&store).into_iter().filter(|(path, _)| is_small(path)).collect();
        assert!(6 < files.len(), "{files:?}");
        for (path, sound) in files {
            let name = path.strip_prefix(&store).unwrap().display().to_string();
            for at in [0, sound.len() / 2] {
                let is_first = at == 0;
                let mut damaged = sound.clone();
                damaged[at..].iter_mut().take(16).for_each(|byte| *byte = !*byte);
                fs::write(&path, damaged).unwrap();
                let at = format!("{name}, 16 bytes from {at}");
                let found = checked(directory.path());
                // Damage to bytes that are never read is harmless.
                let starts = Disk::open(directory.path()).map(drop);
                assert_eq!(found.is_sound(), starts.is_ok(), "{at}: {found:?}, {starts:?}");
                if is_first && !name.starts_with("keyspaces/1/tables") {
                    let saved = saved(directory.path());
                    assert_eq!((saved.sessions.len(), saved.retained.len()), (1, 31), "{at}: {found:?}");
                }
                fs::write(&path, &sound).unwrap();
            }
        }
    }
}
