//! Wills of clients whose sessions end with their connections, when the node is killed.

use flockmq_mqtt::codec::{Will, WillProperties};

use super::super::authorizing::{rules, with_will};
use super::*;

/// A CONNECT of a device: Clean Session, and a retained Will on the topic of its status.
fn device(name: &str) -> Connect<'_> {
    let properties = WillProperties::default();
    let will = Will { topic: name, payload: b"offline", qos: Qos::AtLeastOnce, retain: true, properties };
    Connect { will: Some(will), ..Connect::new(V311, name) }
}

/// Restarts the node on this disk, with a subscriber to the status of all devices.
fn next_life(memory: &Memory) -> (DiskNode, Peer) {
    let disk_node = DiskNode::start(memory.clone());
    let watcher = disk_node.node.client("watcher");
    watcher.subscribe("+", Qos::AtMostOnce);
    (disk_node, watcher)
}

/// [MQTT-3.1.2-8]; section 3.1.2.5: a server that has failed may publish the Will after its restart.
#[test]
fn the_will_of_a_clean_session_is_published_after_a_restart() {
    let memory = Memory::default();
    let mut disk_node = DiskNode::start(memory.clone());
    let empty = memory.len();
    let connected =
        ["gone", "back", "polite", "lost", "replaced"].map(|name| disk_node.node.connect(&device(name)));
    disk_node.writer.write();
    let [_gone, _back, polite, lost, _replaced] = &connected;
    polite.disconnect();
    lost.lose_connection();
    let anew = disk_node.node.connect(&device("replaced"));
    disk_node.writer.write();
    drop((connected, anew, disk_node));

    let (mut disk_node, watcher) = next_life(&memory);
    // Wills published before the crash arrive only as retained messages.
    assert_eq!(watcher.received(), ["PUBLISH lost:offline q0 retain", "PUBLISH replaced:offline q0 retain"]);
    disk_node.node.advance(secs(9));
    let back = disk_node.node.connect(&Connect::new(V311, "back"));
    assert_eq!(back.received(), [""; 0], "CONNACK promises that its Will is void");
    disk_node.writer.write();
    assert_eq!(back.received(), ["CONNACK Success"]);
    assert_eq!(watcher.received(), [""; 0], "they may come back");
    disk_node.node.advance(secs(1));
    assert_eq!(watcher.received(), ["PUBLISH gone:offline q0", "PUBLISH replaced:offline q0"]);
    disk_node.node.advance(secs(1_000));
    assert_eq!(watcher.received(), [""; 0], "once only");
    back.disconnect();
    disk_node.writer.write();
    drop((back, watcher, disk_node));

    let (disk_node, watcher) = next_life(&memory);
    watcher.received();
    disk_node.node.advance(secs(1_000));
    assert_eq!(watcher.received(), [""; 0], "nothing is left of the life before");
    assert_eq!(memory.len(), empty + 3, "but for what is retained");
}

/// The node is killed again before the recovered Will is due.
#[test]
fn the_will_of_a_clean_session_outlives_several_restarts() {
    let memory = Memory::default();
    let mut disk_node = DiskNode::start(memory.clone());
    let peer = disk_node.node.connect(&device("gone"));
    disk_node.writer.write();
    drop((peer, disk_node));
    for _ in 0..3 {
        let (mut disk_node, _) = next_life(&memory);
        disk_node.node.advance(secs(9));
        disk_node.writer.write();
    }
    let (disk_node, watcher) = next_life(&memory);
    disk_node.node.advance(secs(10));
    assert_eq!(watcher.received(), ["PUBLISH gone:offline q0"]);
}

/// Shutdown publishes the recovered Wills, since the node may never return.
#[test]
fn shutdown_publishes_the_wills_of_an_earlier_incarnation() {
    let memory = Memory::default();
    let mut disk_node = DiskNode::start(memory.clone());
    let peer = disk_node.node.connect(&device("gone"));
    disk_node.writer.write();
    drop((peer, disk_node));
    let mut disk_node = DiskNode::start(memory.clone());
    disk_node.node.broker.shutdown(disk_node.node.clock.now());
    disk_node.writer.write();
    drop(disk_node);
    let (disk_node, watcher) = next_life(&memory);
    assert_eq!(watcher.received(), ["PUBLISH gone:offline q0 retain"]);
    disk_node.node.advance(secs(1_000));
    assert_eq!(watcher.received(), [""; 0]);
}

