//! The log and the vote: in memory, and on the disk if there is one.

use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{EntryOf, LogIdOf, VoteOf};
use openraft::{LogState, RaftLogReader};
use parking_lot::Mutex;

use super::running::Types;
use super::state_machine::Snapshots;
use crate::raft::command::Proposal;
use crate::raft::driver::disk::{RaftDisk, RaftFile};
use crate::raft::journal::{Journal, Record};
use crate::raft::log::{Entry, Payload};

/// An upper bound of the encoded size of a command for a client, and of the rest of a batch or an entry.
const COMMAND_BYTES: usize = 44;

#[derive(Clone)]
pub(super) struct LogStore {
    state: Arc<Mutex<State>>,
    disk: Option<Arc<dyn RaftDisk>>,
    snapshots: Arc<Snapshots>,
    message_bytes_max: usize,
}

struct State {
    journal: Journal,
    /// The bytes of the entries in the journal, and of all that were ever in it.
    bytes: usize,
    appended: u64,
}

fn bytes_of(entry: &Entry) -> usize {
    let items = match &entry.payload {
        Payload::Proposal(Proposal::Batches(batches)) => batches.iter().map(|it| 1 + it.commands.len()).sum(),
        Payload::Proposal(Proposal::Decisions { decisions, .. }) => decisions.len(),
        Payload::Roster(roster) => 2 * roster.members.len(),
        Payload::Blank => 0,
    };
    (1 + items) * COMMAND_BYTES
}

impl State {
    fn recount(&mut self) {
        self.bytes = self.journal.entries.iter().map(bytes_of).sum();
    }

    /// The entries from this index on.
    fn from(&self, index: u64) -> impl Iterator<Item = &Entry> {
        let entries = &self.journal.entries;
        let skipped = entries.front().map_or(0, |first| index.saturating_sub(first.position.index));
        entries.range(usize::try_from(skipped).unwrap_or(usize::MAX).min(entries.len())..)
    }
}

impl LogStore {
    pub(super) fn new(
        journal: Journal,
        disk: Option<Arc<dyn RaftDisk>>,
        snapshots: Arc<Snapshots>,
        message_bytes_max: usize,
    ) -> Self {
        let mut state = State { journal, bytes: 0, appended: 0 };
        state.recount();
        state.appended = state.bytes as u64;
        Self { state: Arc::new(Mutex::new(state)), disk, snapshots, message_bytes_max }
    }

    pub(super) fn has_begun(&self) -> bool {
        let journal = &self.state.lock().journal;
        journal.vote.is_some() || 0 < journal.next_index()
    }

    pub(super) fn bytes(&self) -> (usize, u64) {
        let state = self.state.lock();
        (state.bytes, state.appended)
    }

    async fn write(&self, record: Record) -> io::Result<()> {
        if let Some(disk) = &self.disk {
            disk.append(record.encode()).await?;
        }
        self.state.lock().journal.apply(record).map_err(|_| io::Error::other("the entries leave a gap"))
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<R: RangeBounds<u64> + Clone + Debug + Send>(
        &mut self,
        range: R,
    ) -> io::Result<Vec<EntryOf<Types>>> {
        let start = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let state = self.state.lock();
        let entries = state.from(start).take_while(|entry| range.contains(&entry.position.index));
        Ok(entries.cloned().map(Into::into).collect())
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.state.lock().journal.vote.map(Into::into))
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<EntryOf<Types>>> {
        let (state, mut bytes) = (self.state.lock(), 0);
        let entries = state.from(start).take_while(|entry| {
            bytes += bytes_of(entry);
            entry.position.index < end && (bytes <= self.message_bytes_max || entry.position.index == start)
        });
        Ok(entries.cloned().map(Into::into).collect())
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let Journal { purged, entries, .. } = &self.state.lock().journal;
        let last = entries.back().map(|entry| entry.position).or(*purged);
        Ok(LogState { last_purged_log_id: purged.map(Into::into), last_log_id: last.map(Into::into) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.write(Record::Vote((*vote).into())).await
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = EntryOf<Types>, IntoIter: Send> + Send,
    {
        let entries: Vec<Entry> = entries.into_iter().map(Into::into).collect();
        let bytes: usize = entries.iter().map(bytes_of).sum();
        self.write(Record::Entries(entries)).await?;
        let mut state = self.state.lock();
        state.bytes += bytes;
        state.appended += bytes as u64;
        callback.io_completed(Ok(()));
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogIdOf<Types>>) -> io::Result<()> {
        self.write(Record::Truncated(last.map_or(0, |last| last.index + 1))).await?;
        self.state.lock().recount();
        Ok(())
    }

    async fn purge(&mut self, through: LogIdOf<Types>) -> io::Result<()> {
        // The library purges while a received snapshot is still being written.
        self.snapshots.await_stored(through.index).await?;
        let file = {
            let mut state = self.state.lock();
            state.journal.purge(through.into());
            state.recount();
            self.disk.as_ref().map(|disk| (disk, state.journal.encode()))
        };
        let Some((disk, bytes)) = file else { return Ok(()) };
        disk.replace(RaftFile::Log, bytes).await
    }
}
