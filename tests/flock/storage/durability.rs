//! A node with a data directory that is killed, and one whose disk is full.

use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use crate::support::clock::Clock;
use crate::support::flock::Flock;
use crate::support::inbox::Message;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Spec;
use crate::support::{PATIENCE, http, wait_for, wait_until};

/// Number of times the node is killed.
const KILLS: u32 = 8;

/// Repeated SIGKILL during a stream of QoS 1 and QoS 2 messages, with one connected and
/// one offline subscriber.
#[test]
fn sessions_outlive_a_node_that_is_killed_under_load() {
    check_kills_under_load(Spec::standalone("lonely"), |_| {});
}

/// Calls `before_kill` with the number of each life, while its messages are flowing.
pub(crate) fn check_kills_under_load(spec: Spec, mut before_kill: impl FnMut(u32)) {
    let mut flock = Flock::empty();
    let at = flock.spawn_ready(spec);
    let mqtt = flock.nodes[at].mqtt();
    let [present, away] = ["present", "away"].map(|name| Options::new(Version::V5, name).persistent());
    let mut subscriber = Client::connect(mqtt, &present);
    subscriber.subscribe("load/#", 2);
    let mut sleeper = Client::connect(mqtt, &away);
    sleeper.subscribe("load/#", 2);
    sleeper.die();
    let (mut received, mut acknowledged) = (Vec::new(), Vec::new());
    for life in 0..KILLS {
        let base = life * 100_000;
        let count = Arc::new(AtomicU32::new(0));
        let counted = Arc::clone(&count);
        let publisher = std::thread::spawn(move || {
            let mut publisher = Client::connect(mqtt, &Options::new(Version::V5, "publisher"));
            // The loop panics when the node dies, at any step of a QoS flow.
            let _ = std::panic::catch_unwind(AssertUnwindSafe(|| {
                for number in 0..u32::MAX {
                    let qos = if number % 2 == 0 { 1 } else { 2 };
                    publisher.publish("load/x", (base + number).to_string().as_bytes(), qos);
                    counted.fetch_add(1, Ordering::SeqCst);
                }
            }));
        });
        let least = 5 + life * 7;
        wait_until("messages are acknowledged", PATIENCE, || count.load(Ordering::SeqCst), |n| least <= *n);
        before_kill(life);
        flock.nodes[at].kill();
        publisher.join().expect("the publisher ends with the node");
        acknowledged.extend((0..count.load(Ordering::SeqCst)).map(|number| base + number));
        flock.nodes[at].restart();
        flock.nodes[at].wait_ready();
        subscriber = subscriber.move_to(mqtt, &present);
        assert!(subscriber.session_present, "life {life}");
        let mut other = Client::connect(mqtt, &Options::new(Version::V5, "other"));
        other.publish(&format!("load/end/{life}"), b"", 1);
        received.extend(subscriber.messages_before(&format!("load/end/{life}")));
    }
    check_received("present", &received, &acknowledged);
    let mut sleeper = Client::connect(mqtt, &away);
    assert!(sleeper.session_present);
    check_received("away", &sleeper.messages_before(&format!("load/end/{}", KILLS - 1)), &acknowledged);
}

/// Asserts that all acknowledged messages arrived in publish order, and QoS 2 messages only once.
#[track_caller]
fn check_received(who: &str, messages: &[Message], acknowledged: &[u32]) {
    let loads = messages.iter().filter(|message| message.topic == "load/x");
    let numbers: Vec<u32> = loads
        .map(|message| String::from_utf8_lossy(&message.payload).parse().expect("the payload is a number"))
        .collect();
    let mut copies: BTreeMap<u32, usize> = BTreeMap::new();
    let mut first = Vec::new();
    for number in numbers {
        let copies = copies.entry(number).or_default();
        *copies += 1;
        if *copies == 1 {
            first.push(number);
        }
    }
    let missing: Vec<&u32> = acknowledged.iter().filter(|number| !copies.contains_key(number)).collect();
    assert!(missing.is_empty(), "{who}: acknowledged and lost: {missing:?}");
    let doubled: Vec<&u32> =
        copies.iter().filter(|(n, copies)| *n % 2 == 1 && 1 < **copies).map(|it| it.0).collect();
    assert!(doubled.is_empty(), "{who}: more than once at QoS 2: {doubled:?}");
    assert!(first.is_sorted(), "{who}: {first:?}");
}

#[test]
fn retained_messages_outlive_a_node_that_is_killed_and_one_that_stops() {
    check_retained_messages(Spec::standalone("lonely"));
}

