//! A run in which a client never learns that it has got a new session.

use super::Client;
use crate::copies::World;
use crate::history::NodeAt;

impl World {
    /// A persistent client connects to a node that has just been cut off, so its CONNACK waits for a standby until the node is
    /// fenced. If that session stayed, a client whose earlier session has expired would be told that it still has it.
    pub(super) fn run_discarded_connack(&mut self, node: NodeAt) -> Result<(), String> {
        self.set_cut(node, true);
        self.pass_up_to(500)?;
        let mut client = Client::new("device", node, true);
        client.dialer.dial(self.now(), &self.machines, None);
        self.wait_for(&mut client, "the end of its connection", |it| it.is_closed)?;
        if client.is_accepted() {
            return Err(format!("node{node} has accepted a session without its standby"));
        }
        self.pass_up_to(1_000)?;
        self.set_cut(node, false);
        self.wait_until_whole("the copies after the fault")?;

        let mut client = Client::new("device", node, true);
        self.connect(&mut client, None)?;
        match client.is_session_present {
            true => Err("the first CONNACK that the device gets has Session Present".to_owned()),
            false => Ok(()),
        }
    }
}
