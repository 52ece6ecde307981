//! A stored session that a client ends from another node.

use flockmq_cluster::{Applicant, MoveId, NodeId, Sessions as _, Stamp, TakeoverReply, TakeoverRequest};
use flockmq_mqtt::session::ClientId;

use super::*;

#[test]
fn clean_start_on_another_node_waits_until_the_session_has_left_the_disk() {
    let mut disk_node = DiskNode::start(Memory::default());
    let _peer = disk_node.connect("c");
    let (broker, there) = (Arc::clone(&disk_node.node.broker), NodeId::new(2));
    let request = TakeoverRequest {
        id: MoveId { to: there, request: 1 },
        client: ClientId::parse("c", 10).unwrap(),
        clean: true,
        joins: false,
        epoch: Stamp { time: u64::MAX, node: there },
        by: Applicant::Unsaid,
    };
    let reply = broker.takeover().yield_session(disk_node.node.clock.now(), &request);
    let TakeoverReply::Ended(ticket) = reply else { panic!("{reply:?}") };
    let is_written = || broker.context.store.as_ref().unwrap().has_written(Ticket::of_number(ticket));
    assert!(!is_written());
    disk_node.writer.write();
    assert!(is_written());
    let again = broker.takeover().yield_session(disk_node.node.clock.now(), &request);
    assert!(matches!(again, TakeoverReply::Nothing), "{again:?}");
}
