//! Queues that are much larger than the memory for them.

use crate::support::flock::Flock;
use crate::support::heap_meter::HeapMeter;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec};

const MIB: u64 = 1 << 20;

/// Allows long queues and limits their in-memory part to `memory`.
fn with_memory(spec: Spec, memory: &str) -> Spec {
    let limits =
        format!("\n[sessions]\nmax_queue_memory = \"{memory}\"\n\n[mqtt]\nmax_queue_bytes = \"1GiB\"\n");
    Spec { auth_lines: limits, ..spec }
}

/// Creates an offline persistent session subscribed to `q/#`.
fn leave_session(node: &Node, options: &Options) {
    let mut client = Client::connect(node.mqtt(), options);
    client.subscribe("q/#", 1);
    client.die();
}

#[test]
fn spilled_queue_is_delivered_completely_within_the_memory_limit() {
    check_memory_of_a_spilled_queue(&HeapMeter::new());
}

#[test]
fn slow_flushes_do_not_raise_the_memory_of_a_spilled_queue() {
    check_memory_of_a_spilled_queue(&HeapMeter::with_slow_flushes());
}

/// Only a fiftieth of the queue is in memory: while the queue grows, after a restart, and during delivery.
fn check_memory_of_a_spilled_queue(heap: &HeapMeter) {
    const MESSAGES: u32 = 4_000;
    const PAYLOAD: usize = 50_000;
    let mut flock = Flock::empty();
    let mut spec = with_memory(Spec::standalone("small"), "4MiB");
    heap.attach(&mut spec);
    let at = flock.spawn_ready(spec);
    let options = Options::new(Version::V5, "sleeper").persistent();
    leave_session(&flock.nodes[at], &options);
    let empty = heap.current_bytes();
    let check_peak = |phase: &str| {
        let growth = heap.peak_bytes().saturating_sub(empty);
        assert!(growth < 52 * MIB, "{phase}, the heap grew by {growth} bytes");
    };
    let publishers: Vec<_> = (0..4)
        .map(|publisher| {
            let mqtt = flock.nodes[at].mqtt();
            std::thread::spawn(move || {
                let mut client =
                    Client::connect(mqtt, &Options::new(Version::V311, &format!("p{publisher}")));
                for number in 0..MESSAGES / 4 {
                    let mut payload = number.to_string().into_bytes();
                    payload.resize(PAYLOAD, b'.');
                    client.publish(&format!("q/{publisher}"), &payload, 1);
                }
            })
        })
        .collect();
    publishers.into_iter().for_each(|publisher| publisher.join().expect("the node takes everything"));
    check_peak("while the queue grew");
    let node = &flock.nodes[at];
    let queued = node.metric("flockmq_queued_bytes");
    assert!(f64::from(MESSAGES) * PAYLOAD as f64 <= queued, "{queued} bytes wait");
    assert!(node.metric("flockmq_queued_memory_bytes") <= 4.0 * MIB as f64);

    flock.nodes[at].kill();
    flock.nodes[at].restart();
    flock.nodes[at].wait_ready();
    let node = &flock.nodes[at];
    assert_eq!(node.metric("flockmq_queued_bytes"), queued);
    check_peak("during recovery");
    let mut client = Client::connect(node.mqtt(), &options);
    assert!(client.session_present);
    let mut next = [0; 4];
    for _ in 0..MESSAGES {
        let message = client.expect_message();
        let publisher: usize = message.topic[2..].parse().expect("a publisher's topic");
        let number = String::from_utf8_lossy(&message.payload).trim_end_matches('.').parse::<u32>();
        assert_eq!(number, Ok(next[publisher]), "of publisher {publisher}");
        next[publisher] += 1;
    }
    check_peak("during delivery");
}

/// Spilled messages are read from the old node's disk during the session transfer.
#[test]
fn takeover_transfers_spilled_messages_from_disk() {
    const MESSAGES: u32 = 3_000;
    let flock = Flock::start_with(2, |_, spec| *spec = with_memory(spec.clone(), "0"));
    let options = Options::new(Version::V5, "hopper").persistent();
    leave_session(&flock.nodes[0], &options);
    let mut publisher = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "publisher"));
    publisher.publish_many("q/x", MESSAGES);
    for node in [1, 0] {
        let mut client = Client::connect(flock.nodes[node].mqtt(), &options);
        assert!(client.session_present);
        if node == 1 {
            client.die(); // It has taken nothing, or little, and comes back for the rest elsewhere.
            continue;
        }
        publisher.publish("q/end", b"", 1);
        let numbers: Vec<u32> = client
            .messages_before("q/end")
            .iter()
            .map(|message| String::from_utf8_lossy(&message.payload).parse().expect("a number"))
            .collect();
        assert_eq!(numbers, (0..MESSAGES).collect::<Vec<_>>());
    }
}
