//! The output of a bridge's worker waits for the standby.

use flockmq_mqtt::session_log::Log as _;

use super::*;

#[test]
fn each_qos_2_message_for_a_worker_waits_for_its_own_batch() {
    let mut site = DiskNode::start(Memory::default());
    let publisher = site.connect("publisher");
    let DiskNode { node, writer } = &mut site;
    let negotiated = session::Negotiated::new(&resuming("$bridge/b/0", 3_600), &node.sessions, 0).unwrap();
    let (line, mut burst) = (Arc::new(Line::default()), Burst::default());
    let wire = Arc::clone(&line) as Arc<dyn Wire>;
    let attached = node.broker.connector().connect(node.clock.now(), &negotiated, &wire, &mut burst).unwrap();
    node.broker.flush(&mut burst);
    let worker = Peer::new(node, line, attached, V5);
    worker.send_subscribe("q/#", SubscribeOptions::with_qos(Qos::AtLeastOnce), None);
    writer.write();
    assert_eq!(worker.received().len(), 2, "CONNACK and SUBACK");

    let store = node.broker.context.store.clone().unwrap();
    store.replicate(1);
    store.set_logging(true);
    let batches = [1, 2].map(|id| {
        publish(&publisher, id, "m", Qos::ExactlyOnce, false);
        (id, store.take_batch().unwrap().0)
    });
    writer.write();
    assert!(worker.received().is_empty());
    for (id, batch) in batches {
        store.on_copied(batch);
        assert_eq!(worker.received(), [format!("PUBLISH q/plain:m q1 #{id}")]);
    }
}
