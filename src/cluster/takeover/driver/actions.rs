//! Performs the actions of the takeover state machine.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::{ClientId, Snapshot};
use flockmq_runtime::debug;
use flockmq_runtime::metrics::{DropReason, ReasonLabel};
use flockmq_runtime::net::clock::now;

use super::TakeoverDriver;
use crate::node_id::NodeId;
use crate::routing::suback_barrier::Reach;
use crate::stamp::Stamp;
use crate::takeover::frame::SessionFrame;
use crate::takeover::sessions::{LAST_PACKETS_WAIT_MAX, NotInstalled};
use crate::takeover::{Action, Arrived, Claimed, Failure, Older, Takeover, TakeoverReply, TakeoverRequest};

impl TakeoverDriver {
    pub(super) fn drive(&self, act: impl FnOnce(&mut Takeover, &mut Vec<Action>)) {
        let mut actions = Vec::new();
        act(&mut self.takeover.lock(), &mut actions);
        self.perform_all(actions);
    }

    pub(super) fn perform_all(&self, actions: Vec<Action>) {
        for action in actions {
            self.perform(action);
        }
        self.stepped.wake();
    }

    pub(super) fn perform(&self, action: Action) {
        match action {
            Action::Send { to, frame } => self.context.links.send_session_frame(to, frame),
            Action::SendSession { id, begin, snapshot } => {
                if let Some(link) = self.context.links.get(id.to) {
                    let snapshot = Box::new(self.readable_by(id.to, *snapshot));
                    link.session_sender.send_session(id.request, begin, snapshot);
                    link.wake_control();
                }
            }
            Action::Yield(takeover_request) => self.yield_session(takeover_request),
            Action::Keep { client, id } => {
                self.context.with_sessions(|sessions| sessions.keep_session(now(), &client, id));
                self.announce_session(&client);
            }
            Action::Withdraw { client, id, epoch } => self.withdraw_session(client, id, epoch),
            Action::Install { request, client, epoch, arrived } => {
                self.on_arrived(request, client, epoch, arrived)
            }
            Action::HearPeers { from, request } => self.hear_peers(from, request),
            Action::AddTail { client, epoch, tail, giver } => self.add_tail(client, epoch, tail, giver),
            Action::EndArrival { client, is_whole } => {
                self.context.with_sessions(|sessions| sessions.end_arrival(now(), &client, is_whole));
            }
            Action::Seek { client, epoch } => self.seek_session(client, epoch),
            Action::GiveUp(messages) => {
                debug!(
                    messages = messages.queue.len(),
                    "late messages dropped, because their session has ended"
                );
                self.context.metrics.dropped(DropReason::SessionEnded).inc_by(messages.queue.len() as u64);
            }
            Action::Tell { ticket, claimed } => {
                let told = self.claimants.lock().remove(&ticket);
                // The waiter may be gone.
                let _: Option<Result<(), Claimed>> = told.map(|tell| tell.send(claimed));
            }
            Action::Compare { .. } if seeded_bugs::has(Bug::SessionsKept) => {}
            Action::Compare { at, sessions } => self.compare_sessions(at, sessions),
            Action::Announce { client } => self.announce_session(&client),
            Action::Released { request, client } => self.session_registry.close_claim(request, &client),
            Action::Failed(failure) => {
                if failure == Failure::Timeout {
                    self.doubt_claims();
                }
                let label = ReasonLabel { reason: failure.as_str() };
                self.context.counters.takeovers_failed.get_or_create(&label).inc();
            }
        }
    }

    /// Installs arrived sessions. A copy that stands in for a missing tail first waits, as the tail would, for the
    /// messages that are on their way here.
    fn on_arrived(&self, request: u64, client: ClientId, epoch: Stamp, arrived: Arrived) {
        let awaits_tail =
            self.context.with_sessions(|sessions| sessions.awaits_tail(&client) && sessions.has(&client));
        let Some(this) = self.this.upgrade().filter(|_| awaits_tail == Some(true)) else {
            return self.install_session(request, client, epoch, arrived);
        };
        self.after_direct_messages(move || {
            match this.context.with_sessions(|sessions| sessions.has(&client)) {
                Some(true) => this.install_session(request, client, epoch, arrived),
                // The session has moved on, and its new node fetches the copy.
                _ => this.drive(|takeover, out| takeover.on_installed(now(), request, true, out)),
            }
        });
    }

