//! A stop signal during startup ends the node, even if startup is blocked.

use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread;

use crate::fixtures::network::Network;
use crate::fixtures::process::Process;
use crate::support::flock::Flock;
use crate::support::node::{Node, PROGRAM, Spec};
use crate::support::{PATIENCE, wait_for, wait_until};

/// Signals that stop a node, with their bits in the `SigCgt` mask of the process status.
const SIGNALS: [(&str, u64); 2] = [("TERM", 1 << 14), ("INT", 1 << 1)];

/// Starts the node as PID 1 of a PID namespace, where signals have no default actions. Sends the signal as
/// soon as the handler is installed, and expects exit code 0.
#[track_caller]
fn check_heard(directory: &Path, spec: &Spec, (signal, bit): (&str, u64)) {
    let name = format!("{} after SIG{signal}", spec.name);
    let config = directory.join(format!("{}.toml", spec.name));
    fs::write(&config, spec.config(&directory.join(&spec.name))).expect("a writable directory");
    let mut command = Command::new("unshare");
    command.args(["--fork", "--pid", "--mount-proc", "--kill-child", PROGRAM, "serve", "--config"]);
    let outside = command.arg(config).stdin(Stdio::null()).stdout(Stdio::null()).spawn();
    let mut outside = Process(outside.expect("unshare starts"));
    let id = outside.0.id();
    let node = wait_for(&format!("{name}: the node listens for it"), PATIENCE, || {
        let node = fs::read_to_string(format!("/proc/{id}/task/{id}/children")).ok()?.trim().to_owned();
        let status = fs::read_to_string(format!("/proc/{node}/status")).ok()?;
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"))?;
        let is_caught = u64::from_str_radix(caught.trim(), 16).expect("a mask") & bit != 0;
        (status.starts_with("Name:\tflockmq\n") && is_caught).then_some(node)
    });
    let sent = Command::new("sh").args(["-c", &format!("kill -{signal} {node}")]).status().expect("a shell");
    assert!(sent.success(), "{name}: it has ended before");
    let ended = wait_for(&format!("{name}: it ends"), PATIENCE, || outside.0.try_wait().expect("a child"));
    assert_eq!(ended.code(), Some(0), "{name}");
}

#[test]
fn sigterm_and_sigint_end_a_node_that_is_still_starting_as_process_1_of_a_container_too() {
    if !rustix::process::geteuid().is_root() {
        return crate::support::skip("a PID namespace needs root");
    }
    let flock = Flock::empty();
    // A seed that accepts connections and never responds.
    let silent_seed = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).expect("a free port");
    let seed = silent_seed.local_addr().expect("it is bound").to_string();
    thread::scope(|scope| {
        for signal in SIGNALS {
            let (directory, seed) = (flock.directory(), &seed);
            let named = move |name: &str| {
                let spec = Spec::new(&format!("{name}-{}", signal.0));
                let data_dir = directory.join(&spec.name);
                fs::create_dir(&data_dir).expect("a writable directory");
                (spec, data_dir)
            };
            scope.spawn(move || {
                // Reading from a FIFO blocks like a hung disk.
                let (spec, data_dir) = named("reads");
                let pipe = Command::new("mkfifo").arg(data_dir.join("identity.json")).status();
                assert!(pipe.expect("mkfifo").success());
                check_heard(directory, &spec, signal);
            });
            scope.spawn(move || {
                let (spec, data_dir) = named("waits");
                let lock = File::create(data_dir.join("lock")).expect("a writable directory");
                lock.lock().expect("nobody else has it");
                check_heard(directory, &spec, signal);
            });
            scope.spawn(move || {
                let (mut spec, _) = named("joins");
                spec.seeds = vec![seed.clone()];
                spec.cluster_lines = "join_grace = \"10m\"\n".to_owned();
                check_heard(directory, &spec, signal);
            });
        }
    });
}

/// The system's resolver waits for minutes, and nothing can interrupt it.
#[test]
fn unresponsive_dns_server_blocks_neither_join_nor_shutdown() {
    let Some(network) = Network::new(3) else { return };
    let name_server = UdpSocket::bind(("0.0.0.0", 53)).expect("a namespace of its own");
    let mut flock = Flock::empty();
    let spawn = |flock: &mut Flock, node: usize, adapt: &dyn Fn(&mut Spec)| {
        let mut spec = Spec::new(&format!("node{}", node + 1));
        network.place(node, &mut spec);
        network.namespaces().set_name_server(node, "10.77.0.254");
        adapt(&mut spec);
        flock.spawn(spec)
    };
    spawn(&mut flock, 0, &|_| {});
    let seed = flock.nodes[0].spec.mesh_address();
    spawn(&mut flock, 1, &|spec| {
        spec.seeds =
            vec!["one.flock.example:7946".to_owned(), "two.flock.example:7946".to_owned(), seed.clone()];
    });
    flock.wait_converged(2);
    let lookups = |node: &Node| {
        let threads = fs::read_dir(format!("/proc/{}/task", node.pid())).expect("it runs");
        let names =
            threads.map_while(Result::ok).map(|thread| fs::read_to_string(thread.path().join("comm")));
        names.filter(|name| name.as_ref().is_ok_and(|name| name == "look-up\n")).count()
    };
    wait_until("both names are looked up", PATIENCE, || lookups(&flock.nodes[1]), |count| *count == 2);
    // This node's startup blocks on resolving its advertised name.
    spawn(&mut flock, 2, &|spec| spec.advertise = Some("three.flock.example:7946".to_owned()));
    wait_until("its own name is looked up", PATIENCE, || lookups(&flock.nodes[2]), |count| *count == 1);
    assert_eq!(lookups(&flock.nodes[1]), 2, "one at a time for each name");
    for node in &mut flock.nodes[1..] {
        node.terminate();
        assert_eq!(node.wait_exit().code(), Some(0), "{}", node.log());
    }
    drop(name_server);
}
