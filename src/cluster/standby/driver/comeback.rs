//! Notes which peers have been out of contact, and drives a [`Rejoin`] for each one that returns.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::warn;
use parking_lot::{Mutex, MutexGuard};
use tokio::time::timeout_at;

use super::questions::Questions;
use crate::context::Context;
use crate::link::Link;
use crate::membership::driver::MembershipDriver;
use crate::node_id::NodeId;
use crate::standby::contact::Contact;
use crate::standby::failover::rejoin::{Rejoin, RejoinAction};
use crate::standby::failover::timer::FailoverTimer;
use crate::standby::frame::{FEATURE_STANDBY, Question};
use crate::takeover::driver::TakeoverDriver;

/// The owner's driver for its own return.
pub(super) struct Comeback {
    pub(super) context: Arc<Context>,
    pub(super) membership: Arc<MembershipDriver>,
    pub(super) takeover: Arc<TakeoverDriver>,
    pub(super) questions: Arc<Questions>,
    /// The number of waits for an adopter's sessions.
    pub(super) running: AtomicUsize,
}

/// Locks this node's contact with the peer of a link.
pub(super) fn contact(link: &Link) -> MutexGuard<'_, Contact> {
    link.state::<Mutex<Contact>>().lock()
}

impl Comeback {
    pub(super) fn running(&self) -> usize {
        self.running.load(Ordering::Relaxed)
    }

    /// Notes which peers have been out of contact.
    pub(super) fn on_tick(&self, now: Instant) {
        for link in self.context.links.all() {
            let last_sign = self
                .membership
                .with_peers(|peers| peers.get(link.peer).filter(|it| it.link_up).map(|it| it.last_sign));
            contact(&link).on_tick(now, last_sign, self.silence_max());
        }
    }

    /// Whether this node has noticed its own pause or the peer's silence, within [`Context::wait_max`].
    pub(super) fn has_missed(&self, now: Instant, peer: NodeId) -> bool {
        let recent = self.context.wait_max();
        self.context
            .links
            .get(peer)
            .is_some_and(|link| contact(&link).was_missed(now, self.silence_max(), recent))
    }

    /// Notes that each peer without a link may have taken this node for dead, whatever its own clock says.
    pub(super) fn forget_contacts(&self) {
        for link in self.context.links.all() {
            if !self.membership.peer_is(link.peer, |it| it.link_up) {
                contact(&link).on_lost();
            }
        }
    }

    /// The last position taken from each peer's spool while that peer may have been out of contact.
    fn watermarks(&self) -> Vec<(NodeId, LogPosition)> {
        let watermark = |link: &Arc<Link>| {
            let contact = contact(link);
            let is_renewed = contact.is_current(now(), self.silence_max());
            (link.peer, if is_renewed { contact.watermark } else { link.queue.incoming.watermarks().0 })
        };
        self.context.links.all().iter().map(watermark).collect()
    }

    fn silence_max(&self) -> Duration {
        FailoverTimer::Contact.duration(&self.context.settings)
    }

    /// Holds messages back if the peer has been out of contact. Must precede the link's first message.
    pub(super) fn on_handshake(self: &Arc<Self>, link: &Link) {
        let peer = link.peer;
        let mut contact = contact(link);
        let is_needed = contact.renew(now(), self.silence_max())
            && link.has(FEATURE_STANDBY)
            && 1 < self.context.settings.copies;
        // Under the lock, because the handshake of the link's other stream must not pass meanwhile.
        let Some(host) = self.context.standby_host().filter(|_| is_needed) else { return };
        contact.watermark = link.queue.incoming.watermarks().0;
        host.expect_copies();
        self.takeover.pause_fetches();
        let this = Arc::clone(self);
        self.context.tasks.spawn("mesh-comeback", async move {
            this.context.stop.run_until_cancelled(this.run(peer)).await;
        });
    }

    async fn run(&self, peer: NodeId) {
        let mut rejoin = Rejoin::new(now(), &self.context.settings, peer, self.context.wait_max());
        let (question, mut actions) = (self.question(), VecDeque::new());
        loop {
            match actions.pop_front() {
                Some(RejoinAction::Ask(node, timeout)) => {
                    let response = self.questions.ask_one(node, &question, timeout).await;
                    rejoin.on_response(now(), response, &mut actions);
                }
                Some(RejoinAction::ResumeFetches) => {
                    self.takeover.resume_fetches();
                    self.running.fetch_add(1, Ordering::Relaxed);
                }
                Some(RejoinAction::Remind(adopter)) => self.questions.tell(&[adopter], &self.question()),
                Some(RejoinAction::Release { is_late }) => {
                    self.context.standby_host().inspect(|host| host.stop_expecting_copies(now()));
                    if is_late {
                        warn!(
                            "failed-over sessions are slow to return: their messages may arrive after newer ones"
                        );
                    }
                }
                Some(RejoinAction::End) => break,
                None => {
                    let stepped = self.takeover.stepped.listen();
                    rejoin.on_fetches(now(), self.takeover.is_fetching_sessions());
                    if rejoin.deadline() <= now() {
                        rejoin.on_timeout(now(), &mut actions);
                    } else {
                        _ = timeout_at(rejoin.deadline().into(), stepped).await; // The next turn sees which it was.
                    }
                }
            }
        }
        self.running.fetch_sub(1, Ordering::Relaxed);
    }

    fn question(&self) -> Question {
        Question::Adopter { life: self.context.identity.incarnation, watermarks: self.watermarks() }
    }
}
