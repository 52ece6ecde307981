//! The number of store entries per message.

use super::*;

/// Counts the writes and deletions of message entries.
struct Counting(Memory, Arc<AtomicUsize>);

impl Engine for Counting {
    fn scan(&mut self, prefix: &[u8], show: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), EngineError> {
        self.0.scan(prefix, show)
    }

    fn commit(&mut self, batch: &Batch, sync: bool) -> Result<(), EngineError> {
        let is_of_message = |key: &[u8]| key[0] == b'b' || key[0] == b's' && key[9] == b'c';
        let count = batch.iter().filter(|(key, _)| is_of_message(key)).count();
        self.1.fetch_add(count, Ordering::Relaxed);
        self.0.commit(batch, sync)
    }
}

/// Publishes ten messages to offline sessions, then lets their clients consume them.
#[track_caller]
fn check(payload: &str, sessions: usize, expected: [usize; 2]) {
    let (memory, count) = (Memory::default(), Arc::new(AtomicUsize::new(0)));
    let mut disk_node = DiskNode::start(Counting(memory.clone(), Arc::clone(&count)));
    let names: Vec<String> = (0..sessions).map(|number| format!("receiver{number}")).collect();
    for name in &names {
        let to = disk_node.connect(name);
        to.send_subscribe("q/#", SubscribeOptions::with_qos(Qos::AtLeastOnce), None);
        disk_node.writer.write();
        to.lose_connection();
    }
    let from = disk_node.node.client("sender");
    (1..=10).for_each(|id| publish(&from, id, payload, Qos::AtLeastOnce, false));
    disk_node.writer.write();
    let kept = count.swap(0, Ordering::Relaxed);
    let entries = memory.len();
    for name in &names {
        let to = disk_node.connect(name);
        assert_eq!(to.consume().len(), 10);
        disk_node.writer.write();
    }
    assert_eq!([kept, count.load(Ordering::Relaxed)], expected, "{sessions} sessions");
    assert_eq!(memory.len(), entries - kept, "nothing is left behind");
}

#[test]
fn a_message_for_one_session_is_written_once_and_removed_once() {
    check("short", 1, [10, 10]);
    // A message that is long or has several recipients gets a separate entry for its body.
    check("short", 2, [30, 30]);
    check(&"long".repeat(1_000), 1, [20, 20]);
}

/// Two sessions in a row get the same retained message, which is in memory once.
#[test]
fn a_retained_message_that_one_session_has_taken_stays_whole_for_the_next() {
    let memory = Memory::default();
    let mut disk_node = DiskNode::start(memory.clone());
    let from = disk_node.node.client("sender");
    publish(&from, 1, "retained", Qos::AtLeastOnce, false);
    let [a, b] = ["a", "b"].map(|name| {
        let to = disk_node.connect(name);
        to.send_subscribe("q/#", SubscribeOptions::with_qos(Qos::AtLeastOnce), None);
        disk_node.writer.write();
        to
    });
    assert_eq!(a.consume(), ["q/retained:retained"]);
    disk_node.writer.write();
    b.lose_connection();
    disk_node.writer.write();
    drop(disk_node);
    let mut disk_node = DiskNode::start(memory);
    assert_eq!(disk_node.connect("b").consume(), ["q/retained:retained"]);
}

/// Records for each commit whether it is synced.
struct Syncs(Memory, Arc<parking_lot::Mutex<Vec<bool>>>);

impl Engine for Syncs {
    fn scan(&mut self, prefix: &[u8], show: &mut dyn FnMut(&[u8], &[u8])) -> Result<(), EngineError> {
        self.0.scan(prefix, show)
    }

    fn commit(&mut self, batch: &Batch, sync: bool) -> Result<(), EngineError> {
        self.1.lock().push(sync);
        self.0.commit(batch, sync)
    }
}

#[test]
fn a_retained_message_at_qos_0_is_written_at_once_and_synced_within_five_seconds() {
    let syncs = Arc::default();
    let mut disk_node = DiskNode::start(Syncs(Memory::default(), Arc::clone(&syncs)));
    let sensor = disk_node.node.client("sensor");
    let mut commits_after = |qos: Option<Qos>| {
        syncs.lock().clear();
        qos.inspect(|qos| publish(&sensor, 1, "retained", *qos, false));
        disk_node.writer.write();
        syncs.lock().clone()
    };
    commits_after(None);
    assert_eq!(commits_after(Some(Qos::AtLeastOnce)), [true]);
    assert_eq!(commits_after(Some(Qos::AtMostOnce)), [false]);
    std::thread::sleep(Duration::from_secs(5));
    assert_eq!(commits_after(None), [true]);
    assert!(commits_after(None).is_empty());
}
