//! A run in which a client never learns that it has got a new session.

use super::Client;
use crate::copies::World;
use crate::history::NodeAt;

impl World {
    /// Cuts off a node while a new session is on its way to the standby, so that the CONNACK waits until the node is fenced.
    /// If that session stayed, a client whose earlier session has expired would be told that it still has it.
    pub(super) fn run_discarded_connack(&mut self, node: NodeAt) -> Result<(), String> {
        self.pass_up_to(500)?;
        let mut client = Client::new("device", node, true);
        client.dialer.dial(self.now(), &self.machines, None);
        self.pass_until_change(|world| world.machines[node].log_bytes())?;
        self.set_cut(node, true);
        let time = self.draw_ms(3_000..=6_000);
        self.pass(time)?;
        client.receive(self.now())?;
        if client.is_accepted() {
            return Err(format!("node{node} has accepted a session without its standby"));
        }
        client.dialer.hang_up(self.now(), None, &mut self.rng);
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
