//! Routes on one control connection: the dialer pushes its own and pulls others, the other end acknowledges and answers.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use flockmq_mqtt::log_position::LogPosition;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedMutexGuard};

use super::RoutingDriver;
use super::outgoing::{Outgoing, Step};
use crate::frame::{ControlFrame, FrameError};
use crate::link::{Link, LinkError};
use crate::node_id::NodeId;
use crate::routing::frame::RouteFrame;
use crate::routing::snapshot::{Assembly, SnapshotFrames, SnapshotResume};
use crate::routing::table::{Digest, LogHold, PackedSnapshot, Tail};

/// Maximum number of changes in one delta.
const CHANGES_MAX: usize = 4_096;

/// Maximum number of pulls waiting to be sent or answered. The requester retries any that are dropped.
const PULLS_MAX: usize = 64;

/// A request for a part of some owner's log, on its way to the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pull {
    pub(super) owner: NodeId,
    /// This node's position; `None` forces a snapshot.
    pub(super) since: Option<LogPosition>,
}

/// The routing state of one link. It outlives connections.
#[derive(Default)]
pub(super) struct RouteLink {
    /// This node's route snapshot, kept until the peer has acknowledged all of it.
    cut_off: Mutex<Option<SnapshotFrames>>,
    /// The peer's partly received snapshot. The receiving connection holds the lock.
    partial: Arc<tokio::sync::Mutex<Option<Assembly>>>,
    /// Number of calls to [`Self::age_tables`] during which an interrupted snapshot was not resumed.
    idle_looks: AtomicU32,
    pulls: Mutex<VecDeque<Pull>>,
    /// Routes of the peer were applied, so the control stream that it dialed has something to acknowledge.
    answer_wake: Notify,
}

impl RouteLink {
    /// Wakes the writer that acknowledges the peer's routes.
    pub(super) fn wake_answers(&self) {
        self.answer_wake.notify_one();
    }

    /// Asks the peer for routes. Dropped when too many requests wait: they are repeated.
    pub(super) fn pull(&self, pull: Pull) {
        let mut pulls = self.pulls.lock();
        pulls.retain(|waiting| waiting.owner != pull.owner);
        if PULLS_MAX <= pulls.len() {
            return;
        }
        pulls.push_back(pull);
    }

    /// Discards interrupted snapshots that were not resumed within `looks_max` calls. Call at regular
    /// intervals.
    pub(super) fn age_tables(&self, looks_max: u32) {
        let mut partial = self.partial.try_lock().ok();
        let mut cut_off = self.cut_off.lock();
        let is_waiting = cut_off.is_some() || partial.as_ref().is_some_and(|partial| partial.is_some());
        let looks = if is_waiting { self.idle_looks.load(Ordering::Relaxed) + 1 } else { 0 };
        self.idle_looks.store(looks, Ordering::Relaxed);
        if looks_max < looks {
            *cut_off = None;
            partial.iter_mut().for_each(|partial| **partial = None);
        }
    }

    #[cfg(test)]
    pub(super) fn pulls_held(&self) -> usize {
        self.pulls.lock().len()
    }

    fn take_pulls(&self) -> VecDeque<Pull> {
        std::mem::take(&mut *self.pulls.lock())
    }
}

/// The dialer's progress in pushing its routes to the peer. The log stays in the route table, so a slow link
/// costs no memory. A peer that falls behind the start of the log gets a snapshot.
pub(crate) struct Push<'a> {
    routing: &'a RoutingDriver,
    link: &'a Link,
    position: LogPosition,
    snapshot: Option<Outgoing>,
    /// Kept from the start of a snapshot until the peer has loaded it and was sent the changes since.
    hold: Option<LogHold>,
}

impl<'a> Push<'a> {
    /// Resumes from the peer's position if it is in this node's log, or else from the peer's partial
    /// snapshot.
    pub(crate) fn new(
        routing: &'a RoutingDriver,
        link: &'a Link,
        have: Option<Digest>,
        resume: Option<SnapshotResume>,
    ) -> Self {
        let own = routing.own_digest();
        let position = match have {
            // Different contents at the same position indicate a bug. Repair by resending everything.
            Some(have) if have.position == own.position && have != own => LogPosition::NONE,
            Some(have) if have.position <= own.position => have.position,
            Some(_) | None => LogPosition::NONE,
        };
        // Prefer the log over a snapshot if it reaches back far enough.
        let needs_all = |position| {
            matches!(routing.routes.read().tail(routing.context.me(), position, 1), Tail::SnapshotNeeded)
        };
        let goes_on = |frames: &mut SnapshotFrames| {
            needs_all(position) && resume.is_some_and(|standing| frames.resume(standing))
        };
        let cut_off = link.state::<RouteLink>().cut_off.lock().take();
        let snapshot =
            cut_off.and_then(|mut frames| goes_on(&mut frames).then_some(Outgoing::Frames(frames)));
        Self { routing, link, position, snapshot, hold: None }
    }

    /// The position up to which the peer has, or was sent, this node's log.
    pub(crate) fn position(&self) -> LogPosition {
        self.position
    }

