//! Adopts the sessions of an owner that is gone. One task drives its [`AdopterVote`], [`AdoptionFlow`] and [`StandIn`] in turn.

mod install;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::ClientId;
use flockmq_mqtt::session_log::{Contents, Replica, ReplicaClients, Spooled};
use flockmq_runtime::net::clock::{now, unix_ms};
use flockmq_runtime::{error, info, warn};
use parking_lot::Mutex;
use tokio::time::timeout;

use self::install::Origin;
use super::long_queues;
use super::questions::{Questions, Reply};
use super::records::Records;
use super::relay::{Relay, id_of};
use super::replicas::{Life, Provenance, Replicas};
use super::sealer::Sealer;
use super::spreader::Spreader;
use super::time_share::TimeShare;
use super::waits;
use crate::context::Context;
use crate::frame::feature_bits::FEATURE_DISK;
use crate::membership::driver::MembershipDriver;
use crate::membership::peers::{Peer, PeerState};
use crate::node_id::NodeId;
use crate::raft::driver::RaftDriver;
use crate::routing::driver::RoutingDriver;
use crate::stamp::Stamp;
use crate::standby::board::Adopted;
use crate::standby::failover::adoption::{AdoptionAction, AdoptionFlow};
use crate::standby::failover::stand_in::{StandIn, StandInAction, StandInView};
use crate::standby::failover::timer::FailoverTimer;
use crate::standby::failover::vote::{AdopterVote, VoteAction, VoteView};
use crate::standby::frame::{Answer, FEATURE_SEAL, Question, Redirect};
use crate::standby::origins::Origins;
use crate::standby::seal::{Seal, SealStage};
use crate::standby::{AdopterRank, StandbyHost};
use crate::takeover::driver::TakeoverDriver;
use crate::wills::driver::WillDriver;

/// Sessions that are installed or asked about in one slice.
const SESSIONS_PER_SLICE: usize = 256;

/// The adopter's driver.
pub(super) struct Adopter {
    pub(super) context: Arc<Context>,
    pub(super) membership: Arc<MembershipDriver>,
    pub(super) routing: Arc<RoutingDriver>,
    pub(super) takeover: Arc<TakeoverDriver>,
    pub(super) wills: Arc<WillDriver>,
    pub(super) questions: Arc<Questions>,
    pub(super) replicas: Arc<Replicas>,
    pub(super) relay: Arc<Relay>,
    pub(super) records: Arc<Records>,
    pub(super) sealer: Arc<Sealer>,
    pub(super) raft: Option<Arc<RaftDriver>>,
    /// Lock order: after the replicas.
    pub(super) state: Mutex<Adoptions>,
}

#[derive(Default)]
pub(super) struct Adoptions {
    /// The owners whose replicas are being voted on.
    voting: BTreeSet<Life>,
    by_owner: BTreeMap<NodeId, AdoptionRecord>,
}

/// The part of an adoption that requests of peers read and change.
struct AdoptionRecord {
    /// The owner's incarnation, and the last batch of its log.
    position: LogPosition,
    /// The clients whose sessions cannot be claimed yet.
    collecting: ReplicaClients,
    /// The clients whose Wills other nodes may still hold.
    with_will: BTreeSet<ClientId>,
    /// The last position taken from each node's spool for the owner; `None` until the sessions exist.
    taken: Option<BTreeMap<u128, LogPosition>>,
    /// The last position of a message for a shared subscription. Those in doubt come without the ones between them.
    shared_taken: BTreeMap<NodeId, LogPosition>,
    origins: Origins,
    /// The ticket of everything that the adoption has written.
    ticket: u64,
    /// The last time that messages arrived.
    progressed_at: Instant,
    /// The last time that the owner has asked for its sessions.
    asked_at: Option<Instant>,
    /// The first time that it has asked after the failover was complete.
    first_asked_at: Option<Instant>,
    /// Whether the replica lacked queued messages, or may have lacked the last batches.
    is_partial: bool,
    is_done: bool,
}

