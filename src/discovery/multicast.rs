//! `mcast:`: each node announces itself to a group every second, and lists the nodes that it hears.
//!
//! A datagram is the text `flockmq1 CLUSTER_NAME HOST:PORT IP:PORT`; further words are ignored. It is not
//! authenticated. It has the resolved address too, so that no stranger can make a node look up a name.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use flockmq_runtime::net::UdpSocket;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::net::seeds::{LocalNode, SeedListing, SeedSource};
use socket2::{Domain, Socket, Type};
use tokio::time::{sleep_until, timeout_at};

use crate::hosts::{HOSTS_MAX, is_host_port, is_of_one_node};

const MAGIC: &str = "flockmq1";
const DATAGRAM_BYTES_MAX: usize = 1_024;
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which a new socket has heard every running node.
const LISTEN_TIME: Duration = Duration::from_millis(1_500);
/// Time for which a silent node stays listed.
const SILENCE_MAX: Duration = Duration::from_secs(10);
/// Time for which a discarded datagram is reported. A single one is over before it raises an alarm.
const PROBLEM_TIME: Duration = Duration::from_secs(3);
/// Time for which further nodes are collected after a new one, before all are reported.
const GATHER_TIME: Duration = Duration::from_millis(100);

/// `[cluster.mcast]`.
#[derive(Clone, Debug)]
pub struct MulticastSettings {
    /// The address to bind. If unset, the seed's port on all interfaces.
    pub listen: Option<SocketAddr>,
    /// The address of the interface for an IPv4 group; `0.0.0.0` leaves the choice to the system.
    pub interface: Ipv4Addr,
    /// The hop limit of an announcement; 1 keeps it in the local network.
    pub ttl: u32,
    /// Whether other nodes on this machine hear the announcements.
    pub loops_back: bool,
}

impl Default for MulticastSettings {
    fn default() -> Self {
        Self { listen: None, interface: Ipv4Addr::UNSPECIFIED, ttl: 1, loops_back: true }
    }
}

pub(crate) struct Multicast {
    group: SocketAddr,
    listen: SocketAddr,
    settings: MulticastSettings,
    /// `None` until the network is up, and after a failure, so that the group is joined again.
    socket: Option<UdpSocket>,
    /// The time at which a socket that receives nothing is replaced. It can still send after it has lost its
    /// membership with an interface.
    rejoin_at: Instant,
    complete_at: Instant,
    announce_at: Instant,
    /// The time of the next poll.
    poll_at: Instant,
    heard: Heard,
}

impl Multicast {
    pub(crate) fn new(group: SocketAddr, settings: &MulticastSettings) -> Result<Self, String> {
        let any: IpAddr =
            if group.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
        let listen = settings.listen.unwrap_or(SocketAddr::new(any, group.port()));
        if listen.is_ipv4() != group.is_ipv4() {
            return Err("cluster.mcast.listen must be of the same address family".to_owned());
        }
        let (settings, now, heard) = (settings.clone(), now(), Heard::default());
        Ok(Self {
            group,
            listen,
            settings,
            socket: None,
            rejoin_at: now,
            complete_at: now,
            announce_at: now,
            poll_at: now,
            heard,
        })
    }

    fn bind(&self) -> io::Result<UdpSocket> {
        let MulticastSettings { interface, ttl, loops_back, .. } = self.settings;
        let socket = Socket::new(Domain::for_address(self.listen), Type::DGRAM, None)?;
        // Several nodes of one machine share the port of a group.
        socket.set_reuse_address(self.listen.port() != 0)?;
        socket.set_nonblocking(true)?;
        socket.bind(&self.listen.into())?;
        match self.group {
            group if !group.ip().is_multicast() => socket.set_broadcast(true)?,
            SocketAddr::V4(group) => {
                socket.join_multicast_v4(group.ip(), &interface)?;
                socket.set_multicast_if_v4(&interface)?;
                socket.set_multicast_ttl_v4(ttl)?;
                socket.set_multicast_loop_v4(loops_back)?;
            }
            SocketAddr::V6(group) => {
                socket.join_multicast_v6(group.ip(), group.scope_id())?;
                socket.set_multicast_if_v6(group.scope_id())?;
                socket.set_multicast_hops_v6(ttl)?;
                socket.set_multicast_loop_v6(loops_back)?;
            }
        }
        UdpSocket::from_std(socket.into())
    }

