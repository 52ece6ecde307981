//! Finds the address that a starting node advertises to its peers.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use flockmq_runtime::net::clock::now;
use flockmq_runtime::net::seeds::{HostSeed, SeedSources};
use flockmq_runtime::net::{UdpSocket, names};
use flockmq_runtime::warn;

use crate::seed_list::{POLL_TIME_MAX, within};
use crate::settings::Settings;

/// Longest wait for the address. The name of a new container appears late, and resolvers cache its absence.
const WAIT_MAX: Duration = Duration::from_secs(120);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const WARNING_PAUSE: Duration = Duration::from_secs(10);

/// Waits for the address that peers dial, and returns it as text and resolved.
pub(crate) async fn advertised_address(
    settings: &Settings,
    sources: &mut SeedSources,
    bound: SocketAddr,
) -> io::Result<(String, SocketAddr)> {
    let (deadline, mut warn_at) = (now() + WAIT_MAX, now());
    loop {
        let outcome = match settings.advertise.as_deref() {
            Some(Settings::ADVERTISE_AUTO) if bound.ip().is_unspecified() => {
                towards_seeds(&settings.node_address, sources, bound).await.map(with_text)
            }
            Some(Settings::ADVERTISE_AUTO) | None => Ok(with_text(bound)),
            Some(text) => resolve(text, bound).await,
        };
        let error = match outcome {
            Err(error) if now() < deadline && error.kind() != io::ErrorKind::InvalidInput => error,
            outcome => return outcome,
        };
        if warn_at <= now() {
            warn_at = now() + WARNING_PAUSE;
            let advertise = settings.advertise.as_deref();
            warn!(advertise, %error, "cluster.advertise does not resolve yet: startup is waiting for it");
        }
        tokio::time::sleep(RETRY_PAUSE).await;
    }
}

fn with_text(address: SocketAddr) -> (String, SocketAddr) {
    (address.to_string(), address)
}

/// Resolves `host:port`, in which port 0 stands for the bound one.
async fn resolve(text: &str, bound: SocketAddr) -> io::Result<(String, SocketAddr)> {
    let found = names::look_up(text).await?;
    let served = found.iter().find(|address| address.is_ipv4() || bound.is_ipv6());
    let mut resolved = *served.or(found.first()).ok_or(io::ErrorKind::NotFound)?;
    if resolved.port() != 0 {
        return Ok((text.to_owned(), resolved));
    }
    resolved.set_port(bound.port());
    Ok(with_text(resolved))
}

/// Returns this machine's address on the route to the first seed that has one. Loopback counts only if all seeds
/// are there, because many systems resolve their own name to it.
async fn towards_seeds(
    seeds: &[String],
    sources: &mut SeedSources,
    bound: SocketAddr,
) -> io::Result<SocketAddr> {
    let (mut loopback, mut failure) = (None, None);
    for seed in seeds {
        let source = sources.entry(seed.clone()).or_insert_with(|| Box::new(HostSeed(seed.clone())));
        let own = match within(POLL_TIME_MAX, source.destinations()).await {
            Ok(destinations) => towards_any(destinations, bound).await,
            Err(error) => Err(io::Error::other(error)),
        };
        match own.map(|ip| SocketAddr::new(ip, bound.port())) {
            Ok(own) if own.ip().is_loopback() => loopback = Some(own),
            Ok(own) => return Ok(own),
            Err(error) => failure = Some(format!("{seed}: {error}")),
        }
    }
    match failure {
        Some(failure) => Err(io::Error::other(failure)),
        None => loopback.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "there is no seed")),
    }
}

async fn towards_any(destinations: Vec<SocketAddr>, bound: SocketAddr) -> io::Result<IpAddr> {
    let mut outcome = Err(io::Error::other("it has no address in the family of cluster.listen"));
    for destination in destinations {
        if outcome.is_err() && (destination.is_ipv4() || bound.is_ipv6()) {
            outcome = towards(destination).await;
        }
    }
    outcome
}

/// Asks the routing table. Connecting a UDP socket sends nothing.
async fn towards(destination: SocketAddr) -> io::Result<IpAddr> {
    let any: IpAddr =
        if destination.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).await?;
    socket.set_broadcast(true)?;
    socket.connect(destination).await?;
    Ok(socket.local_addr()?.ip())
}
