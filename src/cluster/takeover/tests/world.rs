//! Simulated nodes, each with takeover and session registry state and a broker reduced to one client's
//! session.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::message::{Message, Publication, Qos, Tag};
use flockmq_mqtt::session::{ClientId, Snapshot};
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::net::clock;

use crate::node_id::NodeId;
use crate::stamp::Stamp;
use crate::takeover::frame::SessionFrame;
use crate::takeover::session_registry::frame::RegistryFrame;
use crate::takeover::session_registry::{Located, SessionRegistry};
use crate::takeover::{
    Action, Claimed, DEPARTURE_MAX, Failure, MoveId, Older, Search, Takeover, TakeoverReply, TakeoverRequest,
    Ticket, session_registry,
};
use crate::{Applicant, Demand};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn node(id: u128) -> NodeId {
    NodeId::new(id)
}

pub(crate) fn client() -> ClientId {
    ClientId::parse("traveller", 64).unwrap()
}

/// A node's broker, reduced to one client's session: an epoch and messages.
#[derive(Clone, Debug, Default)]
pub(crate) struct Held {
    pub(crate) epoch: Option<Stamp>,
    pub(crate) messages: Vec<String>,
    /// The move in progress, and the number of messages when it began.
    pub(crate) leaving: Option<(MoveId, usize)>,
    /// Whether this node considers the move cancelled.
    pub(crate) is_off: bool,
    pub(crate) is_connected: bool,
    /// Whether the session began with a Clean Start.
    pub(crate) is_clean: bool,
}

/// One node: its state machine, its session, and how its claims ended.
pub(crate) struct Site {
    pub(crate) takeover: Takeover,
    pub(crate) registry: SessionRegistry,
    pub(crate) fallbacks: Vec<session_registry::Fallback>,
    pub(crate) held: Option<Held>,
    pub(crate) told: Vec<Claimed>,
    pub(crate) tickets: Vec<Ticket>,
    /// Whether the node's clients send packets right after their CONNECT.
    pub(crate) is_hasty: bool,
    /// Set on a node that is slow to install sessions, to the claims that wait for it.
    pub(crate) installing: Option<Vec<u64>>,
    pub(crate) failures: Vec<Failure>,
    /// Messages that nobody wanted.
    pub(crate) given_up: Vec<String>,
}

/// A message in flight on a link.
pub(crate) enum Transfer {
    Frame(SessionFrame),
    Registry(RegistryFrame),
    Session(MoveId, Option<Stamp>, Box<Snapshot>),
}

pub(crate) struct World {
    pub(crate) now: Instant,
    pub(crate) sites: BTreeMap<NodeId, Site>,
    pub(crate) links: BTreeMap<(NodeId, NodeId), VecDeque<Transfer>>,
    /// Links that hold back all messages.
    pub(crate) blocked: BTreeSet<(NodeId, NodeId)>,
    pub(crate) time: u64,
    pub(crate) steps: usize,
    nodes_min: usize,
    /// For each claim that uses the registry, the nodes that had the session when it began.
    searches: BTreeMap<(NodeId, u64), Vec<NodeId>>,
    /// Nodes that had the session throughout a lookup but were missing from its result.
    pub(crate) missed: Vec<NodeId>,
}

impl World {
    /// A cluster of this size without a session registry.
    pub(crate) fn new(nodes: u128) -> Self {
        Self::with_registry(nodes, usize::MAX)
    }

    /// A cluster of this size that uses the registry from `nodes_min` nodes on, before any frame is
    /// exchanged.
    pub(crate) fn with_registry(nodes: u128, nodes_min: usize) -> Self {
        let mut world = Self {
            now: clock::now(),
            sites: BTreeMap::new(),
            links: BTreeMap::new(),
            blocked: BTreeSet::new(),
            time: 10,
            steps: 0,
            nodes_min,
            searches: BTreeMap::new(),
            missed: Vec::new(),
        };
        (1..=nodes).for_each(|id| world.join(id));
        world
    }

