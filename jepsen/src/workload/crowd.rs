//! Thousands of idle clients. They run in separate processes because of the per-process descriptor limit.

use std::cell::Cell;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::rc::Rc;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::sync::Semaphore;
use tokio::time::sleep;

use super::other_node;
use crate::chance::Chance;
use crate::client::codec::{Connect, Version};
use crate::client::connection::Link;
use crate::history::{History, Node, What};
use crate::net;

/// Clients of one process.
const CLIENTS_MAX: usize = 10_000;

/// CONNECTs of one process that wait for their answer.
const CONNECTING_MAX: usize = 128;

/// Timeout for a CONNACK. A node that is out of descriptors does not answer, and the client must try another
/// node.
const PATIENCE: Duration = Duration::from_secs(2);

/// Interval for reporting the number of connected clients.
const LOOK_PAUSE: Duration = Duration::from_millis(50);

/// The processes of a crowd. Dropping it ends them.
#[derive(Debug)]
pub(crate) struct Crowd {
    processes: Vec<Child>,
    wanted: u64,
}

impl Crowd {
    /// Connects `at_each` clients to each node, and records the connected count in the history.
    pub(crate) fn gather(history: &Arc<History>, nodes: Node, at_each: usize) -> Result<Self> {
        let all = at_each * usize::from(nodes);
        let mut crowd = Self { processes: Vec::new(), wanted: all as u64 };
        let connected = Arc::new(Mutex::new(vec![0; all.div_ceil(CLIENTS_MAX)]));
        for (place, first) in (0..all).step_by(CLIENTS_MAX).enumerate() {
            let clients = CLIENTS_MAX.min(all - first);
            // The process must never outlive the harness.
            let mut command = Command::new("setpriv");
            command.args(["--pdeathsig", "KILL"]).arg(std::env::current_exe()?);
            command.args(["idle", &nodes.to_string(), &first.to_string(), &clients.to_string()]);
            let mut process = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
            let lines = BufReader::new(process.stdout.take().context("it was piped")?).lines();
            crowd.processes.push(process);
            let (history, connected, wanted) = (Arc::clone(history), Arc::clone(&connected), crowd.wanted);
            std::thread::Builder::new().name("crowd".into()).spawn(move || {
                for count in lines.map_while(Result::ok).filter_map(|line| line.parse::<u64>().ok()) {
                    let mut connected = connected.lock().unwrap_or_else(PoisonError::into_inner);
                    connected[place] = count;
                    history.note(What::Crowd { connected: connected.iter().sum(), wanted });
                }
            })?;
        }
        Ok(crowd)
    }
}

impl Drop for Crowd {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // The process may have exited already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// One process of a crowd: connects clients, lets them go to another node when theirs closes, and prints how many are
/// connected whenever that has changed. `arguments` are the number of nodes, the first client, and how many there are.
pub(crate) fn idle(arguments: &[String]) -> Result<bool> {
    let numbers: Vec<usize> = arguments.iter().map(|it| it.parse()).collect::<Result<_, _>>()?;
    let [nodes, first, clients] = numbers[..] else { anyhow::bail!("idle NODES FIRST CLIENTS") };
    ensure!((1..=9).contains(&nodes), "1 to 9 nodes");
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    tokio::task::LocalSet::new().block_on(&runtime, async {
        let (connected, connecting) = (Rc::new(Cell::new(0_usize)), Rc::new(Semaphore::new(CONNECTING_MAX)));
        for client in first..first + clients {
            tokio::task::spawn_local(stay(client, nodes, Rc::clone(&connected), Rc::clone(&connecting)));
        }
        let mut told = None;
        loop {
            if told.replace(connected.get()) != Some(connected.get()) {
                let mut out = std::io::stdout().lock();
                writeln!(out, "{}", connected.get())?;
                out.flush()?;
            }
            sleep(LOOK_PAUSE).await;
        }
    })
}

/// Runs one client, which reconnects whenever its connection ends.
async fn stay(client: usize, nodes: usize, connected: Rc<Cell<usize>>, connecting: Rc<Semaphore>) {
    let mut chance = Chance::new(client as u64, "crowd");
    let connect = Connect {
        version: if client.is_multiple_of(2) { Version::V5 } else { Version::V311 },
        id: format!("crowd-{client}"),
        clean: true,
        keep_alive_s: 0,
        expiry_s: 0,
        receive_maximum: 16,
        will: None,
        user: None,
    };
    let nodes = nodes as Node;
    let mut node = (client % usize::from(nodes)) as Node;
    loop {
        let opened = {
            // The semaphore is never closed.
            let Ok(_turn) = connecting.acquire().await else { return };
            Link::open(net::mqtt(node), &connect, PATIENCE).await
        };
        if let Ok((mut link, _)) = opened {
            connected.set(connected.get() + 1);
            while link.next().await.is_ok() {}
            connected.set(connected.get() - 1);
        }
        sleep(Duration::from_millis(chance.within([100, 1_000]))).await;
        node = other_node(&mut chance, nodes, node);
    }
}
