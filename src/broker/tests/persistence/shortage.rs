//! A nearly full disk, whose remaining space is reserved for deletions, and a stalled disk.

use std::sync::Barrier;

use flockmq_storage::{Condition, Room};

use super::super::super::Duty;
use super::*;

/// A disk that is nearly full as long as a test says so.
struct NearlyFull(Memory, Arc<AtomicBool>);

impl Engine for NearlyFull {
    fn scan(&mut self, prefix: &[u8], show: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), EngineError> {
        self.0.scan(prefix, show)
    }

    fn commit(&mut self, batch: &Batch, sync: bool) -> Result<(), EngineError> {
        self.0.commit(batch, sync)
    }

    fn tend(&mut self) -> Condition {
        let room = Room { free: 7 << 20, file: 0, reserve: 9 << 20 };
        Condition { shortage: self.1.load(Ordering::Relaxed).then_some(room), is_busy: false }
    }
}

#[test]
fn nearly_full_disk_refuses_messages_but_allows_deletions() {
    let (memory, is_short) = (Memory::default(), Arc::new(AtomicBool::new(false)));
    let mut disk_node = DiskNode::start(NearlyFull(memory.clone(), Arc::clone(&is_short)));
    let to = disk_node.connect("receiver");
    to.send_subscribe("q/#", SubscribeOptions::with_qos(Qos::AtLeastOnce), None);
    disk_node.writer.write();
    let empty = memory.len();
    to.lose_connection();
    let from = disk_node.node.client("sender");
    publish(&from, 1, "first", Qos::AtLeastOnce, false);
    is_short.store(true, Ordering::Relaxed);
    disk_node.writer.write();
    assert_eq!(from.received(), ["PUBACK #1 Success"], "what has come is kept");

    let obstacle = disk_node.node.broker.storage_obstacle().unwrap();
    assert!(
        obstacle
            .ends_with("nearly full: 7 MiB are left, and 9 MiB are reserved for deletions (disk_reserve)")
    );
    assert_eq!(flockmq_storage::StorageMetrics::new(&disk_node.node.metrics).storage_failing.get(), 1);
    for qos in [Qos::AtLeastOnce, Qos::ExactlyOnce] {
        assert_eq!(from.publish("q/plain", "refused", qos), "QuotaExceeded");
    }
    assert_eq!(disk_node.node.dropped(DropReason::StorageFailing), 2);
    let to = disk_node.connect("receiver");
    assert_eq!(to.consume(), ["q/plain:first"]);
    disk_node.writer.write();
    assert_eq!(memory.len(), empty, "its room is free again");
    to.send_subscribe("r/#", SubscribeOptions::with_qos(Qos::AtLeastOnce), None);
    disk_node.writer.write();
    assert_eq!(to.received(), ["SUBACK GrantedQos1"]);

    is_short.store(false, Ordering::Relaxed);
    disk_node.writer.write();
    assert_eq!(disk_node.node.broker.storage_obstacle(), None);
    assert_eq!(flockmq_storage::StorageMetrics::new(&disk_node.node.metrics).storage_failing.get(), 0);
    publish(&from, 2, "second", Qos::AtLeastOnce, false);
    disk_node.writer.write();
    assert_eq!(from.received(), ["PUBACK #2 Success"]);
}

/// A disk that answers when a test says so.
struct Stuck(Memory, Arc<Barrier>);

impl Engine for Stuck {
    fn scan(&mut self, prefix: &[u8], show: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), EngineError> {
        self.0.scan(prefix, show)
    }

    fn commit(&mut self, batch: &Batch, sync: bool) -> Result<(), EngineError> {
        if 1 < self.0.len() {
            self.1.wait();
            self.1.wait();
        }
        self.0.commit(batch, sync)
    }
}

#[test]
fn stalled_disk_is_reported_and_persistent_messages_are_refused() {
    let gate = Arc::new(Barrier::new(2));
    let mut disk_node = DiskNode::start(Stuck(Memory::default(), Arc::clone(&gate)));
    let from = disk_node.node.client("sender");
    publish(&from, 1, "retained", Qos::AtLeastOnce, false);
    disk_node.writer.write();
    assert_eq!(from.received(), ["PUBACK #1 NoMatchingSubscribers"]);
    publish(&from, 2, "new-retained", Qos::AtLeastOnce, false);
    let DiskNode { node, mut writer } = disk_node;
    let write = std::thread::Builder::new().spawn(move || writer.write()).unwrap();
    gate.wait();
    let now = clock::now();
    _ = node.broker.on_tick(now);
    assert_eq!(
        (
            node.broker.storage_obstacle(),
            flockmq_storage::StorageMetrics::new(&node.metrics).storage_waiting.get()
        ),
        (None, 1)
    );
    _ = node.broker.on_tick(now + secs(60));
    let obstacle = node.broker.storage_obstacle();
    assert!(obstacle.is_some_and(|obstacle| obstacle.ends_with("the disk does not respond")));
    let other = node.client("other");
    let publish = Publish { qos: Qos::AtLeastOnce, retain: true, ..Publish::new("q", b"refused") };
    assert_eq!(other.publish_with(publish), "QuotaExceeded");
    gate.wait();
    write.join().unwrap();
    _ = node.broker.on_tick(now + secs(61));
    assert_eq!(
        (
            node.broker.storage_obstacle(),
            flockmq_storage::StorageMetrics::new(&node.metrics).storage_waiting.get()
        ),
        (None, 0)
    );
    assert_eq!(from.received(), ["PUBACK #2 NoMatchingSubscribers"]);
}

#[test]
fn slow_disk_applies_backpressure_only_to_persistent_messages() {
    const MIB: usize = 1 << 20;
    let mut disk_node = DiskNode::start(Memory::default());
    for name in ["first", "second", "third", "fourth"] {
        let receiver = disk_node.connect(name);
        receiver.send_subscribe("kept/#", SubscribeOptions::with_qos(Qos::AtLeastOnce), None);
        receiver.lose_connection();
    }
    let from = disk_node.node.client("sender");
    let large = vec![b'x'; MIB];
    let message = |topic: &'static str, qos| {
        let packet_id = PacketId::new(1).filter(|_| qos != Qos::AtMostOnce);
        Publish { qos, packet_id, ..Publish::new(topic, b"next") }
    };
    let must_wait = |publish: &Publish<'_>| {
        let (client, broker) = (from.client(), &disk_node.node.broker);
        broker.backpressure().must_wait(disk_node.node.clock.now(), client, client.generation(), publish)
    };
    let kept = message("kept/a", Qos::AtLeastOnce);
    for id in 1..=9 {
        assert_eq!(must_wait(&kept), id == 9, "before message {id}");
        if id == 9 {
            break;
        }
        let packet_id = PacketId::new(id);
        from.send(&Packet::Publish(Publish {
            qos: Qos::AtLeastOnce,
            packet_id,
            ..Publish::new("kept/a", &large)
        }));
    }
    let duty = || from.client().duty(from.client().generation());
    assert_eq!(duty(), Duty::AwaitWakeUp);
    assert!(!must_wait(&message("other", Qos::AtLeastOnce)), "nobody keeps it");
    assert!(!must_wait(&message("kept/a", Qos::AtMostOnce)), "nobody keeps it at this QoS");
    disk_node.writer.write();
    assert_eq!(duty(), Duty::Wait, "the disk has caught up");
    assert!(!must_wait(&kept));
}
