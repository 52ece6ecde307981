//! The settings and the start that all simulated nodes have in common, with or without standbys.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

use flockmq_broker::{self as broker, Broker};
use flockmq_cluster::{self as cluster, Cluster, Inbound, Secret, SecretError};
use flockmq_runtime::net::clock;
use flockmq_runtime::tasks::Tasks;

/// Interval of the broker's timers.
pub const BROKER_TICK: Duration = Duration::from_millis(200);
/// The port for gossip and links between nodes.
pub const MESH_PORT: u16 = 7946;

/// The cluster settings of a node that its peers reach at `address`.
pub fn cluster_settings(address: String, seeds: &[String]) -> Result<cluster::Settings, SecretError> {
    Ok(cluster::Settings {
        name: "simulated".to_owned(),
        listen: (Ipv4Addr::UNSPECIFIED, MESH_PORT).into(),
        advertise: Some(address),
        node_address: seeds.to_vec(),
        secret: Some(Secret::new("feathers")?),
        ..cluster::Settings::default()
    })
}

/// The settings of a broker that publishes no `$SYS` topics.
pub fn broker_settings() -> broker::Settings {
    broker::Settings { sys_interval: Duration::ZERO, ..broker::Settings::default() }
}

/// Starts the cluster, and then the broker's timers.
pub fn start(cluster: &Arc<Cluster>, broker: &Arc<Broker>, tasks: &Tasks) {
    cluster.start(Arc::clone(broker) as Arc<dyn Inbound>);
    let broker = Arc::clone(broker);
    tasks.spawn("broker", async move {
        loop {
            tokio::time::sleep(BROKER_TICK).await;
            while broker.on_tick(clock::now()) {}
        }
    });
}
