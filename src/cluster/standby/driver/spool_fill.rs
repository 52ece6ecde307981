//! The first part of a fill: this node's watermarks in its peers' spools, and the stored entries of its own.

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::session_log::{Entry, Log};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::spooled_entry;
use crate::context::Context;
use crate::forwarding::queue::spool::SpooledMessage;
use crate::node_id::NodeId;
use crate::standby::FillStep;

/// Restates the spools, one step at a time.
pub(super) struct SpoolFiller {
    /// The peers that are left, each with the last position restated.
    left: Vec<(NodeId, LogPosition)>,
    /// The read of the last peer's next messages from the disk, and their last position.
    reading: Option<(oneshot::Receiver<Vec<SpooledMessage>>, LogPosition)>,
}

impl SpoolFiller {
    pub(super) fn new(context: &Context, log: &dyn Log) -> Self {
        let queues = context.queues.all();
        for queue in &queues {
            log.append(Entry::Taken(queue.peer.as_u128(), queue.incoming.watermarks().0));
        }
        Self { left: queues.iter().map(|queue| (queue.peer, LogPosition::NONE)).collect(), reading: None }
    }

    /// Restates about `bytes_max` of messages. They are logged under the queue's lock, so that an entry's removal cannot
    /// come first.
    pub(super) fn step(&mut self, context: &Context, log: &dyn Log, bytes_max: usize) -> FillStep {
        while let Some((peer, after)) = self.left.last_mut() {
            let (peer, before, queue) = (*peer, *after, context.queues.get(*peer));
            let mut read = Vec::new();
            if let Some((told, last)) = &mut self.reading {
                match told.try_recv() {
                    Ok(messages) => (read, *after) = (messages, *last),
                    Err(TryRecvError::Empty | TryRecvError::Closed) => return FillStep::Waiting,
                }
                self.reading = None;
            }
            let on_disk = queue.map_or_else(Vec::new, |queue| {
                queue.read(|it| {
                    let read = read.iter().filter(|message| it.spool.contains(message.position));
                    read.for_each(|message| log.append(spooled_entry(peer, message)));
                    for message in it.spool.stored_after(*after, bytes_max) {
                        log.append(spooled_entry(peer, message));
                        *after = message.position;
                    }
                    if before < *after { Vec::new() } else { it.spool.overflow_after(before) }
                })
            });
            if before < *after {
                return FillStep::More;
            }
            if let Some((&last, store)) = on_disk.last().zip(context.spool_store()) {
                let (tell, told) = oneshot::channel();
                self.reading = Some((told, last));
                store.read(peer, on_disk, Box::new(move |messages| _ = tell.send(messages)));
                return FillStep::Waiting;
            }
            self.left.pop();
        }
        FillStep::Done
    }
}
