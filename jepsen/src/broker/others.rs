//! The setup of mosquitto, rumqttd and NATS.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow};

use super::name;
use crate::client::codec::{Connect, Version};
use crate::client::connection::Link;
use crate::history::Node;
use crate::net;

/// The port of NATS's monitoring endpoints.
pub(super) const NATS_HTTP: u16 = 8222;

/// Persistence with its default settings, and queues without a limit.
pub(super) fn mosquitto(node: Node, data: &Path) -> String {
    format!(
        "listener 1883 {}\nallow_anonymous true\npersistence true\npersistence_location {}/\n\
         user root\nmax_queued_messages 0\nmax_inflight_messages 100\n",
        net::client_address(node),
        data.display()
    )
}

/// One MQTT 3.1.1 listener, and a log in memory that holds every message of a run.
pub(super) fn rumqttd(node: Node) -> String {
    format!(
        "id = 0\n[router]\nid = 0\nmax_connections = 1000\nmax_outgoing_packet_count = 200\n\
         max_segment_size = 104857600\nmax_segment_count = 10\n\
         [v4.1]\nname = \"v4-1\"\nlisten = \"{}\"\nnext_connection_delay_ms = 0\n\
         [v4.1.connections]\nconnection_timeout_ms = 60000\nmax_payload_size = 1048576\n\
         max_inflight_count = 128\ndynamic_filters = true\n",
        net::mqtt(node)
    )
}

/// JetStream on files, with a replica of each MQTT stream on every node.
pub(super) fn nats(node: Node, nodes: &[Node], data: &Path) -> String {
    let host = net::client_address(node);
    let routes: Vec<String> =
        nodes.iter().map(|peer| format!("\"nats://{}:6222\"", net::client_address(*peer))).collect();
    let cluster = match nodes {
        [_] => String::new(),
        _ => format!(
            "cluster {{\n  name: jepsen\n  listen: \"{host}:6222\"\n  routes: [{}]\n}}\n",
            routes.join(", ")
        ),
    };
    format!(
        "server_name: {}\nlisten: \"{host}:4222\"\nhttp: \"{host}:{NATS_HTTP}\"\n\
         jetstream {{\n  store_dir: {data:?}\n}}\n\
         {cluster}mqtt {{\n  listen: \"{host}:1883\"\n  stream_replicas: {}\n}}\n",
        name(node),
        nodes.len()
    )
}

/// Connects one client with a clean session, and disconnects it.
pub(super) fn visit(node: Node) -> Result<()> {
    let connect = Connect {
        version: Version::V311,
        id: format!("visitor-{node}"),
        clean: true,
        keep_alive_s: 30,
        expiry_s: 0,
        receive_maximum: 1,
        will: None,
        user: None,
    };
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let opened = Link::open(net::mqtt(node), &connect, Duration::from_secs(20)).await;
        let (link, _) = opened.map_err(|refusal| anyhow!("{} refuses a client: {refusal}", name(node)))?;
        link.disconnect().await;
        Ok(())
    })
}