impl Adopter {
    /// Starts an adoption for each full replica whose owner is gone and may still need it. Drops the other replicas of
    /// such owners.
    pub(super) fn on_tick(self: &Arc<Self>, now: Instant) {
        self.review_restored(now);
        for (owner, through) in self.replicas.owners() {
            if !self.is_gone(owner) {
                continue;
            }
            if through.is_none() || self.records.is_needed(owner) == Some(false) {
                self.replicas.discard(owner);
            } else if self.may_adopt() && self.is_due(now, owner) && self.state.lock().voting.insert(owner) {
                let this = Arc::clone(self);
                self.context.tasks.spawn("mesh-adoption", async move {
                    this.context.stop.run_until_cancelled(this.run(owner)).await;
                });
            }
        }
    }

    /// Drops the restored replicas whose sessions have failed over while this node was down, and announces the others.
    fn review_restored(&self, now: Instant) {
        for (owner, position) in self.replicas.restored() {
            let has_failed_over =
                self.membership.with_peers(|peers| peers.facts().has_failover(owner, position))
                    || self.records.get(owner).is_some_and(|adopted| adopted.supersedes(position));
            if has_failed_over {
                self.replicas.discard((owner, position.incarnation));
            }
        }
        let unannounced = self.replicas.take_unannounced(now);
        if !unannounced.is_empty() {
            self.announce_restored(&self.all_nodes(), unannounced);
        }
    }

    /// Tells these nodes that a failover is coming. They may never have met its owner, and would otherwise believe a claim
    /// that has found no session.
    pub(super) fn announce_restored(&self, nodes: &[NodeId], replicas: Vec<(NodeId, LogPosition)>) {
        for (owner, position) in replicas {
            let notice = Redirect { owner, position, routes: LogPosition::MAX, age_ms: 0, is_done: false };
            self.questions.tell(nodes, &Question::Redirect(notice));
        }
    }

    /// This node and all peers with a link. A busy adopter may not hear all peers that hear it.
    fn all_nodes(&self) -> Vec<NodeId> {
        let mut nodes = self.context.links.peers_with_sessions();
        nodes.push(self.context.me());
        nodes
    }

    /// Whether the vote on a full replica may begin.
    fn is_due(&self, now: Instant, owner: Life) -> bool {
        if self.replicas.provenance(owner) == Provenance::Stream {
            return true;
        }
        // A restored replica needs no fence, because its owner is unknown. So nothing else checks that this node has met the
        // other standbys, and is not in a minority.
        // An owner without a usable store sends no routes before this failover, and so keeps this node from becoming ready.
        let has_met_peers = self.membership.has_been_ready() || self.membership.awaits_only(owner.0);
        let has_joined = has_met_peers && !self.context.is_frozen();
        let is_starting = self.records.is_needed(owner).is_some()
            && self.membership.peer_is(owner.0, |peer| !peer.state().is_gone());
        let is_awaited = self.replicas.awaits_owner(now, owner) && !self.membership.refuses(owner.0, owner.1);
        // An owner with a store says what it has settled as soon as it gossips. One without waits for this failover.
        let has_returned =
            |peer: &Peer| owner.1 < peer.incarnation && peer.has_run_for(self.context.settings.dead_after);
        let has_lost_store =
            self.records.is_needed(owner).is_none() && self.membership.peer_is(owner.0, has_returned);
        has_joined && !is_starting && (!is_awaited || has_lost_store)
    }

    fn may_adopt(&self) -> bool {
        !self.membership.is_leaving() && !self.membership.is_forgotten()
    }

    fn is_gone(&self, (owner, life): Life) -> bool {
        !self.membership.peer_is(owner, |peer| peer.incarnation <= life && !peer.state().is_gone())
    }