    async fn announce(&mut self, node: &LocalNode) -> Result<(), String> {
        if self.socket.is_none() {
            self.complete_at = now() + LISTEN_TIME;
        }
        let socket = match self.socket.take().filter(|_| now() < self.rejoin_at) {
            Some(socket) => socket,
            None => {
                self.rejoin_at = now() + SILENCE_MAX;
                self.bind()
                    .map_err(|error| format!("cannot listen to the group at {}: {error}", self.listen))?
            }
        };
        let datagram = format!("{MAGIC} {} {} {}", node.cluster_name, node.address, node.resolved);
        socket
            .send_to(datagram.as_bytes(), self.group)
            .await
            .map_err(|error| format!("cannot send: {error}"))?;
        self.socket = Some(socket);
        Ok(())
    }
}

#[async_trait]
impl SeedSource for Multicast {
    async fn poll(&mut self, node: &LocalNode) -> Result<SeedListing, String> {
        if self.socket.is_none() || self.announce_at <= now() {
            self.announce_at = now() + ANNOUNCE_INTERVAL;
            self.announce(node).await?;
        }
        let mut listing = self.heard.listing(now());
        listing.hosts.insert(node.address.clone(), vec![node.resolved]);
        listing.is_partial = now() < self.complete_at;
        self.poll_at =
            if listing.is_partial { self.announce_at.min(self.complete_at) } else { self.announce_at };
        Ok(listing)
    }

    async fn destinations(&mut self) -> Result<Vec<SocketAddr>, String> {
        let interface = self.settings.interface;
        Ok(vec![if interface.is_unspecified() { self.group } else { (interface, self.group.port()).into() }])
    }

    async fn due(&mut self, node: &LocalNode) {
        let Some(socket) = &self.socket else { return sleep_until(self.announce_at.into()).await };
        let mut buffer = [0; DATAGRAM_BYTES_MAX];
        while now() < self.poll_at
            && let Ok(Ok((length, from))) =
                timeout_at(self.poll_at.into(), socket.recv_from(&mut buffer)).await
        {
            self.rejoin_at = now() + SILENCE_MAX;
            if self.heard.on_datagram(now(), &buffer[..length], from.ip(), &node.cluster_name) {
                self.poll_at = self.poll_at.min(now() + GATHER_TIME);
            }
        }
    }
}

/// The announcements that have arrived lately. Sans-io.
#[derive(Default)]
struct Heard {
    hosts: BTreeMap<String, (SocketAddr, Instant)>,
    /// The reason for the first of the datagrams that were discarded lately, and the time of the last.
    problem: Option<(String, Instant)>,
}

impl Heard {
    /// Returns whether the datagram announces a new address.
    fn on_datagram(&mut self, now: Instant, datagram: &[u8], from: IpAddr, cluster_name: &str) -> bool {
        let problem = match decode(datagram) {
            None => format!("{from} sends datagrams that are not announcements"),
            // Clusters may share a group.
            Some((name, ..)) if name != cluster_name => return false,
            Some((_, host, _)) if HOSTS_MAX <= self.hosts.len() && !self.hosts.contains_key(host) => {
                format!("more than {HOSTS_MAX} nodes announce themselves")
            }
            Some((_, host, address)) => {
                return self
                    .hosts
                    .insert(host.to_owned(), (address, now))
                    .is_none_or(|(old, _)| old != address);
            }
        };
        self.problem.get_or_insert((problem, now)).1 = now;
        false
    }

