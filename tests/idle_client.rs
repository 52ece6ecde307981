//! Heap usage per idle client, measured at the allocator. An idle client must own no task, buffer, channel or
//! timer.

#[path = "support/heap.rs"]
mod heap;

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use heap::{heap_bytes, start_node};

const CLIENTS: usize = 1_000;
/// Heap limit per connected idle client.
const IDLE_BYTES_MAX: usize = 1_050;
/// Heap limit per client with one subscription of its own.
const SUBSCRIBED_BYTES_MAX: usize = 1_400;
/// Heap that a client keeps for good after a burst in both directions: its counters and Packet Identifiers.
const KEPT_BYTES_MAX: usize = 350;
/// Messages in that burst.
const BURST: u8 = 16;
/// Timeout for temporary allocations of the handshake to be freed.
const PATIENCE: Duration = Duration::from_secs(30);
const LOOK_INTERVAL: Duration = Duration::from_millis(20);

fn connect(node: SocketAddr, number: usize) -> TcpStream {
    let name = format!("idle-{number:06}");
    let mut packet =
        vec![0x10, 12 + name.len() as u8, 0, 4, b'M', b'Q', b'T', b'T', 4, 2, 0, 0, 0, name.len() as u8];
    packet.extend_from_slice(name.as_bytes());
    let mut client = TcpStream::connect(node).expect("the node listens");
    client.write_all(&packet).expect("the node reads");
    let mut connack = [0; 4];
    client.read_exact(&mut connack).expect("the node answers");
    assert_eq!(connack, [0x20, 2, 0, 0]);
    client
}

fn subscribe(client: &mut TcpStream, number: usize) {
    let filter = format!("home/{number:06}/set");
    let mut packet = vec![0x82, 5 + filter.len() as u8, 0, 1, 0, filter.len() as u8];
    packet.extend_from_slice(filter.as_bytes());
    packet.push(1);
    client.write_all(&packet).expect("the node reads");
    let mut suback = [0; 5];
    client.read_exact(&mut suback).expect("the node answers");
    assert_eq!(suback, [0x90, 3, 0, 1, 1]);
}

/// Publishes a burst at QoS 1 to the client's own topic, and acknowledges the copies.
fn exchange(client: &mut TcpStream, number: usize) {
    let topic = format!("home/{number:06}/set");
    let head = [0x32, 4 + topic.len() as u8, 0, topic.len() as u8];
    let publishes: Vec<u8> =
        (1..=BURST).flat_map(|id| [&head[..], topic.as_bytes(), &[0, id][..]].concat()).collect();
    let pubacks: Vec<u8> = (1..=BURST).flat_map(|id| [0x40, 2, 0, id]).collect();
    client.write_all(&publishes).expect("the node reads");
    client.set_read_timeout(Some(PATIENCE)).expect("a timeout");
    client.read_exact(&mut vec![0; publishes.len() + pubacks.len()]).expect("the node answers");
    client.write_all(&pubacks).expect("the node reads");
}

/// Heap bytes per client since `before`, after temporary allocations are freed.
fn bytes_each(before: usize, bytes_max: usize) -> usize {
    let each = || heap_bytes().saturating_sub(before) / CLIENTS;
    let mut waited = Duration::ZERO;
    while bytes_max < each() && waited < PATIENCE {
        std::thread::sleep(LOOK_INTERVAL);
        waited += LOOK_INTERVAL;
    }
    each()
}

#[test]
fn an_idle_client_takes_little_memory() {
    let (runtime, node) = start_node();
    let address = node.mqtt_addresses()[0];
    // Warm-up, to exclude one-time allocations and stepwise growth of tables.
    let first: Vec<TcpStream> = (0..CLIENTS).map(|number| connect(address, number)).collect();

    let before = heap_bytes();
    let mut clients: Vec<TcpStream> = (0..CLIENTS).map(|number| connect(address, CLIENTS + number)).collect();
    let idle = bytes_each(before, IDLE_BYTES_MAX);
    clients.iter_mut().enumerate().for_each(|(number, client)| subscribe(client, number));
    let subscribed = bytes_each(before, SUBSCRIBED_BYTES_MAX);
    assert!(
        idle <= IDLE_BYTES_MAX && subscribed <= SUBSCRIBED_BYTES_MAX,
        "{idle} bytes each, {subscribed} with a subscription"
    );
    clients.iter_mut().enumerate().for_each(|(number, client)| exchange(client, number));
    let rested = bytes_each(before, SUBSCRIBED_BYTES_MAX + KEPT_BYTES_MAX);
    assert!(rested <= SUBSCRIBED_BYTES_MAX + KEPT_BYTES_MAX, "{rested} bytes each after a burst");
    drop((first, clients));
    runtime.block_on(node.stop());
}
