//! Partitions without root: each node advertises a port of this switch, which relays its cluster traffic on loopback.
//!
//! A blocked datagram is dropped. A blocked stream stalls and resumes after the heal, as TCP does by retransmitting.
//! Unlike in a real partition, a `connect` across the cut succeeds, and the new stream then stalls.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use super::Traffic;
use super::inodes::{look_up_inode, search_inode};
use crate::support::node::Spec;
use crate::support::ports::free_port;
use crate::support::signals::uninterrupted;

/// Interval at which threads check for a heal and for the end of the test.
const TICK: Duration = Duration::from_millis(10);
/// The environment variable that tells which port a node's process belongs to.
const MARK: &str = "TEST_SWITCH_PORT";

/// Dropping it stops its threads.
#[derive(Debug)]
pub(crate) struct Switch(Arc<Fabric>);

#[derive(Debug)]
struct Fabric {
    ports: Vec<Port>,
    blocks: Mutex<Vec<(Traffic, usize, usize)>>,
    is_stopping: AtomicBool,
}

#[derive(Debug)]
struct Port {
    advertised: SocketAddr,
    node: SocketAddr,
    datagrams: UdpSocket,
    streams: TcpListener,
}

impl Switch {
    pub(super) fn start(nodes: usize) -> Self {
        let ports = (0..nodes).map(|_| Port::bind()).collect();
        let fabric = Arc::new(Fabric { ports, blocks: Mutex::default(), is_stopping: false.into() });
        for to in 0..nodes {
            for relay in [Fabric::relay_datagrams, Fabric::accept_streams] {
                let fabric = Arc::clone(&fabric);
                thread::spawn(move || relay(&fabric, to));
            }
        }
        Self(fabric)
    }

    pub(super) fn place(&self, node: usize, spec: &mut Spec) {
        let port = &self.0.ports[node];
        spec.mesh_port = port.node.port();
        spec.advertise = Some(port.advertised.to_string());
        spec.environment.push((MARK.to_owned(), port.advertised.to_string()));
    }

    pub(super) fn block(&self, traffic: Traffic, from: usize, to: usize) {
        self.0.blocks.lock().unwrap().push((traffic, from, to));
    }

    pub(super) fn unblock(&self, traffic: Traffic) {
        self.0.blocks.lock().unwrap().retain(|(blocked, ..)| *blocked != traffic);
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        self.0.is_stopping.store(true, Ordering::Relaxed);
    }
}

impl Port {
    fn bind() -> Self {
        let [advertised, node] = [(); 2].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, free_port())));
        let datagrams = UdpSocket::bind(advertised).expect("the UDP port is free");
        datagrams.set_read_timeout(Some(TICK)).expect("the tick is not zero");
        let streams = TcpListener::bind(advertised).expect("the TCP port is free");
        streams.set_nonblocking(true).expect("a listener can be polled");
        Self { advertised, node, datagrams, streams }
    }
}

impl Fabric {
    fn is_running(&self) -> bool {
        !self.is_stopping.load(Ordering::Relaxed)
    }

    fn is_blocked(&self, traffic: Traffic, from: usize, to: usize) -> bool {
        let blocks = self.blocks.lock().unwrap();
        blocks.contains(&(traffic, from, to)) || blocks.contains(&(Traffic::All, from, to))
    }

    fn relay_datagrams(&self, to: usize) {
        let mut buffer = vec![0; 65_536];
        while self.is_running() {
            if let Ok((count, sender)) = self.ports[to].datagrams.recv_from(&mut buffer)
                && let Some(from) = self.ports.iter().position(|port| port.node == sender)
                && !self.is_blocked(Traffic::Udp, from, to)
            {
                // Sent from the sender's port, so that the reply passes the switch too.
                _ = self.ports[from].datagrams.send_to(&buffer[..count], self.ports[to].node);
            }
        }
    }

    fn accept_streams(&self, to: usize) {
        thread::scope(|scope| {
            while self.is_running() {
                match self.ports[to].streams.accept() {
                    Ok((stream, source)) => drop(scope.spawn(move || self.relay_stream(&stream, source, to))),
                    Err(_) => thread::sleep(TICK),
                }
            }
        });
    }

    /// Closes the stream if one of its nodes is gone.
    fn relay_stream(&self, inbound: &TcpStream, source: SocketAddr, to: usize) {
        let Some(from) = self.dialer(source, self.ports[to].advertised) else { return };
        // A TCP handshake needs both directions.
        self.wait_open(from, to);
        self.wait_open(to, from);
        let Ok(outbound) = TcpStream::connect(self.ports[to].node) else { return };
        thread::scope(|scope| {
            scope.spawn(|| self.copy((inbound, from), (&outbound, to)));
            self.copy((&outbound, to), (inbound, from));
        });
    }

    fn wait_open(&self, from: usize, to: usize) {
        while self.is_running() && self.is_blocked(Traffic::Tcp, from, to) {
            thread::sleep(TICK);
        }
    }

    fn copy(&self, (mut source, from): (&TcpStream, usize), (mut sink, to): (&TcpStream, usize)) {
        _ = sink.set_nodelay(true);
        let mut buffer = vec![0; 65_536];
        loop {
            let count = uninterrupted(|| source.read(&mut buffer)).unwrap_or(0);
            // The end of a stream does not cross a cut either.
            self.wait_open(from, to);
            if count == 0 || sink.write_all(&buffer[..count]).is_err() {
                break;
            }
        }
        _ = sink.shutdown(Shutdown::Write);
    }

    /// Finds the node that owns a connection's socket. Addresses cannot tell, because all nodes have the same one.
    fn dialer(&self, source: SocketAddr, target: SocketAddr) -> Option<usize> {
        let inode = look_up_inode(source, target).ok().or_else(|| search_inode(source, target))?;
        let socket = format!("socket:[{inode}]");
        let is_socket =
            |file: fs::DirEntry| fs::read_link(file.path()).is_ok_and(|it| it == Path::new(&socket));
        let mut processes = fs::read_dir("/proc").ok()?.flatten().map(|entry| entry.path());
        processes.find_map(|process| {
            let node = self.node_of(&process)?;
            fs::read_dir(process.join("fd")).ok()?.flatten().any(is_socket).then_some(node)
        })
    }

    fn node_of(&self, process: &Path) -> Option<usize> {
        fs::read(process.join("comm")).ok().filter(|name| name == b"flockmq\n")?;
        let environment = fs::read(process.join("environ")).ok()?;
        let environment = String::from_utf8_lossy(&environment);
        self.ports.iter().position(|port| environment.contains(&format!("{MARK}={}\0", port.advertised)))
    }
}
