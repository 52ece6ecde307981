//! A snapshot whose queue is in this node's store.

use std::sync::Arc;

use super::Snapshot;
use crate::session::changes::Change;
use crate::session::staging::{QueueStore, StagedQueue};

/// Most messages that are staged while a session arrives. Their stubs take 1 GiB of memory.
const STAGED_MAX: usize = 1 << 25;

impl Snapshot {
    /// The queue that has this snapshot's spilled messages.
    #[must_use]
    pub fn staged(&self) -> Option<&Arc<StagedQueue>> {
        self.staged.as_ref()
    }

    /// Names the queue that has this snapshot's spilled messages.
    pub fn set_staged(&mut self, queue: StagedQueue) {
        self.staged = Some(Arc::new(queue));
    }

    /// Writes about `bytes_max` of the oldest messages of an arriving session to the store, and returns their size.
    /// [`Snapshot::finish_staging`] must follow the last piece.
    pub fn stage(&mut self, store: &Arc<dyn QueueStore>, bytes_max: usize) -> usize {
        if self.queue.is_empty() || STAGED_MAX <= self.spilled.len() {
            return 0;
        }
        self.staged.get_or_insert_with(|| Arc::new(StagedQueue::new(store)));
        self.stage_oldest(bytes_max)
    }

    /// Stages the rest of a partly staged queue, since messages in memory count as older than spilled ones.
    pub fn finish_staging(&mut self) {
        self.stage_oldest(usize::MAX);
    }

    fn stage_oldest(&mut self, bytes_max: usize) -> usize {
        let Some(staged) = self.staged.clone() else { return 0 };
        let (mut changes, mut bytes) = (Vec::new(), 0);
        while bytes < bytes_max
            && let Some(copy) = self.queue.pop_front()
        {
            let place = self.spilled.last_place().map_or(StagedQueue::FIRST_PLACE, |last| last + 1);
            bytes += copy.bytes();
            self.add_spilled(place, copy.bytes(), copy.id, copy.share.clone());
            changes.push(Change::Kept { place, copy, id: None });
        }
        staged.write(changes);
        staged.on_added(bytes);
        bytes
    }
}