    async fn run(&self, owner: Life) {
        let (heard_at, has_left) = self.membership.with_peers(|peers| {
            let peer = peers.get(owner.0).filter(|peer| peer.incarnation == owner.1);
            peer.map_or((now(), false), |peer| (peer.last_sign, peer.state() == PeerState::Left))
        });
        let has_disk = self.context.links.get(owner.0).is_none_or(|link| link.may_have(FEATURE_DISK));
        let provenance = self.replicas.provenance(owner);
        let may_be_behind = provenance == Provenance::File { is_complete: false };
        let (is_chosen, seal) = self.vote(owner, has_disk).await;
        let began = now();
        let announce = |replica: &mut Replica, seq| {
            let adoption = AdoptionRecord {
                position: LogPosition { incarnation: owner.1, seq },
                collecting: replica.take_clients(),
                with_will: BTreeSet::new(),
                taken: None,
                shared_taken: BTreeMap::new(),
                origins: Origins::default(),
                ticket: 0,
                progressed_at: began,
                asked_at: None,
                first_asked_at: None,
                is_partial: 0 < replica.missing() || may_be_behind,
                is_done: false,
            };
            self.state.lock().by_owner.insert(owner.0, adoption);
        };
        let taken = is_chosen.then(|| self.replicas.take(owner, announce)).flatten();
        self.state.lock().voting.remove(&owner);
        let Some(((mut replica, seq), host)) = taken.zip(self.context.standby_host()) else {
            return seal.into_iter().for_each(|seal| self.sealer.advance(seal.at(SealStage::Lifted)));
        };
        let position = LogPosition { incarnation: owner.1, seq };
        let advance_seal =
            |stage| seal.into_iter().for_each(|it| self.sealer.advance(Seal { position, stage, ..it }));
        let sessions = replica.sessions();
        let Contents { delayed, spooled, staged, spooled_through, taken } = replica.take_contents();
        info!(
            owner = self.context.name_of(owner.0),
            sessions,
            delayed = delayed.len(),
            "failover started: taking over the sessions of a node that has failed or left"
        );
        let ticket = host.begin_adoption(owner.0, seq, delayed);
        let (missing, delayed_through) = (replica.missing(), replica.delayed_through());
        if 0 < missing {
            error!(
                owner = self.context.name_of(owner.0),
                missing,
                "failed-over queues lack messages, which are lost unless their node returns with them"
            );
        }
        let is_whole = missing == 0 && !may_be_behind;
        // Even a complete file is behind if its owner had gone on without this standby, and only the owner knows that.
        if !is_whole || provenance != Provenance::Stream {
            self.context.copies_counters.incomplete_failovers.inc();
        }
        let redirect = |routes, is_done| {
            let age_ms =
                u64::try_from(now().saturating_duration_since(began).as_millis()).unwrap_or(u64::MAX);
            Question::Redirect(Redirect { owner: owner.0, position, routes, age_ms, is_done })
        };
        let install = async {
            long_queues::prepare(&self.context, host, &mut replica).await;
            let origin = Origin { owner: owner.0, heard_at, has_left, provenance };
            let ticket = ticket.max(self.install(host, replica, origin).await);
            self.change(owner.0, |it| (it.taken, it.ticket, it.progressed_at) = (Some(taken), ticket, now()));
            self.relay.inherit(owner.0, spooled, staged);
        };
        let adoption = self.adopt(host, owner, install, |routes| redirect(routes, false));
        // No node has these routes, so a notice redirects nothing.
        let routes = self.with_notices(adoption, || redirect(LogPosition::MAX, false)).await;
        if has_disk {
            let unix_seconds = unix_ms() / 1_000;
            self.records.add(match is_whole {
                true => Adopted { owner: owner.0, position, spooled_through, unix_seconds },
                false => Adopted::partial(owner.0, position, delayed_through, unix_seconds),
            });
        }
        self.change(owner.0, |adoption| adoption.is_done = true);
        self.replicas.release_files(owner);
        // The owner must give up nothing for a replica that lacks messages.
        advance_seal(if is_whole { SealStage::Adopted } else { SealStage::Lifted });
        self.raft.iter().for_each(|raft| raft.on_adopted(owner.0, owner.1));
        self.context.copies_counters.adoptions.inc();
        self.context.copies_counters.adopted_sessions.inc_by(sessions as u64);
        info!(owner = self.context.name_of(owner.0), sessions, took = ?now().saturating_duration_since(began), "failover \
             complete");
        let sessions = self.stand_in(host, owner, position, began, || redirect(routes, true)).await;
        advance_seal(SealStage::Orphaned);
        if let Some(sessions) = sessions.filter(|it| !it.is_empty()) {
            let Self { context, membership, takeover, questions, .. } = self;
            Spreader { context, membership, takeover, questions }.spread(sessions).await;
        }
    }

    /// Runs a step that may take long, and keeps telling all nodes that the adoption goes on. Otherwise
    /// their doubt would end too early, and they would believe a claim that has found no session.
    async fn with_notices<T>(&self, step: impl Future<Output = T>, notice: impl Fn() -> Question) -> T {
        let (mut step, period) = (pin!(step), FailoverTimer::Notice.duration(&self.context.settings));
        loop {
            if let Ok(outcome) = timeout(period, &mut step).await {
                return outcome;
            }
            self.questions.tell(&self.all_nodes(), &notice());
        }
    }

