//! Second copies in fetch mode. A standby keeps its owner's retained messages aside, and adopts them if the owner will
//! not bring them back.

use std::sync::atomic::{AtomicU64, Ordering};

use flockmq_runtime::info;
use flockmq_runtime::net::clock::now;

use super::link::RetainedLink;
use super::{FETCH_BIT, RetainedDriver};
use crate::frame::feature_bits::FEATURE_DISK;
use crate::node_id::NodeId;
use crate::retained::{Answer, Ask};

/// The stream of the peer's log for which this node has asked for its messages; 0 if there is none.
#[derive(Default)]
struct CopiedStream(AtomicU64);

impl RetainedDriver {
    /// Whether this node is a standby of the peer.
    #[must_use]
    pub fn keeps_copies_for(&self, peer: NodeId) -> bool {
        self.context.queues.get(peer).is_some_and(|queue| queue.log_stream.load(Ordering::Relaxed) != 0)
    }

    /// Requests the peer's tombstones, and as its standby also its messages. Nothing else is compared in fetch mode.
    pub(super) fn ask_in_fetch_mode(&self, peer: NodeId) {
        let Some(link) = self.context.links.get(peer) else { return };
        if self.context.settings.retained_fetch && link.keeps_own_retained() {
            let id = self.next_number() | if self.keeps_copies_for(peer) { 0 } else { FETCH_BIT };
            link.state::<RetainedLink>().ask(Ask { id, peer, buckets: (0..=u8::MAX).collect() });
            link.wake_control();
        }
    }

    /// Requests the messages of peers that have made this node their standby, and drops those of former owners.
    pub(super) fn follow_owners(&self) {
        let Some(store) = self.store().filter(|_| self.context.settings.retained_fetch) else { return };
        for link in self.context.links.all() {
            let stream = link.queue.log_stream.load(Ordering::Relaxed);
            match link.state::<CopiedStream>().0.swap(stream, Ordering::Relaxed) {
                known if known == stream => {}
                _ if stream == 0 => store.drop_copies(link.peer),
                _ => self.ask_in_fetch_mode(link.peer),
            }
        }
    }

    /// Handles a peer that is down or has left. One with a disk is expected to return with its messages.
    pub(crate) fn on_peer_away(&self, peer: NodeId) {
        if self.context.links.get(peer).is_some_and(|link| !link.has(FEATURE_DISK)) {
            self.adopt_copies(peer);
        }
    }

    /// Makes a peer's messages this node's own, and sends them to this node's standbys.
    pub(crate) fn adopt_copies(&self, owner: NodeId) {
        let messages = self.store().map_or(0, |store| store.adopt_copies(now(), owner));
        if messages == 0 {
            return;
        }
        info!(owner = self.context.name_of(owner), messages, "retained messages adopted");
        for link in self.context.links.all() {
            if link.peer != owner && link.queue.is_standby.load(Ordering::Relaxed) {
                let everything = (0..=u8::MAX).map(|bucket| (bucket, Vec::new())).collect();
                self.start_answer(&link, Answer::new(self.next_number(), everything));
            }
        }
    }

    fn next_number(&self) -> u64 {
        self.fetch_seq.fetch_add(1, Ordering::Relaxed) & !FETCH_BIT
    }
}
