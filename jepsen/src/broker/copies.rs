//! Establishes a cluster's redundancy before each fault, with the steps that each broker asks of its operator.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::{Brokers, Kind, name, others, rabbitmq, said, status};
use crate::history::Node;
use crate::{http, net};

/// Timeout for a cluster to restore its copies, and for each operator step.
const PATIENCE: Duration = Duration::from_secs(60);

impl Brokers {
    /// Lets a new NATS cluster elect its leaders and create its MQTT streams, through one client at a time. Clients
    /// that arrive together make the nodes race to create them.
    pub(crate) fn warm_up(&mut self) -> Result<()> {
        if self.plan.kind != Kind::Nats {
            return Ok(());
        }
        for node in 0..self.plan.nodes {
            ensure!(self.wait_copies(node)?, "JetStream does not become healthy");
            self.insist(|_| others::visit(node))?;
        }
        Ok(())
    }

    /// Waits until the cluster reports that it can lose the node `next`. Returns false on timeout.
    pub(crate) fn wait_copies(&mut self, next: Node) -> Result<bool> {
        self.wait_until(|brokers| brokers.has_copies(next))
    }

    fn has_copies(&self, next: Node) -> bool {
        let mut nodes = 0..self.plan.nodes;
        let count = nodes.len();
        match self.plan.kind {
            Kind::Flockmq => nodes.all(|node| {
                status(node).is_ok_and(|it| it.agrees_on_routes(count)) && said::has_copies(node)
            }),
            Kind::Nats => nodes.all(|node| {
                let address = (net::client_address(node), others::NATS_HTTP).into();
                http::get(address, "/healthz", Duration::from_secs(2)).is_ok()
            }),
            Kind::Rabbitmq => {
                self.ask_rabbitmq(next, "rabbitmq-queues", &["check_if_node_is_quorum_critical"]).is_ok()
            }
            Kind::Mosquitto | Kind::Rumqttd => true,
        }
    }

    /// Prepares the cluster for an empty node in the place of a destroyed one.
    pub(crate) fn vacate(&mut self, node: Node) -> Result<()> {
        if self.plan.kind == Kind::Rabbitmq {
            let (other, old) = (self.any_other(node)?, rabbitmq::node_name(node));
            self.insist(|it| it.ask_rabbitmq(other, "rabbitmqctl", &["forget_cluster_node", &old]))?;
        }
        Ok(())
    }

    /// Makes a new, ready node the successor of the destroyed one with its name.
    pub(crate) fn take_place(&mut self, node: Node) -> Result<()> {
        match self.plan.kind {
            Kind::Flockmq => self.insist(|it| it.forget_predecessor(node)),
            Kind::Rabbitmq => {
                let new = rabbitmq::node_name(node);
                self.insist(|it| it.ask_rabbitmq(node, "rabbitmq-queues", &["grow", &new, "all"]))
            }
            Kind::Nats | Kind::Mosquitto | Kind::Rumqttd => Ok(()),
        }
    }

    /// Forgets the earlier node of this name once it is down and adopted. Succeeds when no node lists it.
    fn forget_predecessor(&self, node: Node) -> Result<()> {
        let own = status(node)?.nodes.into_iter().find(|peer| peer.is_self).map(|peer| peer.id);
        for observer in 0..self.plan.nodes {
            let mut peers = status(observer)?.nodes.into_iter();
            if let Some(old) = peers.find(|peer| peer.name == name(node) && Some(&peer.id) != own.as_ref()) {
                ensure!(old.state == "down", "the earlier {} is {}", old.name, old.state);
                let is_adopted = (0..self.plan.nodes).all(said::has_copies);
                ensure!(is_adopted, "copies are missing since the earlier {} died", old.name);
                self.ask(observer, &["cluster", "forget", &old.id])?;
            }
        }
        Ok(())
    }

    /// Repeats a step until it succeeds. Returns its last error on timeout.
    fn insist(&mut self, step: impl Fn(&Self) -> Result<()>) -> Result<()> {
        let mut last = Ok(());
        self.wait_until(|brokers| {
            last = step(brokers);
            last.is_ok()
        })?;
        last
    }

    fn wait_until(&mut self, mut holds: impl FnMut(&Self) -> bool) -> Result<bool> {
        let deadline = Instant::now() + PATIENCE;
        while Instant::now() < deadline {
            self.assert_own()?;
            if holds(self) {
                return Ok(true);
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(false)
    }
}
