//! Fault injection for UDP datagrams. TCP streams are not affected.

use std::collections::BTreeSet;
use std::net::IpAddr;

use flockmq_runtime::simulated::Fate;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

/// The datagram faults between all nodes.
pub struct Air(Mutex<State>);

struct State {
    rng: SmallRng,
    /// Pairs, from and to, between which every datagram is lost.
    cut: BTreeSet<(IpAddr, IpAddr)>,
    /// Percentages of datagrams that are lost, duplicated, or followed by a repeat of the previous one.
    lost: u32,
    doubled: u32,
    repeated: u32,
}

impl Air {
    /// Starts without faults.
    pub fn new(seed: u64) -> Self {
        let rng = SmallRng::seed_from_u64(seed);
        Self(Mutex::new(State { rng, cut: BTreeSet::new(), lost: 0, doubled: 0, repeated: 0 }))
    }

    /// No datagram comes through between the two, in either direction.
    pub fn cut(&self, one: IpAddr, other: IpAddr) {
        self.0.lock().cut.extend([(one, other), (other, one)]);
    }

    /// The opposite of [`Air::cut`].
    pub fn repair(&self, one: IpAddr, other: IpAddr) {
        self.0.lock().cut.retain(|pair| *pair != (one, other) && *pair != (other, one));
    }

    /// Sets the percentages of datagrams that are lost, duplicated, or followed by a repeat of the previous
    /// one.
    pub fn disturb(&self, lost: u32, doubled: u32, repeated: u32) {
        let mut state = self.0.lock();
        (state.lost, state.doubled, state.repeated) = (lost, doubled, repeated);
    }

    /// Removes all faults.
    pub fn calm(&self) {
        self.disturb(0, 0, 0);
        self.0.lock().cut.clear();
    }

    /// Decides the outcome for one datagram.
    pub fn fate(&self, from: IpAddr, to: IpAddr) -> Fate {
        let mut state = self.0.lock();
        if state.cut.contains(&(from, to)) {
            return Fate::Lost;
        }
        let (lost, doubled, repeated) = (state.lost, state.doubled, state.repeated);
        if lost + doubled + repeated == 0 {
            return Fate::Sent;
        }
        match state.rng.random_range(0..100) {
            dice if dice < lost => Fate::Lost,
            dice if dice < lost + doubled => Fate::Doubled,
            dice if dice < lost + doubled + repeated => Fate::Repeated,
            _ => Fate::Sent,
        }
    }
}
