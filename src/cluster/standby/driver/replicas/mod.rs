//! The replicas that this node keeps as a standby.

mod files;
mod restore;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::session::{ClientId, DiskState};
use flockmq_mqtt::session_log::Replica;
use flockmq_runtime::headroom::{Copies, Headroom, SMALL_BYTES_MAX};
use flockmq_runtime::net::clock::now;
use flockmq_runtime::tasks::drop_in_bulk;
use flockmq_runtime::warn;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::sync::Notify;

pub(super) use self::restore::Provenance;
use self::restore::Restored;
use crate::context::{Context, DiskPacing};
use crate::frame::FrameError;
use crate::link::Link;
use crate::link::handshake::Hello;
use crate::node_id::NodeId;
use crate::standby::frame::{Assembly, FEATURE_SHORTAGE, Piece, Progress, Shortage, WANTED_MAX};
use crate::standby::replica_file::ReplicaFile;
use crate::standby::replica_file::format::{Batch, Segment};
use crate::standby::room::{Occupant, Relief, make_room, spill_longest};

/// Bytes of a replica's long queues that go to the disk in one step.
pub(super) const SPILL_STEP_BYTES: usize = 4 << 20;
/// Bytes by which one batch may exceed `sessions.max_copy_bytes` while it arrives.
const BATCH_EXCESS_MAX: usize = 256 << 20;
/// The first and the longest pause between two requests for dropped messages. The pause doubles each time.
const ASK_PAUSE_MIN: Duration = Duration::from_secs(5);
const ASK_PAUSE_MAX: Duration = Duration::from_secs(3_600);
/// Time that a full disk gets to reclaim the space of deleted queues before further ones are deleted.
const RECLAIM_TIME: Duration = Duration::from_secs(10);
/// Interval of the gauge of the disk, which takes a look at every long queue.
const GAUGE_PAUSE: Duration = Duration::from_millis(250);

/// A node and its incarnation.
pub(super) type Life = (NodeId, u64);

/// Whether a batch of this size must go to the disk, because the node needs its free memory for large messages.
fn is_memory_short(batch_bytes: usize) -> bool {
    SMALL_BYTES_MAX < batch_bytes && !Headroom::shared().has(batch_bytes.saturating_mul(Copies::AMPLE))
}

/// The standby's driver.
pub(super) struct Replicas {
    context: Arc<Context>,
    state: Mutex<State>,
    /// Wakes the task that writes and deletes the files.
    files_changed: Notify,
}

#[derive(Default)]
struct State {
    held: BTreeMap<Life, Held>,
    /// The files of the replicas that are failing over. They stay until the sessions are in this node's store.
    failing_over: BTreeMap<Life, Vec<Segment>>,
    measured_at: Option<Instant>,
}

#[derive(Default)]
struct Held {
    stream: u64,
    /// The last batch that was applied.
    through: u64,
    replica: Replica,
    assembly: Assembly,
    /// Set while the stream goes to the disk.
    file: Option<ReplicaFile>,
    /// Set if an earlier incarnation of this node has received the replica.
    restored: Option<Restored>,
    is_refused: bool,
    /// The owner has dismissed this node while it is stopping. Only the file is left.
    is_dismissed: bool,
    /// Whether the owner knows [`Shortage`].
    may_cut: bool,
    /// Whether the owner has been told of a cut in this stream, and so must be told of its end.
    was_cut: bool,
    /// The sessions to ask for in the next report.
    wanted: Vec<u64>,
    /// The time of the last request for dropped messages, and the pause that follows it.
    asked: Option<(Instant, Duration)>,
    /// The last time that queues were deleted from a full disk.
    cleared_at: Option<Instant>,
}

impl Replicas {
    pub(super) fn new(context: &Arc<Context>) -> Arc<Self> {
        Arc::new(Self { context: Arc::clone(context), state: Mutex::default(), files_changed: Notify::new() })
    }