pub(crate) fn check_retained_messages(spec: Spec) {
    let mut flock = Flock::empty();
    let at = flock.spawn_ready(spec);
    let mut publisher = Client::connect(flock.nodes[at].mqtt(), &Options::new(Version::V311, "publisher"));
    for (topic, payload) in [("r/a", "1"), ("r/b", "2"), ("r/a", "3"), ("r/c", "4"), ("r/b", "")] {
        publisher.retain(topic, payload.as_bytes());
    }
    for is_killed in [true, false] {
        if is_killed {
            flock.nodes[at].kill();
        } else {
            flock.nodes[at].terminate();
            assert!(flock.nodes[at].wait_exit().success());
        }
        flock.nodes[at].restart();
        flock.nodes[at].wait_ready();
        let mut late = Client::connect(flock.nodes[at].mqtt(), &Options::new(Version::V311, "late"));
        late.subscribe("r/#", 1);
        let mut messages: Vec<_> =
            (0..2).map(|_| late.expect_message()).map(|it| (it.topic, it.payload)).collect();
        messages.sort();
        assert_eq!(messages, [("r/a".to_owned(), b"3".to_vec()), ("r/c".to_owned(), b"4".to_vec())]);
        assert_eq!(late.message(Duration::from_millis(200)).map(|it| it.topic), None);
    }
}

/// A machine without a battery clock starts an hour behind, and has the time from the network two seconds later.
#[test]
fn a_delayed_message_comes_in_time_when_the_clock_was_behind_at_the_start() {
    const DELAY: Duration = Duration::from_secs(6);
    let clock = Clock::new();
    let mut flock = Flock::empty();
    let at = flock.spawn_ready(Spec { environment: clock.environment(), ..Spec::standalone("lonely") });
    let mqtt = flock.nodes[at].mqtt();
    let mut publisher = Client::connect(mqtt, &Options::new(Version::V311, "publisher"));
    // The delay begins when the node has the message, which is before its PUBACK.
    let sent = Instant::now();
    publisher.publish(&format!("$delayed/{}/late", DELAY.as_secs()), b"x", 1);
    flock.nodes[at].kill();
    clock.set("-1h");
    flock.nodes[at].restart();
    flock.nodes[at].wait_ready();
    let mut watcher = Client::connect(mqtt, &Options::new(Version::V311, "watcher"));
    watcher.subscribe("late", 1);
    std::thread::sleep(Duration::from_secs(2));
    clock.set("+0");
    assert_eq!(watcher.expect_message().topic, "late");
    assert!(DELAY <= sent.elapsed(), "{:?}", sent.elapsed());
}

/// A small tmpfs, unmounted on drop.
pub(crate) struct SmallDisk<'a>(&'a Path);

impl<'a> SmallDisk<'a> {
    /// `None` where mounting is not allowed.
    pub(crate) fn mount(path: &'a Path, size: &str) -> Option<Self> {
        std::fs::create_dir_all(path).expect("the directory can be made");
        let size = format!("size={size}");
        let mount = Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(path).status();
        mount.is_ok_and(|status| status.success()).then_some(Self(path))
    }
}

impl Drop for SmallDisk<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0).status();
    }
}

/// Raises the queue limits. The defaults would stop the node before its disk is full.
fn with_long_queues(spec: Spec) -> Spec {
    let limits = "\n[mqtt]\nmax_queue_bytes = \"1GiB\"\n\n[sessions]\nmax_queued_bytes = \"1GiB\"\n";
    Spec { auth_lines: limits.to_owned(), ..spec }
}