    /// A node comes, and is linked to all.
    pub(crate) fn join(&mut self, id: u128) {
        let first_number = u64::try_from(self.steps).unwrap();
        let site = Site {
            takeover: Takeover::new(TIMEOUT, 1),
            registry: SessionRegistry::new(node(id), self.nodes_min, TIMEOUT / 4, first_number),
            fallbacks: Vec::new(),
            held: None,
            told: Vec::new(),
            tickets: Vec::new(),
            is_hasty: false,
            installing: None,
            failures: Vec::new(),
            given_up: Vec::new(),
        };
        let others: Vec<NodeId> = self.sites.keys().copied().collect();
        self.sites.insert(node(id), site);
        for other in others {
            self.direct(node(id), |registry, now, out| registry.on_open(now, other, true, out));
            self.direct(other, |registry, now, out| registry.on_open(now, node(id), true, out));
        }
    }

    /// Runs until the session registry is settled on all nodes.
    pub(crate) fn settled(mut self) -> Self {
        self.pass(Duration::from_secs(1));
        self.run();
        assert!(self.sites.values().all(|site| site.registry.is_settled()));
        self.steps = 0;
        self
    }

    /// Time passes, and what is due is done.
    pub(crate) fn pass(&mut self, time: Duration) {
        self.now += time;
        for at in self.sites.keys().copied().collect::<Vec<_>>() {
            let now = self.now;
            let Some(site) = self.sites.get_mut(&at) else { continue };
            if let Some(number) = site.registry.begin_telling(now) {
                let epoch = site.held.as_ref().and_then(|held| held.epoch);
                let sessions: Vec<_> = epoch.map(|epoch| (client(), epoch)).into_iter().collect();
                self.direct(at, |registry, _, out| registry.tell(number, sessions, out));
            }
            self.direct(at, |registry, now, out| registry.on_timeout(now, out));
            self.act(at, |takeover, now, out| takeover.on_timeout(now, out));
        }
    }

    pub(crate) fn stamp(&mut self, at: u128) -> Stamp {
        self.time += 1;
        Stamp { time: self.time, node: node(at) }
    }

    pub(crate) fn site(&mut self, at: u128) -> &mut Site {
        self.sites.get_mut(&node(at)).unwrap()
    }

    /// A session of two messages.
    pub(crate) fn hold(&mut self, at: u128) {
        let epoch = Some(self.stamp(at));
        let messages = vec!["one".to_owned(), "two".to_owned()];
        self.site(at).held = Some(Held { epoch, messages, ..Held::default() });
    }

    pub(crate) fn connect(&mut self, at: u128, clean: bool) {
        let epoch = self.stamp(at);
        let peers: Vec<NodeId> = self.sites.keys().copied().filter(|id| *id != node(at)).collect();
        let now = self.now;
        let (mut out, mut asked) = (Vec::new(), Vec::new());
        let mut holders = self.holding(node(at));
        let searches = &mut self.searches;
        let Site { takeover, registry, tickets, is_hasty, .. } = self.sites.get_mut(&node(at)).unwrap();
        let search = |request| {
            let start = registry.ask(now, request, &client(), epoch, &mut asked);
            let peers = if start.asks_everybody { peers } else { Vec::new() };
            if !start.asks_everybody {
                searches.insert((node(at), request), std::mem::take(&mut holders));
            }
            Search { peers, is_locating: start.is_locating }
        };
        let ticket =
            takeover.claim(now, &client(), Demand { clean, ..Demand::default() }, epoch, search, &mut out);
        takeover.note_claimant(now, ticket, *is_hasty, None);
        tickets.push(ticket);
        self.perform(node(at), out);
        self.perform_of_registry(node(at), asked);
    }

    /// The other nodes that have the session.
    fn holding(&self, but: NodeId) -> Vec<NodeId> {
        let holders = self.sites.iter().filter(|(id, site)| **id != but && site.held.is_some());
        holders.map(|(id, _)| *id).collect()
    }

    /// Checks that a lookup names every node that had the session throughout.
    fn check_search(&mut self, at: NodeId, request: u64, place: &Located) {
        let Some(holders) = self.searches.remove(&(at, request)) else { return };
        if let Located::At(named) = place {
            let still = self.holding(at);
            let missed = holders.into_iter().filter(|it| still.contains(it) && !named.contains(it));
            self.missed.extend(missed);
        }
    }

