//! A large flock whose clients only subscribe. Measures the time to convergence and the traffic per node,
//! excluding traffic dropped by a partition.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::codec::Qos;
use parking_lot::Mutex;
use turmoil::{Protocol, Segment};

use crate::air::Air;
use crate::history::{History, NodeAt, View};
use crate::host::{Act, Command, Slot, run as run_host};
use crate::roamer::Roamers;
use crate::wiring::MESH_PORT;
use crate::world::name;
use crate::{check, entropy};

/// Network latency is exactly one tick, so that sampling on each tick sees each message once.
const TICK: Duration = Duration::from_millis(1);
/// Minimum flock size that can be split into two halves.
pub const NODES_MIN: usize = 2;
/// Number of seed nodes.
const SEEDS: usize = 3;
const LOOK_PAUSE: Duration = Duration::from_millis(20);
/// The documented time to converge after a partition.
const AGREED_WITHIN: Duration = Duration::from_secs(5);
const IDLE: Duration = Duration::from_secs(10);
const CUT: Duration = Duration::from_secs(10);
/// Routes added per node in each round.
const ROUTES: usize = 10;

/// Counters of network traffic.
#[derive(Clone, Copy, Debug, Default)]
struct Traffic {
    datagrams: u64,
    datagram_bytes: u64,
    writes: u64,
    written_bytes: u64,
}

struct Flock {
    sim: turmoil::Sim<'static>,
    slots: Vec<Arc<Slot>>,
    down: BTreeSet<NodeAt>,
    traffic: Traffic,
    /// Number of filters per node so far.
    filters: usize,
}

/// Runs `count` nodes and prints the measurements. The calling thread must be fresh, as for every run.
///
/// # Errors
///
/// The nodes did not converge in time.
pub fn run(seed: u64, count: usize) -> Result<(), String> {
    entropy::seed(seed);
    let mut flock = Flock::new(seed, count);
    println!("{count} nodes, for each of them:");
    println!(
        "{:44} {:>8} {:>12} {:>10} {:>10} {:>10}",
        "", "seconds", "datagrams/s", "bytes/s", "writes/s", "bytes/s"
    );
    flock.show("all start at once, until they agree", Flock::agree)?;
    flock.show("idle", |flock| flock.pass(IDLE))?;
    flock.show(&format!("{ROUTES} new routes at each, until they agree"), |flock| {
        flock.subscribe()?;
        flock.agree()
    })?;
    let halves = |flock: &Flock| -> Vec<(String, String)> {
        let middle = flock.slots.len() / 2;
        (0..middle).flat_map(|a| (middle..flock.slots.len()).map(move |b| (name(a), name(b)))).collect()
    };
    flock.show("in two halves, with as many new routes", |flock| {
        halves(flock).into_iter().for_each(|(a, b)| flock.sim.partition(a, b));
        flock.subscribe()?;
        flock.pass(CUT)
    })?;
    flock.show("healed, until they agree", |flock| {
        halves(flock).into_iter().for_each(|(a, b)| flock.sim.repair(a, b));
        flock.agree()
    })?;
    flock.show("one is killed, until all others know", |flock| {
        let last = flock.slots.len() - 1;
        flock.sim.crash(name(last));
        flock.slots[last].end(flock.sim.elapsed());
        flock.down.insert(last);
        flock.until(|flock| {
            let running = flock.slots.iter().filter_map(|slot| slot.running());
            let knows = |view: &View| view.get(&last).is_some_and(|(_, state)| *state == "down");
            if running.map(|it| it.view()).all(|view| knows(&view)) {
                Ok(())
            } else {
                Err("it lives".to_owned())
            }
        })
    })?;
    flock.show("it comes back, until they agree", |flock| {
        let last = flock.slots.len() - 1;
        flock.sim.bounce(name(last));
        flock.down.clear();
        flock.agree()
    })
}

