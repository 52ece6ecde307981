//! Idle connections without a task.

use std::cell::Cell;

use flockmq_mqtt::session::Settings;
use tokio::runtime::{Builder, Handle};

use super::{Arc, Node, PINGREQ, PINGRESP, Stream, publish, subscribe_overlapping, until};
use crate::parking::{PARKINGS_MAX, RESUMED_AT_ONCE};

fn tasks() -> usize {
    Handle::current().metrics().num_alive_tasks()
}

async fn ping(stream: &Stream) {
    stream.0.lock().from_node.clear();
    stream.send(&PINGREQ);
    until(|| stream.has_got(&PINGRESP)).await;
}

async fn until_parked(node: &Node, connections: usize) {
    until(|| node.shared.parking.parked() == connections).await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_has_no_task_and_is_served() {
    let node = Node::new(Settings::default());
    let before = tasks();
    let (subscriber, publisher) = (node.client(b's').await, node.client(b'p').await);
    subscriber.send(&subscribe_overlapping(1));
    ping(&subscriber).await;
    until_parked(&node, 2).await;
    assert_eq!(tasks(), before);

    publisher.send(&publish("a"));
    until(|| subscriber.has_got(&publish("a"))).await;
    subscriber.close();
    until(|| node.acceptor.connections() == 1).await;
}

#[tokio::test(start_paused = true)]
async fn a_busy_connection_keeps_its_task_until_a_period_is_quiet() {
    let node = Node::new(Settings::default());
    let client = node.client(b'a').await;
    for _ in 0..PARKINGS_MAX {
        until_parked(&node, 1).await;
        ping(&client).await;
    }
    for _ in 0..3 {
        ping(&client).await;
        node.shared.parking.end_period().await;
        tokio::task::yield_now().await;
        assert_eq!(node.shared.parking.parked(), 0);
    }
    node.shared.parking.end_period().await;
    until_parked(&node, 1).await;
    ping(&client).await;
}

#[tokio::test(start_paused = true)]
async fn a_fleet_that_wakes_at_once_does_not_fill_the_run_queue() {
    let node = Node::new(Settings::default());
    let (before, mut fleet) = (tasks(), Vec::new());
    for _ in 0..16 * RESUMED_AT_ONCE {
        // Without a Client Identifier, each client is assigned its own.
        fleet.push(node.arrive(&[0x10, 12, 0, 4, b'M', b'Q', b'T', b'T', 4, 2, 0, 0, 0, 0]));
        until_parked(&node, fleet.len()).await;
    }
    fleet.iter().for_each(|device| device.send(&PINGREQ));
    let most = Cell::new(0);
    until(|| {
        most.set(most.get().max(tasks() - before));
        fleet.iter().all(|device| device.has_got(&PINGRESP))
    })
    .await;
    assert!((1..=4 * RESUMED_AT_ONCE).contains(&most.get()), "{} tasks at once", most.get());
}

#[tokio::test]
async fn half_a_packet_survives_a_wait() {
    let node = Node::new(Settings::default());
    let client = node.client(b'a').await;
    client.send(&PINGREQ[..1]);
    until(|| client.0.lock().to_node.is_empty()).await;
    client.send(&PINGREQ[1..]);
    until(|| client.has_got(&PINGRESP)).await;
}

#[tokio::test]
async fn a_stopping_server_gives_every_connection_a_task() {
    let node = Node::new(Settings::default());
    let client = node.client(b'a').await;
    until_parked(&node, 1).await;
    node.shared.tasks.stop();
    until_parked(&node, 0).await;
    client.close();
    until(|| node.acceptor.connections() == 0).await;
}

#[test]
fn parked_connections_end_with_their_runtime() {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let (node, client) = runtime.block_on(async {
        let node = Node::new(Settings::default());
        let client = node.client(b'a').await;
        until_parked(&node, 1).await;
        (node, client)
    });
    drop(runtime);
    assert_eq!((node.acceptor.connections(), Arc::strong_count(&client.0)), (0, 1));
}
