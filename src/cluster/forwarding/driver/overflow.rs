//! Drives what exceeds a spool's memory: it goes to the disk, and when that is full too, publishes are refused. Only the
//! spool of a peer that is gone, with no failover pending, drops messages.

use std::sync::atomic::Ordering;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::MessageId;
use flockmq_runtime::net::clock::now;

use crate::context::Context;
use crate::forwarding::queue::spool::{Excess, SpooledMessage};
use crate::node_id::NodeId;
use crate::routing::driver::RoutingDriver;

/// The overflow of all spools.
#[derive(Clone, Copy)]
pub struct Overflows<'a> {
    pub(super) context: &'a Context,
    pub(super) routing: &'a RoutingDriver,
}

impl Overflows<'_> {
    /// Decides for each spool what happens to messages beyond its memory. Call at regular intervals, and when a peer goes.
    pub(crate) fn review(&self) {
        let queues = self.context.queues.all();
        let on_disk: usize = queues.iter().map(|queue| queue.read(|it| it.spool.overflow_bytes())).sum();
        let has_disk_room = on_disk < self.context.settings.spool_disk_bytes_max
            && self.context.spool_store().is_some_and(|store| store.takes_overflow());
        for queue in queues {
            let is_alive = self.routing.table().is_live(queue.peer);
            let is_failover_pending = self.context.awaited.lock().contains(queue.peer);
            let is_needed = (is_alive || is_failover_pending) && !queue.is_adopted.load(Ordering::Acquire);
            queue.with(|it| {
                it.spool.excess = match is_needed {
                    true if has_disk_room && it.spool.has_index_room() => Excess::ToDisk,
                    true => Excess::Tolerated,
                    false => Excess::Dropped,
                };
            });
        }
    }

    /// Reads the messages that `Spool::begin_read` has asked for, and wakes the link.
    pub(super) fn read(&self, peer: NodeId, positions: Vec<LogPosition>) {
        let (Some(store), Some(queue), Some(&first)) =
            (self.context.spool_store(), self.context.queues.get(peer), positions.first())
        else {
            return;
        };
        let (node, is_recording) = (self.context.me().as_u128(), self.context.metrics.black_box.is_on());
        let then = move |messages: Vec<SpooledMessage>| {
            for it in messages.iter().filter(|_| is_recording) {
                it.message
                    .restore_tag(MessageId { node, incarnation: it.position.incarnation, seq: it.seq }.tag());
            }
            queue.with(|it| it.spool.on_read(first, messages));
            queue.wake();
        };
        store.read(peer, positions, Box::new(then));
    }

    /// Restores the spooled messages of an earlier incarnation that stay on the disk, each with its size. Call after
    /// [`super::ForwardingDriver::recover_spool`].
    pub fn recover(&self, messages: impl IntoIterator<Item = (NodeId, LogPosition, usize)>) {
        let now = now();
        for (peer, position, bytes) in messages {
            self.context
                .queues
                .get_or_create(peer)
                .with(|queue| queue.recover_overflow(now, position, bytes));
        }
    }
}
