//! Large SUBSCRIBE packets take turns.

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
