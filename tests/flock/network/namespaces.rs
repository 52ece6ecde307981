//! A network namespace for each node, attached to a bridge that can drop the packets between any two nodes.
//!
//! The test's thread moves into the bridge's namespace, so partitions do not affect its access to the nodes.
//! Requires root, `ip` and `nft`.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::Traffic;
use crate::support::node::Spec;

impl Traffic {
    fn set(self) -> &'static str {
        match self {
            Self::All => "cut",
            Self::Udp => "cut_udp",
            Self::Tcp => "cut_tcp",
        }
    }

    fn condition(self) -> &'static str {
        match self {
            Self::All => "",
            Self::Udp => "ip protocol udp ",
            Self::Tcp => "ip protocol tcp ",
        }
    }
}

/// The namespaces; dropping it removes them.
#[derive(Debug)]
pub(crate) struct Namespaces {
    name: String,
    nodes: usize,
}

impl Namespaces {
    pub(super) fn new(nodes: usize) -> Option<Self> {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        crate::support::needs_root();
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        let network = Self { name: format!("flock{}x{count}", std::process::id()), nodes };
        match network.build() {
            Ok(()) => Some(network),
            Err(problem) => {
                crate::support::skip(&format!("network namespaces need root and nft: {problem}"));
                None
            }
        }
    }

    fn build(&self) -> Result<(), String> {
        let bridge = &self.name;
        run("ip", &["netns", "add", bridge])?;
        run("nft", &["--version"])?;
        ip(bridge, "link add br0 type bridge")?;
        ip(bridge, "addr add 10.77.0.254/24 dev br0")?;
        for device in ["lo", "br0"] {
            ip(bridge, &format!("link set {device} up"))?;
        }
        for node in 0..self.nodes {
            let (namespace, port) = (self.namespace(node), port(node));
            run("ip", &["netns", "add", &namespace])?;
            ip(bridge, &format!("link add {port} type veth peer name eth0 netns {namespace}"))?;
            ip(bridge, &format!("link set {port} master br0 up"))?;
            ip(&namespace, &format!("addr add {}/24 dev eth0", host(node)))?;
            for device in ["lo", "eth0"] {
                ip(&namespace, &format!("link set {device} up"))?;
            }
        }
        self.nft("add table bridge flock")?;
        self.nft("add chain bridge flock forward { type filter hook forward priority 0 ; }")?;
        for traffic in Traffic::ALL {
            let (set, condition) = (traffic.set(), traffic.condition());
            self.nft(&format!("add set bridge flock {set} {{ type ifname . ifname ; }}"))?;
            self.nft(&format!("add rule bridge flock forward {condition}iifname . oifname @{set} drop"))?;
        }
        Self::enter(bridge)
    }

    /// Runs `action` in a node's namespace. Its sockets and processes stay there.
    pub(crate) fn inside<T>(&self, node: usize, action: impl FnOnce() -> T) -> T {
        Self::enter(&self.namespace(node)).expect("the namespace exists");
        let result = action();
        Self::enter(&self.name).expect("the namespace exists");
        result
    }

    /// Moves the calling thread, and what it starts, into a namespace.
    fn enter(namespace: &str) -> Result<(), String> {
        let path = format!("/run/netns/{namespace}");
        let file = std::fs::File::open(&path).map_err(|error| format!("{path}: {error}"))?;
        move_into_link_name_space(std::os::fd::AsFd::as_fd(&file), Some(LinkNameSpaceType::Network))
            .map_err(|error| format!("{path}: {error}"))
    }

    fn namespace(&self, node: usize) -> String {
        format!("{}n{node}", self.name)
    }

    fn nft(&self, command: &str) -> Result<(), String> {
        run("ip", &["netns", "exec", &self.name, "nft", command])
    }

    /// Each namespace has all ports for itself.
    pub(super) fn place(&self, node: usize, spec: &mut Spec) {
        spec.host = host(node);
        spec.mesh_host = spec.host.to_string();
        spec.namespace = Some(self.namespace(node));
        (spec.mqtt_port, spec.mesh_port, spec.http_port) = (1883, 7946, 8080);
    }

    /// Sets the contents of the node's `/etc/hosts`.
    #[track_caller]
    pub(crate) fn set_hosts(&self, node: usize, lines: &str) {
        self.write_etc(node, "hosts", lines);
    }