    /// Whether a snapshot is under way, so that there is more to do even when nothing was appended.
    pub(crate) fn is_busy(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Appends the pulls that wait for this link.
    pub(crate) fn encode_pulls(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        for Pull { owner, since } in self.link.state::<RouteLink>().take_pulls() {
            RouteFrame::Pull { owner, since }.encode(out)?;
        }
        Ok(())
    }

    /// Keeps the snapshot for the next connection until the peer acknowledges it.
    fn keep_rest(&mut self) {
        if let Some(Outgoing::Frames(frames)) = self.snapshot.take() {
            *self.link.state::<RouteLink>().cut_off.lock() = Some(frames);
        }
    }

    fn release_log(&mut self) {
        if let Some(hold) = self.hold.take() {
            self.routing.routes.write().release_own_log(hold);
        }
    }

    /// Appends the next frames. Appends nothing if the peer is up to date or a snapshot is still being
    /// collected.
    pub(crate) fn encode_next(&mut self, out: &mut Vec<u8>) -> Result<(), LinkError> {
        let routing = self.routing;
        if let Some(snapshot) = &mut self.snapshot {
            self.hold.get_or_insert_with(|| routing.routes.read().hold_own_log());
            match snapshot.encode_next(routing, out)? {
                Step::More => {}
                Step::Sent(position) => {
                    self.position = position;
                    self.keep_rest(); // The connection may break before all of it arrives.
                }
                Step::Gone => self.snapshot = None,
            }
            return Ok(());
        }
        let tail = routing.routes.read().tail(routing.context.me(), self.position, CHANGES_MAX);
        match tail {
            Tail::UpToDate => {
                if self.hold.is_some() && self.link.state::<RouteLink>().cut_off.lock().is_none() {
                    self.release_log();
                }
            }
            Tail::Delta(delta) => {
                self.position = delta.end();
                RouteFrame::Delta(delta).encode(out)?;
            }
            Tail::SnapshotNeeded => self.snapshot = Outgoing::new(routing, routing.context.me()),
        }
        Ok(())
    }
}

impl Drop for Push<'_> {
    fn drop(&mut self) {
        self.keep_rest();
        self.release_log();
    }
}

/// Takes a frame that the peer answers on a connection that this node dialed. Returns a snapshot when its last frame has come.
pub(crate) fn on_route_answer(
    routing: &RoutingDriver,
    link: &Link,
    assembly: &mut Option<Assembly>,
    frame: RouteFrame,
) -> Result<Option<PackedSnapshot>, LinkError> {
    match frame {
        RouteFrame::Ack(position) => {
            link.state::<RouteLink>().cut_off.lock().take_if(|frames| frames.leads_to() <= position);
            routing.on_route_ack(link.peer, position);
        }
        RouteFrame::PullRefused { owner } => routing.on_pull_refused(link.peer, owner),
        RouteFrame::Delta(delta) => routing.on_delta(&delta),
        other => return on_snapshot_frame(routing, assembly, other),
    }
    Ok(None)
}

/// The pending answers of an accepted control connection.
#[derive(Default)]
pub(crate) struct RouteRequests {
    /// Acknowledge even when the position is the one that was acknowledged before.
    repeat_ack: bool,
    pulls: VecDeque<Pull>,
}

/// The reading half of a connection that the peer dialed.
pub(crate) struct RouteReceiver<'a> {
    routing: &'a RoutingDriver,
    link: &'a Link,
    requests: &'a Mutex<RouteRequests>,
    partial: OwnedMutexGuard<Option<Assembly>>,
}

impl<'a> RouteReceiver<'a> {
    pub(crate) async fn new(
        routing: &'a RoutingDriver,
        link: &'a Link,
        requests: &'a Mutex<RouteRequests>,
    ) -> Self {
        // The previous connection may still hold the lock.
        let partial = Arc::clone(&link.state::<RouteLink>().partial).lock_owned().await;
        Self { routing, link, requests, partial }
    }

    /// Takes the dialer's digest. Returns what this node has of the dialer's routes, and of a snapshot that was cut off.
    pub(crate) fn on_greeting(&mut self, own: Digest) -> (Option<Digest>, Option<SnapshotResume>) {
        self.routing.on_claim(self.link.peer, own);
        let have = self.routing.routes.read().digest(self.link.peer);
        // Drop the partial snapshot if the routes have arrived by another path.
        self.partial
            .take_if(|part| have.is_some_and(|have| part.standing().digest.position <= have.position));
        (have, self.partial.as_ref().map(Assembly::standing))
    }