    /// Returns whether this node is to adopt, and the seal if the owner needs one.
    async fn vote(&self, owner: Life, has_disk: bool) -> (bool, Option<Seal>) {
        let (settings, view) = (&self.context.settings, || self.vote_view(owner, has_disk));
        let mut vote = AdopterVote::new(now(), settings, self.context.me(), owner);
        let (mut actions, mut seal) = (VecDeque::new(), None);
        let standing = Question::Standing(owner.0, owner.1);
        let holds = |seal: Option<Seal>| seal.is_some_and(|seal| self.sealer.holds(seal));
        loop {
            match actions.pop_front() {
                Some(VoteAction::Ask(peers)) => {
                    let responses = self.questions.ask(&peers, &standing, settings.forward_timeout).await;
                    vote.on_standings(now(), &view(), &responses, &mut actions);
                }
                Some(VoteAction::Appoint) => {
                    vote.on_appointment(now(), &view(), self.is_appointed(owner), &mut actions)
                }
                Some(VoteAction::Fence(through)) => {
                    let responses;
                    (seal, responses) = self.sealer.fence(owner, through).await.unzip();
                    vote.on_fenced(now(), &responses.unwrap_or_default(), holds(seal), &mut actions);
                }
                Some(VoteAction::Recount(peers)) => {
                    let responses = self.questions.ask(&peers, &standing, settings.forward_timeout).await;
                    vote.on_recount(now(), &view(), &responses, holds(seal), &mut actions);
                }
                Some(VoteAction::Lift { is_behind }) => {
                    seal.take().inspect(|seal| self.sealer.advance(seal.at(SealStage::Lifted)));
                    if is_behind && self.context.may_warn() {
                        let owner = self.context.name_of(owner.0);
                        warn!(
                            owner,
                            "the replica of an unresponsive node is behind: its failover waits for it to return"
                        );
                    }
                }
                Some(VoteAction::Adopt) => {
                    self.context.copies_counters.seals.inc_by(seal.is_some().into());
                    return (true, seal);
                }
                Some(VoteAction::Withdraw { is_obsolete }) => {
                    if is_obsolete {
                        self.replicas.discard(owner);
                    }
                    return (false, None);
                }
                None => {
                    waits::until(vote.deadline()).await;
                    vote.on_timeout(now(), &view(), &mut actions);
                }
            }
        }
    }

    fn vote_view(&self, owner: Life, has_disk: bool) -> VoteView {
        let (through, earlier) = (self.replicas.through(owner), self.relay.adoption_of(owner.0));
        let has_restarted = self.membership.peer_is(owner.0, |it| owner.1 < it.incarnation);
        VoteView {
            audience: self.questions.audience(),
            through,
            standing: self.replicas.standing(owner, through.unwrap_or_default()),
            may_adopt: self.is_gone(owner) && self.may_adopt(),
            is_cut_off: self.sealer.is_cut_off(),
            needs_fence: self.sealer.needs_fence(owner),
            is_needed: self.records.is_needed(owner),
            has_restarted_with_disk: has_restarted && has_disk,
            is_busy: self.change(owner.0, |it| it.is_done) == Some(false),
            earlier,
            is_earlier_adopted: earlier.is_some_and(|(adopter, _)| self.relay.is_adopted(adopter)),
        }
    }

    /// Whether the Raft log, if there is one, lets this node adopt.
    fn is_appointed(&self, (owner, life): Life) -> bool {
        let may_run =
            self.membership.peer_is(owner, |it| it.incarnation <= life && it.state() != PeerState::Left);
        self.raft.as_ref().is_none_or(|raft| raft.may_adopt(owner, life, !may_run))
    }

    /// Answers the vote of another standby.
    pub(super) fn standing(&self, owner: Life) -> Answer {
        if self.membership.hears(owner) {
            return Answer::OwnerAlive;
        }
        if let Some(through) = self.replicas.through(owner).filter(|_| self.may_adopt()) {
            return Answer::Replica(self.replicas.standing(owner, through));
        }
        match self.state.lock().by_owner.get(&owner.0).filter(|it| it.position.incarnation == owner.1) {
            Some(AdoptionRecord { position, is_done: false, .. }) => Answer::Adopting(position.seq),
            Some(AdoptionRecord { position, .. }) => Answer::Adopted(position.seq),
            None => Answer::No,
        }
    }

