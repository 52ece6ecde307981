//! A private network for one test, which can block the traffic between any two nodes.

mod inodes;
mod namespaces;
mod switch;

use std::cell::Cell;

use namespaces::Namespaces;
pub(crate) use namespaces::host;
use switch::Switch;

use crate::support::node::Spec;

thread_local! {
    static IS_ON_LOOPBACK: Cell<bool> = const { Cell::new(false) };
}

/// The kind of traffic to block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Traffic {
    All,
    Udp,
    Tcp,
}

impl Traffic {
    const ALL: [Self; 3] = [Self::All, Self::Udp, Self::Tcp];
}

#[derive(Debug)]
pub(crate) enum Network {
    /// The kernel drops packets. Needs root.
    Kernel(Namespaces),
    /// Threads of the test relay the traffic.
    Loopback(Switch),
}

/// Runs a test with a [`Switch`] in place of its namespaces.
pub(crate) fn on_loopback(test: fn()) {
    IS_ON_LOOPBACK.set(true);
    test();
    IS_ON_LOOPBACK.set(false);
}

impl Network {
    /// Creates a network for `nodes` nodes and moves the calling thread into it. Prints SKIPPED and returns
    /// `None` if namespaces are needed and unavailable.
    pub(crate) fn new(nodes: usize) -> Option<Self> {
        if IS_ON_LOOPBACK.get() {
            return Some(Self::Loopback(Switch::start(nodes)));
        }
        Namespaces::new(nodes).map(Self::Kernel)
    }

    /// For tests of DNS, NAT and separate machines, which cannot run on loopback.
    #[track_caller]
    pub(crate) fn namespaces(&self) -> &Namespaces {
        let Self::Kernel(namespaces) = self else { panic!("this test cannot run on loopback") };
        namespaces
    }

    /// Puts a node's spec into the network.
    pub(crate) fn place(&self, node: usize, spec: &mut Spec) {
        match self {
            Self::Kernel(namespaces) => namespaces.place(node, spec),
            Self::Loopback(switch) => switch.place(node, spec),
        }
    }

    /// Blocks `traffic` from node `from` to node `to`.
    #[track_caller]
    pub(crate) fn cut_one_way(&self, traffic: Traffic, from: usize, to: usize) {
        match self {
            Self::Kernel(namespaces) => namespaces.block(traffic, from, to),
            Self::Loopback(switch) => switch.block(traffic, from, to),
        }
    }

    /// Blocks `traffic` between two groups of nodes, in both directions.
    #[track_caller]
    pub(crate) fn cut(&self, traffic: Traffic, one: &[usize], other: &[usize]) {
        for (from, to) in one.iter().flat_map(|from| other.iter().map(move |to| (*from, *to))) {
            self.cut_one_way(traffic, from, to);
            self.cut_one_way(traffic, to, from);
        }
    }

    /// Removes all blocks.
    #[track_caller]
    pub(crate) fn heal(&self) {
        Traffic::ALL.into_iter().for_each(|traffic| self.heal_cuts_of(traffic));
    }

    /// Removes the blocks that were made for this kind of traffic, and leaves the others.
    #[track_caller]
    pub(crate) fn heal_cuts_of(&self, traffic: Traffic) {
        match self {
            Self::Kernel(namespaces) => namespaces.unblock(traffic),
            Self::Loopback(switch) => switch.unblock(traffic),
        }
    }
}