    fn held(&self) -> MappedMutexGuard<'_, BTreeMap<Life, Held>> {
        MutexGuard::map(self.state.lock(), |state| &mut state.held)
    }

    /// Takes a piece of an owner's log. Returns true if the owner must be told the progress.
    pub(super) fn on_piece(
        &self,
        link: &Link,
        from: &Hello,
        stream: u64,
        before: u64,
        piece: Piece,
    ) -> Result<bool, FrameError> {
        let (owner, may_cut) = ((from.node, from.incarnation), from.features & FEATURE_SHORTAGE != 0);
        // Declared before the lock, so that a large replica is freed after it.
        let mut _dropped = None;
        let mut all = self.held();
        if before == 0 && all.get(&owner).is_none_or(|held| held.stream < stream) {
            let mut held = Held::new(stream, may_cut);
            held.file = self.new_file(from, stream);
            _dropped = all.insert(owner, held);
            self.files_changed.notify_one();
        }
        let others: usize =
            all.iter().filter(|(life, _)| **life != owner).map(|(_, held)| held.replica.bytes()).sum();
        // Any other piece is a repetition, or belongs to a replica that is gone.
        let is_next = |held: &&mut Held| (held.stream, held.through) == (stream, before) && !held.is_refused;
        let Some(held) = all.get_mut(&owner).filter(is_next) else { return Ok(false) };
        let number = piece.number;
        let bytes_before = others + held.replica.bytes();
        let batch_bytes = piece.offset + piece.bytes.len();
        let is_memory_short = is_memory_short(batch_bytes);
        // Fills and supplies come as fast as they are confirmed. Other batches come at the pace at which their owner admits
        // messages, and slowing them down would only make them larger.
        if is_memory_short && !(held.replica.is_full() && held.replica.is_whole()) {
            link.state::<DiskPacing>().request_memory(batch_bytes.saturating_mul(Copies::STORED.most));
        }
        if let Some(batch) = held.assembly.add(piece)? {
            if let Err(error) = held.replica.apply(now(), &batch) {
                warn!(owner = self.context.name_of(owner.0), %error, "dropped the replica of a node");
                self.context.count_rejected("mesh_log");
                _dropped = Some(held.refuse());
                self.files_changed.notify_one();
                return Ok(true);
            }
            held.through = number;
            if let Some(file) = &mut held.file {
                let was_idle = !file.has_unwritten();
                file.on_batch(Batch { before, number, bytes: batch }, held.replica.fill_marks());
                if was_idle || file.is_urgent() {
                    self.files_changed.notify_one();
                }
            }
        }
        let bytes_max = self.context.settings.copy_bytes_max;
        let (is_applied, is_over) = (held.through == number, bytes_max < others + held.replica.bytes());
        let is_refused = bytes_max.saturating_add(BATCH_EXCESS_MAX) < held.assembly.len()
            || is_over && !self.relieve(&mut all, link, owner);
        if is_refused {
            _dropped = all.get_mut(&owner).map(|held| self.refuse(owner, held));
        } else if is_applied && is_memory_short {
            self.spill_growth(&mut all, owner, bytes_before);
        }
        Ok(is_applied || is_refused)
    }

    /// Keeps the replicas from growing into the memory that the node needs for its own large messages. Nothing is dropped
    /// for that, because the replicas are within their limit. Nor is anything written if the store's copies would not fit.
    fn spill_growth(&self, all: &mut BTreeMap<Life, Held>, owner: Life, bytes_before: usize) {
        let bytes: usize = all.values().map(|held| held.replica.bytes()).sum();
        let growth = bytes.saturating_sub(bytes_before);
        let store_bytes = growth.saturating_mul(Copies::STORED.most);
        if let Some(disk) = self.context.queue_store()
            && disk.disk_state().has_room()
            && Headroom::shared().claim(store_bytes, store_bytes)
        {
            let spilled = spill_longest(&mut occupants(all, owner), bytes_before, &disk);
            self.context.copies_counters.spilled.inc_by(spilled as u64);
        }
    }

    /// Brings the replicas back within their limit after a batch of this owner. Returns false if that is not possible.
    fn relieve(&self, all: &mut BTreeMap<Life, Held>, link: &Link, owner: Life) -> bool {
        let disk = self.context.queue_store().filter(|store| store.disk_state().has_room());
        let owners: Vec<Life> = all.keys().copied().collect();
        let mut occupants = occupants(all, owner);
        let Relief { spilled, dropped, cut, fits } =
            make_room(now(), &mut occupants, self.context.settings.copy_bytes_max, disk.as_ref());
        self.context.copies_counters.spilled.inc_by(spilled as u64);
        self.context.copies_counters.dropped.inc_by(dropped as u64);
        if 0 < spilled {
            link.state::<DiskPacing>().request();
        }
        if let Some((index, session)) = cut.first() {
            self.on_cut(owners[*index], occupants[*index].replica, *session);
        }
        fits
    }

    fn on_cut(&self, owner: Life, replica: &Replica, session: u64) {
        self.context.links.wake_control();
        if self.context.may_warn() {
            warn!(
                owner = self.context.name_of(owner.0),
                client = replica.client_of(session).map(ClientId::as_str),
                "dropped the replica of a long queue: give this node disk space, or raise sessions.max_copy_bytes"
            );
        }
    }

    fn refuse(&self, owner: Life, held: &mut Held) -> Held {
        warn!(
            owner = self.context.name_of(owner.0),
            bytes_max = self.context.settings.copy_bytes_max,
            "dropped the replica of a node: raise sessions.max_copy_bytes"
        );
        self.context.copies_counters.refused.inc();
        self.files_changed.notify_one();
        held.refuse()
    }

    /// Moves long queues to the disk and asks for dropped ones while it has room, and clears it when it is full.
    pub(super) fn on_tick(&self, now: Instant, ticks: u32, is_heard: impl Fn(Life) -> bool) {
        let has_measured = self.update_metrics(now);
        let Some(store) = self.context.queue_store() else { return };
        self.time_writes(now, ticks);
        match store.disk_state() {
            DiskState::Ready => {
                if has_measured {
                    self.review_files(now);
                }
                for held in self.held().values_mut() {
                    let spilled = held.replica.spill_long(&store, SPILL_STEP_BYTES);
                    self.context.copies_counters.spilled.inc_by(spilled as u64);
                    if held.ask_again(now) {
                        self.context.links.wake_control();
                    }
                }
            }
            // The queues of a silent owner may be the last copies.
            DiskState::Full => self
                .owners()
                .into_iter()
                .filter(|(owner, _)| is_heard(*owner))
                .for_each(|(owner, _)| self.clear_disk(now, owner)),
            DiskState::Behind | DiskState::Failing => {}
        }
    }

    /// Deletes an owner's file, and then its longest queues, from a full disk. This node refuses the messages of its own
    /// sessions meanwhile.
    fn clear_disk(&self, now: Instant, owner: Life) {
        let mut all = self.held();
        if let Some(held) = all.get_mut(&owner)
            && let Some(file) = held.file.as_mut().filter(|file| 0 < file.bytes())
        {
            self.give_up_file(now, owner, file, &"the disk is full");
            held.cleared_at = Some(now);
        }
        let is_due = |it: &&mut Held| {
            it.cleared_at.is_none_or(|at| at + RECLAIM_TIME <= now) && 0 < it.replica.disk_bytes()
        };
        let Some(held) = all.get_mut(&owner).filter(is_due) else { return };
        let Some(longest) = held.replica.queue_sizes().max_by_key(|it| it.disk) else { return };
        held.cleared_at = Some(now);
        if held.may_cut {
            let long: Vec<_> = held.replica.queue_sizes().filter(|it| longest.disk / 2 < it.disk).collect();
            let dropped: usize = long.iter().map(|it| held.replica.cut(it.session)).sum();
            self.context.copies_counters.dropped.inc_by(dropped as u64);
        } else {
            self.refuse(owner, held);
        }
        self.on_cut(owner, &held.replica, longest.session);
    }

    /// The reports for an owner. There is no shortage unless a queue of the replica has been cut.
    pub(super) fn report(&self, owner: Life) -> (Progress, Option<Shortage>) {
        let (mut all, life) = (self.held(), owner.1);
        let Some(held) = all.get_mut(&owner) else { return (Progress { life, ..Progress::default() }, None) };
        let Held { stream, through, is_refused, .. } = *held;
        let (is_full, is_cut) = (held.replica.is_full(), held.replica.cut_sessions().next().is_some());
        held.was_cut |= is_cut;
        let shortage =
            held.was_cut.then(|| Shortage { life, stream, is_cut, wanted: std::mem::take(&mut held.wanted) });
        let mut progress = Progress { life, stream, through, is_full, is_refused, is_retiring: false };
        if let Some(file) = &held.file {
            progress.through = file.confirmed(through);
            progress.is_full &= file.may_count();
            // The replica itself stays until the owner has a better one.
            progress.is_refused |= file.is_sync() && file.has_failed();
        }
        (progress, shortage)
    }

    /// The length with which a replica `through` this batch stands in a vote. One that lacks messages counts half, so
    /// that a whole one wins.
    pub(super) fn standing(&self, owner: Life, through: u64) -> u64 {
        if self.held().get(&owner).is_none_or(|held| held.replica.is_whole()) { through } else { through / 2 }
    }

    /// The owners, each with the last batch if the replica is full.
    pub(super) fn owners(&self) -> Vec<(Life, Option<u64>)> {
        let all = self.held();
        let kept = all.iter().filter(|(_, held)| !held.is_dismissed);
        kept.map(|(owner, held)| (*owner, held.replica.is_full().then_some(held.through))).collect()
    }

    /// The last batch of a full replica.
    pub(super) fn through(&self, owner: Life) -> Option<u64> {
        self.held().get(&owner).filter(|held| held.replica.is_full()).map(|held| held.through)
    }

    /// The owners whose replicas have a session of this client, even those that are still being filled.
    pub(super) fn owners_of(&self, client: &ClientId) -> Vec<Life> {
        let all = self.held();
        all.iter().filter(|(_, it)| it.replica.has(client)).map(|(owner, _)| *owner).collect()
    }

    pub(super) fn discard(&self, owner: Life) {
        let _dropped = self.held().remove(&owner);
        self.files_changed.notify_one();
    }

    /// Takes a full replica out, with its last batch. `announce` runs first, so that no question finds its sessions
    /// in neither place. Its files stay until [`Self::release_files`].
    pub(super) fn take(
        &self,
        owner: Life,
        announce: impl FnOnce(&mut Replica, u64),
    ) -> Option<(Replica, u64)> {
        let State { held: all, failing_over, .. } = &mut *self.state.lock();
        let held = all.get_mut(&owner).filter(|held| held.replica.is_full())?;
        announce(&mut held.replica, held.through);
        failing_over.insert(owner, held.segments().collect());
        all.remove(&owner).map(|mut held| (std::mem::take(&mut held.replica), held.through))
    }

    /// Returns true if it has also measured the disk, which it does less often.
    fn update_metrics(&self, now: Instant) -> bool {
        let State { held: all, measured_at, .. } = &mut *self.state.lock();
        let metrics = &self.context.copies_counters;
        metrics.held_sessions.set(all.values().map(|held| held.replica.sessions()).sum::<usize>() as i64);
        metrics.held_bytes.set(all.values().map(Held::bytes).sum::<usize>() as i64);
        if measured_at.is_some_and(|at| now < at + GAUGE_PAUSE) {
            return false;
        }
        *measured_at = Some(now);
        metrics.disk_bytes.set(all.values().map(|held| held.replica.disk_bytes()).sum::<usize>() as i64);
        let files = || all.values().filter_map(|held| held.file.as_ref());
        metrics.file_bytes.set(files().map(ReplicaFile::bytes).sum::<u64>() as i64);
        metrics.unstored.set(files().filter(|file| file.has_failed()).count() as i64);
        true
    }
}