    /// Installs an arrived session, and confirms it once the peers have its routes and it is stored.
    fn install_session(&self, request: u64, client: ClientId, epoch: Stamp, arrived: Arrived) {
        debug!(%client, "session arrived");
        let is_staged = arrived.iter().any(|(_, snapshot)| snapshot.staged().is_some());
        let supplied_by = is_staged.then(|| now() + self.context.wait_max());
        supplied_by.inspect(|until| self.takeover.lock().prolong_installation(request, *until));
        let installed = self
            .context
            .with_sessions(|sessions| sessions.install_session(now(), &client, epoch, arrived))
            .unwrap_or(Err(NotInstalled));
        let Some(this) = self.this.upgrade() else { return };
        let kept = move |driver: &Self| {
            let said = move || this.confirm_session(request, supplied_by);
            driver.context.with_sessions(|sessions| sessions.when_kept(&client, Box::new(said)));
        };
        match installed {
            Ok(Some(position)) => {
                self.await_routes_everywhere(position, now() + self.context.wait_max(), Box::new(kept));
            }
            Ok(None) => kept(self),
            Err(NotInstalled) => self.drive(|takeover, out| {
                takeover.on_installed(now(), request, true, out);
            }),
        }
    }

    /// Tells the old node to give the session up. A staged queue is first supplied to the standbys, until `supplied_by`.
    fn confirm_session(&self, request: u64, supplied_by: Option<Instant>) {
        match supplied_by.filter(|until| now() < *until && self.context.is_supplying.load(Ordering::Acquire))
        {
            Some(until) => self.unsupplied.lock().push((request, until)),
            None => self.drive(|takeover, out| takeover.on_installed(now(), request, false, out)),
        }
    }

    /// Confirms the sessions whose wait for the standbys has ended.
    pub(super) fn confirm_supplied(&self) {
        let waiting = std::mem::take(&mut *self.unsupplied.lock());
        waiting.into_iter().for_each(|(request, until)| self.confirm_session(request, Some(until)));
    }

    /// Waits for the messages that the peers have sent so far. Their order decides where the tail's belong.
    fn hear_peers(&self, from: NodeId, request: u64) {
        let Some(this) = self.this.upgrade() else { return };
        // By now all peers have the session's new routes or have timed out.
        let heard = move |_| {
            this.drive(|takeover, out| takeover.on_heard(now(), from, request, out));
        };
        self.late_messages.flush_for_move(LogPosition::NONE, self.is_patient_with(from), Box::new(heard));
    }

    /// Adds a tail to its session, and tells `giver`, the node that still has a copy, whether it can drop that copy.
    fn add_tail(&self, client: ClientId, epoch: Stamp, tail: Box<Snapshot>, giver: Option<(NodeId, u64)>) {
        let is_over = self.context.with_sessions(|sessions| sessions.has_ended_before(&client, epoch));
        if is_over.unwrap_or_default() {
            // The client has started a new session since.
            self.perform(Action::GiveUp(tail));
            if let Some((from, request)) = giver {
                self.drive(|takeover, out| takeover.on_tail_kept(from, request, out));
            }
            return;
        }
        let left = self.context.with_sessions(|sessions| sessions.add_tail(now(), &client, *tail)).flatten();
        if let Some(left) = &left {
            debug!(%client, messages = left.queue.len(), "messages arrived too late for their session");
        }
        match (giver.zip(self.this.upgrade()), left) {
            // The sender keeps the messages, on its disk if it has one.
            (Some(((from, request), _)), Some(_)) => self.drive(|takeover, out| {
                takeover.on_tail_unwanted(from, request, out);
            }),
            (Some(((from, request), this)), None) => {
                let kept = move || {
                    this.drive(|takeover, out| takeover.on_tail_kept(from, request, out));
                };
                self.context.with_sessions(|sessions| sessions.when_kept(&client, Box::new(kept)));
            }
            (None, Some(left)) => self.send_late_messages(client, epoch, left),
            (None, None) => {}
        }
    }

