//! Keeps order at a node that returns from a pause or a partition. Its peers may have given their messages to an
//! adopter meanwhile, so newer ones wait in the sessions' queues until the adopted copies have been merged.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::warn;
use parking_lot::Mutex;
use tokio::time::{sleep, timeout_at};

use super::questions::Questions;
use crate::context::Context;
use crate::link::Link;
use crate::membership::driver::MembershipDriver;
use crate::node_id::NodeId;
use crate::standby::frame::{Answer, FEATURE_STANDBY, Question};
use crate::takeover::driver::TakeoverDriver;

/// Pause between two questions, and between two looks at the merges.
const PAUSE: Duration = Duration::from_millis(10);
/// Pause between two reminders to an adopter.
const REMINDER_PAUSE: Duration = Duration::from_millis(500);

/// The owner's driver for its own return.
pub(super) struct Comeback {
    pub(super) context: Arc<Context>,
    pub(super) membership: Arc<MembershipDriver>,
    pub(super) takeover: Arc<TakeoverDriver>,
    pub(super) questions: Arc<Questions>,
    /// The number of waits for an adopter's sessions.
    pub(super) running: AtomicUsize,
}

/// This node's contact with one peer.
#[derive(Default)]
struct Contact {
    /// The peer's last sign of life while it had a link; `None` once it may have taken this node for dead.
    heard_at: Option<Instant>,
    /// The last time at which the clock showed that the contact was lost.
    missed_at: Option<Instant>,
    /// The last position taken from the peer's spool before the contact was last renewed.
    watermark: LogPosition,
}

impl Comeback {
    pub(super) fn running(&self) -> usize {
        self.running.load(Ordering::Relaxed)
    }

    /// Notes which peers have been out of contact. The check comes first, so that it sees a pause of this node.
    pub(super) fn on_tick(&self, now: Instant) {
        for link in self.context.links.all() {
            let sign = self
                .membership
                .with_peers(|peers| peers.get(link.peer).filter(|it| it.link_up).map(|it| it.last_sign));
            let mut contact = link.state::<Mutex<Contact>>().lock();
            self.expire(now, &mut contact);
            contact.heard_at = contact.heard_at.map(|at| at.max(sign.unwrap_or(at)));
        }
    }

    fn expire(&self, now: Instant, contact: &mut Contact) {
        if contact.heard_at.take_if(|at| !self.is_recent(now, *at)).is_some() {
            contact.missed_at = Some(now);
        }
    }

    /// Whether this node has noticed its own pause or the peer's silence, within [`Context::wait_max`].
    pub(super) fn has_missed(&self, now: Instant, peer: NodeId) -> bool {
        self.context.links.get(peer).is_some_and(|link| {
            let mut contact = link.state::<Mutex<Contact>>().lock();
            self.expire(now, &mut contact);
            contact
                .missed_at
                .is_some_and(|at| contact.heard_at.is_none() || now < at + self.context.wait_max())
        })
    }

    /// Notes that each peer without a link may have taken this node for dead, whatever its own clock says.
    pub(super) fn forget_contacts(&self) {
        for link in self.context.links.all() {
            if !self.membership.with_peers(|peers| peers.get(link.peer).is_some_and(|it| it.link_up)) {
                link.state::<Mutex<Contact>>().lock().heard_at = None;
            }
        }
    }

    /// The last position taken from each peer's spool while that peer may have been out of contact.
    fn watermarks(&self) -> Vec<(NodeId, LogPosition)> {
        let watermark = |link: &Arc<Link>| {
            let contact = link.state::<Mutex<Contact>>().lock();
            let is_renewed = contact.heard_at.is_some_and(|at| self.is_recent(now(), at));
            (link.peer, if is_renewed { contact.watermark } else { link.queue.incoming.watermarks().0 })
        };
        self.context.links.all().iter().map(watermark).collect()
    }