    /// Leaves the delayed messages to another adopter of the same incarnation, if that one would have won the vote.
    pub(super) fn on_rival(&self, rival: NodeId, Redirect { owner, position, is_done, .. }: &Redirect) {
        let is_outdone = |own: LogPosition| {
            own.incarnation == position.incarnation
                && AdopterRank::new(own, self.context.me()) < AdopterRank::new(*position, rival)
        };
        if *is_done && self.change(*owner, |adoption| adoption.position).is_some_and(is_outdone) {
            self.context.standby_host().inspect(|host| host.give_delayed_back(*owner));
        }
    }

    /// Tells an owner that has returned where its adopted sessions are, and notes what it has received by itself.
    pub(super) fn name_adopter(
        self: &Arc<Self>,
        owner: Life,
        watermarks: &[(NodeId, LogPosition)],
        reply: Reply,
    ) {
        let look = |it: &mut AdoptionRecord| {
            (it.position.incarnation == owner.1).then(|| {
                it.asked_at = Some(now());
                it.is_done.then(|| it.origins.received(watermarks))
            })
        };
        let received = match self.change(owner.0, look).flatten() {
            Some(Some(received)) => received,
            Some(None) => return reply(Answer::Wait),
            None => return reply(self.relay.former_adopter(owner).map_or(Answer::No, Answer::AdoptedBy)),
        };
        self.context.standby_host().inspect(|host| host.note_received(owner.0, received));
        let running: BTreeSet<Life> = self.membership.with_peers(|peers| {
            peers
                .iter()
                .filter(|(_, it)| !it.state().is_gone())
                .map(|(id, it)| (id, it.incarnation))
                .collect()
        });
        self.change_origins(owner.0, |origins| origins.on_running(&running));
        if self.awaits_origins(owner.0) {
            return reply(Answer::Wait);
        }
        // The sessions' routes leave with them, so every node must be sending to the owner again by then.
        let this = Arc::clone(self);
        self.context.tasks.spawn("mesh-hand-back", async move {
            let (nodes, patience) = (this.questions.audience(), this.context.settings.forward_timeout / 2);
            let answers = this.questions.ask(&nodes, &Question::Redirected(owner.0), patience).await;
            let is_noticed = answers.iter().all(|(node, it)| *node == owner.0 || *it == Some(Answer::No));
            reply(if is_noticed { Answer::Done } else { Answer::Wait });
        });
    }

    /// Whether the owner must wait a little for the nodes whose spools have failed over. After a partition they are back a
    /// moment later than the owner, which then has their messages already.
    fn awaits_origins(&self, owner: NodeId) -> bool {
        let patience = self.context.settings.dead_after / 2;
        let is_early = |adoption: &mut AdoptionRecord| {
            let first_asked_at = *adoption.first_asked_at.get_or_insert_with(now);
            adoption.origins.has_inherited() && now() < first_asked_at + patience
        };
        self.change(owner, is_early) == Some(true)
    }

    /// Asks these nodes to send the owner's messages here.
    async fn redirect(
        &self,
        owner: NodeId,
        nodes: &[NodeId],
        question: &Question,
    ) -> Vec<(NodeId, Option<Answer>)> {
        self.change_origins(owner, |origins| origins.on_asking(nodes));
        let answers = self.questions.ask(nodes, question, self.context.settings.forward_timeout).await;
        self.change_origins(owner, |it| {
            answers.iter().for_each(|(node, answer)| it.on_answer(*node, *answer))
        });
        answers
    }

    fn change_origins(&self, owner: NodeId, act: impl FnOnce(&mut Origins)) {
        self.change(owner, |adoption| {
            act(&mut adoption.origins);
            self.context
                .standby_host()
                .inspect(|host| host.set_redirected(owner, &adoption.origins.redirected()));
        });
    }

