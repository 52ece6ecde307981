//! Passes spooled messages on when a node is gone: those that waited for it go to its adopter, and those that waited
//! at it go from its adopter to their targets. Each keeps its origin's position, by which its receiver knows a repetition.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::MessageId;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session_log::{self, Entry, Spooled, StagedSpooled};
use flockmq_runtime::metrics::DropReason;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::warn;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::comeback::contact;
use super::questions::{Questions, Reply};
use super::replicas::Life;
use super::spooled_entry;
use super::waits;
use crate::context::Context;
use crate::forwarding::driver::ForwardingDriver;
use crate::forwarding::queue::spool::first_bytes;
use crate::frame::feature_bits::FEATURE_DISK;
use crate::link::Link;
use crate::membership::driver::MembershipDriver;
use crate::membership::peers::{Peer, PeerState};
use crate::node_id::NodeId;
use crate::retained::Arrival;
use crate::routing::driver::RoutingDriver;
use crate::stamp::Stamp;
use crate::standby::failover::timer::FailoverTimer;
use crate::standby::frame::{Answer, Question, Redirect};
use crate::standby::inherited::Inherited;
use crate::standby::redirects::{Next, Redirects};

/// Bytes of messages in one question, beside its last message.
pub(super) const BATCH_BYTES: usize = 1 << 20;

/// The messages that this node passes on.
pub(super) struct Relay {
    context: Arc<Context>,
    membership: Arc<MembershipDriver>,
    routing: Arc<RoutingDriver>,
    forwarding: Arc<ForwardingDriver>,
    questions: Arc<Questions>,
    /// Lock order: before the peers.
    redirects: Mutex<Redirects>,
}