    /// Takes a frame of the dialer. A snapshot that is returned is to be loaded, and [`Self::repeat_ack`] called then.
    pub(crate) fn on_frame(&mut self, frame: RouteFrame) -> Result<Option<PackedSnapshot>, LinkError> {
        match frame {
            RouteFrame::Delta(delta) if delta.owner == self.link.peer => {
                *self.partial = None; // The dialer will not resume the snapshot.
                self.routing.on_delta(&delta);
                self.repeat_ack();
            }
            RouteFrame::Pull { owner, since } => {
                let mut requests = self.requests.lock();
                if PULLS_MAX <= requests.pulls.len() {
                    return Err(LinkError::Misplaced("pull"));
                }
                requests.pulls.push_back(Pull { owner, since });
            }
            RouteFrame::SnapshotBegin(begin) if begin.owner != self.link.peer => {
                return Err(LinkError::Misplaced("snapshot"));
            }
            other => return on_snapshot_frame(self.routing, &mut self.partial, other),
        }
        Ok(None)
    }

    /// Has the dialer's routes acknowledged, even at the same position as before.
    pub(crate) fn repeat_ack(&self) {
        self.requests.lock().repeat_ack = true;
    }
}

/// The writing half of a connection that the peer dialed.
pub(crate) struct RouteResponder<'a> {
    routing: &'a RoutingDriver,
    link: &'a Link,
    requests: &'a Mutex<RouteRequests>,
    acked: LogPosition,
    snapshot: Option<(NodeId, Outgoing)>,
}

impl<'a> RouteResponder<'a> {
    /// Answers what `receiver` takes. The greeting has acknowledged `acked`.
    pub(crate) fn new(receiver: &RouteReceiver<'a>, acked: LogPosition) -> Self {
        let RouteReceiver { routing, link, requests, .. } = *receiver;
        Self { routing, link, requests, acked, snapshot: None }
    }

    /// Appends an acknowledgement if one is due, and the next part of the answer to a pull.
    pub(crate) fn encode_next(&mut self, out: &mut Vec<u8>) -> Result<(), LinkError> {
        let Self { routing, link, .. } = *self;
        let (repeat_ack, pull) = {
            let mut requests = self.requests.lock();
            let pull = if self.snapshot.is_none() { requests.pulls.pop_front() } else { None };
            (std::mem::take(&mut requests.repeat_ack), pull)
        };
        // The routes may have come another way too, so the table says what there is to acknowledge.
        let position = routing.routes.read().position(link.peer).unwrap_or(LogPosition::NONE);
        if position != self.acked || repeat_ack {
            self.acked = position;
            RouteFrame::Ack(position).encode(out)?;
        }
        if let Some(pull) = pull {
            if pull.owner == routing.context.me() {
                routing.on_told(link.peer);
            }
            self.snapshot = answer_pull(routing, pull, out)?;
        }
        if let Some((owner, frames)) = &mut self.snapshot {
            match frames.encode_next(routing, out)? {
                Step::More => {}
                Step::Sent(_) => self.snapshot = None,
                Step::Gone => {
                    RouteFrame::PullRefused { owner: *owner }.encode(out)?;
                    self.snapshot = None;
                }
            }
        }
        Ok(())
    }

    /// Whether a snapshot is under way, so that there is more to do even when nothing was appended.
    pub(crate) fn is_busy(&self) -> bool {
        self.snapshot.is_some()
    }

    /// Waits until more of the peer's routes have been applied.
    pub(crate) async fn woken(&self) {
        self.link.state::<RouteLink>().answer_wake.notified().await;
    }
}

/// Appends the answer to a pull, or returns the snapshot to send and its owner.
fn answer_pull(
    routing: &RoutingDriver,
    pull: Pull,
    out: &mut Vec<u8>,
) -> Result<Option<(NodeId, Outgoing)>, LinkError> {
    let Pull { owner, since } = pull;
    let tail = match since {
        Some(since) => routing.routes.read().tail(owner, since, CHANGES_MAX),
        None => Tail::SnapshotNeeded,
    };
    let snapshot = match tail {
        Tail::UpToDate => None,
        Tail::Delta(delta) => {
            RouteFrame::Delta(delta).encode(out)?;
            return Ok(None);
        }
        Tail::SnapshotNeeded => Outgoing::new(routing, owner),
    };
    if snapshot.is_none() {
        RouteFrame::PullRefused { owner }.encode(out)?;
    }
    Ok(snapshot.map(|snapshot| (owner, snapshot)))
}

/// Handles one frame of a snapshot. Returns the snapshot after its last frame.
fn on_snapshot_frame(
    routing: &RoutingDriver,
    assembly: &mut Option<Assembly>,
    frame: RouteFrame,
) -> Result<Option<PackedSnapshot>, LinkError> {
    match frame {
        RouteFrame::SnapshotBegin(begin) => *assembly = Some(Assembly::new(begin)?),
        RouteFrame::SnapshotChunk(chunk) => {
            let current = assembly.as_mut().ok_or(LinkError::Misplaced("snapshot chunk"))?;
            let owner = current.owner();
            // Discard a failed assembly, so no later connection resumes it.
            current.on_chunk(chunk).inspect_err(|_| *assembly = None)?;
            routing.on_pull_progress(owner);
        }
        RouteFrame::SnapshotEnd { owner } => {
            let whole = assembly.take().ok_or(LinkError::Misplaced("snapshot end"))?;
            return Ok(Some(whole.finish(owner)?));
        }
        other => return Err(LinkError::Misplaced(other.name())),
    }
    Ok(None)
}