    /// Compares a peer's sessions with the local ones. The node with the higher epoch fetches the other's session.
    fn compare_sessions(&self, at: NodeId, sessions: Vec<(ClientId, Stamp)>) {
        let (mut newer, mut older) = (Vec::new(), Vec::new());
        for (client, theirs) in sessions {
            self.context.with_sessions(|sessions| sessions.on_seen_elsewhere(now(), &client, theirs));
            match self.context.with_sessions(|sessions| sessions.epoch_of(&client)).flatten() {
                Some(epoch) if theirs < epoch => {
                    let is_over =
                        self.context.with_sessions(|sessions| sessions.has_ended_before(&client, theirs));
                    let by = self.context.with_sessions(|sessions| sessions.owner_of(&client));
                    let (is_over, by) = (is_over.unwrap_or_default(), by.unwrap_or_default());
                    newer.push(Older { client, epoch, is_over, by });
                }
                Some(ours) => older.push((client, ours)),
                None => {}
            }
        }
        // The other node has the higher epoch, so it must fetch these sessions.
        for frame in SessionFrame::held(older) {
            self.context.links.send_session_frame(at, frame);
        }
        // Without a link, the comparison is repeated when the link returns.
        if !newer.is_empty() && self.context.links.get(at).is_some_and(|link| link.session_sender.is_open()) {
            self.drive(|takeover, out| takeover.on_held_here(now(), at, newer, out));
        }
    }

    /// Takes a session from the broker once the packets already received from its client are handled. Answers
    /// the peer once all other nodes have received the client's publishes. A peer without patience gives up after
    /// `session_timeout`, so for it the first wait is limited to half of that, and both to three quarters.
    fn yield_session(&self, takeover_request: TakeoverRequest) {
        debug!(client = %takeover_request.client, to = self.context.name_of(takeover_request.id.to), joins = takeover_request.joins, "session \
             requested");
        let last_packets =
            self.context.with_sessions(|sessions| sessions.last_packets(&takeover_request.client)).flatten();
        let timeout = self.context.settings.session_timeout;
        let (wait_max, received_by) = match self.is_patient_with(takeover_request.id.to) {
            true => (LAST_PACKETS_WAIT_MAX, now() + self.context.wait_max()),
            false => (LAST_PACKETS_WAIT_MAX.min(timeout / 2), now() + timeout * 3 / 4),
        };
        let Some((last_packets, this)) = last_packets.zip(self.this.upgrade()) else {
            return self.yield_session_now(takeover_request, received_by);
        };
        self.context.tasks.spawn("mesh-yield", async move {
            // The takeover proceeds even after a timeout.
            _ = tokio::time::timeout(wait_max, last_packets).await;
            if this.takeover.lock().is_wanted(&takeover_request) {
                this.yield_session_now(takeover_request, received_by);
            }
        });
    }

    fn yield_session_now(&self, takeover_request: TakeoverRequest, received_by: Instant) {
        let reply = self.context.with_sessions(|sessions| sessions.yield_session(now(), &takeover_request));
        let reply = reply.unwrap_or(TakeoverReply::Nothing);
        let Some(this) = self.this.upgrade() else { return };
        let client = takeover_request.client.clone();
        let answer = move || {
            let (context, ended) = (Arc::clone(&this.context), reply.ticket());
            let answer = move || {
                this.drive(|takeover, out| takeover.on_takeover_reply(now(), takeover_request, reply, out));
            };
            // A session that has ended only in memory would return with this node's disk or standby.
            match context.inbound().zip(ended) {
                Some((inbound, ticket)) => inbound.when_written(ticket, Box::new(answer)),
                None => answer(),
            }
        };
        self.publish_order.await_publishes(client, received_by, Box::new(answer));
    }

    /// Runs `then` once every peer that is alive or awaited has the routes of an arrived session. The old
    /// node withdraws its routes next, and a peer with neither set of routes would not forward the session's
    /// messages.
    fn await_routes_everywhere(
        &self,
        position: LogPosition,
        until: Instant,
        then: Box<dyn FnOnce(&Self) + Send>,
    ) {
        let Some(this) = self.this.upgrade() else { return };
        let done = move |reach: Reach| {
            let is_worth_it = || {
                let awaited = this.context.awaited.lock().all();
                this.membership.with_peers(|peers| {
                    let mut awaited = awaited.iter().filter_map(|peer| peers.get(*peer));
                    peers.has_laggards(now(), position)
                        || awaited.any(|peer| !peer.state().is_gone() && peer.acked < position)
                })
            };
            if reach.is_everybody() || until <= now() || this.context.stop.is_cancelled() || !is_worth_it() {
                then(&this);
            } else {
                this.await_routes_everywhere(position, until, then);
            }
        };
        self.membership.reach_peers(position, Box::new(done));
    }
}
