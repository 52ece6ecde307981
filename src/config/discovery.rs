//! The keys by which nodes find each other: the seeds, the sections of their sources, and `cluster.advertise`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use flockmq_discovery::{EtcdSettings, Seed, ServerUrl, Settings};

use super::auth_sources::take_secret;
use super::error::ConfigError;
use super::keys::cluster as key;
use super::kind::{Fit, host_name, host_port, text};
use super::section::{Reader, Section};
use super::tree::Node;

const DNS_PORT: u16 = 53;

/// Reads `[cluster.dns]`, `[cluster.etcd]`, `[cluster.k8s]` and `[cluster.mcast]`.
pub(super) fn read(reader: &mut Reader, cluster: &mut Section) -> Result<Settings, ConfigError> {
    let mut settings = Settings::default();
    let mut dns = cluster.subsection("dns", "cluster.dns")?;
    key::CLUSTER_DNS.read(&mut dns, &mut settings.dns)?;
    let mut etcd = cluster.subsection("etcd", "cluster.etcd")?;
    read_etcd(&mut etcd, &mut settings.etcd)?;
    let mut kubernetes = cluster.subsection("k8s", "cluster.k8s")?;
    key::CLUSTER_K8S.read(&mut kubernetes, &mut settings.kubernetes)?;
    let mut multicast = cluster.subsection("mcast", "cluster.mcast")?;
    key::CLUSTER_MCAST.read(&mut multicast, &mut settings.multicast)?;
    [dns, etcd, kubernetes, multicast].into_iter().for_each(|section| reader.close(section));
    Ok(settings)
}

fn read_etcd(section: &mut Section, settings: &mut EtcdSettings) -> Result<(), ConfigError> {
    key::CLUSTER_ETCD.read(section, settings)?;
    settings.password =
        take_secret(section, key::ETCD_PASSWORD, key::ETCD_PASSWORD_FILE)?.map(|placed| placed.value);
    settings.key_pair = super::tls::take_client_key_pair(section, key::ETCD_CERT, key::ETCD_KEY)?;
    Ok(())
}

pub(super) fn server_url(node: &Node) -> Fit<ServerUrl> {
    Ok(ServerUrl::parse(&text(node)?).map_err(str::to_owned)?)
}

/// The API server that Kubernetes names in the environment of a pod.
pub(super) fn api_server_of_pod(environment: &[(String, String)]) -> Option<ServerUrl> {
    let variable = |wanted: &str| environment.iter().find(|(name, _)| name == wanted).map(|(_, value)| value);
    let port = variable("KUBERNETES_SERVICE_PORT").map_or(Ok(443), |port| port.parse()).ok()?;
    ServerUrl::parse(&format!("https://{}", with_port(variable("KUBERNETES_SERVICE_HOST")?, port))).ok()
}

/// An entry of `cluster.node_address`: `host:port`, or a source with its prefix.
pub(super) fn seed(node: &Node) -> Fit<String> {
    let text = text(node)?;
    match Seed::parse(&text)? {
        Some(_) => Ok(text),
        None if text.contains('/') || has_prefix(&text) => {
            Err("expected host:port, or a seed that begins with srv:, etcd:, k8s: or mcast:"
                .to_owned()
                .into())
        }
        None => peer_address(node),
    }
}

/// Whether something precedes `host:port` that is not part of an IPv6 address.
fn has_prefix(seed: &str) -> bool {
    let is_ipv6 = seed.starts_with('[')
        || seed.contains("::")
        || seed.chars().all(|c| c == ':' || c.is_ascii_hexdigit());
    1 < seed.matches(':').count() && !is_ipv6
}

/// The value of `cluster.advertise`: `"auto"`, `host:port`, or a host, which gets `listen_port`.
pub(super) fn advertise(listen_port: u16) -> impl Fn(&Node) -> Fit<String> {
    move |node| match text(node)? {
        text if text == flockmq_cluster::Settings::ADVERTISE_AUTO => Ok(text),
        // A number alone is a port without its host.
        text if ip(&text).is_some() || (host_name(node).is_ok() && text.parse::<u16>().is_err()) => {
            Ok(with_port(&text, listen_port))
        }
        _ => peer_address(node),
    }
}

/// A `host:port`. Brackets around an IPv4 address are dropped, so that one template serves both families.
fn peer_address(node: &Node) -> Fit<String> {
    let text = host_port(node)?;
    let rewritten = text.rsplit_once(':').and_then(|(host, port)| Some(with_port(host, port.parse().ok()?)));
    Ok(rewritten.unwrap_or(text))
}

fn with_port(host: &str, port: u16) -> String {
    ip(host).map_or_else(|| format!("{host}:{port}"), |ip| SocketAddr::new(ip, port).to_string())
}

/// Parses an IP address, with or without brackets.
fn ip(host: &str) -> Option<IpAddr> {
    host.strip_prefix('[').and_then(|inner| inner.strip_suffix(']')).unwrap_or(host).parse().ok()
}

pub(super) fn name_server(node: &Node) -> Fit<SocketAddr> {
    let text = text(node)?;
    let address = ip(&text).map(|ip| SocketAddr::new(ip, DNS_PORT)).or_else(|| text.parse().ok());
    address.ok_or_else(|| format!("expected an IP address such as \"10.0.0.2:53\", found {text:?}").into())
}

pub(super) fn interface(node: &Node) -> Fit<Ipv4Addr> {
    let text = text(node)?;
    text.parse().map_err(|_| format!("expected the IPv4 address of an interface, found {text:?}").into())
}