#[test]
fn a_clean_session_costs_the_disk_nothing_without_a_will_and_one_record_with_one() {
    let mut disk_node = DiskNode::start(Memory::default());
    disk_node.writer.write();
    let written = |disk_node: &mut DiskNode| {
        disk_node.writer.write();
        let metrics = &disk_node.node.metrics;
        (
            flockmq_storage::StorageMetrics::new(metrics).storage_commits.get(),
            flockmq_storage::StorageMetrics::new(metrics).storage_writes.get(),
        )
    };
    let before = written(&mut disk_node);
    let plain = disk_node.node.client("plain");
    plain.subscribe("a", Qos::AtLeastOnce);
    plain.publish("a", "x", Qos::AtLeastOnce);
    plain.disconnect();
    assert_eq!(written(&mut disk_node), before);
    let armed = disk_node.node.connect(&device("armed"));
    assert_eq!(armed.received(), [""; 0], "CONNACK promises that the Will outlives the node");
    assert_eq!(written(&mut disk_node), (before.0 + 1, before.1 + 1));
    assert_eq!(armed.received(), ["CONNACK Success"]);
    armed.subscribe("a", Qos::AtLeastOnce);
    armed.publish("a", "x", Qos::AtLeastOnce);
    assert_eq!(written(&mut disk_node), (before.0 + 1, before.1 + 1));
    armed.disconnect();
    assert_eq!(written(&mut disk_node), (before.0 + 2, before.1 + 2));
    let brief = disk_node.node.connect(&device("brief"));
    brief.disconnect();
    assert_eq!(
        written(&mut disk_node),
        (before.0 + 2, before.1 + 2),
        "one that came and went at once costs nothing"
    );
}

/// Holds for a kill at any commit, whether or not it reaches the disk. A connected client that
/// got its CONNACK has its Will published; one whose DISCONNECT was committed does not.
#[test]
fn no_will_is_lost_whenever_the_node_is_killed() {
    let names: Vec<String> = (0..12).map(|number| format!("d{number}")).collect();
    for is_kept in [false, true] {
        for after in 1.. {
            let (memory, has_begun) = (Memory::default(), Arc::new(AtomicBool::new(false)));
            let trouble = Trouble { after, errors: None, is_kept };
            let engine =
                Faulty { engine: memory.clone(), trouble, commits: 0, has_begun: Arc::clone(&has_begun) };
            let mut disk_node = DiskNode::start(engine);
            let (mut connected, mut accepted, mut over) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
            for (number, name) in names.iter().enumerate() {
                let peer = disk_node.node.connect(&device(name));
                disk_node.writer.write();
                if has_begun.load(Ordering::Relaxed) {
                    break;
                }
                assert_eq!(peer.received(), ["CONNACK Success"]);
                accepted.insert(name.clone());
                if number % 3 == 0 {
                    peer.disconnect();
                    disk_node.writer.write();
                    accepted.remove(name);
                    if !has_begun.load(Ordering::Relaxed) {
                        over.insert(name.clone());
                    }
                }
                connected.push(peer);
            }
            let was_killed = has_begun.load(Ordering::Relaxed);
            drop((connected, disk_node));
            let (disk_node, watcher) = next_life(&memory);
            disk_node.node.advance(secs(10));
            let came = watcher.received();
            let wills: BTreeSet<String> =
                came.iter().filter_map(|it| Some(it.split([' ', ':']).nth(1)?.to_owned())).collect();
            assert_eq!(wills.len(), came.len(), "{trouble:?}: each once: {came:?}");
            assert!(wills.is_superset(&accepted), "{trouble:?}: {accepted:?}, but {wills:?}");
            assert!(wills.is_disjoint(&over), "{trouble:?}: {over:?}, but {wills:?}");
            if !was_killed {
                break;
            }
        }
    }
}

/// Covers messages accepted before the rules changed: Wills of clean and persistent sessions, and a delayed
/// message.
#[test]
fn recovered_wills_and_delayed_messages_are_authorized_by_the_new_rules() {
    let memory = Memory::default();
    let mut disk_node = DiskNode::start(memory.clone());
    let connected = ["mine", "other"].map(|topic| {
        let ending = disk_node.node.connect(&with_will(Connect::new(V311, topic), topic));
        let name = format!("{topic}, kept");
        let kept = disk_node.node.connect(&with_will(resuming(&name, 3_600), topic));
        assert_eq!(kept.publish(&format!("$delayed/30/{topic}"), "later", Qos::AtMostOnce), "");
        (ending, kept)
    });
    disk_node.writer.write();
    drop((connected, disk_node));
    let mut disk_node =
        DiskNode::start_with_rules(memory, rules(&["allow publish mine", "allow subscribe #"]));
    let reader = disk_node.node.client("reader");
    reader.subscribe("#", Qos::AtMostOnce);
    disk_node.writer.write();
    disk_node.node.advance(secs(10));
    assert_eq!(reader.received(), ["PUBLISH mine:gone q0"; 2]);
    disk_node.node.advance(secs(30));
    assert_eq!(reader.received(), ["PUBLISH mine:later q0"]);
    assert_eq!(disk_node.node.dropped(DropReason::NotAuthorized), 3);
}