    /// Runs the phases of an adoption. Returns the position of the route log that has the sessions' routes.
    async fn adopt(
        &self,
        host: &dyn StandbyHost,
        owner: Life,
        install: impl Future<Output = ()>,
        redirect: impl Fn(LogPosition) -> Question,
    ) -> LogPosition {
        let (mut install, mut routes, mut actions) = (pin!(install), LogPosition::MAX, VecDeque::new());
        let mut adoption = AdoptionFlow::new(&self.context.settings, owner.0, &mut actions);
        loop {
            match actions.pop_front() {
                Some(AdoptionAction::Install) => {
                    install.as_mut().await;
                    routes = self.routing.position();
                    adoption.on_installed(now());
                }
                Some(AdoptionAction::Redirect(nodes)) => {
                    let responses = self.redirect(owner.0, &nodes, &redirect(routes)).await;
                    let progressed_at = self.change(owner.0, |it| it.progressed_at);
                    adoption.on_redirected(now(), &responses, progressed_at, &mut actions);
                }
                Some(AdoptionAction::Admit { is_late }) => {
                    if is_late {
                        let owner = self.context.name_of(owner.0);
                        warn!(
                            owner,
                            "messages for failed-over sessions are late, and will arrive after newer ones"
                        );
                    }
                    self.admit(host, owner).await;
                    return routes;
                }
                None => {
                    waits::until(adoption.deadline()).await;
                    let audience = self.questions.audience();
                    adoption.on_timeout(audience, self.relay.is_passing_on(Some(owner.0)), &mut actions);
                }
            }
        }
    }

    /// Lets clients have their sessions, and waits until these are as safe as this node's others.
    async fn admit(&self, host: &dyn StandbyHost, owner: Life) {
        // The owner may have come back before the sessions were there to be told.
        self.set_owner_alive(host, owner.0, self.membership.hears(owner));
        let mut share = TimeShare::new(&self.context.settings);
        loop {
            let sessions = host.admit(now(), owner.0, SESSIONS_PER_SLICE);
            if sessions.is_empty() {
                break;
            }
            self.change(owner.0, |it| sessions.iter().for_each(|(client, _)| it.collecting.remove(client)));
            // Another node may have a session of the same client.
            self.takeover.announce_sessions(&sessions);
            share.after_slice().await;
        }
        let ticket = self.change(owner.0, |adoption| {
            adoption.collecting = ReplicaClients::default();
            adoption.ticket
        });
        waits::written(&self.context, ticket).await;
    }

    /// Takes the owner's messages from nodes that come later, until the owner is back or forgotten. Returns the
    /// sessions that the owner will not take back, with their epochs at the adoption; `None` if a later adoption has
    /// taken this one's place.
    async fn stand_in(
        &self,
        host: &dyn StandbyHost,
        owner: Life,
        position: LogPosition,
        began: Instant,
        redirect: impl Fn() -> Question,
    ) -> Option<Vec<(ClientId, Stamp)>> {
        let (mut stand_in, mut actions) = (StandIn::new(now(), &self.context.settings), VecDeque::new());
        loop {
            match actions.pop_front() {
                Some(StandInAction::AnnounceReserved) => {
                    let left = host.reserved(owner.0);
                    if !left.is_empty() {
                        self.takeover.announce_sessions(&left);
                    }
                }
                Some(StandInAction::AnnounceUnused) => self.takeover.announce_sessions(&host.unused(owner.0)),
                Some(StandInAction::Verify) => {
                    let is_taken_back = self.has_taken_back(host, owner).await;
                    stand_in.on_verified(now(), is_taken_back, &mut actions);
                }
                Some(StandInAction::End { is_taken_back }) => {
                    // The entry blocks a new adoption until the broker has forgotten this one.
                    let block =
                        |it: &mut AdoptionRecord| (it.position == position).then(|| it.is_done = false);
                    self.change(owner.0, block)??;
                    let sessions = host.end_adoption(now(), owner.0, is_taken_back);
                    self.state.lock().by_owner.remove(&owner.0);
                    return Some(sessions);
                }
                None => {
                    waits::until(stand_in.deadline()).await;
                    self.change(owner.0, |it| it.position).filter(|current| *current == position)?;
                    if !self.relay.has_met_since(owner.0, began) {
                        self.redirect(owner.0, &self.questions.audience(), &redirect()).await;
                    }
                    if self.is_gone(owner) {
                        host.set_owner_alive(owner.0, false);
                    }
                    stand_in.on_timeout(now(), self.stand_in_view(owner, began), &mut actions);
                }
            }
        }
    }

