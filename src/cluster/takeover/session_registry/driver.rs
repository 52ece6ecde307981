//! Drives the session registry: sends its frames and passes lookup results to the claims.

use std::sync::{Arc, Weak};

use flockmq_mqtt::session::ClientId;
use flockmq_runtime::metrics::ReasonLabel;
use flockmq_runtime::net::clock::now;
use parking_lot::Mutex;

use super::frame::RegistryFrame;
use super::{Action, Located, SessionRegistry, Start};
use crate::context::Context;
use crate::feature::Feature;
use crate::frame::{ControlFrame, Kinds};
use crate::link::handshake::Hello;
use crate::link::{Link, LinkError};
use crate::node_id::{NodeId, first_number};
use crate::settings::Consistency;
use crate::stamp::Stamp;

/// `cluster.session_timeout` divided by this is the lookup timeout. The remaining time is for asking all
/// nodes.
const ANSWERS_PER_TIMEOUT: u32 = 4;

/// Sessions that one tick registers.
const SESSIONS_PER_TICK: usize = 4_096;

/// A registration round in progress.
struct Round {
    number: u64,
    /// The sessions that are not registered yet.
    sessions: Box<dyn Iterator<Item = (ClientId, Stamp)> + Send>,
}

/// Receives the registry's news for the features that are built on it. No lock is held during a call.
pub(crate) trait RegistryListener: Send + Sync {
    /// The node `from` claims the client's session under this epoch.
    fn on_claim_seen(&self, client: &ClientId, epoch: Stamp, from: NodeId);

    /// The client's session has begun, arrived, left or ended. Called only in Raft mode.
    fn on_session_changed(&self, client: &ClientId);

    /// These peers are to be asked for the session of a claim of this node; no more follow once it `is_done`.
    fn on_located(&self, request: u64, peers: Vec<NodeId>, is_done: bool);

    /// The ended sessions whose clients' claims must still reach this node, because their publishes are in flight.
    fn ended_sessions(&self) -> Vec<(ClientId, Stamp)>;
}

/// Tells registry nodes which sessions are here, and asks them where others are.
pub struct RegistryDriver {
    context: Arc<Context>,
    /// Lock order: after `takeover`.
    registry: Mutex<SessionRegistry>,
    /// Never held together with another lock.
    round: Mutex<Option<Round>>,
    /// The clients to unregister with the next tick, which holds no lock of the broker and so can look for a session.
    ended: Mutex<Vec<(ClientId, Stamp)>>,
    listener: Weak<dyn RegistryListener>,
}

