//! Compares the queue memory metric, which `sessions.max_queue_memory` limits, with actual heap usage.

#[path = "support/heap.rs"]
mod heap;

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};

use heap::{heap_bytes, start_node};

/// Just above 2^16, where a queue that doubles its capacity wastes the most memory.
const MESSAGES: usize = 66_000;
const BATCH: usize = 500;
/// Allowance for the node's other allocations.
const REST_BYTES: usize = 2 << 20;

/// Connects with a clean or persistent session.
fn connect(node: SocketAddr, name: &[u8], is_clean: bool) -> TcpStream {
    let flags = if is_clean { 2 } else { 0 };
    let mut packet =
        vec![0x10, 12 + name.len() as u8, 0, 4, b'M', b'Q', b'T', b'T', 4, flags, 0, 0, 0, name.len() as u8];
    packet.extend_from_slice(name);
    let mut client = TcpStream::connect(node).expect("the node listens");
    exchange(&mut client, &packet, 4);
    client
}

/// Writes `packets` and reads `answer_len` bytes.
fn exchange(client: &mut TcpStream, packets: &[u8], answer_len: usize) {
    client.write_all(packets).expect("the node reads");
    client.read_exact(&mut vec![0; answer_len]).expect("the node answers");
}

/// Short messages of QoS 1 for the topic `q`.
fn publish(client: &mut TcpStream, messages: usize) {
    let mut packets = Vec::new();
    for id in 1..=messages as u16 {
        let [high, low] = id.to_be_bytes();
        packets.extend_from_slice(&[0x32, 9, 0, 1, b'q', high, low, b'2', b'1', b'.', b'5']);
    }
    exchange(client, &packets, 4 * messages);
}

fn metric(node: SocketAddr, name: &str) -> usize {
    let mut client = TcpStream::connect(node).expect("the node listens");
    client.write_all(b"GET /metrics HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n").expect("it reads");
    let mut answer = String::new();
    client.read_to_string(&mut answer).expect("the node answers");
    let line = answer.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.expect("there is such a metric").parse().expect("a number")
}

#[test]
fn queues_take_no_more_memory_than_the_node_counts() {
    let (runtime, node) = start_node();
    let (mqtt, http) = (node.mqtt_addresses()[0], node.http_address());
    let mut away = connect(mqtt, b"away", false);
    exchange(&mut away, &[0x82, 6, 0, 1, 0, 1, b'q', 1], 5);
    away.write_all(&[0xE0, 0]).expect("the node reads");
    away.read_to_end(&mut Vec::new()).expect("the node closes the connection");
    let mut publisher = connect(mqtt, b"p", true);
    publish(&mut publisher, BATCH);

    let counted = metric(http, "flockmq_queued_memory_bytes");
    let before = heap_bytes();
    (1..MESSAGES / BATCH).for_each(|_| publish(&mut publisher, BATCH));
    let taken = heap_bytes() - before;
    let counted = metric(http, "flockmq_queued_memory_bytes") - counted;
    assert!(taken <= counted + REST_BYTES, "{taken} bytes were taken, {counted} counted");
    drop(publisher);
    runtime.block_on(node.stop());
}
