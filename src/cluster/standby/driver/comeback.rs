//! Keeps order at a node that returns from a pause or a partition. Its peers may have given their messages to an
//! adopter meanwhile, so newer ones wait in the sessions' queues until the adopted copies have been merged.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};
use tracing::warn;

use super::questions::Questions;
use crate::cluster::context::Context;
use crate::cluster::link::Link;
use crate::cluster::membership::driver::MembershipDriver;
use crate::cluster::node_id::NodeId;
use crate::cluster::standby::frame::{Answer, FEATURE_STANDBY, Question};
use crate::cluster::takeover::driver::TakeoverDriver;
use crate::net::clock::now;

/// Pause between two questions, and between two looks at the merges.
const PAUSE: Duration = Duration::from_millis(10);
/// Longest time for which one return holds messages back.
const HOLD_MAX: Duration = Duration::from_secs(30);

/// The owner's driver for its own return.
pub(super) struct Comeback {
    pub(super) context: Arc<Context>,
    pub(super) membership: Arc<MembershipDriver>,
    pub(super) takeover: Arc<TakeoverDriver>,
    pub(super) questions: Arc<Questions>,
}

/// The peer's last sign of life while it had a link; `None` once it may have taken this node for dead.
#[derive(Default)]
struct Contact(Mutex<Option<Instant>>);

impl Comeback {
    /// Notes which peers have been out of contact. The check comes first, so that it sees a pause of this node.
    pub(super) fn on_tick(&self, now: Instant) {
        for link in self.context.links.all() {
            let sign = self
                .membership
                .with_peers(|peers| peers.get(link.peer).filter(|it| it.link_up).map(|it| it.last_sign));
            let mut contact = link.state::<Contact>().0.lock();
            *contact = contact.filter(|at| self.is_recent(now, *at)).map(|at| at.max(sign.unwrap_or(at)));
        }
    }

    fn is_recent(&self, now: Instant, contact: Instant) -> bool {
        now < contact + self.context.settings.dead_after * 3 / 4
    }

    /// Holds messages back if the peer has been out of contact. Must precede the link's first message.
    pub(super) fn on_handshake(self: &Arc<Self>, link: &Link) {
        let (met_at, peer) = (now(), link.peer);
        let mut contact = link.state::<Contact>().0.lock();
        let is_needed = !contact.replace(met_at).is_some_and(|at| self.is_recent(met_at, at))
            && link.has(FEATURE_STANDBY)
            && 1 < self.context.settings.copies;
        // Under the lock, because the handshake of the link's other stream must not pass meanwhile.
        let Some(host) = self.context.standby_host().filter(|_| is_needed) else { return };
        host.expect_copies();
        let this = Arc::clone(self);
        self.context.tasks.spawn("mesh-comeback", async move {
            let merged = timeout(HOLD_MAX, this.await_merges(peer));
            if let Some(Err(_)) = this.context.stop.run_until_cancelled(merged).await {
                warn!("adopted sessions are slow to return: their messages may follow newer ones");
            }
            this.context.standby_host().inspect(|host| host.stop_expecting_copies(now()));
        });
    }

    async fn await_merges(&self, peer: NodeId) {
        if !self.was_adopted(peer).await {
            return;
        }
        // The adopter lists its sessions when the link opens, and this node fetches those that it has.
        let mut fetched_at = now();
        while now() < fetched_at + self.context.settings.forward_timeout {
            sleep(PAUSE).await;
            if self.takeover.is_fetching_sessions() {
                fetched_at = now();
            }
        }
    }

    /// Asks the peer, and the adopter that it names. Returns true once that one can hand the sessions back.
    async fn was_adopted(&self, mut peer: NodeId) -> bool {
        let settings = &self.context.settings;
        let question = Question::Adopter(self.context.identity.incarnation);
        let (mut asked, mut until) = (BTreeSet::from([peer]), now() + settings.session_timeout);
        while now() < until {
            match self.questions.ask(&[peer], &question, settings.forward_timeout).await.pop() {
                Some((_, Some(Answer::Done))) => return true,
                Some((_, Some(Answer::AdoptedBy(adopter)))) if asked.insert(adopter) => {
                    // The link to the adopter may return later than the one to the peer.
                    (peer, until) = (adopter, now() + settings.dead_after + settings.session_timeout);
                    continue;
                }
                Some((_, Some(Answer::Wait))) => until = now() + settings.session_timeout,
                Some((_, None)) => {}
                Some(_) | None => return false,
            }
            sleep(PAUSE).await;
        }
        false
    }
}
