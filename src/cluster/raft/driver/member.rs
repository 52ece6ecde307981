//! This node as a member of one group under one Raft id: its batches, its lease, and its answers to other members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::session::ClientId;
use flockmq_runtime::net::clock::{now, since_boot};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{sleep, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::barriers::Barriers;
use super::elections;
use super::engine::{Engine, Stored};
use super::fences::Fences;
use super::leader::Leadership;
use super::peers::Reply;
use super::replicated::Replicated;
use super::resignation::Resignation;
use super::{Parts, TICK};
use crate::membership::peers::PeerState;
use crate::node_id::NodeId;
use crate::raft::command::ClientKey;
use crate::raft::founding::Standing;
use crate::raft::frame::{Answer, Question, RaftFrame, Request};
use crate::raft::journal::Identity;
use crate::raft::leases::LeaseRequest;
use crate::raft::proposals::Proposals;
use crate::raft::replica::Replica;

/// Most requests of the protocol that wait for this member's disk.
const REQUESTS_MAX: usize = 64;

pub(super) struct Member {
    pub(super) parts: Arc<Parts>,
    pub(super) identity: Identity,
    pub(super) engine: Engine,
    pub(super) replicated: Arc<Replicated>,
    pub(super) leadership: Leadership,
    pub(super) fences: Fences,
    pub(super) barriers: Barriers,
    pub(super) resignation: Resignation,
    pub(super) stop: CancellationToken,
    requests: Arc<Semaphore>,
    /// The last time at which a leader has reached this member, or a quorum has confirmed it as the leader.
    heard_at: Mutex<Option<Instant>>,
    /// The index of the `Join` after which this node has got the routes of all others.
    has_routes_since: AtomicU64,
}

impl Member {
    /// `run` counts the members that this incarnation has been.
    pub(super) async fn start(parts: &Arc<Parts>, stored: Stored, run: u32) -> std::io::Result<Arc<Self>> {
        let Parts { context, peers, lease, disk, .. } = &**parts;
        let identity = stored.journal.identity;
        let batch_max = context.settings.raft.batch_max;
        let proposals = Proposals::new(identity.node, identity.life, u64::from(run) << 40, batch_max);
        let replicated = Replicated::new(Replica::new(identity.node, proposals), lease);
        let engine =
            Engine::start(context, peers, lease, disk.get().cloned(), stored, replicated.clone()).await?;
        let member = Arc::new(Self {
            parts: Arc::clone(parts),
            identity,
            engine,
            replicated,
            leadership: Leadership::default(),
            fences: Fences::default(),
            barriers: Barriers::default(),
            resignation: Resignation::default(),
            stop: context.stop.child_token(),
            requests: Arc::new(Semaphore::new(REQUESTS_MAX)),
            heard_at: Mutex::default(),
            has_routes_since: AtomicU64::new(0),
        });
        let this = Arc::clone(&member);
        context.tasks.spawn("raft-member", async move {
            let (leading, fences) = (this.leadership.run(&this), this.fences.run(&this));
            let resigning = this.resignation.run(&this);
            let all = async {
                tokio::join!(
                    this.send_batches(),
                    this.keep_lease(),
                    this.get_routes(),
                    leading,
                    fences,
                    resigning
                )
            };
            this.stop.run_until_cancelled(all).await;
        });
        Ok(member)
    }

    /// Ends the member's tasks and its lease, and refuses all who wait for it.
    pub(super) async fn end(&self) {
        {
            let _no_grant = self.replicated.replica.lock();
            self.stop.cancel();
            self.parts.lease.set_end(Duration::ZERO);
        }
        self.barriers.on_tick(self);
        self.engine.stop().await;
    }

    pub(super) fn key(&self, client: &ClientId) -> ClientKey {
        ClientKey::new(self.identity.group, client)
    }

    /// The standings of the linked nodes of this group.
    pub(super) fn present(&self) -> BTreeMap<NodeId, Standing> {
        let mut standings = self.parts.standings();
        standings.retain(|_, standing| standing.group == Some(self.identity.group));
        standings
    }

    pub(super) fn on_leader_heard(&self) {
        *self.heard_at.lock() = Some(now());
    }

    pub(super) fn hears_leader(&self) -> bool {
        self.heard_at.lock().is_some_and(|at| now() < at + self.parts.settings().election_max)
    }

    /// Asks a member, which may be this one. The caller applies a timeout.
    pub(super) async fn ask(self: &Arc<Self>, node: NodeId, question: Question) -> Answer {
        if node != self.identity.node {
            return self.parts.peers.ask(node, self.identity.group, question).await;
        }
        let (tell, told) = oneshot::channel();
        self.on_question(node, question, Box::new(move |answer| _ = tell.send(answer)));
        told.await.unwrap_or(Answer::Refused)
    }

    pub(super) fn on_question(self: &Arc<Self>, from: NodeId, question: Question, reply: Reply) {
        let this = Arc::clone(self);
        match question {
            Question::Protocol(to, request) if to == self.identity.raft_id => self.spawn(reply, async move {
                let is_append = matches!(request, Request::Append { .. });
                let candidate = match request {
                    Request::Vote { vote, last } => Some((vote, last)),
                    Request::Append { .. } | Request::Snapshot { .. } => None,
                };
                let answer = this.engine.answer(request).await.unwrap_or(Answer::Refused);
                if let Some((vote, last)) = candidate {
                    elections::outbid(&this, vote, last, &answer).await;
                }
                if is_append && matches!(answer, Answer::Done | Answer::Conflict) {
                    this.on_leader_heard();
                }
                answer
            }),
            Question::Lease(request) => self.leadership.on_request(from, request, reply),
            Question::Fence { client, index, epoch } => {
                self.fences.on_question(self, client, index, epoch, reply)
            }
            Question::Routes(index) if index <= self.replicated.with_head(|head| head.applied) => {
                reply(Answer::Routes(self.parts.routing.position()));
            }
            Question::Transfer(to) => self.spawn(reply, async move {
                if this.leadership.give_way(&this, Some(to)).await { Answer::Done } else { Answer::Refused }
            }),
            Question::Elect => self.spawn(reply, async move {
                this.engine.elect().await;
                Answer::Done
            }),
            Question::Resign => {
                self.parts.peers.on_resigned(from);
                reply(if self.leadership.has_released(from) { Answer::Done } else { Answer::Refused });
            }
            Question::Protocol(..) | Question::Routes(_) => reply(Answer::Refused),
        }
    }

    fn spawn(&self, reply: Reply, answer: impl Future<Output = Answer> + Send + 'static) {
        let Ok(permit) = Arc::clone(&self.requests).try_acquire_owned() else {
            return reply(Answer::Refused);
        };
        let stop = self.stop.clone();
        self.parts.context.tasks.spawn("raft-request", async move {
            reply(stop.run_until_cancelled(answer).await.unwrap_or(Answer::Refused));
            drop(permit);
        });
    }

    /// Sends the batch under way to the leader: at once, to each new leader, and again when it takes long.
    async fn send_batches(&self) {
        let mut sent = None;
        loop {
            self.replicated.has_commands.notified().await;
            let Some(leader) = self.engine.leader() else { continue };
            let (now, patience) = (now(), self.parts.settings().election_min);
            let is_due =
                |number| sent.is_none_or(|(last, at)| last != (number, leader) || at + patience <= now);
            let batch =
                self.replicated.replica.lock().proposals.batch().filter(|it| is_due(it.number)).cloned();
            let Some(batch) = batch else { continue };
            sent = Some(((batch.number, leader), now));
            if leader.is_me {
                self.leadership.on_batch(batch);
            } else {
                self.parts.peers.send(leader.node, RaftFrame::Propose(self.identity.group, batch));
            }
        }
    }

    /// Asks for a lease at each heartbeat, also while earlier requests are under way. Neither a slow answer nor a lost
    /// one then delays the next.
    async fn keep_lease(self: &Arc<Self>) {
        let (mut requests, mut pause) = (FuturesUnordered::new(), TICK);
        loop {
            let since = self.replicated.until(Replica::since).await;
            let asked_at = now();
            requests.push(timeout(self.parts.context.settings.dead_after, self.renew_lease(since)));
            loop {
                tokio::select! {
                    biased;
                    Some(outcome) = requests.next() => match outcome {
                        Ok(true) => pause = self.parts.settings().heartbeat_interval,
                        Ok(false) => pause = TICK,
                        // The leader answers only the latest of a node's waiting requests.
                        Err(_) => {}
                    },
                    () = sleep_until((asked_at + pause).into()) => break,
                }
            }
        }
    }

    async fn renew_lease(self: &Arc<Self>, since: u64) -> bool {
        let Some(leader) = self.engine.leader() else { return false };
        let progress = {
            let replica = self.replicated.replica.lock();
            replica.claims.progress(replica.table.head.applied)
        };
        let (request, asked_at) =
            (LeaseRequest { since, progress, late: self.barriers.late(self) }, since_boot());
        let Answer::Lease { is_granted, watermark } = self.ask(leader.node, Question::Lease(request)).await
        else {
            return false;
        };
        let mut replica = self.replicated.replica.lock();
        let has_risen = replica.watermark < watermark;
        replica.on_watermark(watermark);
        // Until the watermark has passed the `Join`, an earlier incarnation's claims may be unsettled.
        let is_caught_up =
            since <= replica.watermark && self.has_routes_since.load(Ordering::Acquire) == since;
        let is_usable =
            is_granted && is_caught_up && replica.since() == Some(since) && !self.stop.is_cancelled();
        if is_usable {
            self.parts.lease.extend(asked_at + self.parts.context.settings.dead_after);
        }
        if has_risen {
            self.replicated.nodes_changed.notify_waiters();
        }
        is_usable
    }

    /// Gets the routes that the other nodes have acknowledged to clients before they counted this one.
    async fn get_routes(self: &Arc<Self>) {
        loop {
            let done = self.has_routes_since.load(Ordering::Acquire);
            let since = self.replicated.until(|replica| replica.since().filter(|since| *since != done)).await;
            let nodes: Vec<NodeId> =
                self.replicated.with_head(|head| head.nodes_in().map(|(node, _)| node).collect());
            for node in nodes.into_iter().filter(|node| *node != self.identity.node) {
                let is_void =
                    |it: &Replica| (!it.table.head.is_in(node) || it.since() != Some(since)).then_some(());
                tokio::select! {
                    () = self.get_routes_of(node, since) => {}
                    () = self.replicated.until(is_void) => {}
                }
            }
            self.has_routes_since.store(since, Ordering::Release);
        }
    }

    async fn get_routes_of(self: &Arc<Self>, node: NodeId, since: u64) {
        let position = loop {
            match timeout(self.parts.settings().request_timeout(), self.ask(node, Question::Routes(since)))
                .await
            {
                Ok(Answer::Routes(position)) => break position,
                _ => sleep(TICK).await,
            }
        };
        let is_live = || {
            self.parts
                .membership
                .with_peers(|it| it.get(node).map(|peer| peer.state()) == Some(PeerState::Live))
        };
        let have = || {
            self.parts.routing.table().position(node).unwrap_or(LogPosition::start_of(position.incarnation))
        };
        while !is_live() || have() < position {
            sleep(TICK).await;
        }
    }
}