    fn direct(
        &mut self,
        at: NodeId,
        act: impl FnOnce(&mut SessionRegistry, Instant, &mut Vec<session_registry::Action>),
    ) {
        let now = self.now;
        let mut out = Vec::new();
        if let Some(site) = self.sites.get_mut(&at) {
            act(&mut site.registry, now, &mut out);
            self.perform_of_registry(at, out);
        }
    }

    fn perform_of_registry(&mut self, at: NodeId, actions: Vec<session_registry::Action>) {
        for action in actions {
            match action {
                session_registry::Action::Send { to, frame } => self.post(at, to, Transfer::Registry(frame)),
                session_registry::Action::Tell { to, number, view, sessions } => {
                    for frame in RegistryFrame::telling(number, view, sessions) {
                        self.post(at, to, Transfer::Registry(frame));
                    }
                }
                session_registry::Action::Located { request, at: place, is_done } => {
                    self.check_search(at, request, &place);
                    let peers = match place {
                        Located::Everywhere => self.sites.keys().copied().filter(|id| *id != at).collect(),
                        Located::At(peers) => peers,
                    };
                    self.act(at, |takeover, now, out| {
                        takeover.on_located(now, request, peers, is_done, out);
                    });
                }
                session_registry::Action::Fallback(reason) => {
                    self.sites.get_mut(&at).unwrap().fallbacks.push(reason);
                }
            }
        }
    }

    /// Resumes a local session without a claim. Returns false if the session is absent or being transferred.
    pub(crate) fn continues_here(&mut self, at: u128) -> bool {
        let epoch = self.stamp(at);
        let held = self.site(at).held.as_mut().filter(|held| held.leaving.is_none() || held.is_off);
        let is_here = held.is_some();
        held.into_iter().for_each(|held| (held.epoch, held.leaving) = (Some(epoch), None));
        is_here
    }

    /// Whether this node has an unreleased claim.
    pub(crate) fn is_connecting(&mut self, at: u128) -> bool {
        self.site(at).takeover.connecting.contains_key(&client())
    }

    /// A cluster in which `owner` has the session and its client has connected to node 1, after `steps`
    /// steps.
    pub(crate) fn moving(nodes: u128, owner: u128, steps: usize) -> Self {
        let mut world = Self::new(nodes);
        world.hold(owner);
        world.connect(1, false);
        for _ in 0..steps {
            world.step();
        }
        world
    }

    pub(crate) fn act(&mut self, at: NodeId, act: impl FnOnce(&mut Takeover, Instant, &mut Vec<Action>)) {
        let now = self.now;
        let mut out = Vec::new();
        if let Some(site) = self.sites.get_mut(&at) {
            act(&mut site.takeover, now, &mut out);
            self.perform(at, out);
        }
    }

    pub(crate) fn perform(&mut self, at: NodeId, actions: Vec<Action>) {
        for action in actions {
            self.perform_one(at, action);
        }
    }