/// A node reports a full disk, and recovers once space is free.
#[test]
fn a_node_with_a_full_disk_says_so_and_recovers_by_itself() {
    let mut flock = Flock::empty();
    let directory = flock.directory().join("small");
    let Some(disk) = SmallDisk::mount(&directory, "24m") else {
        crate::support::skip("mounting needs root");
        return;
    };
    let at = flock.spawn_ready(with_long_queues(Spec::standalone("small")));
    let mqtt = flock.nodes[at].mqtt();
    let options = Options::new(Version::V5, "subscriber").persistent();
    let mut subscriber = Client::connect(mqtt, &options);
    subscriber.subscribe("q/#", 1);
    subscriber.die();
    let mut publisher = Client::connect(mqtt, &Options::new(Version::V5, "publisher"));
    publisher.publish("q/before", b"", 1);
    let filler = directory.join("filler");
    let mut file = std::fs::File::create(&filler).expect("there is room for a file");
    while std::io::Write::write_all(&mut file, &[1; 4096]).is_ok() {}
    // The first messages may fit into blocks that the store has already allocated.
    let refused = std::panic::catch_unwind(AssertUnwindSafe(|| {
        for _ in 0..1_000 {
            publisher.publish("q/during", &[0; 10_000], 1);
        }
    }));
    assert!(refused.is_err(), "a full disk takes no more than it has room for");
    let ready = wait_for("the node says that it is not ready", PATIENCE, || {
        http::get(flock.nodes[at].http(), "/health/ready").ok().filter(|answer| answer.status == 503)
    });
    assert!(ready.body.contains("the data directory cannot be written"), "{}", ready.body);
    assert_eq!(flock.nodes[at].metric("flockmq_storage_failing"), 1.0);
    let message = r#"{"topic": "q/http", "qos": 1}"#;
    let answer = http::post(flock.nodes[at].http(), "/api/v1/publish", message).expect("the node answers");
    assert_eq!(answer.status, 507, "{}", answer.body);
    assert!(answer.body.contains("the data directory cannot be written"), "{}", answer.body);
    let mut clean = Client::connect(mqtt, &Options::new(Version::V5, "clean"));
    clean.subscribe("c", 2);
    clean.publish("c", b"x", 2);
    assert_eq!(clean.expect_message().payload, b"x");
    drop(file);
    std::fs::remove_file(&filler).expect("the file can be removed");
    flock.nodes[at].wait_ready();
    let answer = http::post(flock.nodes[at].http(), "/api/v1/publish", message).expect("the node answers");
    assert_eq!(answer.status, 200, "{}", answer.body);
    flock.nodes[at].kill();
    flock.nodes[at].restart();
    flock.nodes[at].wait_ready();
    let mut publisher = Client::connect(mqtt, &Options::new(Version::V5, "publisher"));
    publisher.publish("q/after", b"", 1);
    flock.nodes[at].kill();
    flock.nodes[at].restart();
    flock.nodes[at].wait_ready();
    let mut subscriber = Client::connect(mqtt, &options);
    assert!(subscriber.session_present);
    let messages = subscriber.messages_before("q/after");
    assert_eq!(messages.first().map(|message| message.topic.as_str()), Some("q/before"));
    let from_http = messages.iter().filter(|message| message.topic == "q/http").count();
    assert_eq!(
        from_http, 1,
        "what was answered with 200 was on the disk, and what was refused was not taken"
    );
    flock.nodes[at].kill();
    drop(disk);
}

/// Queued messages nearly fill the disk, then another file takes the remaining space.
#[test]
fn full_disk_recovers_when_clients_consume_their_queues() {
    static PAYLOAD: [u8; 100_000] = [7; 100_000];
    let mut flock = Flock::empty();
    let directory = flock.directory().join("small");
    let Some(disk) = SmallDisk::mount(&directory, "64m") else {
        crate::support::skip("mounting needs root");
        return;
    };
    let at = flock.spawn_ready(with_long_queues(Spec::standalone("small")));
    let mqtt = flock.nodes[at].mqtt();
    let away = ["a", "b", "c"].map(|name| Options::new(Version::V5, name).persistent());
    for options in &away {
        let mut client = Client::connect(mqtt, options);
        client.subscribe(&options.client_id, 1);
        client.disconnect();
    }
    let mut counts = [0; 3];
    let mut turn = 0;
    // The node can reclaim space for a while, so the first refusal may be temporary.
    let ready = wait_for("the disk is full", PATIENCE, || {
        let filled = std::panic::catch_unwind(AssertUnwindSafe(|| {
            let mut publisher = Client::connect(mqtt, &Options::new(Version::V5, "publisher"));
            while turn < 3_000 {
                turn += 1;
                publisher.publish(&away[turn % 3].client_id, &PAYLOAD, 1);
                counts[turn % 3] += 1;
            }
        }));
        assert!(filled.is_err(), "a full disk takes no more than it has room for");
        http::get(flock.nodes[at].http(), "/health/ready").ok().filter(|ready| ready.status == 503)
    });
    assert!(ready.body.contains("the disk is nearly full"), "{}", ready.body);

    flock.nodes[at].terminate();
    assert!(flock.nodes[at].wait_exit().success());
    let filler = directory.join("filler");
    let mut file = std::fs::File::create(&filler).expect("there is room for a file");
    while std::io::Write::write_all(&mut file, &[1; 4096]).is_ok() {}
    flock.nodes[at].restart();
    let mut clean = wait_for("the node serves clients", PATIENCE, || {
        Client::try_connect(mqtt, &Options::new(Version::V5, "clean")).ok()
    });
    clean.subscribe("now", 0);
    clean.publish("now", b"x", 0);
    assert_eq!(clean.expect_message().payload, b"x");
    for (options, count) in away.iter().zip(counts) {
        let mut client = Client::connect(mqtt, options);
        assert!(client.session_present);
        for number in 0..count {
            assert_eq!(client.expect_message().payload, PAYLOAD, "{number} of {count}");
        }
        client.disconnect();
    }
    flock.nodes[at].wait_ready();
    let mut publisher = Client::connect(mqtt, &Options::new(Version::V5, "publisher"));
    publisher.publish("a", b"again", 1);
    flock.nodes[at].kill();
    flock.nodes[at].restart();
    flock.nodes[at].wait_ready();
    let mut client = Client::connect(mqtt, &away[0]);
    assert_eq!(client.expect_message().payload, b"again");
    flock.nodes[at].kill();
    drop(disk);
}
