//! Runs in which an older value of a retained topic could follow a newer one.

use std::slice;
use std::time::Duration;

use flockmq_mqtt::codec::{Packet, PacketId, Publish, Qos};

use super::{COMPARED_WITHIN, Client};
use crate::copies::World;
use crate::history::NodeAt;
use crate::world::name;

const TOPIC: &str = "state/valve";
/// The time in which a node has stored a retained message, and sent it on.
const WRITTEN_WITHIN: Duration = Duration::from_millis(100);

impl World {
    /// One writer leaves its message in the socket of the paused node, and gives up. The other then writes at the second node.
    pub(super) fn run_stale_retained(&mut self, nodes: &[NodeAt]) -> Result<(), String> {
        let (mut early, mut late) =
            (Client::new("early", nodes[0], false), Client::new("late", nodes[1], false));
        self.connect(&mut early, None)?;
        self.connect(&mut late, None)?;
        self.pass(COMPARED_WITHIN)?;

        self.set_paused(nodes[0], true);
        self.pass_up_to(300)?;
        self.write_retained(&early, TOPIC, b"0");
        early.dialer.hang_up(self.now(), None, &mut self.rng);
        let time = self.draw_ms(500..=800);
        self.pass(time)?;
        self.write_retained(&late, TOPIC, b"1");
        let time = self.draw_ms(1_000..=4_000);
        self.pass(time)?;
        self.set_paused(nodes[0], false);

        self.wait_until_whole("the copies after the fault")?;
        self.pass(COMPARED_WITHIN)?;
        self.wait_retained(TOPIC, |_, node, retained| match retained.get(TOPIC) {
            Some(1) => Ok(()),
            other => Err(format!("node{node} retains {other:?}, and not the later message")),
        })
    }

    /// Two writes at the first node wait on its stalled link to the second, which gets the later one from the third node by a
    /// repair. The first node then pauses until the second has declared it down, and delivers both writes when it resumes.
    pub(super) fn run_overtaking_repair(&mut self, nodes: &[NodeAt]) -> Result<(), String> {
        let mut writer = Client::new("writer", nodes[0], false);
        self.connect(&mut writer, None)?;
        let subscriber = Client::new("subscriber", nodes[1], false);
        let mut subscriber = self.add_subscriber(subscriber, TOPIC, Qos::AtMostOnce)?;
        self.pass(COMPARED_WITHIN)?;

        self.sim.hold(name(nodes[0]), name(nodes[1]));
        self.pass_up_to(1_500)?;
        for payload in [b"1", b"2"] {
            self.write_retained(&writer, TOPIC, payload);
            self.pass(WRITTEN_WITHIN)?;
        }
        self.pass_up_to(1_500)?;
        self.set_paused(nodes[0], true);
        // A correction waits for a silent node for only twice `cluster.dead_after`, because that node may never return.
        let time = self.draw_ms(2_500..=4_500);
        self.pass(time)?;
        self.set_paused(nodes[0], false);
        self.sim.release(name(nodes[0]), name(nodes[1]));

        self.wait_until_whole("the copies after the fault")?;
        self.pass(COMPARED_WITHIN)?;
        self.check_still_connected(slice::from_mut(&mut subscriber))?;
        let values: Vec<_> =
            subscriber.payloads.iter().map(|payload| String::from_utf8_lossy(payload)).collect();
        if !values.is_sorted() || values.last().is_none_or(|last| last != "2") {
            return Err(format!("the subscriber got the values {values:?}"));
        }
        Ok(())
    }

    pub(super) fn write_retained(&self, writer: &Client, topic: &str, payload: &[u8]) {
        let (qos, packet_id) = (Qos::AtLeastOnce, PacketId::new(1));
        let publish = Publish { qos, packet_id, retain: true, ..Publish::new(topic, payload) };
        writer.dialer.send(self.now(), &Packet::Publish(publish));
    }
}