    fn stand_in_view(&self, owner: Life, began: Instant) -> StandInView {
        let has_met = self.relay.has_met_since(owner.0, began);
        StandInView {
            hears_owner: self.membership.hears(owner),
            is_awaited: self.membership.peer_is(owner.0, |peer| peer.incarnation == owner.1 || !has_met)
                || self.membership.unmet_members().contains(&owner.0),
            is_calm: !self.takeover.is_moving_sessions() && self.takeover.hears_everybody(now()),
            asked_at: self.change(owner.0, |it| it.asked_at).flatten(),
        }
    }

    /// Whether the owner says that it has none of the unused sessions. An owner without seals is not asked.
    async fn has_taken_back(&self, host: &dyn StandbyHost, owner: Life) -> bool {
        if self.context.links.get(owner.0).is_some_and(|link| !link.has(FEATURE_SEAL)) {
            return true;
        }
        let question = |(client, _): &(ClientId, Stamp)| Question::Session {
            client: client.as_str().to_owned(),
            waited_ms: 0,
        };
        for sessions in host.unused(owner.0).chunks(SESSIONS_PER_SLICE) {
            let questions = sessions.iter().map(question).collect();
            let answers = self.questions.ask_all(owner.0, questions, self.context.settings.dead_after).await;
            if answers.is_none_or(|it| it.contains(&Answer::Done)) || !self.membership.hears(owner) {
                return false;
            }
        }
        true
    }

    /// A living owner gets its delayed messages back, so no record may make it drop them at its next start.
    fn set_owner_alive(&self, host: &dyn StandbyHost, owner: NodeId, is_alive: bool) {
        if is_alive && let Some((true, position)) = self.change(owner, |it| (it.is_partial, it.position)) {
            self.records.add(Adopted::partial(owner, position, 0, unix_ms() / 1_000));
        }
        host.set_owner_alive(owner, is_alive);
    }

    fn change<T>(&self, owner: NodeId, act: impl FnOnce(&mut AdoptionRecord) -> T) -> Option<T> {
        self.state.lock().by_owner.get_mut(&owner).map(act)
    }

    /// Tells the broker if an adopted incarnation runs after all. Must precede the comparison of sessions.
    pub(super) fn on_handshake(&self, peer: NodeId) {
        let Some(life) = self.change(peer, |adoption| adoption.position.incarnation) else { return };
        if self.membership.peer_is(peer, |it| it.incarnation == life) {
            self.context.standby_host().inspect(|host| self.set_owner_alive(*host, peer, true));
        }
    }

    /// Delivers messages that `origin` had spooled for an adopted node. They come from it, or from its own adopter.
    pub(super) fn take(
        &self,
        from: NodeId,
        origin: NodeId,
        owner: NodeId,
        messages: &[Spooled],
        reply: Reply,
    ) {
        let Some((inbound, host)) = self.context.inbound().zip(self.context.standby_host()) else {
            return reply(Answer::Wait);
        };
        let now = now();
        let is_full = self.context.spool_store().is_some_and(|store| store.is_full());
        let before = self.change(owner, |adoption| {
            let taken = adoption.taken.as_mut().filter(|_| !is_full)?.entry(origin.as_u128()).or_default();
            adoption.progressed_at = now;
            let shared_taken = adoption.shared_taken.entry(origin).or_default();
            let before = (*taken, (*shared_taken).max(*taken));
            for spooled in messages {
                let last = if spooled.share.is_some() { &mut *shared_taken } else { &mut *taken };
                *last = spooled.place.max(*last);
            }
            Some(before)
        });
        let (before, shared_before) = match before {
            Some(Some(before)) => before,
            Some(None) => return reply(Answer::Wait),
            None => return reply(Answer::No),
        };
        let new = || {
            messages.iter().filter(|it| it.place > if it.share.is_some() { shared_before } else { before })
        };
        self.change_origins(owner, |it| {
            new().for_each(|new| it.on_message(from, origin, new.place, id_of(origin, new)))
        });
        let (mut plain, mut burst) = (Vec::new(), inbound.burst());
        for spooled in new() {
            let id = id_of(origin, spooled);
            match &spooled.share {
                Some(_) if seeded_bugs::has(Bug::ShareNotRedirected) => {}
                Some(share) => burst.on_spooled_for_group(now, id, share, &spooled.message.publication()),
                None => plain.push((id, Arc::clone(&spooled.message))),
            }
        }
        let ticket = burst.ticket().max(host.deliver(now, owner, &plain));
        drop(burst);
        let ticket = self.change(owner, |adoption| {
            adoption.ticket = adoption.ticket.max(ticket);
            adoption.ticket
        });
        inbound.when_written(ticket.unwrap_or_default(), Box::new(move || reply(Answer::Done)));
    }