    fn is_recent(&self, now: Instant, contact: Instant) -> bool {
        now < contact + self.context.settings.dead_after * 3 / 4
    }

    /// Holds messages back if the peer has been out of contact. Must precede the link's first message.
    pub(super) fn on_handshake(self: &Arc<Self>, link: &Link) {
        let (met_at, peer) = (now(), link.peer);
        let mut contact = link.state::<Mutex<Contact>>().lock();
        self.expire(met_at, &mut contact);
        let is_needed = contact.heard_at.replace(met_at).is_none()
            && link.has(FEATURE_STANDBY)
            && 1 < self.context.settings.copies;
        // Under the lock, because the handshake of the link's other stream must not pass meanwhile.
        let Some(host) = self.context.standby_host().filter(|_| is_needed) else { return };
        contact.watermark = link.queue.incoming.watermarks().0;
        host.expect_copies();
        // The adopter must have the watermarks before it gives a session back.
        self.takeover.pause_fetches();
        let this = Arc::clone(self);
        self.context.tasks.spawn("mesh-comeback", async move {
            this.context.stop.run_until_cancelled(this.run(peer)).await;
        });
    }

    async fn run(&self, peer: NodeId) {
        let until = (now() + self.context.wait_max()).into();
        let adopter = timeout_at(until, self.find_adopter(peer)).await.unwrap_or(Some(peer));
        self.takeover.resume_fetches();
        let release = || self.context.standby_host().inspect(|host| host.stop_expecting_copies(now()));
        let Some(adopter) = adopter else {
            release();
            return;
        };
        self.running.fetch_add(1, Ordering::Relaxed);
        let is_late = timeout_at(until, self.await_merges(adopter)).await.is_err();
        release();
        if is_late {
            warn!("adopted sessions are slow to return: their messages may follow newer ones");
            self.await_merges(adopter).await;
        }
        self.running.fetch_sub(1, Ordering::Relaxed);
    }

    /// The adopter lists its sessions when the link opens, and this node fetches those that it has. The adopter keeps
    /// them for as long as it is reminded.
    async fn await_merges(&self, adopter: NodeId) {
        // The looks are counted, so that a stall of this node does not end the wait.
        let (mut idle, mut reminded_at) = (Duration::ZERO, now());
        while idle < self.context.settings.forward_timeout {
            sleep(PAUSE).await;
            idle = if self.takeover.is_fetching_sessions() { Duration::ZERO } else { idle + PAUSE };
            if reminded_at + REMINDER_PAUSE <= now() {
                reminded_at = now();
                self.questions.tell(&[adopter], &self.question());
            }
        }
    }

    fn question(&self) -> Question {
        Question::Adopter { life: self.context.identity.incarnation, watermarks: self.watermarks() }
    }

    /// Asks the peer, and the adopter that it names. Returns the adopter once it can hand the sessions back, or a node
    /// that has not answered.
    async fn find_adopter(&self, mut peer: NodeId) -> Option<NodeId> {
        let (settings, question) = (&self.context.settings, self.question());
        // The two directions of a link, and the links to different nodes, may return seconds apart.
        let patience = settings.dead_after + settings.session_timeout;
        let (mut asked, mut until) = (BTreeSet::from([peer]), now() + patience);
        // An answer is lost while the peer's own connection is not open yet, so the first repetitions come soon.
        let mut wait = PAUSE;
        while now() < until {
            wait = (2 * wait).min(settings.forward_timeout);
            match self.questions.ask(&[peer], &question, wait).await.pop() {
                Some((_, Some(Answer::Done))) => break,
                Some((_, Some(Answer::AdoptedBy(adopter)))) if asked.insert(adopter) => {
                    (peer, until) = (adopter, now() + patience);
                    continue;
                }
                Some((_, Some(Answer::Wait))) => until = now() + patience,
                Some((_, None)) => {}
                Some(_) | None => return None,
            }
            sleep(PAUSE).await;
        }
        Some(peer)
    }
}
