//! A and SRV records from dnsmasq.

use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::process::{Command, Stdio};

use super::{check_serves_despite, move_third, start, three, wait_all_listed};
use crate::fixtures::network::Network;
use crate::fixtures::process::Process;
use crate::support::flock::Flock;
use crate::support::node::Spec;
use crate::support::ports::free_port;
use crate::support::{PATIENCE, wait_for};

/// Starts a name server that knows only these records, and asks no other.
fn dnsmasq(address: SocketAddr, records: impl Iterator<Item = String>) -> Process {
    let mut command = Command::new("/usr/sbin/dnsmasq");
    command.args(["--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--bind-interfaces"]);
    command.args([format!("--listen-address={}", address.ip()), format!("--port={}", address.port())]);
    command.arg("--local=/test/").args(records).stderr(Stdio::null());
    let server = Process(command.spawn().expect("dnsmasq starts: run scripts/setup-tests"));
    wait_for("dnsmasq listens", PATIENCE, || TcpStream::connect(address).ok());
    server
}

#[test]
fn nodes_find_each_other_by_srv_records() {
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let records = |Spec { name, mesh_port, .. }: &Spec| {
        [
            format!("--srv-host=_flock._tcp.test,{name}.test,{mesh_port}"),
            format!("--host-record={name}.test,127.0.0.1"),
        ]
    };
    let specs = three("srv:_flock._tcp.test", &format!("dns.servers = ['{address}']"));
    let server = dnsmasq(address, specs.iter().flat_map(records));
    let mut flock = start(specs);
    wait_all_listed(&flock);
    drop(server);
    check_serves_despite(&flock, "name server");
    // The node has no seed, so the others have to find it.
    move_third(&mut flock, |spec| spec.seeds.clear());
    let _server = dnsmasq(address, flock.nodes.iter().flat_map(|node| records(&node.spec)));
    wait_all_listed(&flock);
}

#[test]
fn nodes_find_each_other_by_one_name() {
    let Some(network) = Network::new(4) else { return };
    let address = SocketAddr::from(([10, 77, 0, 254], 53));
    let record = |spec: &Spec| format!("--host-record=nodes.test,{}", spec.host);
    let mut specs = three("nodes.test:7946", "");
    for (number, spec) in specs.iter_mut().enumerate() {
        network.place(number, spec);
        network.namespaces().set_name_server(number, "10.77.0.254");
        spec.environment.push(("RES_OPTIONS".to_owned(), "timeout:1 attempts:1".to_owned()));
    }
    let server = dnsmasq(address, specs.iter().map(record));
    let mut flock = start(specs);
    wait_all_listed(&flock);
    drop(server);
    check_serves_despite(&flock, "lookup");
    move_third(&mut flock, |spec| {
        network.place(3, spec);
        spec.seeds.clear();
    });
    let _server = dnsmasq(address, flock.nodes.iter().map(|node| record(&node.spec)));
    wait_all_listed(&flock);
}

/// The answer is too long for UDP, and the names have underscores, as those of containers do.
#[test]
fn srv_records_are_found_beside_a_silent_name_server() {
    let silent = UdpSocket::bind("127.0.0.2:0").unwrap();
    let address = SocketAddr::from(([127, 0, 0, 1], free_port()));
    let lines = format!("dns.servers = ['{}', '{address}']", silent.local_addr().unwrap());
    let [spec, ..] = three("srv:_flock._tcp.plant_net.test", &lines);
    let records = (0..30).flat_map(|number| {
        let host = format!("plant_flockmq_{number}.flockmq-nodes.messaging.svc.cluster.test");
        [
            format!("--srv-host=_flock._tcp.plant_net.test,{host},{}", spec.mesh_port),
            format!("--host-record={host},127.0.0.1"),
        ]
    });
    let _server = dnsmasq(address, records);
    let mut flock = Flock::empty();
    flock.spawn(spec);
    wait_all_listed(&flock);
}