    pub(crate) fn perform_one(&mut self, at: NodeId, action: Action) {
        let Some(site) = self.sites.get_mut(&at) else { return };
        match action {
            Action::Send { to, frame } => self.post(at, to, Transfer::Frame(frame)),
            Action::SendSession { id, begin, snapshot } => {
                self.post(at, id.to, Transfer::Session(id, begin, snapshot));
            }
            Action::Yield(takeover_request) => {
                let had = site.held.as_ref().and_then(|held| held.epoch);
                let reply = site.give(&takeover_request);
                if site.held.is_none()
                    && let Some(epoch) = had
                {
                    self.direct(at, |registry, _, out| registry.forget(&client(), epoch, out));
                }
                self.act(at, |takeover, now, out| {
                    takeover.on_takeover_reply(now, takeover_request, reply, out)
                });
            }
            Action::Keep { id, .. } => {
                if let Some(held) = &mut site.held {
                    held.is_off |= held.leaving.is_some_and(|(known, _)| known == id);
                }
            }
            Action::Withdraw { id, epoch, .. } => {
                let is_it =
                    |held: &mut Held| held.epoch == Some(epoch) && held.leaving.is_some_and(|it| it.0 == id);
                let gone = site.held.take_if(|held| is_it(held));
                let tail = gone.map_or_else(Vec::new, |held| {
                    held.messages.into_iter().skip(held.leaving.map_or(0, |(_, since)| since)).collect()
                });
                let tail = snapshot(&tail);
                self.direct(at, |registry, _, out| registry.forget(&client(), epoch, out));
                self.act(at, |takeover, now, out| takeover.on_withdrawn(now, id, tail, out));
            }
            Action::Install { request, epoch, arrived, .. } => {
                let is_new = site.held.is_none();
                if is_new && !arrived.first().is_some_and(|(_, first)| first.is_session()) {
                    self.act(at, |takeover, now, out| takeover.on_installed(now, request, true, out));
                    return;
                }
                for (_, arrived) in arrived {
                    let held =
                        site.held.get_or_insert_with(|| Held { epoch: Some(epoch), ..Held::default() });
                    held.messages.extend(texts(&arrived));
                }
                let is_renewed = site.held.as_mut().is_some_and(|held| {
                    let is_higher = held.epoch < Some(epoch);
                    if is_higher {
                        (held.epoch, held.is_off) = (Some(epoch), true);
                    }
                    is_higher
                });
                let is_slow = site.installing.as_mut().map(|claims| claims.push(request)).is_some();
                if is_new || is_renewed {
                    self.direct(at, |registry, _, out| registry.note(&client(), epoch, out));
                }
                if !is_slow {
                    self.act(at, |takeover, now, out| takeover.on_installed(now, request, false, out));
                }
            }
            Action::HearPeers { from, request } => {
                self.act(at, |takeover, now, out| takeover.on_heard(now, from, request, out));
            }
            Action::AddTail { client, epoch, tail, giver } => {
                let is_here = site.held.is_some();
                if let Some(held) = &mut site.held {
                    held.messages.extend(texts(&tail));
                }
                self.act(at, |takeover, now, out| match giver {
                    Some((from, request)) if is_here => takeover.on_tail_kept(from, request, out),
                    Some((from, request)) => takeover.on_tail_unwanted(from, request, out),
                    None if is_here => {}
                    None => takeover.on_late_messages(now, client, epoch, *tail),
                });
            }
            Action::EndArrival { .. } => {}
            Action::GiveUp(messages) => site.given_up.extend(texts(&messages)),
            Action::Seek { client, epoch } => {
                let is_over = site.held.as_ref().map(|held| held.is_clean);
                if let Some(is_over) = is_over {
                    let older = Older { client, epoch, is_over, by: Applicant::Unsaid };
                    self.act(at, |takeover, _, out| takeover.on_found(older, out));
                    return;
                }
                for to in self.sites.keys().copied().filter(|id| *id != at).collect::<Vec<_>>() {
                    let held = SessionFrame::Held(vec![(client.clone(), epoch)]);
                    self.post(at, to, Transfer::Frame(held));
                }
            }
            Action::Tell { ticket, claimed } => {
                site.told.push(claimed);
                if claimed == Claimed::Settled {
                    let claimed_under = site.takeover.epoch_of(ticket).filter(|_| site.is_hasty);
                    let epoch = claimed_under.unwrap_or_else(|| self.stamp(at.as_u128()));
                    let site = self.site(at.as_u128());
                    let is_new = site.held.is_none();
                    let held = site.held.get_or_insert_default();
                    (held.epoch, held.is_connected, held.leaving) = (Some(epoch), true, None);
                    if is_new {
                        self.direct(at, |registry, _, out| registry.note(&client(), epoch, out));
                    }
                    self.act(at, |takeover, now, out| takeover.on_connected(now, &client(), epoch, out));
                }
                self.act(at, |takeover, now, out| takeover.finish(now, ticket, out));
            }
            Action::Compare { at: other, sessions } => {
                let is_clean = site.held.as_ref().is_some_and(|held| held.is_clean);
                let own = site
                    .held
                    .as_ref()
                    .filter(|held| held.leaving.is_none() || held.is_off)
                    .and_then(|held| held.epoch);
                if let Some(ours) = own.filter(|ours| sessions.iter().any(|(_, theirs)| ours < theirs)) {
                    let frame = SessionFrame::Held(vec![(client(), ours)]);
                    self.post(at, other, Transfer::Frame(frame));
                }
                let newer = sessions.into_iter().filter_map(|(client, theirs)| {
                    let epoch = own.filter(|own| theirs < *own)?;
                    Some(Older { client, epoch, is_over: is_clean, by: Applicant::Unsaid })
                });
                let newer: Vec<_> = newer.collect();
                self.act(at, |takeover, now, out| takeover.on_held_here(now, other, newer, out));
            }
            Action::Announce { .. } => {
                let epoch = site
                    .held
                    .as_ref()
                    .filter(|held| held.leaving.is_none() || held.is_off)
                    .and_then(|it| it.epoch);
                for to in self.sites.keys().copied().filter(|id| *id != at).collect::<Vec<_>>() {
                    let held = epoch.map(|epoch| vec![(client(), epoch)]);
                    held.into_iter()
                        .for_each(|held| self.post(at, to, Transfer::Frame(SessionFrame::Held(held))));
                }
            }
            Action::Released { request, client } => {
                let is_here = site.held.is_some();
                self.direct(at, |registry, _, out| registry.close(request, &client, is_here, out));
            }
            Action::Failed(failure) => site.failures.push(failure),
        }
    }

