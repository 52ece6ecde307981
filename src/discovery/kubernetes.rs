//! `k8s:`: the endpoints in the EndpointSlices of a Service.
//!
//! Their conditions are ignored: a pod becomes ready only after it has found its peers.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use flockmq_runtime::files::read_at_most;
use flockmq_runtime::net::seeds::{LocalNode, SeedListing, SeedSource};
use flockmq_runtime::secret::Secret;
use serde::Deserialize;

use crate::hosts;
use crate::json_api::{JsonApi, ServerUrl, parse, read_files};

/// The directory in which a pod finds its token and the authority of the API server.
const SERVICE_ACCOUNT: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TOKEN_BYTES_MAX: u64 = 64 << 10;

/// `[cluster.k8s]`.
#[derive(Clone, Debug)]
pub struct KubernetesSettings {
    /// The API server; `None` outside a pod, unless it is configured.
    pub server: Option<ServerUrl>,
    /// The file of the bearer token. If unset, that of the service account, which is sent over TLS only.
    pub token_file: Option<PathBuf>,
    /// The authorities of the server's certificate. If unset, those of the service account.
    pub cafile: Option<PathBuf>,
    /// The name of the cluster port in the Service.
    pub port_name: String,
    /// The form in which an endpoint is dialed.
    pub address_type: AddressType,
    /// The end of the DNS names of Services.
    pub suffix: String,
}

impl Default for KubernetesSettings {
    fn default() -> Self {
        Self {
            server: None,
            token_file: None,
            cafile: None,
            port_name: "cluster".to_owned(),
            address_type: AddressType::Ip,
            suffix: "svc.cluster.local".to_owned(),
        }
    }
}

/// The form in which an endpoint is dialed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AddressType {
    /// The endpoint's address.
    Ip,
    /// `HOSTNAME.SERVICE.NAMESPACE.SUFFIX`, or the address of an endpoint that has no host name.
    Dns,
}

pub(crate) struct Kubernetes {
    api: JsonApi,
    path: String,
    token_file: Option<PathBuf>,
    port_name: String,
    /// The domain of the endpoints' host names, if they are dialed by name.
    domain: Option<String>,
}

impl Kubernetes {
    pub(crate) fn open(
        namespace: String,
        service: String,
        settings: &KubernetesSettings,
    ) -> Result<Self, String> {
        let KubernetesSettings { server, token_file, cafile, port_name, address_type, suffix } =
            settings.clone();
        let server =
            server.ok_or("outside a pod, which has KUBERNETES_SERVICE_HOST, set cluster.k8s.server")?;
        let of_pod = |file: &str| server.has_tls().then(|| Path::new(SERVICE_ACCOUNT).join(file));
        let (token_file, cafile) =
            (token_file.or_else(|| of_pod("token")), cafile.or_else(|| of_pod("ca.crt")));
        token_file.as_deref().map(authorization).transpose()?;
        let selector = format!("labelSelector=kubernetes.io/service-name={service}");
        Ok(Self {
            api: JsonApi::open(server, cafile, None)?,
            path: format!("/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices?{selector}"),
            token_file,
            port_name,
            domain: (address_type == AddressType::Dns).then(|| format!("{service}.{namespace}.{suffix}")),
        })
    }

    /// Returns the `host:port` of each endpoint.
    fn entries(&self, mut slices: Vec<EndpointSlice>, node: &LocalNode) -> Vec<String> {
        // A dual-stack Service lists each pod once in each family.
        let family = if node.resolved.is_ipv4() { "IPv4" } else { "IPv6" };
        if slices.iter().any(|slice| slice.address_type == family) {
            slices.retain(|slice| slice.address_type == family);
        }
        let mut entries = Vec::new();
        for slice in slices {
            let named = slice.ports.iter().flatten().find(|port| port.name.as_ref() == Some(&self.port_name));
            let port = named.and_then(|named| named.port).unwrap_or(node.listen_port);
            entries.extend(slice.endpoints.iter().flatten().map(|endpoint| self.entry(endpoint, port)));
        }
        entries
    }

