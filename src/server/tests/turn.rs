//! Publishers and large SUBSCRIBE packets take turns.

use flockmq_mqtt::session::Settings;

use super::{Node, PINGREQ, PINGRESP, subscribe_overlapping, until};

#[tokio::test(start_paused = true)]
async fn many_filters_wait_for_their_turn_and_few_do_not() {
    let node = Node::new(Settings::default());
    let (gateway, device) = (node.client(b'g').await, node.client(b'd').await);
    let turn = node.shared.bulk_turn.acquire().await.unwrap();
    gateway.send(&[subscribe_overlapping(1).repeat(200), PINGREQ.to_vec()].concat());
    until(|| gateway.0.lock().to_node.is_empty()).await;
    device.send(&subscribe_overlapping(1));
    device.send(&PINGREQ);
    until(|| device.has_got(&PINGRESP)).await;
    assert!(!gateway.has_got(&PINGRESP));
    drop(turn);
    until(|| gateway.has_got(&PINGRESP)).await;
}

#[tokio::test(start_paused = true)]
async fn publishers_wait_for_their_turn_and_subscribers_do_not() {
    const PUBLISH: [u8; 7] = [0x32, 5, 0, 1, b't', 0, 1];
    const PUBACK: [u8; 4] = [0x40, 2, 0, 1];
    let node = Node::new(Settings::default());
    let (publisher, subscriber) = (node.client(b'p').await, node.client(b's').await);
    publisher.send(&PUBLISH);
    until(|| publisher.has_got(&PUBACK)).await;
    let turns = &node.shared.publish_turns;
    let taken = turns.acquire_many(turns.available_permits() as u32).await.unwrap();
    publisher.send(&[&PUBLISH[..], &PINGREQ].concat());
    subscriber.send(&PINGREQ);
    until(|| subscriber.has_got(&PINGRESP)).await;
    assert!(!publisher.0.lock().to_node.is_empty());
    drop(taken);
    until(|| publisher.has_got(&PINGRESP)).await;
}
