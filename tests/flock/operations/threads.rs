//! The threads of a node, and the batches in which they handle the events of many clients.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use crate::operations::bench::check_complete;
use crate::support::flock::Flock;
use crate::support::{PATIENCE, wait_until};

#[test]
fn node_has_the_configured_workers_and_names_its_threads() {
    let flock =
        Flock::start_with(1, |_, spec| spec.environment.push(("FLOCKMQ__NODE__THREADS".into(), "5".into())));
    let names = || -> Vec<String> {
        let threads = std::fs::read_dir(format!("/proc/{}/task", flock.nodes[0].pid())).unwrap();
        threads.filter_map(|it| std::fs::read_to_string(it.ok()?.path().join("comm")).ok()).collect()
    };
    wait_until("the threads have their names", PATIENCE, names, |names| {
        ["worker", "store", "tokio"].map(|job| names.iter().filter(|it| it.starts_with(job)).count())
            == [5, 1, 0]
    });
}

#[test]
fn many_active_clients_turn_batching_on_and_lose_nothing() {
    let flock = Flock::start_with(3, |node, spec| {
        if node == 2 {
            spec.environment.push(("FLOCKMQ__NODE__BATCH_INTERVAL".into(), "0s".into()));
        }
    });
    let connect = |number: usize| {
        let mut stream = TcpStream::connect(flock.nodes[number % 3].mqtt()).unwrap();
        stream.write_all(b"\x10\x0c\x00\x04MQTT\x04\x02\x00\x00\x00\x00").unwrap();
        stream.read_exact(&mut [0; 4]).unwrap();
        stream
    };
    let fleet: Vec<TcpStream> = (0..450).map(connect).collect();
    let batching = || [0, 1, 2].map(|node| flock.nodes[node].metric("flockmq_batching") as u8);
    let [here, there] = [0, 1].map(|node| flock.nodes[node].mqtt().to_string());
    std::thread::scope(|scope| {
        let (_running, stopped) = sync_channel::<()>(0);
        scope.spawn(move || {
            while stopped.recv_timeout(Duration::from_millis(70)) == Err(RecvTimeoutError::Timeout) {
                fleet.iter().for_each(|mut it| it.write_all(b"\xc0\x00").unwrap()); // PINGREQ
            }
        });
        wait_until("two nodes batch", PATIENCE, batching, |it| *it == [1, 1, 0]);
        for qos in ["1", "2"] {
            let load =
                ["p2p", "--pairs", "20", "--rate", "100", "--duration", "1s", "--persistent", "-q", qos];
            check_complete(&[&load[..], &["--nodes", &here, "--subscribers-at", &there]].concat(), 1);
        }
    });
    wait_until("no node batches", PATIENCE, batching, |it| *it == [0; 3]);
}
