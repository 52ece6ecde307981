//! The names that version 0.1.0 had and that have since been renamed or moved. Each forwards to its successor.
//!
//! The package `flockmq` exports them at their old paths. No code of the broker uses them.

use std::net::SocketAddr;

use crate::{Acceptor, Socket};

#[deprecated(since = "0.2.0", note = "use `server::Acceptor`")]
pub type Door = crate::Acceptor;

impl Acceptor {
    #[deprecated(since = "0.2.0", note = "use `accept`")]
    pub fn welcome(&self, socket: Box<dyn Socket>, address: SocketAddr) {
        self.accept(socket, address);
    }
}