impl Flock {
    fn new(seed: u64, count: usize) -> Self {
        let mut sim = turmoil::Builder::new()
            .rng_seed(seed)
            .tick_duration(TICK)
            .simulation_duration(Duration::from_secs(600))
            .min_message_latency(TICK)
            .max_message_latency(TICK)
            .tcp_capacity(4_096)
            .udp_capacity(4_096)
            .build();
        let ips: Vec<_> = (0..count).map(|node| sim.lookup(name(node))).collect();
        let seeds: Vec<_> = ips.iter().take(SEEDS).map(|ip| format!("{ip}:{MESH_PORT}")).collect();
        let air = Arc::new(Air::new(seed));
        let (history, roamers) = (Arc::new(Mutex::new(History::default())), Arc::new(Roamers::new()));
        let shared = || (Arc::clone(&history), Arc::clone(&roamers));
        let slot =
            |(node, ip)| Arc::new(Slot::new(node, ip, seeds.clone(), true, Arc::clone(&air), shared()));
        let slots: Vec<_> = ips.into_iter().enumerate().map(slot).collect();
        for slot in &slots {
            let slot = Arc::clone(slot);
            sim.host(name(slot.node), move || run_host(Arc::clone(&slot)));
        }
        Self { sim, slots, down: BTreeSet::new(), traffic: Traffic::default(), filters: 0 }
    }

    /// Runs one phase and prints its duration and traffic.
    fn show(&mut self, what: &str, act: impl FnOnce(&mut Self) -> Result<(), String>) -> Result<(), String> {
        let (start, nodes) = (self.sim.elapsed(), self.slots.len() as f64);
        self.traffic = Traffic::default();
        act(self).map_err(|problem| format!("{what}: {problem}"))?;
        let seconds = (self.sim.elapsed() - start).as_secs_f64();
        let each = |sum: u64| sum as f64 / seconds / nodes;
        let Traffic { datagrams, datagram_bytes, writes, written_bytes } = self.traffic;
        println!(
            "{what:44} {seconds:8.2} {:12.0} {:10.0} {:10.0} {:10.0}",
            each(datagrams),
            each(datagram_bytes),
            each(writes),
            each(written_bytes),
        );
        Ok(())
    }

    fn agree(&mut self) -> Result<(), String> {
        self.until(|flock| check::convergence(&flock.slots, &flock.down))
    }

    fn until(&mut self, is_so: impl Fn(&Self) -> Result<(), String>) -> Result<(), String> {
        let start = self.sim.elapsed();
        loop {
            self.pass(LOOK_PAUSE)?;
            match is_so(self) {
                Err(problem) if AGREED_WITHIN < self.sim.elapsed() - start => return Err(problem),
                Err(_) => {}
                Ok(()) => return Ok(()),
            }
        }
    }

    fn pass(&mut self, time: Duration) -> Result<(), String> {
        let end = self.sim.elapsed() + time;
        while self.sim.elapsed() < end {
            self.sim.step().map_err(|error| error.to_string())?;
            let traffic = &mut self.traffic;
            self.sim.links(|links| links.flatten().for_each(|sent| traffic.add(sent.protocol())));
        }
        Ok(())
    }

    /// One client of each node subscribes to filters that nobody else has.
    fn subscribe(&mut self) -> Result<(), String> {
        for slot in &self.slots {
            for number in self.filters..self.filters + ROUTES {
                let filter = format!("hall/{}/{number}/#", slot.node).leak();
                slot.command(Command::Client(0, Act::Subscribe { filter, qos: Qos::AtMostOnce }));
            }
        }
        self.filters += ROUTES;
        // Give the clients time to subscribe.
        self.pass(LOOK_PAUSE)
    }
}

impl Traffic {
    fn add(&mut self, message: &Protocol) {
        match message {
            Protocol::Udp(datagram) => {
                self.datagrams += 1;
                self.datagram_bytes += datagram.0.len() as u64;
            }
            Protocol::Tcp(Segment::Data(_, bytes)) => {
                self.writes += 1;
                self.written_bytes += bytes.len() as u64;
            }
            Protocol::Tcp(_) => {}
        }
    }
}