    fn listing(&mut self, now: Instant) -> SeedListing {
        self.hosts.retain(|_, (_, at)| now < *at + SILENCE_MAX);
        self.problem.take_if(|(_, at)| *at + PROBLEM_TIME <= now);
        let hosts = self.hosts.iter().map(|(host, (address, _))| (host.clone(), vec![*address])).collect();
        SeedListing { hosts, is_partial: false, problem: self.problem.as_ref().map(|(text, _)| text.clone()) }
    }
}

/// Returns the cluster's name, and the node's address as text and resolved.
fn decode(datagram: &[u8]) -> Option<(&str, &str, SocketAddr)> {
    let mut words = str::from_utf8(datagram).ok()?.split(' ');
    let (magic, name, host, address) =
        (words.next()?, words.next()?, words.next()?, words.next()?.parse().ok()?);
    (magic == MAGIC && is_host_port(host) && is_of_one_node(&address)).then_some((name, host, address))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announcements_of_the_own_cluster_are_listed_up_to_a_limit_and_expire() {
        let (mut heard, start) = (Heard::default(), now());
        let mut hear =
            |text: &str| heard.on_datagram(start, text.as_bytes(), Ipv4Addr::LOCALHOST.into(), "flock");
        assert!(hear("flockmq1 flock a:1 127.0.0.1:1") && !hear("flockmq1 flock a:1 127.0.0.1:1"));
        assert!(hear("flockmq1 flock a:1 127.0.0.2:1 more") && !hear("flockmq1 other b:1 127.0.0.3:1"));
        for number in 1..2 * HOSTS_MAX {
            assert_eq!(hear(&format!("flockmq1 flock b:{number} 127.0.0.1:1")), number < HOSTS_MAX);
        }
        assert!(heard.listing(start).problem.unwrap().contains("more than"));
        assert_eq!(heard.listing(start + SILENCE_MAX), SeedListing::default());
    }

    #[tokio::test]
    async fn a_socket_that_receives_nothing_is_replaced() {
        let peer = UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let settings =
            MulticastSettings { listen: Some(([127, 0, 0, 1], 0).into()), ..MulticastSettings::default() };
        let mut source = Multicast::new(peer.local_addr().unwrap(), &settings).unwrap();
        let [cluster_name, id, address] = ["flock", "1", "127.0.0.1:1"].map(str::to_owned);
        let node =
            LocalNode { cluster_name, id, resolved: address.parse().unwrap(), address, listen_port: 1 };
        source.announce(&node).await.unwrap();
        let complete_at = source.complete_at;
        // The option marks the socket.
        source.socket.as_ref().unwrap().set_broadcast(false).unwrap();
        for (rejoin_at, is_new) in [(now() + 100 * SILENCE_MAX, false), (now(), true)] {
            source.rejoin_at = rejoin_at;
            source.announce(&node).await.unwrap();
            assert_eq!(source.socket.as_ref().unwrap().broadcast().unwrap(), is_new);
        }
        assert_eq!(source.complete_at, complete_at, "the listing stays complete");
    }

    /// The socket joins on the loopback interface, and sends nothing.
    #[tokio::test]
    async fn the_socket_of_a_group_has_the_configured_options() {
        let (listen, interface) = (Some(([127, 0, 0, 1], 0).into()), Ipv4Addr::LOCALHOST);
        let settings = MulticastSettings { listen, interface, ttl: 0, loops_back: false };
        let socket = Multicast::new(([239, 192, 0, 1], 7947).into(), &settings).unwrap().bind().unwrap();
        assert_eq!((socket.multicast_ttl_v4().unwrap(), socket.multicast_loop_v4().unwrap()), (0, false));
        assert_eq!(socket2::SockRef::from(&socket).multicast_if_v4().unwrap(), interface);
    }
}
