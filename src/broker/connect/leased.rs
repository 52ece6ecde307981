//! The wire of a client in Raft mode. Clients in gossip mode have no such wrapper, and so pay no memory for it.

use std::io::{self, IoSlice};
use std::sync::Arc;

use flockmq_cluster::Lease;
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::Contents;
use tokio::sync::Notify;

use crate::clients::{Arrival, Wire};

/// A wire that knows the node's lease.
pub(super) struct LeasedWire {
    pub(super) wire: Arc<dyn Wire>,
    pub(super) lease: Arc<Lease>,
}

// A method that is not passed on would silently get the trait's default.
#[deny(clippy::missing_trait_methods)]
impl Wire for LeasedWire {
    fn is_forbidden(&self) -> bool {
        self.lease.forbids_writes()
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.wire.try_write(bytes)
    }

    fn try_write_pieces(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        self.wire.try_write_pieces(pieces)
    }

    fn count(&self, contents: Contents) {
        self.wire.count(contents);
    }

    fn on_goodbye(&self, reason: ReasonCode) {
        self.wire.on_goodbye(reason);
    }

    fn wake(&self) {
        self.wire.wake();
    }

    fn wake_ups(&self) -> Option<&Notify> {
        self.wire.wake_ups()
    }

    fn takes_last_packets(&self) -> bool {
        self.wire.takes_last_packets()
    }

    fn arrival(&self) -> Option<Arrival> {
        self.wire.arrival()
    }

    fn local_port(&self) -> u16 {
        self.wire.local_port()
    }
}
