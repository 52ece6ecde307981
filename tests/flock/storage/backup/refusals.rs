//! Backups and restores that must fail, and the state that they leave.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use flockmq_broker::backup::{BackupStep, ExportStep, ImportStep};

use super::{
    assert_failed, command, leave, numbers, padded, persistent, post, queue_of, run, run_in_steps, start,
    succeeded, texts, visitor,
};
use crate::fixtures::terminal::{Terminal, assert_has};
use crate::support::flock::Flock;
use crate::support::mqtt::Client;
use crate::support::{PATIENCE, wait_until};

/// A node with a queue of 12 messages, and its backup of several blocks.
pub(super) fn backed_up() -> (Flock, PathBuf) {
    let source = start(1, "");
    let (node, file) = (&source.nodes[0], source.directory().join("flock.backup"));
    leave(node, &persistent("sleeper"), "load");
    let mut publisher = visitor(node, "publisher");
    numbers(12).iter().for_each(|number| publisher.publish("load", &padded(number, 100_000), 1));
    publisher.retain("state", b"on");
    run("create", &file, node);
    (source, file)
}

/// The header, and each block.
fn parts(file: &[u8]) -> Vec<&[u8]> {
    let (mut parts, mut rest) = (vec![&file[..24]], &file[24..]);
    while let Some(length) = rest.first_chunk() {
        let (block, behind) = rest.split_at(u32::from_be_bytes(*length) as usize + 8);
        parts.push(block);
        rest = behind;
    }
    parts
}

#[test]
fn cut_or_damaged_file_is_refused_before_anything_changes() {
    let (source, file) = backed_up();
    let (target, whole) = (start(1, ""), fs::read(&file).unwrap());
    let mut variants = vec![[&whole[..], b"\n"].concat()];
    for offset in (0..whole.len()).step_by(whole.len() / 25).chain([15, 20, 24, whole.len() - 1]) {
        let mut flipped = whole.clone();
        flipped[offset] ^= 1 << (offset % 8);
        variants.extend([flipped, whole[..offset].to_vec()]);
    }
    let parts = parts(&whole);
    assert!(4 < parts.len());
    for at in 1..parts.len() {
        let [without, doubled] =
            [at + 1, at - 1].map(|next| [&parts[..at], &parts[next..]].concat().concat());
        variants.extend([parts[..at].concat(), without, doubled]);
    }
    let (node, damaged) = (&target.nodes[0], source.directory().join("broken"));
    for variant in variants {
        fs::write(&damaged, variant).unwrap();
        assert_failed(
            &command("restore", &damaged, node.http(), &[]),
            &["is damaged", "nothing was changed"],
        );
    }
    // Only an empty node takes the whole file.
    run("restore", &file, node);
    assert_failed(&command("restore", &file, node.http(), &[]), &["not empty", "nothing was changed"]);
    assert_eq!(texts(&queue_of(node, &persistent("sleeper"))), numbers(12));
}

#[test]
fn limit_that_is_too_low_is_named_and_one_that_just_fits_drops_nothing() {
    let (_source, file) = backed_up();
    let narrow = start(1, "[mqtt]\nmax_queue = 11\n");
    let output = command("restore", &file, narrow.nodes[0].http(), &[]);
    assert_failed(&output, &["mqtt.max_queue of 12 and has 11", "nothing was changed"]);
    assert_eq!(narrow.nodes[0].metric("flockmq_retained"), 0.0);
    let exact = start(1, "[mqtt]\nmax_queue = 12\n[sessions]\nmax_queued = 12\n");
    run("restore", &file, &exact.nodes[0]);
    let mut client = Client::connect(exact.nodes[0].mqtt(), &persistent("sleeper"));
    assert_eq!(texts(&[(); 12].map(|()| client.expect_message())), numbers(12));
}

