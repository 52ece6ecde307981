//! Redispatches messages spooled for shared subscription members on offline nodes as soon as other members
//! are available.

use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::message::Room;
use flockmq_mqtt::topic::SubscriptionFilter;
use flockmq_runtime::net::clock::now;

use super::SharedDriver;
use crate::forwarding::peer_queue::PeerQueue;
use crate::inbound::{Members, Takers};
use crate::node_id::NodeId;

/// Number of messages per group redispatched at a time. Member load is reported only every 50 ms, so a larger
/// batch could overload the members.
const PIECE: usize = 64;
/// Time budget of one pass. The next pass starts with a different group.
const TIME_MAX: Duration = Duration::from_millis(5);
/// Once per this many passes, busy local members with queue space also qualify, because some groups are
/// always busy.
const LOOKS_PER_PUSH: u32 = 20;

impl SharedDriver {
    /// Runs one redispatch pass. Call periodically; `look` counts the calls.
    pub(super) fn redispatch_spooled(&self, members: &dyn Members, look: u32) {
        let mut queues = self.context.queues.all();
        queues.retain(|queue| queue.read(|queue| queue.spool.has_shared()));
        let mut waiting: Vec<(&Arc<PeerQueue>, Arc<SubscriptionFilter>)> = Vec::new();
        // A live peer receives its spooled messages itself.
        for queue in queues.iter().filter(|queue| !self.routing.table().is_live(queue.peer)) {
            waiting.extend(queue.read(|queue| queue.spool.shared()).into_iter().map(|share| (queue, share)));
        }
        if waiting.is_empty() {
            return;
        }
        // Rotate so that every group gets to be first in both kinds of pass.
        let first = (look / LOOKS_PER_PUSH + look % LOOKS_PER_PUSH) as usize % waiting.len();
        waiting.rotate_left(first);
        let least = if look.is_multiple_of(LOOKS_PER_PUSH) { Room::Queue } else { Room::Now };
        let began = now();
        for (queue, share) in waiting {
            if TIME_MAX < now().saturating_duration_since(began) {
                return;
            }
            let elsewhere = self.taker_elsewhere(&share);
            if elsewhere.is_some() || self.groups.lock().has_room(&share, self.context.me(), least) {
                self.redispatch(members, queue, &share, Takers { least, elsewhere });
            }
        }
    }

    fn redispatch(
        &self,
        members: &dyn Members,
        queue: &Arc<PeerQueue>,
        share: &SubscriptionFilter,
        takers: Takers,
    ) {
        let messages = queue.with(|queue| queue.spool.reserve_shared(share, PIECE));
        let mut let_go =
            |through| _ = self.forwarding.change(queue, |queue| queue.spool.end_reservation(through));
        if !messages.is_empty() {
            members.take_kept(now(), &messages, takers, &mut let_go);
        }
        // The peer may have returned while the reservation held back its messages.
        queue.wake();
    }

    /// Whether a live peer has reported a ready member of this group.
    #[must_use]
    pub fn has_ready(&self, share: &SubscriptionFilter) -> bool {
        let live = self.routing.table().holders(share).live;
        let groups = self.groups.lock();
        live.iter().any(|node| groups.has_room(share, *node, Room::Now))
    }

    /// A live peer with a ready member and less than one batch spooled for the group.
    fn taker_elsewhere(&self, share: &SubscriptionFilter) -> Option<NodeId> {
        let live = self.routing.table().holders(share).live;
        let is_ready = |node: &NodeId| self.groups.lock().has_room(share, *node, Room::Now);
        let keeps_up = |node: &NodeId| {
            let link = self.context.links.get(*node).filter(|link| link.is_greeted());
            link.is_some_and(|link| link.queue.read(|queue| queue.spool.count_shared(share)) < PIECE)
        };
        live.into_iter().find(|node| is_ready(node) && keeps_up(node))
    }
}
