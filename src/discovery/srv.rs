//! `srv:`: the targets of SRV records (RFC 2782). Every target is a node, so priority and weight are ignored.

use std::net::SocketAddr;
use std::time::Duration;

use async_trait::async_trait;
use flockmq_runtime::net::seeds::{LocalNode, SeedListing, SeedSource};
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{LookupIpStrategy, NameServerConfig, ResolverConfig};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{RData, Record};

use crate::hosts;
use crate::json_api::read_files;

const QUERY_TIME_MAX: Duration = Duration::from_secs(2);

/// `[cluster.dns]`.
#[derive(Clone, Debug, Default)]
pub struct DnsSettings {
    /// The name servers for SRV records and their targets. If empty, those of the system.
    pub servers: Vec<SocketAddr>,
}

pub(crate) struct Srv {
    name: String,
    servers: Vec<SocketAddr>,
}

impl Srv {
    pub(crate) fn new(name: String, settings: &DnsSettings) -> Self {
        Self { name, servers: settings.servers.clone() }
    }

    async fn list(&self) -> Result<SeedListing, String> {
        // A new resolver has nothing cached, and follows changes of the system's name servers.
        let servers = self.servers.clone();
        let resolver = read_files(move || {
            resolver(&servers).map_err(|error| format!("the system's name servers are unknown: {error}"))
        })
        .await?;
        let records = resolver.srv_lookup(self.name.clone()).await.map_err(|error| {
            match error.is_no_records_found() {
                true => "the name has no SRV record".to_owned(),
                false => format!("the name server gives no usable answer: {error}"),
            }
        })?;
        let targets: Vec<String> = records.answers().iter().filter_map(target).collect();
        if targets.is_empty() {
            return Err("no SRV record of the name has a target".to_owned());
        }
        hosts::listing(targets, |target| look_up(&resolver, target)).await
    }
}

#[async_trait]
impl SeedSource for Srv {
    async fn poll(&mut self, _: &LocalNode) -> Result<SeedListing, String> {
        self.list().await
    }

    async fn destinations(&mut self) -> Result<Vec<SocketAddr>, String> {
        Ok(self.list().await?.addresses().collect())
    }
}

fn resolver(servers: &[SocketAddr]) -> Result<TokioResolver, NetError> {
    let server = |address: &SocketAddr| {
        let mut server = NameServerConfig::udp_and_tcp(address.ip());
        server.connections.iter_mut().for_each(|connection| connection.port = address.port());
        server
    };
    let mut builder = if servers.is_empty() {
        TokioResolver::builder_tokio()?
    } else {
        let config = ResolverConfig::from_name_servers(servers.iter().map(server).collect());
        TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
    };
    let options = builder.options_mut();
    (options.timeout, options.attempts) = (QUERY_TIME_MAX, 1);
    options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
    builder.build()
}

/// Returns a record's `host:port`. The target `.` says that there is no such service.
fn target(record: &Record) -> Option<String> {
    let RData::SRV(srv) = &record.data else { return None };
    (!srv.target.is_root()).then(|| format!("{}:{}", srv.target.to_ascii().trim_end_matches('.'), srv.port))
}

async fn look_up(resolver: &TokioResolver, target: String) -> Vec<SocketAddr> {
    let Some((host, Ok(port))) = target.split_once(':').map(|(host, port)| (host, port.parse::<u16>()))
    else {
        return Vec::new();
    };
    // The final dot keeps the search domains out.
    let found = resolver.lookup_ip(format!("{host}.")).await;
    found.map(|found| found.iter().map(|ip| SocketAddr::new(ip, port)).collect()).unwrap_or_default()
}
