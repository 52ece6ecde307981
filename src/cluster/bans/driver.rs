//! Replicates bans. Each linked peer gets the full list once and then every new entry, regardless of its
//! origin, so bans reach all nodes that are connected directly or indirectly.

use std::sync::Arc;

use flockmq_runtime::net::clock::now;

use super::frame::BanFrame;
use super::{BANS_PER_FRAME_MAX, Ban};
use crate::context::Context;
use crate::feature::{ControlWriter, Feature};
use crate::frame::{ControlFrame, Kinds};
use crate::link::handshake::Hello;
use crate::link::{Link, LinkError};
use crate::node_id::NodeId;

/// Replicates bans to all peers.
pub struct BanDriver {
    context: Arc<Context>,
}

impl BanDriver {
    pub(crate) fn new(context: &Arc<Context>) -> Arc<Self> {
        Arc::new(Self { context: Arc::clone(context) })
    }

    /// Wakes the links to replicate new bans.
    pub fn tell_bans(&self) {
        self.context.links.wake_control();
    }

    /// Returns the next bans for a peer whose cursor is `told`, and the new cursor.
    fn bans_since(&self, told: u64) -> (Vec<Ban>, u64) {
        let bans = self.context.inbound().and_then(|inbound| inbound.bans());
        bans.map_or((Vec::new(), told), |bans| bans.since(now(), told, BANS_PER_FRAME_MAX))
    }

    /// Merges bans received from a peer.
    fn on_bans(&self, from: NodeId, mut told: Vec<Ban>) {
        told.retain(|ban| self.context.observe(from, ban.stamp));
        if let Some(bans) = self.context.inbound().and_then(|inbound| inbound.bans()) {
            bans.take(now(), told);
        }
    }
}

impl Feature for BanDriver {
    fn kinds(&self) -> &'static [Kinds] {
        super::frame::KINDS
    }

    fn on_control(&self, link: &Link, _: &Hello, kind: u8, body: &[u8]) -> Result<(), LinkError> {
        let BanFrame::Bans(bans) = BanFrame::decode(kind, body)?;
        self.on_bans(link.peer, bans);
        Ok(())
    }

    fn control_writer<'a>(&'a self, _: &'a Link, _: &Hello) -> Option<Box<dyn ControlWriter + 'a>> {
        Some(Box::new(BanWriter { driver: self, told: 0 }))
    }
}

/// Sends one connection the bans that it has not carried yet.
struct BanWriter<'a> {
    driver: &'a BanDriver,
    told: u64,
}

impl ControlWriter for BanWriter<'_> {
    fn write(&mut self, out: &mut Vec<u8>) -> Result<(), LinkError> {
        let (bans, through) = self.driver.bans_since(self.told);
        if !bans.is_empty() {
            BanFrame::Bans(bans).encode(out)?;
        }
        self.told = through;
        Ok(())
    }
}