    /// Tells a node whose claim has found nothing whether the client's session is here or on its way.
    pub(super) fn find(&self, client: &ClientId, waited: Duration) -> Answer {
        let (owners, adopting, is_here) = self.copies_of(client);
        if is_here {
            return Answer::Done;
        }
        let asked_at = now().checked_sub(waited);
        let has_spoken = |(owner, life): &Life| {
            let spoke_at = self.membership.with_peers(|peers| {
                peers.get(*owner).filter(|it| it.incarnation == *life && it.link_up).map(|it| it.last_sign)
            });
            !waited.is_zero() && asked_at < spoke_at && self.membership.hears((*owner, *life))
        };
        match adopting {
            Some(through) => Answer::Adopting(through),
            None if owners.is_empty() => Answer::No,
            None if owners.iter().all(has_spoken) => Answer::OwnerAlive,
            None => Answer::Wait,
        }
    }

    /// Whether this node has, or has adopted, a full replica of the owner, and has no session of the client.
    pub(super) fn rules_out(&self, owner: Life, client: &ClientId) -> bool {
        let is_of_owner = |adoption: &AdoptionRecord| adoption.position.incarnation == owner.1;
        let has_all_sessions = || {
            self.replicas.through(owner).is_some()
                || self.state.lock().by_owner.get(&owner.0).is_some_and(is_of_owner)
        };
        // A replica may become full, or be replaced by an empty one, during the search.
        has_all_sessions() && self.find(client, Duration::ZERO) == Answer::No && has_all_sessions()
    }

    /// Like [`Self::find`], but a copy that is about to be adopted counts even beside a session.
    pub(super) fn find_copy(&self, client: &ClientId) -> Answer {
        let (owners, adopting, is_here) = self.copies_of(client);
        let is_awaited = |owner: &Life| !self.membership.hears(*owner);
        let is_reserved = self.context.standby_host().is_some_and(|host| host.is_reserved(client));
        match is_reserved || adopting.is_some() || owners.iter().any(is_awaited) {
            true => Answer::Wait,
            false if is_here && self.has_unused(client) => Answer::Unused,
            false if is_here => Answer::Done,
            false => Answer::No,
        }
    }

    pub(super) fn has_unused(&self, client: &ClientId) -> bool {
        self.context.standby_host().is_some_and(|host| host.is_unused(client))
    }

    /// The owners whose replicas have the client's session, the last batch of an adoption that has it, and whether the
    /// broker has it. A session passes through the three in this order, so none is missed.
    fn copies_of(&self, client: &ClientId) -> (Vec<Life>, Option<u64>, bool) {
        let owners = self.replicas.owners_of(client);
        let is_collecting = |it: &&AdoptionRecord| it.collecting.contains(client);
        let adopting = self.state.lock().by_owner.values().find(is_collecting).map(|it| it.position.seq);
        (owners, adopting, self.context.with_sessions(|sessions| sessions.has(client)).unwrap_or_default())
    }

    /// Whether other nodes may hold a Will from before this client's session was adopted. True only once.
    pub(super) fn takes_will(&self, client: &ClientId) -> bool {
        self.state.lock().by_owner.values_mut().fold(false, |had, it| it.with_will.remove(client) | had)
    }

    /// The number of silent owners of which this node has a full replica, or is adopting one.
    pub(super) fn awaited(&self) -> usize {
        let is_silent =
            |(owner, full): &(Life, Option<u64>)| full.is_some() && !self.membership.hears(*owner);
        self.replicas.owners().into_iter().filter(is_silent).count() + self.running().len()
    }

    /// The incarnations that are being adopted.
    pub(super) fn running(&self) -> Vec<Life> {
        let state = self.state.lock();
        state
            .by_owner
            .iter()
            .filter(|(_, it)| !it.is_done)
            .map(|(id, it)| (*id, it.position.incarnation))
            .collect()
    }
}