    pub(crate) fn post(&mut self, from: NodeId, to: NodeId, transfer: Transfer) {
        self.links.entry((from, to)).or_default().push_back(transfer);
    }

    /// Delivers the next message of some link; false if none is left.
    pub(crate) fn step(&mut self) -> bool {
        self.step_on(0)
    }

    /// Delivers the next message of the link selected by `choice`; false if none is left.
    pub(crate) fn step_on(&mut self, choice: usize) -> bool {
        self.steps += 1;
        let is_busy = |(link, transfers): &(&(NodeId, NodeId), &VecDeque<Transfer>)| {
            !transfers.is_empty() && !self.blocked.contains(link)
        };
        let busy: Vec<(NodeId, NodeId)> = self.links.iter().filter(is_busy).map(|(link, _)| *link).collect();
        let Some((from, to)) = busy.get(choice % busy.len().max(1)).copied() else { return false };
        match self.links.get_mut(&(from, to)).and_then(VecDeque::pop_front) {
            Some(Transfer::Frame(SessionFrame::Offer(sessions))) => {
                let epoch = self.stamp(to.as_u128());
                let clients = sessions.into_iter().map(|(client, _)| client);
                self.act(to, |takeover, now, out| takeover.on_offered(now, from, epoch, clients, out));
            }
            Some(Transfer::Frame(frame)) => {
                self.act(to, |takeover, now, out| takeover.on_frame(now, from, frame, out));
            }
            Some(Transfer::Registry(frame)) => {
                self.direct(to, |registry, _, out| registry.on_frame(from, frame, out));
            }
            Some(Transfer::Session(id, begin, snapshot)) => self.hand_over(from, id, begin, snapshot, true),
            None => {}
        }
        true
    }

    fn hand_over(
        &mut self,
        from: NodeId,
        id: MoveId,
        begin: Option<Stamp>,
        mut snapshot: Box<Snapshot>,
        is_whole: bool,
    ) {
        let request = id.request;
        let mut frames = vec![SessionFrame::Begin { request, epoch: begin }];
        while let Some(bytes) = snapshot.give_piece(self.now, 10) {
            frames.push(SessionFrame::Piece { request, bytes });
        }
        if is_whole {
            frames.push(SessionFrame::End { request, is_last: begin.is_none() });
        }
        for frame in frames {
            self.act(id.to, |takeover, now, out| takeover.on_frame(now, from, frame, out));
        }
    }

    /// Breaks the link before the end of its next session or tail transfer. Returns false if no transfer is
    /// next.
    pub(crate) fn break_within(&mut self, from: u128, to: u128) -> bool {
        let transfers = self.links.remove(&(node(from), node(to)));
        let next = transfers.and_then(|mut transfers| transfers.pop_front());
        let Some(Transfer::Session(id, begin, snapshot)) = next else { return false };
        self.hand_over(node(from), id, begin, snapshot, false);
        true
    }

    pub(crate) fn run(&mut self) {
        while self.step() {}
    }

    /// Advances time until all nodes are idle, in small steps at first so that timeouts fire in order.
    pub(crate) fn settle(&mut self) {
        for time in [[TIMEOUT; 8], [DEPARTURE_MAX; 8]].concat() {
            self.run();
            self.pass(time);
        }
        self.run();
        for (id, site) in &self.sites {
            assert!(site.takeover.is_idle(), "{id:?} {:?}", site.takeover);
        }
    }

