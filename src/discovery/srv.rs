//! `srv:`: the targets of SRV records (RFC 2782). Every target is a node, so priority and weight are ignored.
//!
//! Each name server has a resolver of its own, and all are asked at once. A resolver for several servers waits for a
//! silent one before it repeats a query over TCP, and takes the refusal of one for that of all.

use std::net::SocketAddr;
use std::time::Duration;

use async_trait::async_trait;
use flockmq_runtime::net::seeds::{LocalNode, SeedListing, SeedSource};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hickory_resolver::TokioResolver;
use hickory_resolver::config::{LookupIpStrategy, NameServerConfig, ResolverConfig, ResolverOpts};
use hickory_resolver::net::NetError;
use hickory_resolver::net::runtime::TokioRuntimeProvider;
use hickory_resolver::proto::rr::{Name, RData, Record};
use hickory_resolver::system_conf::read_system_conf;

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
        let resolvers = read_files(move || {
            resolvers(&servers).map_err(|error| format!("the system's name servers are unknown: {error}"))
        })
        .await?;
        // Parsed as a string, a name could have an underscore only at the start of a label.
        let name = Name::from_ascii(&self.name).map_err(|_| "the name is invalid")?;
        let records =
            first_answer(&resolvers, |it| it.srv_lookup(name.clone())).await.map_err(|error| match error
                .is_no_records_found()
            {
                true => "the name has no SRV record".to_owned(),
                false => format!("the name server returned no usable response: {error}"),
            })?;
        let targets: Vec<String> = records.answers().iter().filter_map(target).collect();
        if targets.is_empty() {
            return Err("no SRV record of the name has a target".to_owned());
        }
        hosts::listing(targets, |target| look_up(&resolvers, target)).await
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

fn resolvers(servers: &[SocketAddr]) -> Result<Vec<TokioResolver>, NetError> {
    let server = |address: &SocketAddr| {
        let mut server = NameServerConfig::udp_and_tcp(address.ip());
        server.connections.iter_mut().for_each(|connection| connection.port = address.port());
        server
    };
    let (config, mut options) = if servers.is_empty() {
        read_system_conf()?
    } else {
        (ResolverConfig::from_name_servers(servers.iter().map(server).collect()), ResolverOpts::default())
    };
    (options.timeout, options.attempts) = (QUERY_TIME_MAX, 1);
    options.ip_strategy = LookupIpStrategy::Ipv4AndIpv6;
    let (domain, search, servers) = config.into_parts();
    let resolvers = servers.into_iter().map(|server| {
        let config = ResolverConfig::from_parts(domain.clone(), search.clone(), vec![server]);
        TokioResolver::builder_with_config(config, TokioRuntimeProvider::default())
            .with_options(options.clone())
            .build()
    });
    resolvers.collect()
}

/// The first answer with records. If there is none, a server's word that there are none outranks a failure.
async fn first_answer<'a, T, F: Future<Output = Result<T, NetError>>>(
    resolvers: &'a [TokioResolver],
    ask: impl Fn(&'a TokioResolver) -> F,
) -> Result<T, NetError> {
    let (mut answers, mut failure) =
        (resolvers.iter().map(ask).collect::<FuturesUnordered<_>>(), NetError::NoConnections);
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(records) => return Ok(records),
            Err(error) if !failure.is_no_records_found() => failure = error,
            Err(_) => {}
        }
    }
    Err(failure)
}

/// Returns a record's `host:port`. The target `.` says that there is no such service.
fn target(record: &Record) -> Option<String> {
    let RData::SRV(srv) = &record.data else { return None };
    (!srv.target.is_root()).then(|| format!("{}:{}", srv.target.to_ascii().trim_end_matches('.'), srv.port))
}

async fn look_up(resolvers: &[TokioResolver], target: String) -> Vec<SocketAddr> {
    let Some((host, Ok(port))) = target.split_once(':').map(|(host, port)| (host, port.parse::<u16>()))
    else {
        return Vec::new();
    };
    // The final dot keeps the search domains out.
    let Ok(name) = Name::from_ascii(format!("{host}.")) else { return Vec::new() };
    let found = first_answer(resolvers, |it| it.lookup_ip(name.clone())).await;
    found.map(|found| found.iter().map(|ip| SocketAddr::new(ip, port)).collect()).unwrap_or_default()
}
