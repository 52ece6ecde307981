//! A run in which two clients write one retained topic.

use flockmq_mqtt::codec::{Packet, PacketId, Publish, Qos};

use super::{COMPARED_WITHIN, Client};
use crate::copies::World;
use crate::history::NodeAt;

const TOPIC: &str = "state/valve";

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

    pub(super) fn write_retained(&self, writer: &Client, topic: &str, payload: &[u8]) {
        let (qos, packet_id) = (Qos::AtLeastOnce, PacketId::new(1));
        let publish = Publish { qos, packet_id, retain: true, ..Publish::new(topic, payload) };
        writer.dialer.send(self.now(), &Packet::Publish(publish));
    }
}
