//! Translates the list of nodes of mosquitto-cluster, a fork of mosquitto 1.5, into `[node]` and `[cluster]`.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use super::draft::{Draft, Keys, quoted, quoted_list};
use super::lines::{ImportError, Line};
use super::setup::{PARTS_MAX, Setup};
use super::unsupported::cluster_remark;

/// The cluster port of a host's first node. Its other nodes follow in the order of their MQTT ports.
const CLUSTER_PORT: usize = 7946;
/// Longest value of `node.name`.
const NAME_BYTES_MAX: usize = 64;

/// Writes the sections, if the configuration lists any node.
pub(super) fn write(draft: &mut Draft<'_>, setup: &Setup) -> Result<(), ImportError> {
    let members = members(&setup.cluster)?;
    let Some(first) = members.first() else {
        setup.cluster.iter().for_each(|line| draft.remark(line, "no node is listed, so this one runs alone"));
        return Ok(());
    };
    let seeds = members.iter().map(|it| format!("{}:{}", it.host, it.cluster_port(&members)));
    let mut keys = Keys::from([("node_address", quoted_list(seeds))]);
    for line in &setup.cluster {
        if let Some(text) = cluster_remark(&line.option) {
            draft.remark(line, text);
        } else if line.option == "enable_cluster_session" {
            keys.insert("sessions", line.flag()?.to_string());
        }
    }

    let own = members.iter().find(|it| it.is_own(draft, setup));
    match own.map(|it| it.name) {
        Some(name) if name.word().len() <= NAME_BYTES_MAX && !name.word().contains(char::is_control) => {
            draft.write_section("[node]", &Keys::from([("name", quoted(name.word()))]));
        }
        Some(name) => draft.remark(name, "a node cannot have this name, so it is named after its host"),
        None => draft.remark(first.name, "no entry is this broker, so the node is named after its host"),
    }
    // A machine often resolves its own name to loopback, where no peer could reach it.
    let address = own.and_then(|it| it.host.parse().ok()).unwrap_or(Ipv4Addr::UNSPECIFIED);
    let port = own.map_or(CLUSTER_PORT, |it| it.cluster_port(&members));
    keys.insert("listen", quoted(&format!("{address}:{port}")));
    keys.insert("advertise", quoted("auto"));

    let secret = format!("{:032x}{:032x}\n", rand::random::<u128>(), rand::random::<u128>());
    keys.insert("secret_file", draft.create(first.name, "cluster-secret", secret));
    let text = format!(
        "nodes link only with the same secret: copy one node's cluster-secret to the others, and open port {port} \
         for TCP and UDP"
    );
    draft.missing(first.name, &text);
    draft.write_section("[cluster]", &keys);
    Ok(())
}

/// A `node_name` with its `node_address`.
struct Member<'a> {
    name: &'a Line,
    host: &'a str,
    mqtt_port: u16,
}

impl<'a> Member<'a> {
    fn parse(name: &'a Line, address: &'a Line) -> Result<Self, ImportError> {
        name.text()?;
        let (host, port) = address.word().split_once(':').unwrap_or((address.word(), "1883"));
        let is_host =
            !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c));
        match port.parse() {
            Ok(mqtt_port @ 1..) if is_host => Ok(Self { name, host, mqtt_port }),
            _ => Err(address.error("expected HOST or HOST:PORT")),
        }
    }

    fn cluster_port(&self, members: &[Member<'_>]) -> usize {
        let earlier = members.iter().filter(|it| it.host == self.host && it.mqtt_port < self.mqtt_port);
        CLUSTER_PORT + earlier.count()
    }

    /// Whether the address leads to a listener of the broker that is imported.
    fn is_own(&self, draft: &Draft<'_>, setup: &Setup) -> bool {
        let resolve =
            |host: &str| host.parse().map_or_else(|_| draft.host.resolve(host), |ip: IpAddr| vec![ip]);
        let mut addresses = resolve(self.host);
        addresses.retain(|address| draft.host.has_address(*address));
        let is_reached =
            |host: &str| resolve(host).iter().any(|it| it.is_unspecified() || addresses.contains(it));
        let mut listeners = setup.listeners.iter().filter(|it| it.port == self.mqtt_port);
        !addresses.is_empty() && listeners.any(|it| it.host.as_deref().is_none_or(is_reached))
    }
}

fn members(lines: &[Line]) -> Result<Vec<Member<'_>>, ImportError> {
    let (mut members, mut names) = (Vec::new(), BTreeSet::new());
    for entry in lines.chunk_by(|_, next| next.option != "node_name") {
        let name = entry.first().filter(|line| line.option == "node_name");
        match (name, entry.iter().rfind(|line| line.option == "node_address")) {
            (None, None) => {}
            (None, Some(address)) => return Err(address.error("no node_name precedes this line")),
            (Some(name), None) => return Err(name.error("no node_address follows this line")),
            (Some(name), _) if !names.insert(name.word()) => {
                return Err(name.error("an earlier node has this name"));
            }
            (Some(name), _) if PARTS_MAX <= members.len() => {
                return Err(name.error(format!("the import supports at most {PARTS_MAX} of these")));
            }
            (Some(name), Some(address)) => members.push(Member::parse(name, address)?),
        }
    }
    Ok(members)
}