    /// The node is gone, with all that it had.
    pub(crate) fn kill(&mut self, dead: u128) {
        self.sites.remove(&node(dead));
        self.links.retain(|(from, to), _| *from != node(dead) && *to != node(dead));
        for at in self.sites.keys().copied().collect::<Vec<_>>() {
            self.direct(at, |registry, now, out| registry.on_close(now, node(dead), out));
            self.sites.get_mut(&at).unwrap().registry.on_gone(node(dead));
            self.act(at, |takeover, now, out| takeover.on_gone(now, node(dead), true, out));
        }
    }

    /// The connections between two nodes break, and are there again.
    pub(crate) fn flap(&mut self, one: u128, other: u128) {
        for (from, to) in [(one, other), (other, one)] {
            self.links.remove(&(node(from), node(to)));
        }
        for (at, peer) in [(one, other), (other, one)] {
            self.direct(node(at), |registry, now, out| registry.on_close(now, node(peer), out));
            self.direct(node(at), |registry, now, out| registry.on_open(now, node(peer), true, out));
            self.act(node(at), |takeover, _, out| takeover.on_link(node(peer), out));
        }
    }

    /// Breaks and restores the link, after which both ends list their sessions.
    pub(crate) fn cut(&mut self, one: u128, other: u128) {
        self.flap(one, other);
        for (at, peer) in [(one, other), (other, one)] {
            let held = self.site(at).held.as_ref().filter(|held| held.leaving.is_none() || held.is_off);
            if let Some(epoch) = held.and_then(|held| held.epoch) {
                let frame = SessionFrame::Held(vec![(client(), epoch)]);
                self.post(node(at), node(peer), Transfer::Frame(frame));
            }
        }
    }

    /// A message that reaches the session wherever it collects.
    pub(crate) fn publish(&mut self, text: &str) {
        let holder = self
            .sites
            .values_mut()
            .filter_map(|site| site.held.as_mut())
            .max_by_key(|held| held.leaving.is_some() && !held.is_off);
        holder.unwrap().messages.push(text.to_owned());
    }

    /// Each node that has a session, with the session's messages.
    pub(crate) fn holders(&self) -> Vec<(u128, Vec<&str>)> {
        let held = self.sites.iter().filter_map(|(id, site)| Some((id, site.held.as_ref()?)));
        held.map(|(id, held)| (id.as_u128(), held.messages.iter().map(String::as_str).collect())).collect()
    }
}

impl Site {
    fn give(&mut self, takeover_request: &TakeoverRequest) -> TakeoverReply {
        let Some(held) = &mut self.held else { return TakeoverReply::Nothing };
        let epoch = held.epoch.unwrap();
        if takeover_request.epoch <= epoch {
            return TakeoverReply::Newer(epoch);
        }
        (held.is_connected, held.is_off) = (false, false);
        if takeover_request.clean {
            self.held = None;
            return TakeoverReply::Nothing;
        }
        let known = held.leaving.filter(|(id, _)| *id == takeover_request.id);
        let (_, since) = *held.leaving.insert(known.unwrap_or((takeover_request.id, held.messages.len())));
        TakeoverReply::Session(Box::new(session(&held.messages[..since])), epoch)
    }
}

pub(super) fn snapshot(messages: &[String]) -> Snapshot {
    Snapshot::of_messages(messages.iter().map(|text| message(text)))
}

pub(super) fn session(messages: &[String]) -> Snapshot {
    Snapshot::of_session(messages.iter().map(|text| message(text)))
}

fn message(text: &str) -> Arc<Message> {
    let publication = Publication {
        topic: TopicRef::parse("t").unwrap(),
        payload: text.as_bytes(),
        qos: Qos::AtLeastOnce,
        retain: false,
        properties: &[],
        expires_at: None,
        publisher: None,
        tag: Tag::NONE,
    };
    publication.to_message()
}

fn texts(snapshot: &Snapshot) -> Vec<String> {
    let text = |payload: &[u8]| String::from_utf8_lossy(payload).into_owned();
    snapshot.queue.iter().map(|queued| text(queued.message.payload())).collect()
}
