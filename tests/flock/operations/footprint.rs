//! Memory footprint of a node.
#![expect(clippy::print_stderr, reason = "the figure is what one wants to see")]

use crate::support::flock::Flock;
use crate::support::heap_meter::HeapMeter;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec};

const MIB: u64 = 1_024 * 1_024;

const IDLE_BYTES_MAX: u64 = 8 * MIB;

#[test]
fn an_idle_node_in_a_flock_of_three_is_small() {
    let heaps = [(); 3].map(|()| HeapMeter::new());
    let flock = Flock::start_with(3, |node, spec| heaps[node].attach(spec));
    for (node, heap) in flock.nodes.iter().zip(&heaps) {
        let bytes = heap.current_bytes();
        eprintln!("{}: {:.1} MiB allocated when idle", node.spec.name, bytes as f64 / MIB as f64);
        assert!(bytes < IDLE_BYTES_MAX, "{} has allocated {bytes} bytes", node.spec.name);
    }
}

fn start_with(flock: &mut Flock, limits: &str) -> (usize, HeapMeter) {
    let mut spec = Spec { auth_lines: limits.to_owned(), ..Spec::standalone("small") };
    let heap = HeapMeter::new();
    heap.attach(&mut spec);
    let at = flock.spawn_ready(spec);
    (at, heap)
}

/// Every subscriber gets all pictures although only one in sixty fits in memory. Checked after publishing,
/// after a restart, and with `max_bytes` below the stored size.
#[test]
fn retained_messages_far_larger_than_memory_are_kept_whole_while_it_stays_small() {
    const PICTURES: usize = 600;
    const PICTURE_BYTES: usize = 100_000;
    let mut flock = Flock::empty();
    let (mut at, heap) = start_with(&mut flock, "[retained]\nmax_memory = \"1MiB\"\n");
    let empty = heap.current_bytes();
    let mut camera = Client::connect(flock.nodes[at].mqtt(), &Options::new(Version::V5, "camera"));
    for number in 0..PICTURES {
        let mut picture = number.to_be_bytes().to_vec();
        picture.resize(PICTURE_BYTES, b'.');
        camera.retain(&format!("picture/{number:03}"), &picture);
    }
    let check = |node: &Node| {
        let mut viewer = Client::connect(node.mqtt(), &Options::new(Version::V5, "viewer"));
        viewer.subscribe("picture/+", 1);
        for number in 0..PICTURES {
            let message = viewer.expect_message();
            assert_eq!(
                (message.payload.len(), &message.payload[..8]),
                (PICTURE_BYTES, &number.to_be_bytes()[..])
            );
        }
        let growth = heap.peak_bytes().saturating_sub(empty);
        eprintln!("{} MiB more than the {} MiB of an empty node", growth / MIB, empty / MIB);
        assert!(growth < 52 * MIB, "{growth} more bytes for {} of messages", PICTURES * PICTURE_BYTES);
    };
    check(&flock.nodes[at]);
    for limits in ["", "max_bytes = \"1MiB\"\n"] {
        flock.nodes[at].kill();
        let mut spec = flock.nodes[at].spec.clone();
        spec.auth_lines.push_str(limits);
        at = flock.spawn_ready(spec);
        check(&flock.nodes[at]);
    }
}

/// A 5 MiB message for thirty stalled clients is held in memory only once.
#[test]
fn a_large_message_for_many_clients_that_do_not_read_is_in_memory_once() {
    const CLIENTS: usize = 30;
    const MESSAGE_BYTES: usize = 5 << 20;
    let mut flock = Flock::empty();
    let (at, heap) = start_with(&mut flock, "");
    let node = &flock.nodes[at];
    let connect = |name: String| Client::connect(node.mqtt(), &Options::new(Version::V5, &name));
    let mut clients: Vec<Client> = (0..CLIENTS).map(|number| connect(format!("stalled{number}"))).collect();
    clients.iter_mut().for_each(|client| client.subscribe("firmware", 1));
    connect("publisher".to_owned()).publish("firmware", &vec![7; MESSAGE_BYTES], 1);
    let most = heap.peak_bytes();
    assert!(most < 60 * MIB, "{most} bytes of memory");
    for client in &mut clients {
        assert_eq!(client.expect_message().payload.len(), MESSAGE_BYTES);
    }
}
