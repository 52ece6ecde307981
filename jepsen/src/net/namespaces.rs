//! Namespaces, the bridge and the cuts.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::air::Air;
use super::switch::Switch;
use crate::history::Node;

/// Prefix of all namespace names, followed by the harness's PID.
const PREFIX: &str = "jepsen";

/// The kind of traffic that a fault blocks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Traffic {
    #[default]
    All,
    Udp,
    Tcp,
    /// Large frames, as in an MTU black hole. Affects most TCP data.
    Large,
}

impl Traffic {
    const KINDS: [Self; 4] = [Self::All, Self::Udp, Self::Tcp, Self::Large];

    fn set(self) -> &'static str {
        match self {
            Self::All => "cut",
            Self::Udp => "cut_udp",
            Self::Tcp => "cut_tcp",
            Self::Large => "cut_large",
        }
    }

    fn condition(self) -> &'static str {
        match self {
            Self::All => "",
            Self::Udp => "ip protocol udp ",
            Self::Tcp => "ip protocol tcp ",
            Self::Large => "meta length > 1000 ",
        }
    }
}

/// The namespaces; dropping it removes them.
#[derive(Debug)]
pub(crate) struct Network {
    name: String,
    nodes: Node,
    switch: Option<Switch>,
}

impl Network {
    /// Creates the namespaces. Afterwards the calling thread, and every thread that it starts, is in the
    /// clients' namespace.
    pub(crate) fn new(nodes: Node, has_switch: bool, seed: u64) -> Result<Self> {
        remove_stale();
        let name = format!("{PREFIX}{}", std::process::id());
        let mut network = Self { name, nodes, switch: None };
        network.build()?;
        if has_switch {
            network.build_switch(seed)?;
        }
        network.enter()?;
        Ok(network)
    }

    fn build(&self) -> Result<()> {
        let bridge = &self.name;
        run("ip", &["netns", "add", bridge])?;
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
            ip(&namespace, &format!("addr add {}/24 dev eth0", client_address(node)))?;
            for device in ["lo", "eth0"] {
                ip(&namespace, &format!("link set {device} up"))?;
            }
        }
        self.nft("add table bridge jepsen")?;
        self.nft("add chain bridge jepsen forward { type filter hook forward priority 0 ; }")?;
        for traffic in Traffic::KINDS {
            let (set, condition) = (traffic.set(), traffic.condition());
            self.nft(&format!("add set bridge jepsen {set} {{ type ifname . ifname ; }}"))?;
            self.nft(&format!("add rule bridge jepsen forward {condition}iifname . oifname @{set} drop"))?;
        }
        Ok(())
    }

    fn build_switch(&mut self, seed: u64) -> Result<()> {
        let namespaces: Vec<String> = (0..self.nodes).map(|node| self.namespace(node)).collect();
        let switch = Switch::start(&namespaces, seed)?;
        for node in 0..self.nodes {
            let namespace = self.namespace(node);
            ip(&namespace, &format!("addr add {}/24 dev mesh0", mesh_address(node, true)))?;
            ip(&namespace, "link set mesh0 up")?;
        }
        self.switch = Some(switch);
        Ok(())
    }

    /// Moves the calling thread into the namespace of the bridge.
    fn enter(&self) -> Result<()> {
        let path = format!("/run/netns/{}", self.name);
        let file = fs::File::open(&path).context(path)?;
        move_into_link_name_space(file.as_fd(), Some(LinkNameSpaceType::Network))?;
        // The kernel first uses every second ephemeral port and gets slow when those run out. With the
        // default range that happens at 14,000 clients per node.
        fs::write("/proc/sys/net/ipv4/ip_local_port_range", "1024 65535").context("ports for clients")
    }

    pub(crate) fn namespace(&self, node: Node) -> String {
        format!("{}n{node}", self.name)
    }

    fn nft(&self, command: &str) -> Result<()> {
        run("ip", &["netns", "exec", &self.name, "nft", command])
    }

    /// Blocks `traffic` for all (from, to) pairs atomically.
    pub(crate) fn cut(&self, traffic: Traffic, pairs: &[(Node, Node)]) -> Result<()> {
        if pairs.is_empty() {
            return Ok(());
        }
        let elements: Vec<String> =
            pairs.iter().map(|(from, to)| format!("{} . {}", port(*from), port(*to))).collect();
        let set = traffic.set();
        self.nft(&format!("add element bridge jepsen {set} {{ {} }}", elements.join(", ")))
    }

    /// Ends all cuts of this kind.
    pub(crate) fn mend(&self, traffic: Traffic) -> Result<()> {
        self.nft(&format!("flush set bridge jepsen {}", traffic.set()))
    }

    /// Ends every TCP connection that a node has with other nodes, with a reset. Returns how many.
    pub(crate) fn reset(&self, node: Node) -> Result<usize> {
        let net = if self.switch.is_some() { "10.78.0.0/24" } else { "10.77.0.0/25" };
        let namespace = self.namespace(node);
        let arguments = ["netns", "exec", &namespace, "ss", "-H", "-n", "-K", "-t", "dst", net];
        let output = Command::new("ip").args(arguments).output().context("ss")?;
        ensure!(output.status.success(), "ss -K: {}", String::from_utf8_lossy(&output.stderr).trim());
        Ok(String::from_utf8_lossy(&output.stdout).lines().count())
    }

    /// Makes a node's firewall reset all TCP from other nodes, and drop its gossip in both directions.
    pub(crate) fn reject_peers(&self, node: Node) -> Result<()> {
        let rules = "add table ip firewall ; \
             add chain ip firewall arriving { type filter hook input priority 0 ; } ; \
             add chain ip firewall leaving { type filter hook output priority 0 ; } ; \
             add rule ip firewall arriving ip saddr 10.77.0.0/25 ip protocol tcp reject with tcp reset ; \
             add rule ip firewall arriving ip protocol udp drop ; \
             add rule ip firewall leaving ip protocol udp drop";
        run("ip", &["netns", "exec", &self.namespace(node), "nft", rules])
    }

    /// Ends [`Self::reject_peers`].
    pub(crate) fn accept_peers(&self, node: Node) -> Result<()> {
        run("ip", &["netns", "exec", &self.namespace(node), "nft", "delete table ip firewall"])
    }

    /// Sets the link quality for the given pairs. Requires the switch.
    pub(crate) fn set_air(&self, pairs: &[(Node, Node)], air: Option<Air>) -> Result<()> {
        let Some(switch) = &self.switch else { bail!("the cell has no switch: set switch = true") };
        switch.set(pairs, air);
        Ok(())
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        self.switch = None;
        for namespace in (0..self.nodes).map(|node| self.namespace(node)).chain([self.name.clone()]) {
            // Some namespaces may never have been created.
            let _ = run("ip", &["netns", "del", &namespace]);
        }
    }
}

