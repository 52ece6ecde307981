//! What waits for members of shared subscriptions at nodes that are away goes to others as soon as there are some.

use std::sync::Arc;
use std::time::Duration;

use super::SharedDriver;
use crate::cluster::forwarding::peer_queue::PeerQueue;
use crate::cluster::inbound::{Members, Takers};
use crate::cluster::node_id::NodeId;
use crate::message::Room;
use crate::metrics::Departure;
use crate::net::clock::now;
use crate::topic::SubscriptionFilter;

/// Messages of one group that are handed out at a time. How its members stand is told every 50 ms, so more might be too many
/// for them.
const PIECE: usize = 64;
/// How long that may take each time. The next one begins at another group.
const TIME_MAX: Duration = Duration::from_millis(5);
/// Each so many looks it is enough when members of this node have room behind others: some groups are always busy.
const LOOKS_PER_PUSH: u32 = 20;

impl SharedDriver {
    /// To be called again and again, with the number of the call.
    pub(super) fn redispatch_spooled(&self, members: &dyn Members, look: u32) {
        let mut queues = self.context.queues.all();
        queues.retain(|queue| queue.waits_for_groups());
        let mut waiting: Vec<(&Arc<PeerQueue>, Arc<SubscriptionFilter>)> = Vec::new();
        // Whoever is there gets them itself.
        for queue in queues.iter().filter(|queue| !self.routing.table().is_live(queue.peer)) {
            waiting.extend(queue.spool().shared().into_iter().map(|share| (queue, share)));
        }
        if waiting.is_empty() {
            return;
        }
        // Each has its turn to be the first, in looks of either kind.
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
        let messages = queue.spool().reserve_shared(share, PIECE);
        let mut let_go = |through| {
            let gone = {
                let mut spool = queue.spool();
                let removed = spool.end_reservation(through);
                queue.on_removed(&spool, Departure::Returned, removed);
                self.forwarding.settle(queue, &mut spool)
            };
            self.forwarding.see_off(queue, gone);
        };
        if !messages.is_empty() {
            members.take_kept(now(), &messages, takers, &mut let_go);
        }
        // The peer may be back, and what was reserved was not sent.
        self.context.links.get(queue.peer).inspect(|link| link.outbox.wake());
    }

    /// Whether any of the other nodes has said that a member could be sent a message at once.
    #[must_use]
    pub fn has_ready(&self, share: &SubscriptionFilter) -> bool {
        let live = self.routing.table().holders(share).live;
        let groups = self.groups.lock();
        live.iter().any(|node| groups.has_room(share, *node, Room::Now))
    }

    /// A live node with such a member that has taken what was for the group before.
    fn taker_elsewhere(&self, share: &SubscriptionFilter) -> Option<NodeId> {
        let live = self.routing.table().holders(share).live;
        let is_ready = |node: &NodeId| self.groups.lock().has_room(share, *node, Room::Now);
        let keeps_up = |node: &NodeId| {
            let link = self.context.links.get(*node).filter(|link| link.is_greeted());
            link.is_some_and(|link| link.queue.spool().count_shared(share) < PIECE)
        };
        live.into_iter().find(|node| is_ready(node) && keeps_up(node))
    }
}
