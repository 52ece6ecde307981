//! Runs in Raft mode with `isolated = "close"`. A lease must hold as long as it was granted for, and a new leader must be
//! elected before the leases of the healthy nodes run out.

use std::time::Duration;

use flockmq_mqtt::codec::{Packet, Qos};

use super::{Client, TICK};
use crate::copies::World;
use crate::history::NodeAt;
use crate::world::name;

/// A time in which a silent node is certainly declared out.
const OUT_WITHIN: Duration = Duration::from_secs(6);
/// The time that an election may take, of a lease of 2.5 s. A leader that was starved has used up the rest.
const ELECTED_WITHIN: Duration = Duration::from_millis(1_400);

impl World {
    /// Cuts off the first node. Once the second has accepted its client or a subscription without it, it must serve no longer.
    pub(super) fn run_running_lease(&mut self, nodes: &[NodeAt]) -> Result<(), String> {
        let mut old = Client::new("device", nodes[0], false);
        self.connect(&mut old, None)?;
        let mut subscriber = Client::new("subscriber", nodes[1], false);
        self.connect(&mut subscriber, None)?;
        self.pass_up_to(1_000)?;

        self.set_cut(nodes[0], true);
        let mut new = Client::new("device", nodes[1], false);
        new.dialer.dial(self.now(), &self.machines, None);
        subscriber.subscribe(self.now(), "commands", Qos::AtLeastOnce);
        let until = self.now() + OUT_WITHIN;
        while self.now() < until {
            for client in [&mut old, &mut new, &mut subscriber] {
                client.receive(self.now())?;
            }
            if 0 < old.ping_responses {
                return Err(format!(
                    "node{} still serves, although the others have gone on without it",
                    nodes[0]
                ));
            }
            if (new.is_accepted() || subscriber.is_subscribed) && !old.is_closed {
                old.dialer.send(self.now(), &Packet::PingReq);
            }
            self.pass(TICK)?;
        }
        self.set_cut(nodes[0], false);
        self.wait_for(&mut subscriber, "a SUBACK", |it| it.is_subscribed)
    }

    /// The leader is the first node. Its last entries reach only the third, and then it pauses.
    pub(super) fn run_shorter_log(&mut self, nodes: &[NodeAt]) -> Result<(), String> {
        let mut bystanders = Vec::new();
        for node in &nodes[1..] {
            let mut bystander = Client::new(&format!("bystander{node}"), *node, false);
            self.connect(&mut bystander, None)?;
            bystanders.push(bystander);
        }
        self.pass_up_to(1_000)?;

        self.sim.hold(name(nodes[0]), name(nodes[1]));
        Client::new("newcomer", nodes[0], false).dialer.dial(self.now(), &self.machines, None);
        let time = self.draw_ms(50..=300);
        self.pass(time)?;
        self.set_paused(nodes[0], true);
        self.pass(ELECTED_WITHIN)?;
        let leader = self.machines[nodes[2]].raft_status()?.leader;
        if leader.is_none_or(|leader| leader == self.machines[nodes[0]].id()) {
            return Err(format!("the two other voters have elected no leader within {ELECTED_WITHIN:?}"));
        }
        self.pass(OUT_WITHIN)?;
        self.sim.release(name(nodes[0]), name(nodes[1]));
        self.set_paused(nodes[0], false);
        self.check_still_connected(&mut bystanders)
    }
}