/// The address at which clients reach a node. Addresses up to .127 are nodes.
pub(crate) fn client_address(node: Node) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, node + 1)
}

/// The address at which peers reach a node.
pub(crate) fn mesh_address(node: Node, has_switch: bool) -> Ipv4Addr {
    if has_switch { Ipv4Addr::new(10, 78, 0, node + 1) } else { client_address(node) }
}

/// The address of a node's MQTT listener.
pub(crate) fn mqtt(node: Node) -> SocketAddr {
    (client_address(node), 1883).into()
}

/// Checks that namespaces can be created on this machine.
pub(crate) fn available() -> Result<()> {
    let name = format!("{PREFIX}{}probe", std::process::id());
    run("nft", &["--version"])?;
    run("ip", &["netns", "add", &name])?;
    let works = run("ip", &["netns", "exec", &name, "nft", "add table bridge jepsen"]);
    run("ip", &["netns", "del", &name])?;
    works
}

/// Removes the namespaces of earlier runs whose process died before cleaning up.
fn remove_stale() {
    let Ok(entries) = fs::read_dir("/run/netns") else { return };
    for entry in entries.flatten() {
        let name = entry.file_name().to_string_lossy().into_owned();
        let Some(rest) = name.strip_prefix(PREFIX) else { continue };
        let owner: String = rest.chars().take_while(char::is_ascii_digit).collect();
        let is_over = !owner.is_empty() && !fs::exists(format!("/proc/{owner}")).unwrap_or(true);
        if is_over && run("ip", &["netns", "del", &name]).is_err() {
            // The namespace was mounted privately for that process, so only its file is left.
            let _ = fs::remove_file(entry.path());
        }
    }
}

fn port(node: Node) -> String {
    format!("port{node}")
}

fn ip(namespace: &str, command: &str) -> Result<()> {
    let arguments: Vec<&str> = ["-n", namespace].into_iter().chain(command.split(' ')).collect();
    run("ip", &arguments)
}

fn run(program: &str, arguments: &[&str]) -> Result<()> {
    let output = Command::new(program).args(arguments).output().with_context(|| program.to_owned())?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {}: {}", arguments.join(" "), error.trim());
    Ok(())
}