/// The replicas in the order of their owners, after a batch of the owner `grown`.
fn occupants(all: &mut BTreeMap<Life, Held>, grown: Life) -> Vec<Occupant<'_>> {
    all.iter_mut()
        .map(|(owner, held)| Occupant {
            replica: &mut held.replica,
            may_cut: held.may_cut,
            has_grown: *owner == grown,
        })
        .collect()
}

impl Drop for Held {
    fn drop(&mut self) {
        drop_in_bulk(self.replica.sessions(), std::mem::take(&mut self.replica));
    }
}

impl Held {
    fn new(stream: u64, may_cut: bool) -> Self {
        let mut held = Self::default();
        (held.stream, held.may_cut) = (stream, may_cut);
        held
    }

    fn bytes(&self) -> usize {
        self.replica.bytes() + self.assembly.len()
    }

    /// The files that have this replica.
    fn segments(&self) -> impl Iterator<Item = Segment> {
        let restored = self.restored.iter().flat_map(|restored| restored.segments.iter().copied());
        self.file.iter().flat_map(ReplicaFile::segments).chain(restored)
    }

    /// Notes the cut sessions for the next report, and returns true, if it is time to ask for them.
    fn ask_again(&mut self, now: Instant) -> bool {
        if self.asked.is_some_and(|(at, pause)| now < at + pause) {
            return false;
        }
        self.wanted = self.replica.cut_sessions().take(WANTED_MAX).collect();
        let pause = self.asked.map_or(ASK_PAUSE_MIN, |(_, pause)| ASK_PAUSE_MAX.min(2 * pause));
        self.asked = (!self.wanted.is_empty()).then_some((now, pause));
        self.asked.is_some()
    }

    /// Gives the stream up, and returns what it held.
    fn refuse(&mut self) -> Self {
        let held = std::mem::replace(self, Self::new(self.stream, false));
        self.is_refused = true;
        held
    }
}