impl Relay {
    pub(super) fn new(
        context: &Arc<Context>,
        membership: &Arc<MembershipDriver>,
        routing: &Arc<RoutingDriver>,
        forwarding: &Arc<ForwardingDriver>,
        questions: &Arc<Questions>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            membership: Arc::clone(membership),
            routing: Arc::clone(routing),
            forwarding: Arc::clone(forwarding),
            questions: Arc::clone(questions),
            redirects: Mutex::default(),
        })
    }

    /// Whether this node has had a handshake with the peer since then.
    pub(super) fn has_met_since(&self, peer: NodeId, since: Instant) -> bool {
        self.context.links.get(peer).is_some_and(|link| contact(&link).has_met_since(since))
    }

    /// Stops spooling for an adopted node, once the adopter's routes stand in for its own.
    pub(super) fn on_redirect(self: &Arc<Self>, adopter: NodeId, redirect: Redirect) -> Answer {
        let (now, Redirect { owner, position, routes, age_ms, is_done }) = (now(), redirect);
        let began = now.checked_sub(Duration::from_millis(age_ms));
        if let Some(at) = if is_done { began.filter(|at| self.is_fresh(now, *at)) } else { Some(now) } {
            self.redirects.lock().on_adopting(owner, adopter, at);
        }
        let has_returned = match began {
            Some(began) => self.has_met_since(owner, began),
            None => self.context.links.get(owner).is_some_and(|link| link.is_greeted()),
        };
        if owner == self.context.me() || has_returned {
            return Answer::No;
        }
        let (is_gone, present) = self.membership.with_peers(|peers| {
            let is_gone = peers.get(owner).is_none_or(|peer| {
                peer.state().is_gone()
                    || position.incarnation < peer.incarnation && peer.state() != PeerState::Live
            });
            (is_gone, peers.present().chain([self.context.me()]).collect::<BTreeSet<_>>())
        });
        let has_routes =
            routes.seq == 0 || self.routing.table().position(adopter).is_some_and(|it| routes <= it);
        // A node that has just started takes every peer from gossip for alive, and must not hold up the adoption.
        if !is_gone && self.context.links.get(owner).is_some_and(|link| link.is_greeted()) {
            return Answer::OwnerAlive;
        }
        if !has_routes {
            return Answer::Wait;
        }
        {
            let mut redirects = self.redirects.lock();
            if !redirects.redirect(adopter, redirect, &present) {
                return Answer::No;
            }
            // Under the lock, so that the owner's return cannot come in between.
            self.update_queue(&redirects, owner);
            if is_done {
                self.membership.note_failover(owner, position);
            }
        }
        // Also messages that are not yet ready to be sent: newer ones would overtake them.
        if self.context.queues.get(owner).is_some_and(|queue| queue.read(|it| !it.spool.is_empty()))
            || self.has_waiting(owner)
        {
            self.start_sending(owner);
            return Answer::Wait;
        }
        // Nothing is spooled for an incarnation that cannot return, not even after a restart of this node.
        let has_left =
            |peer: &Peer| peer.state() == PeerState::Left && peer.incarnation == position.incarnation;
        if is_done && self.membership.with_peers(|peers| peers.get(owner).is_some_and(has_left))
            || self.context.links.get(owner).is_some_and(|link| link.is_greeted() && !link.has(FEATURE_DISK))
        {
            self.routing.drop_offline_interest(owner);
            self.routing.forget_wanted(owner, LogPosition::MAX);
        }
        Answer::Done
    }

    /// Handles a handshake. The routes of an adopted incarnation stay out of use: its successor would pass such messages
    /// on to the sessions, and these duplicates could overtake older messages.
    pub(super) fn on_handshake(&self, link: &Link) {
        let backlog_through = link.queue.read(|it| if it.spool.is_empty() { 0 } else { it.last() });
        contact(link).on_handshake(now(), backlog_through);
        let life = self.membership.with_peers(|peers| peers.get(link.peer).map(|it| it.incarnation));
        let adopted =
            self.adoption_of(link.peer).filter(|(_, it)| it.is_done).map(|(_, it)| it.position.incarnation);
        if let Some(adopted) = adopted.filter(|adopted| Some(*adopted) < life) {
            self.routing.drop_offline_interest(link.peer);
            link.queue.adopted_life.store(adopted, Ordering::Release);
        }
        self.on_returned(link.peer);
    }

    /// Spools for a node again, because it has shown itself.
    pub(super) fn on_returned(&self, peer: NodeId) {
        let mut redirects = self.redirects.lock();
        self.membership.note_return(peer);
        redirects.on_returned(now(), peer);
        self.update_queue(&redirects, peer);
    }

    fn forget_adopter(&self, owner: NodeId) {
        let mut redirects = self.redirects.lock();
        redirects.forget_adopter(now(), owner);
        self.update_queue(&redirects, owner);
    }

    /// Stops spooling for the nodes that have failed over, also where no adopter says so any more. Their sessions get these
    /// messages by their own routes, and the node would bring them a second time at its return.
    pub(super) fn apply_failovers(&self) {
        // Under the lock, so that a node's return cannot come in between.
        let mut redirects = self.redirects.lock();
        let failed_over = self.membership.failed_over();
        let has_all_routes = !failed_over.is_empty() && self.are_all_live_except(&failed_over);
        for node in redirects.set_failed_over(failed_over, has_all_routes) {
            self.update_queue(&redirects, node);
        }
    }

    /// Restores the failovers that this node's last run has stored.
    pub(super) fn recover_failovers(&self) {
        self.redirects.lock().set_failed_over(self.membership.failed_over(), true);
    }

    fn are_all_live_except(&self, absent: &BTreeSet<NodeId>) -> bool {
        self.membership.with_peers(|peers| {
            peers.members().all(|(id, peer)| absent.contains(&id) || peer.state() == PeerState::Live)
        })
    }

    fn update_queue(&self, redirects: &Redirects, node: NodeId) {
        if let Some(queue) = self.context.queues.get(node) {
            let is_stored = redirects.has_stored_failover(node) && !seeded_bugs::has(Bug::RedirectForgotten);
            queue.is_adopted.store(is_stored || redirects.adoption_of(node).is_some(), Ordering::Release);
        }
    }

    /// Answers an adopter that wants to give sessions back. The redirect ends if this node sees the owner too.
    pub(super) fn end_redirect(&self, owner: NodeId) -> Answer {
        let state = self.membership.with_peers(|peers| peers.get(owner).map(Peer::state));
        match state.filter(|state| !state.is_gone()) {
            None => self.adoption_of(owner).map_or(Answer::No, |(adopter, _)| Answer::AdoptedBy(adopter)),
            Some(state) => {
                self.on_returned(owner);
                // The owner may still take this node for dead. It would then fetch a session without waiting until this
                // node has the new route, and the old one would be withdrawn first.
                if state == PeerState::Live && !self.has_backlog(owner) { Answer::No } else { Answer::Wait }
            }
        }
    }

    /// Whether the peer has yet to receive messages from before its return. Its adopter may have only newer ones.
    fn has_backlog(&self, peer: NodeId) -> bool {
        self.context.links.get(peer).is_some_and(|link| {
            let through = contact(&link).backlog_through();
            link.queue.read(|it| it.received() < through)
        })
    }

    /// The node that got the messages for an incarnation before its return.
    pub(super) fn former_adopter(&self, owner: Life) -> Option<NodeId> {
        self.redirects.lock().former_adopter(owner)
    }

    /// The node's adopter, and its last notice.
    pub(super) fn adoption_of(&self, peer: NodeId) -> Option<(NodeId, Redirect)> {
        self.redirects.lock().adoption_of(peer)
    }

    /// Whether the node's sessions can be claimed at its adopter.
    pub(super) fn is_adopted(&self, peer: NodeId) -> bool {
        self.redirects.lock().is_adopted(peer)
    }

    /// The owner and the time of each adoption that a claim may have missed. An owner can have two.
    pub(super) fn fresh_adoptions(&self) -> Vec<(NodeId, Instant)> {
        self.redirects.lock().fresh_adoptions()
    }

    /// Whether a claim may still have missed the sessions of an adoption at this time.
    fn is_fresh(&self, now: Instant, adopted_at: Instant) -> bool {
        now < adopted_at + FailoverTimer::Fresh.duration(&self.context.settings)
    }

    /// Takes over the messages that waited at an adopted node.
    pub(super) fn inherit(self: &Arc<Self>, origin: NodeId, here: Vec<Spooled>, staged: Vec<StagedSpooled>) {
        let spools = Inherited::by_target(here, staged);
        self.redirects.lock().inherit(origin, spools);
        self.on_tick(now());
    }

    /// Whether messages of this origin, or of any, wait for a node that can take them.
    pub(super) fn is_passing_on(&self, origin: Option<NodeId>) -> bool {
        let targets = self.redirects.lock().targets_of(origin);
        targets.into_iter().any(|target| self.receiver(target).is_some())
    }

    /// Drops messages that are too old, and sends those whose way has opened.
    pub(super) fn on_tick(self: &Arc<Self>, now: Instant) {
        self.apply_failovers();
        let [fresh, linger] =
            [FailoverTimer::Fresh, FailoverTimer::Linger].map(|timer| timer.duration(&self.context.settings));
        let is_peer = |owner| self.context.queues.get(owner).is_some();
        let too_old = self.redirects.lock().expire(now, fresh, linger, is_peer);
        if 0 < too_old {
            warn!(messages = too_old, "messages from a failed node have waited too long for their target");
            self.context.metrics.dropped(DropReason::SpoolTooOld).inc_by(too_old);
        }
        let targets = self.redirects.lock().targets();
        for target in targets {
            if self.receiver(target).is_some() && self.has_waiting(target) {
                self.start_sending(target);
            }
        }
    }

    /// The node that takes the target's messages now, if it can be reached.
    fn receiver(&self, target: NodeId) -> Option<NodeId> {
        let receiver = self.redirects.lock().receiver(target);
        self.questions.can_ask(receiver).then_some(receiver)
    }

    /// Whether [`Self::next_batch`] has messages for a target.
    fn has_waiting(&self, target: NodeId) -> bool {
        match self.redirects.lock().next(target) {
            Next::Inherited(_, messages) => return !messages.is_empty(),
            Next::Nothing => return false,
            Next::OwnSpool => {}
        }
        self.forwarding.has_spooled_for_sessions(target)
    }

    /// The next messages for a target: their origin, the last position, and about [`BATCH_BYTES`] of entries.
    fn next_batch(&self, target: NodeId) -> Option<(NodeId, LogPosition, Vec<Entry>)> {
        match self.redirects.lock().next(target) {
            Next::Inherited(origin, messages) => {
                let batch: Vec<&Spooled> =
                    first_bytes(messages.in_memory(), BATCH_BYTES, |spooled| spooled.message.bytes())
                        .collect();
                let entries =
                    batch.iter().map(|&spooled| Entry::Spooled(Box::new(spooled.clone()))).collect();
                return Some((origin, batch.last()?.place, entries));
            }
            Next::Nothing => return None,
            Next::OwnSpool => {}
        }
        let messages = self.forwarding.spooled_for_sessions(target, BATCH_BYTES);
        let entries = messages.iter().map(|message| spooled_entry(target, message)).collect();
        Some((self.context.me(), messages.last()?.position, entries))
    }

    fn start_sending(self: &Arc<Self>, target: NodeId) {
        if !self.redirects.lock().sending.insert(target) {
            return;
        }
        let this = Arc::clone(self);
        self.context.tasks.spawn("mesh-relay", async move {
            this.context.stop.run_until_cancelled(this.send_all(target)).await;
            this.redirects.lock().sending.remove(&target);
        });
    }

    /// Reads the target's next inherited messages, if they are on the disk.
    async fn read_next(&self, target: NodeId) {
        let unread = self
            .redirects
            .lock()
            .first_inherited(target)
            .and_then(|(origin, it)| Some((origin, it.unread()?)));
        let Some(((origin, segment), host)) = unread.zip(self.context.standby_host()) else { return };
        let ((tell, told), (queue, places)) = (oneshot::channel(), segment.location());
        host.read_staged(queue, places, Box::new(move |copies| _ = tell.send(copies)));
        let Ok(read) = told.await else { return };
        let messages = segment.decode(&read);
        let missing = self.redirects.lock().change(target, origin, |spool| spool.on_read(&segment, messages));
        missing.inspect(|missing| _ = self.context.metrics.dropped(DropReason::Unreadable).inc_by(*missing));
    }

    async fn send_all(&self, target: NodeId) {
        while let () = self.read_next(target).await
            && let Some(receiver) = self.receiver(target)
            && let Some((origin, through, entries)) = self.next_batch(target)
        {
            match self.send(receiver, origin, target, &entries).await {
                Some(Answer::Done) => self.on_stored(target, origin, through),
                // The adopter has restarted, and no longer knows the subscriptions of the adopted sessions.
                Some(Answer::No) => return self.forget_adopter(target),
                _ => waits::timer(&self.context, FailoverTimer::Retry).await,
            }
        }
    }

    /// Gives a node messages that `origin` has spooled for `target`.
    pub(super) async fn send(
        &self,
        to: NodeId,
        origin: NodeId,
        target: NodeId,
        entries: &[Entry],
    ) -> Option<Answer> {
        let batch = session_log::encode(entries, now());
        let timeout = self.forwarding.patience(batch.len());
        self.questions.ask_one(to, &Question::Messages { origin, target, batch }, timeout).await
    }

    fn on_stored(&self, target: NodeId, origin: NodeId, through: LogPosition) {
        if origin == self.context.me() {
            return self.forwarding.on_adopter_stored(target, through);
        }
        self.redirects.lock().on_stored(target, origin, through);
    }

    /// Delivers messages that an adopted node had spooled for this one, as if they came from that node.
    pub(super) fn take(&self, origin: NodeId, messages: &[Spooled], reply: Reply) {
        let Some(inbound) = self.context.inbound() else { return reply(Answer::Wait) };
        if self.context.spool_store().is_some_and(|store| store.is_full()) {
            return reply(Answer::Wait);
        }
        let (now, incoming) = (now(), Arc::clone(&self.context.queues.get_or_create(origin).incoming));
        let mut burst = inbound.burst();
        for spooled in messages.iter().filter(|spooled| incoming.takes_relayed(spooled.place)) {
            let (id, publication) = (id_of(origin, spooled), spooled.message.publication());
            let stamp = spooled.stamp.map(Stamp::from);
            burst.on_spooled(origin, spooled.place, spooled.share.is_none());
            match (&spooled.share, stamp.filter(|stamp| self.context.observe(origin, *stamp))) {
                (Some(share), _) => burst.on_spooled_for_group(now, id, share, &publication),
                (None, Some(stamp)) => burst.on_retain(now, origin, id, Arrival::Live, stamp, &publication),
                (None, None) => burst.on_publish(now, origin, id, &publication),
            }
        }
        let ticket = burst.ticket();
        drop(burst);
        let (_, kept) = incoming.watermarks();
        if ticket == 0 && messages.last().is_some_and(|last| kept < last.place) && incoming.is_waiting() {
            return reply(Answer::Wait); // An earlier copy is on its way to the disk.
        }
        let broker = Arc::clone(inbound);
        incoming.on_taken(ticket, Arc::new(move |ticket, then| broker.when_written(ticket, then)));
        inbound.when_written(ticket, Box::new(move || reply(Answer::Done)));
    }
}

pub(super) fn id_of(origin: NodeId, spooled: &Spooled) -> MessageId {
    MessageId { node: origin.as_u128(), incarnation: spooled.place.incarnation, seq: spooled.seq }
}