    fn entry(&self, endpoint: &Endpoint, port: u16) -> String {
        if let (Some(hostname), Some(domain)) = (&endpoint.hostname, &self.domain) {
            return format!("{hostname}.{domain}:{port}");
        }
        // The API gives no meaning to further addresses.
        let address = endpoint.addresses.first().map_or("", String::as_str);
        match address.parse::<IpAddr>() {
            Ok(ip) => SocketAddr::new(ip, port).to_string(),
            Err(_) => format!("{address}:{port}"),
        }
    }
}

#[async_trait]
impl SeedSource for Kubernetes {
    async fn poll(&mut self, node: &LocalNode) -> Result<SeedListing, String> {
        // The kubelet replaces the token before it expires.
        let token_file = self.token_file.clone();
        let token = read_files(move || token_file.as_deref().map(authorization).transpose()).await?;
        let EndpointSliceList { items } = parse(&self.api.send(&self.path, token.as_ref(), None).await?)?;
        if items.is_empty() {
            return Err(
                "there is no EndpointSlice: check the namespace and the name of the Service".to_owned()
            );
        }
        hosts::listing(self.entries(items, node), hosts::by_system).await
    }

    async fn destinations(&mut self) -> Result<Vec<SocketAddr>, String> {
        self.api.addresses().await
    }
}

/// Reads the token, and returns the value of the header `Authorization`.
fn authorization(file: &Path) -> Result<Secret, String> {
    // The user may have entered the token itself, so a value without a slash is not shown.
    let is_path = file.components().nth(1).is_some();
    let name = if is_path { file.display().to_string() } else { "cluster.k8s.token_file".to_owned() };
    let bytes =
        read_at_most(file, TOKEN_BYTES_MAX).map_err(|error| format!("cannot read {name}: {error}"))?;
    let text = bytes.and_then(|bytes| String::from_utf8(bytes).ok()).unwrap_or_default();
    let token = text.trim_start_matches('\u{feff}').trim();
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(format!("{name} does not hold a token"));
    }
    Ok(Secret::new(format!("Bearer {token}")))
}

#[derive(Deserialize)]
struct EndpointSliceList {
    items: Vec<EndpointSlice>,
}

/// A slice of a Service without pods has `null` for both lists.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct EndpointSlice {
    #[serde(default)]
    address_type: String,
    endpoints: Option<Vec<Endpoint>>,
    ports: Option<Vec<EndpointPort>>,
}

#[derive(Deserialize)]
struct Endpoint {
    addresses: Vec<String>,
    hostname: Option<String>,
}

#[derive(Deserialize)]
struct EndpointPort {
    name: Option<String>,
    port: Option<u16>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn endpoints_are_listed_once_by_address_or_name() {
        let slices = json!([
            { "addressType": "IPv4", "endpoints": null, "ports": null },
            { "addressType": "IPv4", "ports": [{ "name": "mqtt", "port": 1883 }, { "name": "cluster", "port": 7 }],
              "endpoints": [{ "addresses": ["192.0.2.1"], "hostname": "a" }, { "addresses": ["192.0.2.2"] }] },
            { "addressType": "IPv6", "endpoints": [{ "addresses": ["2001:db8::1"], "hostname": "a" }] },
        ]);
        let entries = |address_type, own: &str| {
            let server = ServerUrl::parse("http://127.0.0.1:1").ok();
            let settings = KubernetesSettings { server, address_type, ..KubernetesSettings::default() };
            let source = Kubernetes::open("iot".to_owned(), "nodes".to_owned(), &settings).unwrap();
            let [cluster_name, id, address] = ["flock", "1", own].map(str::to_owned);
            let node =
                LocalNode { cluster_name, id, address, resolved: own.parse().unwrap(), listen_port: 9 };
            source.entries(serde_json::from_value(slices.clone()).unwrap(), &node)
        };
        assert_eq!(entries(AddressType::Ip, "192.0.2.1:7"), ["192.0.2.1:7", "192.0.2.2:7"]);
        assert_eq!(entries(AddressType::Ip, "[2001:db8::1]:9"), ["[2001:db8::1]:9"]);
        assert_eq!(
            entries(AddressType::Dns, "192.0.2.1:7"),
            ["a.nodes.iot.svc.cluster.local:7", "192.0.2.2:7"]
        );
    }
}
