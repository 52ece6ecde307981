//! The current binary, running on a release's `node.toml`.

use super::release::Release;
use crate::support::flock::Flock;
use crate::support::node::{Node, Spec};
use crate::support::service::{Reply, Service};

/// A single node. Only its ports and the location of its store differ from `node.toml`.
pub(super) struct Upgraded {
    flock: Flock,
    /// The webhook's target. It responds with 503 at first, so that the queue stays intact across restarts.
    pub(super) target: Service,
}

impl Upgraded {
    /// Starts on a copy of the release's data directory.
    pub(super) fn on_data_directory(release: &Release, environment: Vec<(String, String)>) -> Self {
        let flock = Flock::empty();
        release.unpack("data.tar.gz", flock.directory());
        Self::start(flock, &release.read("node.toml"), environment)
    }

    pub(super) fn start(mut flock: Flock, config: &str, environment: Vec<(String, String)>) -> Self {
        let target = Service::start(|_| Reply::status(503));
        let mut spec = Spec { environment, ..Spec::new("released") };
        spec.environment
            .push(("FLOCKMQ__HTTP__BIND".to_owned(), format!("{}:{}", spec.host, spec.http_port)));
        let config = config
            .replace(":1883\"", &format!(":{}\"", spec.mqtt_port))
            .replace(":9000/", &format!(":{}/", target.address.port()))
            .replace("data_dir = \"data\"", &format!("data_dir = {:?}", flock.directory().join("data")));
        flock.nodes.push(Node::spawn_with(spec, flock.directory(), &config));
        flock.nodes[0].wait_ready();
        Self { flock, target }
    }

    pub(super) fn node(&self) -> &Node {
        &self.flock.nodes[0]
    }

    pub(super) fn stop(&mut self) {
        self.flock.nodes[0].terminate();
        assert!(self.flock.nodes[0].wait_exit().success());
    }

    pub(super) fn kill(&mut self) {
        self.flock.nodes[0].kill();
    }

    pub(super) fn restart(&mut self) {
        self.flock.nodes[0].restart();
        self.flock.nodes[0].wait_ready();
    }
}
