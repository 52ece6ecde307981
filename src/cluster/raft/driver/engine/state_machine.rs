//! Hands committed entries to the table, and makes and stores its snapshots.

use std::io;
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt as _};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, StoredMembershipOf};
use openraft::{EntryPayload, RaftSnapshotBuilder, SnapshotMeta};
use tokio::sync::{Semaphore, watch};

use super::running::{Snapshot, Types};
use super::{StateMachine, convert};
use crate::context::Context;
use crate::raft::command::RaftId;
use crate::raft::compression::{compress, decompress};
use crate::raft::driver::disk::{RaftDisk, RaftFile};
use crate::raft::journal::encode_snapshot;
use crate::raft::log::SnapshotHead;
use crate::raft::table::Table;

/// Work on fewer claims, or on fewer kilobytes, is too short for a thread of its own.
const SMALL: usize = 1_024;

#[derive(Clone)]
enum Latest {
    None,
    Stored(SnapshotHead, Arc<[u8]>),
    /// A snapshot could not be read or written, which stops the member.
    Failed,
}

/// The latest snapshot.
pub(super) struct Snapshots {
    context: Arc<Context>,
    owner: RaftId,
    disk: Option<Arc<dyn RaftDisk>>,
    latest: watch::Sender<Latest>,
    /// One permit, so that an older snapshot cannot replace a newer one on the disk.
    writer: Semaphore,
}

impl Latest {
    fn covers(&self, index: u64) -> bool {
        matches!(self, Self::Stored(head, _) if head.last.is_some_and(|last| index <= last.index))
    }
}

fn snapshot(head: SnapshotHead, bytes: Arc<[u8]>) -> Snapshot {
    Snapshot { meta: head.into(), snapshot: bytes }
}

impl Snapshots {
    pub(super) fn new(context: &Arc<Context>, owner: RaftId, disk: Option<Arc<dyn RaftDisk>>) -> Arc<Self> {
        let (latest, writer) = (watch::Sender::new(Latest::None), Semaphore::new(1));
        Arc::new(Self { context: Arc::clone(context), owner, disk, latest, writer })
    }

    /// Waits until a stored snapshot has the entry at this index.
    pub(super) async fn await_stored(&self, index: u64) -> io::Result<()> {
        let mut latest = self.latest.subscribe();
        let latest = latest.wait_for(|it| it.covers(index) || matches!(it, Latest::Failed)).await;
        match latest.is_ok_and(|it| it.covers(index)) {
            true => Ok(()),
            false => Err(io::Error::other("the snapshot is not stored")),
        }
    }

    async fn store(&self, head: &SnapshotHead, bytes: &Arc<[u8]>) -> io::Result<()> {
        let _turn = self.writer.acquire().await.map_err(io::Error::other)?;
        if self.latest.borrow().covers(head.last.map_or(0, |last| last.index)) {
            return Ok(());
        }
        if let Some(disk) = &self.disk {
            disk.replace(RaftFile::Snapshot, encode_snapshot(self.owner, head, bytes)).await?;
        }
        self.latest.send_replace(Latest::Stored(head.clone(), Arc::clone(bytes)));
        Ok(())
    }

    async fn compute<T: Send + 'static>(
        &self,
        size: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Option<T> {
        if size < SMALL { Some(work()) } else { self.context.tasks.compute("raft-snapshot", work).await }
    }
}

pub(super) struct Machine {
    table: Arc<dyn StateMachine>,
    snapshots: Arc<Snapshots>,
    /// The head that a snapshot would have now.
    applied: SnapshotHead,
}

impl Machine {
    pub(super) fn new(
        table: Arc<dyn StateMachine>,
        snapshots: &Arc<Snapshots>,
        stored: Option<(SnapshotHead, Arc<[u8]>, Table)>,
    ) -> Self {
        let applied = stored.map(|(head, bytes, contents)| {
            table.install(contents);
            snapshots.latest.send_replace(Latest::Stored(head.clone(), bytes));
            head
        });
        Self { table, snapshots: Arc::clone(snapshots), applied: applied.unwrap_or_default() }
    }

    async fn install(&mut self, head: SnapshotHead, bytes: Arc<[u8]>) -> io::Result<()> {
        let compressed = Arc::clone(&bytes);
        let table =
            self.snapshots.compute(bytes.len() >> 10, move || Table::decode(&decompress(&compressed)?));
        let table = table.await.flatten().ok_or_else(|| io::Error::other("the snapshot is malformed"))?;
        self.snapshots.store(&head, &bytes).await?;
        self.table.install(table);
        self.applied = head;
        Ok(())
    }
}

impl RaftStateMachine<Types> for Machine {
    type SnapshotData = Arc<[u8]>;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let SnapshotMeta { last_log_id, last_membership } =
            SnapshotMetaOf::<Types>::from(self.applied.clone());
        Ok((last_log_id, last_membership))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send,
    {
        let entries: Vec<_> = entries.try_collect().await?;
        self.table.apply(&mut entries.iter().map(|(entry, _)| {
            self.applied.last = Some(entry.log_id.into());
            let proposal = match &entry.payload {
                EntryPayload::Normal(proposal) => Some(proposal),
                EntryPayload::Membership(membership) => {
                    (self.applied.roster_at, self.applied.roster) =
                        (self.applied.last, convert::roster(membership));
                    None
                }
                EntryPayload::Blank => None,
            };
            ((entry.log_id.index, entry.log_id.leader_id.term), proposal)
        }));
        for responder in entries.into_iter().filter_map(|(_, responder)| responder) {
            responder.send(());
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder {
            snapshots: Arc::clone(&self.snapshots),
            head: self.applied.clone(),
            table: self.table.table(),
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMetaOf<Types>, bytes: Arc<[u8]>) -> io::Result<()> {
        self.install(meta.into(), bytes).await.inspect_err(|_| {
            self.snapshots.latest.send_replace(Latest::Failed);
        })
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let latest = self.snapshots.latest.borrow().clone();
        Ok(if let Latest::Stored(head, bytes) = latest { Some(snapshot(head, bytes)) } else { None })
    }
}

/// A snapshot that is still to be encoded.
pub(super) struct Builder {
    snapshots: Arc<Snapshots>,
    head: SnapshotHead,
    table: Table,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = Arc<[u8]>;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (table, method) =
            (std::mem::take(&mut self.table), self.snapshots.context.settings.raft.compression);
        let bytes =
            self.snapshots.compute(table.claim_count(), move || compress(method, &table.encode())).await;
        let bytes = bytes.unwrap_or_else(|| Err(io::ErrorKind::Interrupted.into()));
        let bytes: Arc<[u8]> = bytes?.into();
        self.snapshots.store(&self.head, &bytes).await?;
        Ok(snapshot(self.head.clone(), bytes))
    }
}