impl RegistryDriver {
    pub(crate) fn new(context: &Arc<Context>, listener: Weak<dyn RegistryListener>) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(context),
            round: Mutex::default(),
            ended: Mutex::default(),
            registry: Mutex::new(Self::empty(context)),
            listener,
        })
    }

    /// Drops the entries of a stopped node.
    pub(crate) fn free(&self) {
        *self.round.lock() = None;
        *self.ended.lock() = Vec::new();
        *self.registry.lock() = Self::empty(&self.context);
    }

    fn empty(context: &Context) -> SessionRegistry {
        let settings = &context.settings;
        SessionRegistry::new(
            context.me(),
            settings.directory_nodes_min,
            settings.session_timeout / ANSWERS_PER_TIMEOUT,
            first_number(context.identity.incarnation),
        )
    }

    /// Registers a new local session in the session registry.
    pub fn note_session(&self, client: &ClientId, epoch: Stamp) {
        self.drive(|registry, out| registry.note(client, epoch, out));
        self.tell_changed(client);
    }

    /// Unregisters a client, unless it has a session here after all. This node may have adopted one.
    pub(crate) fn forget_session(&self, client: &ClientId, epoch: Stamp) {
        if self.registry.lock().is_used() {
            self.ended.lock().push((client.clone(), epoch));
        }
        self.tell_changed(client);
    }

    fn forget_ended(&self) {
        let ended = std::mem::take(&mut *self.ended.lock());
        for (client, epoch) in ended.into_iter().filter(|(client, _)| !self.is_here(client)) {
            self.drive(|registry, out| registry.forget(&client, epoch, out));
            self.restore(&client);
        }
    }

    /// Registers a session again that another thread has added while its client was being unregistered.
    fn restore(&self, client: &ClientId) {
        if let Some(epoch) = self.context.with_sessions(|sessions| sessions.epoch_of(client)).flatten() {
            self.drive(|registry, out| registry.note(client, epoch, out));
        }
    }

    fn is_here(&self, client: &ClientId) -> bool {
        self.context.with_sessions(|sessions| sessions.has(client)).unwrap_or(false)
    }

    fn tell_changed(&self, client: &ClientId) {
        if self.context.settings.consistency == Consistency::Raft
            && let Some(listener) = self.listener.upgrade()
        {
            listener.on_session_changed(client);
        }
    }

    /// Begins to locate a session for a claim. The caller passes `out` to [`Self::perform_all`] once it holds no lock.
    pub(crate) fn locate(
        &self,
        request: u64,
        client: &ClientId,
        epoch: Stamp,
        out: &mut Vec<Action>,
    ) -> Start {
        self.registry.lock().ask(now(), request, client, epoch, out)
    }

    #[cfg(test)]
    pub(crate) fn is_settled(&self) -> bool {
        self.registry.lock().is_settled()
    }

    /// Voids the records of a peer that is down or whose incarnation has ended.
    pub(crate) fn on_peer_gone(&self, peer: NodeId) {
        self.registry.lock().on_gone(peer);
    }

    /// A claim of this node is over.
    pub(crate) fn close_claim(&self, request: u64, client: &ClientId) {
        let is_here = self.is_here(client);
        self.drive(|registry, out| registry.close(request, client, is_here, out));
        if !is_here {
            self.restore(client);
        }
    }

    /// Starts a due registration round, times out lookups and updates the metric.
    pub(crate) fn on_tick(&self) {
        self.forget_ended();
        let begun = self.registry.lock().begin_telling(now());
        let begun = begun.map(|number| {
            let sessions = self.context.with_sessions(|sessions| sessions.walk_all());
            // These are read last, so that they include the sessions that end during the round.
            let listener = std::iter::once(Weak::clone(&self.listener)).filter_map(|it| it.upgrade());
            let ended = listener.flat_map(|listener| listener.ended_sessions());
            Round { number, sessions: Box::new(sessions.into_iter().flatten().chain(ended)) }
        });
        let running = self.round.lock().take();
        if let Some(round) = begun.or(running) {
            self.continue_round(round);
        }
        self.drive(|registry, out| registry.on_timeout(now(), out));
        let records = self.registry.lock().records();
        self.context.counters.directory_records.set(i64::try_from(records).unwrap_or(i64::MAX));
    }

    fn continue_round(&self, mut round: Round) {
        if !self.registry.lock().is_collecting(round.number) {
            return;
        }
        let sessions: Vec<_> = round.sessions.by_ref().take(SESSIONS_PER_TICK).collect();
        if sessions.len() < SESSIONS_PER_TICK {
            return self.drive(|registry, out| registry.tell(round.number, sessions, out));
        }
        self.drive(|registry, out| registry.tell_part(round.number, sessions, out));
        *self.round.lock() = Some(round);
    }

    fn on_frame(&self, from: NodeId, frame: RegistryFrame) {
        if let RegistryFrame::Where { client, epoch, .. } = &frame {
            if !self.context.observe(from, *epoch) {
                return; // The claimant asks all peers after its timeout.
            }
            if let Some(listener) = self.listener.upgrade() {
                listener.on_claim_seen(client, *epoch, from);
            }
        }
        self.drive(|registry, out| registry.on_frame(from, frame, out));
    }

    fn drive(&self, act: impl FnOnce(&mut SessionRegistry, &mut Vec<Action>)) {
        let mut actions = Vec::new();
        act(&mut self.registry.lock(), &mut actions);
        self.perform_all(actions);
    }

    pub(crate) fn perform_all(&self, actions: Vec<Action>) {
        for action in actions {
            match action {
                Action::Send { to, frame } => {
                    if matches!(frame, RegistryFrame::Where { .. }) {
                        self.context.counters.directory_asked.inc();
                    }
                    self.context.links.send_or_reconnect(to, frame);
                }
                Action::Tell { to, number, view, sessions } => {
                    if let Some(link) = self.context.links.get(to) {
                        link.session_sender.send_list(RegistryFrame::telling(number, view, sessions));
                        link.wake_control();
                    }
                }
                Action::Located { request, at, is_done } => {
                    let peers = match at {
                        // Peers without a link were included when the claim started.
                        Located::Everywhere => self.context.links.peers_with_sessions(),
                        Located::At(peers) => peers,
                    };
                    if let Some(listener) = self.listener.upgrade() {
                        listener.on_located(request, peers, is_done);
                    }
                }
                Action::Fallback(reason) => {
                    let label = ReasonLabel { reason: reason.as_str() };
                    self.context.counters.directory_fallbacks.get_or_create(&label).inc();
                }
            }
        }
    }
}

impl Feature for RegistryDriver {
    fn kinds(&self) -> &'static [Kinds] {
        super::frame::KINDS
    }

    fn on_control(&self, link: &Link, _: &Hello, kind: u8, body: &[u8]) -> Result<(), LinkError> {
        self.on_frame(link.peer, RegistryFrame::decode(kind, body)?);
        Ok(())
    }

    fn on_sessions_open(&self, peer: NodeId) {
        self.drive(|registry, out| registry.on_open(now(), peer, true, out));
    }

    fn on_sessions_closed(&self, peer: NodeId) {
        self.drive(|registry, out| registry.on_close(now(), peer, out));
    }
}