#[test]
fn record_beyond_the_memory_is_refused_before_it_is_read() {
    // A retained message of 1,000 MiB, as far as its first 200 blocks go.
    let (mut file, mut checksum) =
        (b"FlockMQ backup\0\x01\0\0\0\0\0\0\0\0".to_vec(), crc32fast::Hasher::new());
    checksum.update(&file);
    let [length, zeros] = [&(1_000_u32 << 20).to_be_bytes()[..], &vec![0; 1 << 20]]
        .map(|contents| zstd::bulk::compress(contents, 1).unwrap());
    for block in std::iter::once(&length).chain([&zeros; 200]) {
        let framed = [&(block.len() as u32).to_be_bytes()[..], block].concat();
        checksum.update(&framed);
        file.extend(framed.into_iter().chain(checksum.clone().finalize().to_be_bytes()));
    }
    let (target, terminal) = (start(1, ""), Terminal::new());
    fs::write(terminal.path("huge"), file).unwrap();
    let limited = "TOKIO_WORKER_THREADS=1 prlimit --data=134217728";
    let error =
        terminal.fail(&format!("{limited} flockmq backup restore huge --node {}", target.nodes[0].http()));
    assert_has(&error, "needs a process with 5000 MiB of memory; nothing was changed");
}

#[test]
fn only_operators_may_and_a_restored_key_does_not_replace_theirs() {
    let (source, target) = (start(1, ""), start(1, ""));
    let key = |flock: &Flock, name: &str, role: &str| {
        let answer = post(&flock.nodes[0], "keys", &format!(r#"{{"name": "{name}", "role": "{role}"}}"#));
        let path = flock.directory().join(name);
        fs::write(&path, answer["token"].as_str().unwrap()).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
        path.display().to_string()
    };
    let file = source.directory().join("flock.backup");
    let nightly = key(&source, "nightly", "operator");
    for (verb, flock) in [("create", &source), ("restore", &target)] {
        let (node, viewer, operator) =
            (&flock.nodes[0], key(flock, "view", "viewer"), key(flock, "admin", "operator"));
        assert_failed(&command(verb, &file, node.http(), &["--token-file", &viewer]), &["the operator role"]);
        let summary = succeeded(&command(verb, &file, node.http(), &["--token-file", &operator]));
        assert_eq!(summary["warnings"].to_string().contains("keeps its own key"), verb == "restore");
        for words in [["key:view", verb, "status=403"], ["key:admin", verb, "status=200"]] {
            let has_line =
                |log: &String| log.lines().any(|line| words.iter().all(|word| line.contains(word)));
            wait_until("the request is audited", PATIENCE, || node.log(), has_line);
        }
    }
    succeeded(&command("create", &file, target.nodes[0].http(), &["--token-file", &nightly]));
}

#[test]
fn death_of_a_node_fails_a_backup_and_keeps_the_earlier_file() {
    let mut flock = Flock::start(2);
    let directory = tempfile::tempdir().unwrap();
    let (file, at) = (directory.path().join("flock.backup"), flock.nodes[0].http());
    run("create", &file, &flock.nodes[0]);
    let earlier = fs::read(&file).unwrap();
    let output = run_in_steps("create", &file, at, |step| {
        if matches!(step, BackupStep::Export(ExportStep::ReadAccess)) {
            flock.nodes[1].kill();
        }
    });
    assert_failed(&output, &["node2", "no backup was written"]);
    flock.wait_state(0, "node2", &["down"]);
    assert_failed(&command("create", &file, at, &[]), &["node2 is down"]);
    assert_eq!(fs::read(&file).unwrap(), earlier);
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
}

#[test]
fn restore_refuses_clients_and_says_when_it_is_interrupted() {
    let (_source, file) = backed_up();
    let (mut target, mut writes) = (start(1, ""), 0);
    let node = &mut target.nodes[0];
    let output = run_in_steps("restore", &file, node.http(), |step| {
        writes += usize::from(matches!(step, BackupStep::Import(ImportStep::Write(_))));
        if writes == 2 {
            assert_eq!(Client::refusal(node.mqtt(), &persistent("early")), Some(0x88));
            node.kill();
            node.restart();
            node.wait_ready();
        }
    });
    assert_failed(&output, &["has restarted", "only part of the backup"]);
    assert_failed(&command("restore", &file, node.http(), &[]), &["not empty"]);
}

#[test]
fn only_an_empty_file_or_a_backup_is_replaced() {
    let flock = start(1, "");
    let (node, file) = (&flock.nodes[0], flock.directory().join("notes"));
    fs::write(&file, "FlockMQ").unwrap();
    assert_failed(&command("create", &file, node.http(), &[]), &["is not a backup"]);
    assert_eq!(fs::read(&file).unwrap(), b"FlockMQ");
    fs::write(&file, "").unwrap();
    run("create", &file, node);
    run("create", &file, node);
    for verb in ["create", "restore"] {
        assert_failed(&command(verb, Path::new("-"), node.http(), &[]), &["give a file"]);
    }
}