    /// Sets the node's DNS server, with the resolver's maximum timeout and attempts.
    #[track_caller]
    pub(crate) fn set_name_server(&self, node: usize, address: &str) {
        let lines = format!("nameserver {address}\noptions timeout:30 attempts:5\n");
        self.write_etc(node, "resolv.conf", &lines);
    }

    #[track_caller]
    fn write_etc(&self, node: usize, file: &str, text: &str) {
        // `ip netns exec` bind-mounts the files of this folder over those in /etc. Write in place, so that a
        // running node sees the new text.
        let folder = self.etc_folder(node);
        std::fs::create_dir_all(&folder).expect("/etc/netns can be written");
        std::fs::write(folder.join(file), text).expect("a file of /etc/netns can be written");
    }

    fn etc_folder(&self, node: usize) -> PathBuf {
        Path::new("/etc/netns").join(self.namespace(node))
    }

    /// Forwards the node's port `outside` to `inside` and blocks direct access to `inside`, like a NAT
    /// router.
    #[track_caller]
    pub(crate) fn forward_port(&self, node: usize, outside: u16, inside: u16) {
        let nft = |command: &str| self.nft_at(node, command);
        nft("add table ip router");
        nft("add chain ip router arriving { type nat hook prerouting priority -100 ; }");
        nft("add chain ip router local { type filter hook input priority 0 ; }");
        for protocol in ["tcp", "udp"] {
            nft(&format!("add rule ip router arriving {protocol} dport {outside} redirect to :{inside}"));
            let direct = format!("ct direction original ct original proto-dst {inside}");
            nft(&format!("add rule ip router local iifname eth0 {protocol} dport {inside} {direct} drop"));
        }
    }

    /// Runs `action` while a firewall resets the node's connections to its peers, as a closed port would.
    #[track_caller]
    pub(crate) fn while_rejecting_dials(&self, node: usize, action: impl FnOnce()) {
        let nft = |command: &str| self.nft_at(node, command);
        nft("add table ip firewall");
        nft("add chain ip firewall leaving { type filter hook output priority 0 ; }");
        nft("add rule ip firewall leaving tcp dport 7946 reject with tcp reset");
        action();
        nft("delete table ip firewall");
    }

    /// Runs `action` while a node resets all cluster connections that reach it, and neither sends nor receives gossip.
    pub(crate) fn while_rejecting_peers(&self, node: usize, action: impl FnOnce()) {
        let nft = |command: &str| self.nft_at(node, command);
        nft("add table ip firewall");
        nft("add chain ip firewall arriving { type filter hook input priority 0 ; }");
        nft("add chain ip firewall leaving { type filter hook output priority 0 ; }");
        nft("add rule ip firewall arriving udp dport 7946 drop");
        nft("add rule ip firewall leaving udp dport 7946 drop");
        nft("add rule ip firewall arriving tcp dport 7946 reject with tcp reset");
        nft("add rule ip firewall arriving tcp sport 7946 reject with tcp reset");
        action();
        nft("delete table ip firewall");
    }

    fn nft_at(&self, node: usize, command: &str) {
        run("ip", &["netns", "exec", &self.namespace(node), "nft", command]).expect("nft works");
    }

    #[track_caller]
    pub(super) fn block(&self, traffic: Traffic, from: usize, to: usize) {
        let element = format!("{} . {}", port(from), port(to));
        self.nft(&format!("add element bridge flock {} {{ {element} }}", traffic.set())).expect("nft works");
    }

    #[track_caller]
    pub(super) fn unblock(&self, traffic: Traffic) {
        self.nft(&format!("flush set bridge flock {}", traffic.set())).expect("nft works");
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        // Some namespaces may never have been created.
        for namespace in (0..self.nodes).map(|node| self.namespace(node)).chain([self.name.clone()]) {
            let _ = run("ip", &["netns", "del", &namespace]);
        }
        for node in 0..self.nodes {
            let _ = std::fs::remove_dir_all(self.etc_folder(node));
        }
    }
}

/// The address of a node.
pub(crate) fn host(node: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, u8::try_from(node + 1).expect("a few nodes"))
}

fn port(node: usize) -> String {
    format!("port{node}")
}

fn ip(namespace: &str, command: &str) -> Result<(), String> {
    let arguments: Vec<&str> = ["-n", namespace].into_iter().chain(command.split(' ')).collect();
    run("ip", &arguments)
}

fn run(program: &str, arguments: &[&str]) -> Result<(), String> {
    let output =
        Command::new(program).args(arguments).output().map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("{program} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr).trim()))
}
