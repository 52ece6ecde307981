//! The store's side of staged queues, which are kept like the queues of sessions without a head.

use std::sync::atomic::Ordering;

use flockmq_mqtt::session::{Change, DiskState, QueueStore};

use super::store::Store;
use super::write::Write;

/// Session numbers that are skipped before each staged queue. An earlier release does not delete such a queue at its
/// start, and must not give its number to a new session.
const NUMBERS_SKIPPED: u64 = 1 << 28;

impl QueueStore for Store {
    fn new_queue(&self) -> u64 {
        self.last_session.fetch_add(NUMBERS_SKIPPED, Ordering::Relaxed) + NUMBERS_SKIPPED
    }

    fn write_queue(&self, session: u64, changes: Vec<Change>) {
        self.queue(&mut self.open.lock(), Write::Changes { session, changes });
    }

    /// The standbys are told too, because the queue may be that of a merged session.
    fn delete_queue(&self, session: u64) {
        self.push(Write::Ended { session });
    }

    fn disk_state(&self) -> DiskState {
        match () {
            () if self.is_full() => DiskState::Full,
            () if !self.takes_messages() => DiskState::Failing,
            () if self.is_behind() => DiskState::Behind,
            () => DiskState::Ready,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use flockmq_mqtt::message::{Publication, Qos, Tag};
    use flockmq_mqtt::session::Snapshot;
    use flockmq_mqtt::topic::TopicRef;
    use flockmq_runtime::net::clock;

    use super::*;
    use crate::{Memory, Moment, Settings};

    /// A small message is stored inside its copy, and a large one has a body of its own.
    #[test]
    fn start_deletes_the_staged_queues_of_the_last_run() {
        let (disk, moment) = (Memory::default(), || Moment { now: clock::now(), unix_ms: clock::unix_ms() });
        let open =
            || Store::open(Box::new(disk.clone()), Settings::default(), moment, Arc::default()).unwrap();
        let message = |len| {
            let (topic, payload) = (TopicRef::parse("t").unwrap(), &vec![0; len]);
            Publication {
                topic,
                payload,
                qos: Qos::AtLeastOnce,
                retain: false,
                properties: &[],
                expires_at: None,
                publisher: None,
                tag: Tag::NONE,
            }
            .to_message()
        };
        let (first, mut writer, _) = open();
        let (empty, mut snapshot) = (disk.len(), Snapshot::of_session([10, 10_000].map(message)));
        snapshot.stage(&(Arc::clone(&first) as Arc<dyn QueueStore>), usize::MAX);
        writer.write();
        assert_eq!(disk.len(), empty + 3);

        let (store, mut writer, recovered) = open();
        assert!(recovered.sessions.is_empty() && snapshot.staged().unwrap().number() < store.new_session());
        writer.write();
        assert_eq!(disk.len(), empty);
    }
}
