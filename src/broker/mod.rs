//! The clients of this node and what connects them: sessions, subscriptions, fan-out, Wills.
//!
//! The broker is called by connections (packets in) and by the cluster (messages of peers in). It holds one
//! lock at a time, writes to sockets only what they take at once, and never waits.

mod across;
mod admission;
mod announce;
mod authorizing;
mod automatic;
mod backpressure;
mod bans;
mod bequests;
mod client;
mod closing;
mod connect;
mod delayed;
mod departed;
mod dispatch;
mod doubts;
mod drain;
mod durability;
mod entrusted;
mod expired;
mod explain;
mod fetches;
mod groups;
mod keeping;
mod kick;
mod last_packets;
mod last_publishes;
mod last_wills;
mod listing;
mod load;
mod moving;
mod nodes;
mod ownership;
mod parting;
mod publish;
mod recovery;
mod renewing;
mod replay;
mod restored;
mod retained;
mod returning;
mod rewriting;
mod roster;
mod settings;
mod shared;
mod spilling;
mod standing;
mod subscribe;
mod subscriptions;
mod sys;
#[cfg(test)]
mod tests;
mod timers;
mod waiting;
mod wall_clock;

use std::collections::BTreeMap;
use std::fmt;
use std::hash::BuildHasher as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use dashmap::DashMap;
use foldhash::fast::RandomState;
use parking_lot::Mutex;
use tracing::error;

pub use crate::cluster::{Claim, Claimant, Claimed, LAST_PACKETS_WAIT_MAX};
pub use admission::{Admission, Candidate};
pub use announce::{Announced, Announcement, AnnouncementError, Properties, Refused};
pub use bans::{BanListing, Banned, BannedError, TooManyBans};
pub use client::{Arrival, Client, Duty, Generation, Wire};
pub use connect::{Attached, NotYet};
pub use drain::{Drain, DrainOrder, DrainReport, Remains};
pub use durability::{PublishDurability, Safety};
pub use explain::{
    ClientReport, CopyReport, Explanation, GroupNode, GroupReport, NotMatching, NoteReport, Outcome,
    Question, QuestionError, RetainedReport, SessionReport,
};
pub use kick::{Kick, Kicked};
pub use last_packets::{LastPackets, Newcomers};
pub use listing::{
    ConnectionListing, Listed, Page, PageError, Pattern, PatternError, PayloadListing, RetainedListing,
    RetainedQuery, SessionListing, SessionQuery, SubscriptionListing, SubscriptionQuery,
};
pub use publish::Burst;

use crate::auth::{Authenticator, Authorizer, Rights};
pub use crate::auth::{PasswordCheck, UserName};
use crate::cluster::{
    self, Cluster, Inbound, InboundBurst, Members, MoveId, NodeId, OutOfDate, RetainedStore, Sessions,
    SpoolStore, Stamp,
};
use crate::codec::{Packet, ProtocolVersion, PublishProperties, ReasonCode};
use crate::incidents::Kind;
use crate::log_position::LogPosition;
use crate::message::{MessageId, Publication, Receipt, Room};
use crate::metrics::{Account, DropReason, Metrics, Place};
use crate::session::{self, ClientId, Incoming, Request, Snapshot};
use crate::storage::{Store, Ticket};
use crate::topic::{Rewrites, SubscriptionFilter, TopicRef};
use automatic::Automatic;
use backpressure::{Backpressure, Bottleneck};
use delayed::Delayed;
use departed::{Departed, Followers};
use dispatch::Ask;
use doubts::Doubts;
use expired::Expired;
use fetches::Fetches;
use last_wills::LastWills;
use publish::Destination;
use retained::{EXPIRED_MAX, Retained};
use returning::Returning;
pub use settings::{
    AutoSubscribeSettings, DelayedSettings, FlappingSettings, Overlapping, RetainedMode, RetainedSettings,
    RewriteSettings, SessionsSettings, Settings, SharedSettings, SharedStrategy, WrongKey,
};
use shared::Chooser;
use subscriptions::Subscriptions;
use sys::Sys;
use timers::Timers;
use wall_clock::WallClock;

/// A payload of which people are told: clients that were made for other brokers may fail on it.
const LARGE_BYTES: usize = 2 << 20;

/// One node's broker.
pub struct Broker {
    authenticator: ArcSwap<Authenticator>,
    authorizer: ArcSwap<Authorizer>,
    metrics: Arc<Metrics>,
    cluster: Option<Arc<Cluster>>,
    /// Where everything goes that is to outlive the node; `None` keeps it in memory.
    store: Option<Arc<Store>>,
    clients: DashMap<ClientId, Arc<Client>, RandomState>,
    /// Sessions that are at other nodes by now, while messages for them may still come here.
    withdrawn: Mutex<BTreeMap<MoveId, Arc<Client>>>,
    /// Sessions that are at other nodes, and for which peers may still have messages.
    departed: Departed,
    sessions_settings: SessionsSettings,
    /// Of sessions whose clients have never been connected here.
    away_limits: Arc<session::Settings>,
    /// Wills of clients that were connected when the node was killed.
    last_wills: LastWills,
    /// Memory of the Wills that wait for their delay.
    will_bytes: AtomicUsize,
    subscriptions: Subscriptions,
    retained: Retained,
    /// Questions of new subscriptions to the other nodes.
    fetches: Mutex<Fetches>,
    /// Whether this node has caught up with the cluster, so that retained messages may be replayed and delayed ones published.
    may_replay: AtomicBool,
    rewrites: Rewrites,
    automatic: Automatic,
    delayed_settings: DelayedSettings,
    delayed: Mutex<Delayed>,
    /// Of what is in `delayed`. Locked only with that.
    delayed_account: Mutex<Account>,
    /// Held while a count of subscriptions is compared with the advertised route and the route is changed, so
    /// that the last change of the count decides.
    route_turn: Mutex<()>,
    /// Held while the others are told of a Will, so that they hear the last state last.
    will_turn: Mutex<()>,
    timers: Mutex<Timers>,
    /// Clients whose next message waits for room elsewhere.
    backpressure: Arc<Backpressure>,
    wall_clock: WallClock,
    doubts: Mutex<Doubts>,
    sys_interval: Duration,
    /// Sessions whose clients did not come back.
    expired: Mutex<Expired>,
    /// Who may not connect.
    bans: Mutex<bans::Table>,
    flapping_settings: FlappingSettings,
    flapping: Mutex<bans::Flapping>,
    /// Members of shared subscriptions whose messages are read for other members.
    returning: Mutex<Vec<Returning>>,
    /// By how many copies the ledger was out when that was said last.
    ledger_told: AtomicI64,
    /// Set at the first tick.
    sys: Mutex<Option<Sys>>,
    /// Clients are sent to other nodes, and none is taken.
    draining: AtomicBool,
    stopping: AtomicBool,
}

/// The connection has been closed or taken over: its owner must let go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gone;

impl Broker {
    /// Without a `cluster` the node is on its own.
    #[must_use]
    pub fn new(
        settings: Settings,
        authenticator: Authenticator,
        metrics: Arc<Metrics>,
        cluster: Option<Arc<Cluster>>,
    ) -> Self {
        let hasher = RandomState::default();
        let chooser = Chooser { strategy: settings.shared.strategy, seed: hasher.hash_one(0) };
        let me = cluster.as_ref().map(|cluster| cluster.identity().id);
        metrics.queued.set_max(settings.sessions.queued_max);
        metrics.queued_bytes.set_max(settings.sessions.queued_bytes_max);
        metrics.outbox_bytes.set_max(settings.sessions.outbox_memory_max);
        Self {
            authenticator: ArcSwap::from_pointee(authenticator),
            authorizer: ArcSwap::default(),
            metrics: Arc::clone(&metrics),
            cluster,
            store: None,
            clients: DashMap::with_hasher(hasher),
            withdrawn: Mutex::default(),
            departed: Departed::default(),
            sessions_settings: settings.sessions,
            away_limits: Arc::default(),
            last_wills: LastWills::default(),
            will_bytes: AtomicUsize::new(0),
            subscriptions: Subscriptions::new(chooser, settings.overlapping),
            retained: Retained::new(settings.retained, me),
            fetches: Mutex::default(),
            may_replay: AtomicBool::new(me.is_none()),
            rewrites: settings.rewrite.rules,
            automatic: Automatic::new(settings.auto_subscribe.subscriptions),
            delayed: Mutex::new(Delayed::default()),
            delayed_account: Mutex::new(Account::new(&metrics, Place::Delayed)),
            delayed_settings: settings.delayed,
            route_turn: Mutex::new(()),
            will_turn: Mutex::new(()),
            timers: Mutex::new(Timers::default()),
            backpressure: Arc::default(),
            wall_clock: WallClock::default(),
            doubts: Mutex::default(),
            sys_interval: settings.sys_interval,
            expired: Mutex::default(),
            bans: Mutex::default(),
            flapping_settings: settings.flapping,
            flapping: Mutex::default(),
            returning: Mutex::default(),
            ledger_told: AtomicI64::new(0),
            sys: Mutex::new(None),
            draining: AtomicBool::new(false),
            stopping: AtomicBool::new(false),
        }
    }

    /// The limits of sessions whose clients have not been connected since the node started, or since the sessions came here.
    #[must_use]
    pub fn with_away_limits(mut self, limits: session::Settings) -> Self {
        self.away_limits = Arc::new(limits);
        self
    }

    /// One that admits everybody, for the tests of modules above.
    #[cfg(test)]
    pub(crate) fn for_tests(metrics: Arc<Metrics>, cluster: Option<Arc<Cluster>>) -> Arc<Self> {
        let authenticator = Authenticator::with_credentials(true, None);
        Arc::new(Self::new(Settings::default(), authenticator, metrics, cluster))
    }

    /// Takes one packet of a connected client. What it causes is appended and noted in `burst`; flush that
    /// after the last packet at hand.
    ///
    /// # Errors
    /// [`Gone`] when `generation` is no longer the client's connection, or has just been closed.
    pub fn on_packet(
        self: &Arc<Self>,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        packet: Packet<'_>,
        burst: &mut Burst,
    ) -> Result<(), Gone> {
        let _turn = self.turn();
        let is_publish = matches!(packet, Packet::Publish(_));
        let asked: Vec<&str> = match &packet {
            Packet::Subscribe(subscribe) => subscribe.filters.iter().map(|it| it.filter).collect(),
            _ => Vec::new(),
        };
        // With the rights of this connection, whoever takes its place in the next moment.
        let taken = client.with_connected(generation, |state| {
            let (session, out) = state.session_and_outbox();
            let request = session.on_packet(now, packet, out);
            let needs_rights = matches!(request, Ok(Request::Publish(_) | Request::Subscribe { .. }));
            (request, if needs_rights { state.rights.clone() } else { None })
        });
        let (request, rights) = taken.ok_or(Gone)?;
        match request {
            Ok(Request::None) => {
                if is_publish {
                    self.hold_again(client, generation);
                }
                // It may have been an acknowledgement.
                self.on_room(now, client, generation, burst);
                Ok(())
            }
            Ok(Request::Publish(incoming)) => {
                self.on_publish(now, client, generation, rights.as_deref(), &incoming, burst);
                Ok(())
            }
            Ok(Request::Subscribe { packet_id, mut filters }) => {
                self.rewrite_filters(client, &mut filters, |subscription| &mut subscription.filter);
                self.authorize_filters(client, rights.as_deref(), &mut filters);
                self.subscribe(now, client, generation, packet_id, filters, &asked);
                Ok(())
            }
            Ok(Request::Unsubscribe { packet_id, mut filters }) => {
                self.rewrite_filters(client, &mut filters, |filter| filter);
                self.unsubscribe(now, client, generation, packet_id, filters, burst);
                Ok(())
            }
            Ok(Request::Authenticate { method, begins, data }) => {
                self.authenticate_again(client, generation, method, begins, data)
            }
            Ok(Request::Disconnect) => {
                // It may still wait for the answers to what it has said before.
                client.with_connected(generation, |state| state.closing |= state.outbox.is_held());
                Err(Gone)
            }
            Err(reason) => {
                self.refuse(client, generation, reason);
                Err(Gone)
            }
        }
    }

    /// Closes a connection because of what the client sent, or failed to send.
    pub fn refuse(&self, client: &Arc<Client>, generation: Generation, reason: ReasonCode) {
        self.refuse_because(client, generation, reason, &"");
    }

    /// The same; `detail` says more in the log.
    pub fn refuse_because(
        &self,
        client: &Arc<Client>,
        generation: Generation,
        reason: ReasonCode,
        detail: &dyn fmt::Display,
    ) {
        let reason_name = crate::metrics::ReasonLabel { reason: reason.name() };
        self.metrics.protocol_errors.get_or_create(&reason_name).inc();
        client.close_because(generation, reason, detail);
    }

    fn on_publish(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        rights: Option<&Rights>,
        incoming: &Incoming<'_>,
        burst: &mut Burst,
    ) {
        let mut publication = incoming.publication(client.id().as_str());
        burst.on_received(publication.payload.len());
        if LARGE_BYTES < publication.payload.len() {
            let detail = format_args!("{} bytes to {}", publication.payload.len(), publication.topic);
            client.tell(Kind::LargeMessage, "large_message", &detail);
        }
        let rewritten = self.rewrite_topic(client, publication.topic);
        if let Ok(Some(topic)) = &rewritten {
            publication.topic = topic.as_ref();
        }
        let destination = match &rewritten {
            Ok(_) => self.destination(publication.topic),
            Err(reason) => Err(*reason),
        };
        let destination = destination.and_then(|it| self.authorize_publish(client, rights, it, &publication));
        let is_delayed = matches!(destination, Ok(Destination::Later(_)));
        let lacks_disk = destination.is_ok() && self.lacks_disk(Some(client), &publication, is_delayed);
        if lacks_disk {
            self.metrics.dropped(DropReason::StorageFailing).inc();
            let version = client.with_connection(generation, |session, _| session.version());
            // Older clients would take any acknowledgement for a promise.
            if version.flatten() != Some(ProtocolVersion::V5) {
                let detail =
                    "the data directory takes nothing, and this version of MQTT has no way to say so";
                client.close_because(generation, ReasonCode::QuotaExceeded, &detail);
                return;
            }
        }
        let reason = match destination {
            Ok(_) if lacks_disk => ReasonCode::QuotaExceeded,
            Ok(Destination::Now) if self.refuses_to_retain(now, client, generation, &publication) => {
                ReasonCode::QuotaExceeded
            }
            Ok(destination) => {
                burst.links().promise_room(); // See `Broker::must_wait`.
                let author =
                    || Some(client.with_state(|state| state.session.user().cloned()).unwrap_or_default());
                let reason = self.publish(now, &destination, &publication, author, burst);
                self.note_publish(client, burst);
                reason
            }
            Err(reason) => reason,
        };
        if reason.is_error() {
            let is_nodes_own =
                reason == ReasonCode::NotAuthorized && publication.topic.as_str().starts_with('$');
            let word = if is_nodes_own { "topic_refused" } else { reason.name() };
            client.tell(Kind::MessageRefused, word, &publication.topic);
        } else if publication.retain && publication.topic.as_str().chars().any(char::is_control) {
            client.tell(Kind::OddTopic, "control_characters", &publication.topic);
        }
        if let Some(id) = incoming.packet_id {
            let (ticket, durability_wait) = (self.ticket(), burst.links().take_durability_wait());
            // In one go, so that nobody writes the acknowledgement in between.
            client.with_connected(generation, |state| {
                let (session, out) = state.session_and_outbox();
                session.on_published(id, incoming.qos, reason, out);
                if !reason.is_error() {
                    client.hold(state, ticket, durability_wait);
                }
            });
        }
    }

    /// Clients, or somebody over HTTP, have published so much.
    fn count_received(&self, messages: u64, payload_bytes: u64) {
        self.metrics.messages_received.inc_by(messages);
        self.metrics.payload_bytes_received.inc_by(payload_bytes);
    }

    /// The client's socket has room again.
    pub fn on_writable(&self, now: Instant, client: &Arc<Client>, generation: Generation) {
        let _turn = self.turn();
        client.on_writable(generation, now);
        let mut burst = Burst::default();
        self.on_room(now, client, generation, &mut burst);
        self.flush(&mut burst);
    }

    /// An acknowledgement or the socket may have made room: what waited for it follows.
    fn on_room(&self, now: Instant, client: &Arc<Client>, generation: Generation, burst: &mut Burst) {
        if self.continue_replays(now, client, generation) {
            burst.touch(client);
        }
        if client.is_called.load(Ordering::Relaxed) {
            self.answer_call(now, client, burst);
        }
    }

    /// Does what has become due. True when that was more than is done at once: call again soon.
    #[must_use]
    pub fn on_tick(&self, now: Instant) -> bool {
        if let Some(store) = &self.store {
            store.on_tick(now);
            // A disk that does not answer holds up nobody: what it would have to take is refused.
            if !store.is_behind() {
                self.resume(now, Bottleneck::Store, usize::MAX);
            }
        }
        let _turn = self.turn();
        let in_doubt = self.wall_clock.doubted_before(now).is_some();
        let expired = self.retained.expire(now, in_doubt);
        if expired > 0 {
            self.count_retained();
        }
        self.expire_bans(now, in_doubt);
        self.release_replays(now);
        self.look_after_fetches(now);
        self.settle_doubts(now);
        let mut burst = Burst::default();
        let mut is_more_due = expired == EXPIRED_MAX;
        loop {
            if burst.is_spent() {
                is_more_due = true;
                break;
            }
            let due = self.timers.lock().pop(now);
            let due = due.or_else(|| self.pop_end_of_away(now));
            let Some((client, generation, due)) = due else { break };
            self.on_due(now, &client, generation, due, &mut burst);
        }
        is_more_due |= self.go_on_returning(now, &mut burst);
        // Before, it would miss the subscribers at the other nodes.
        if self.may_replay.load(Ordering::Acquire) {
            is_more_due |= self.publish_delayed(now, &mut burst);
        }
        is_more_due |= self.publish_last_wills(now, &mut burst);
        self.publish_sys(now, &mut burst);
        self.flush(&mut burst);
        self.look_at_ledger();
        self.metrics.incidents.on_tick(now);
        is_more_due
    }

    /// Says so when copies have vanished, or were counted twice. That is a fault of this program, whatever others do.
    fn look_at_ledger(&self) {
        let difference = self.metrics.ledger.difference();
        if self.ledger_told.swap(difference, Ordering::Relaxed) < difference {
            error!(
                copies = difference,
                "the ledger does not balance: please report what `flockmq ledger --json` says"
            );
        }
    }

    /// Ends every connection with 0x8B, publishes the Wills that are left and takes no more clients; the node
    /// is stopping. What only its memory has is lost. Returns whose persistent sessions may be asked for by other nodes now.
    pub fn shutdown(&self, now: Instant) -> Vec<ClientId> {
        let _turn = self.turn();
        self.stopping.store(true, Ordering::SeqCst);
        let clients: Vec<Arc<Client>> = self.clients.iter().map(|entry| Arc::clone(entry.value())).collect();
        let is_coming = |client: &&Arc<Client>| {
            client.with_state(|state| state.is_connected() && state.session.is_persistent())
        };
        let coming = clients.iter().filter(is_coming).map(|client| client.id().clone()).collect();
        let mut burst = Burst::default();
        for client in &clients {
            self.say_last_words(now, client, &mut burst);
        }
        self.publish_all_last_wills(now, &mut burst);
        self.lose_delayed(); // Wills may have come to them.
        self.flush(&mut burst);
        coming
    }
}

impl Inbound for Broker {
    fn burst(&self) -> Box<dyn InboundBurst + '_> {
        Box::new(PeerBurst {
            broker: self,
            burst: Burst::default(),
            entrusted: None,
            is_late: false,
            followers: Followers::new(),
            ticket: 0,
        })
    }

    fn sessions(&self) -> Option<&dyn Sessions> {
        Some(self)
    }

    fn retained(&self) -> Option<&dyn RetainedStore> {
        Some(&self.retained)
    }

    fn members(&self) -> Option<&dyn Members> {
        Some(self)
    }

    fn spool_store(&self) -> Option<&dyn SpoolStore> {
        self.store.is_some().then_some(self)
    }

    fn bans(&self) -> Option<&dyn cluster::Bans> {
        Some(self)
    }

    fn on_out_of_date(&self, now: Instant, until: Option<Instant>, out_of_date: OutOfDate) {
        self.let_go_of_the_past(now, until, out_of_date);
    }

    fn when_written(&self, ticket: u64, then: Box<dyn FnOnce() + Send>) {
        match &self.store {
            Some(store) => store.on_written(Ticket::of_number(ticket), then),
            None => then(),
        }
    }

    fn on_fetched(&self, now: Instant, peer: NodeId, ask: Option<u64>) {
        self.on_fetched_all(now, peer, ask);
    }

    fn on_arriving(&self, now: Instant, peer: NodeId) {
        self.prolong_fetches(now, peer);
    }

    fn is_behind(&self) -> bool {
        self.is_bottleneck(Bottleneck::Store)
    }

    fn on_relief(&self, now: Instant, peer: NodeId, publishers_max: usize) {
        self.resume(now, Bottleneck::Peer(peer), publishers_max);
    }

    fn on_retain_moved(&self, topic: TopicRef<'_>, stamp: Stamp) {
        self.retained.on_moved(topic, stamp);
        self.count_retained();
    }
}

/// Messages of a peer, and whom they have touched.
struct PeerBurst<'a> {
    broker: &'a Broker,
    burst: Burst,
    /// Up to where the peer's messages are taken that this node has to keep, with the message that comes next.
    entrusted: Option<(NodeId, LogPosition)>,
    /// Whether the message that comes next is for persistent sessions only.
    is_late: bool,
    /// Messages for sessions that have left.
    followers: Followers,
    /// Of what was written.
    ticket: u64,
}

impl PeerBurst<'_> {
    /// A peer is trusted to be one of us, not to be free of faults: what it relays is checked before it becomes part of
    /// packets to clients.
    fn is_sound(&self, publication: &Publication<'_>) -> bool {
        let properties = publication.properties;
        let is_sound = properties.is_empty() || PublishProperties::from_forwarded(properties).is_ok();
        if !is_sound {
            self.broker.metrics.dropped(DropReason::PeerMalformed).inc();
        }
        is_sound
    }

    fn publish(&mut self, now: Instant, from: NodeId, id: MessageId, publication: &Publication<'_>) {
        if !self.broker.departed.is_empty() {
            let left_out = self.broker.departed.follow(from, id, publication, &mut self.followers);
            self.broker.metrics.dropped(DropReason::QueueFull).inc_by(left_out as u64);
        }
        if std::mem::take(&mut self.is_late) {
            self.broker.publish_late(now, id, publication, &mut self.burst);
        } else {
            self.broker.publish_from_peer(now, from, id, publication, &mut self.burst);
        }
    }
}

impl InboundBurst for PeerBurst<'_> {
    fn on_publish(&mut self, now: Instant, from: NodeId, id: MessageId, publication: &Publication<'_>) {
        let _turn = self.broker.turn();
        self.keep_progress();
        if self.is_sound(publication) && !self.broker.take_delayed(now, publication) {
            self.publish(now, from, id, publication);
        }
        self.ticket = self.ticket.max(self.broker.ticket().number());
    }

    fn on_spooled(&mut self, from: NodeId, mark: LogPosition, is_late: bool) {
        (self.entrusted, self.is_late) = (Some((from, mark)), is_late);
    }

    fn ticket(&self) -> u64 {
        self.ticket
    }

    fn on_spooled_for_group(
        &mut self,
        now: Instant,
        id: MessageId,
        share: &Arc<SubscriptionFilter>,
        publication: &Publication<'_>,
    ) {
        let _turn = self.broker.turn();
        self.keep_progress();
        if self.is_sound(publication) {
            self.broker.take_late_order(now, id, share, publication, &mut self.burst);
        }
        self.ticket = self.ticket.max(self.broker.ticket().number());
    }

    fn on_shared_delivery(
        &mut self,
        now: Instant,
        id: MessageId,
        share: &Arc<SubscriptionFilter>,
        least: Room,
        receipt: Arc<Receipt>,
        publication: &Publication<'_>,
    ) {
        let _turn = self.broker.turn();
        if self.is_sound(publication) {
            let ask = Ask { least, receipt: Some(&receipt) };
            self.broker.take_order(now, id, share, ask, publication, &mut self.burst);
            // Whoever gave it forgets it then.
            self.broker.drop_when_written(receipt);
        }
    }

    fn on_retain(
        &mut self,
        now: Instant,
        from: NodeId,
        id: MessageId,
        arrival: cluster::Arrival,
        stamp: Stamp,
        publication: &Publication<'_>,
    ) {
        let _turn = self.broker.turn();
        self.keep_progress();
        // What begins with `$` is each node's own.
        if self.is_sound(publication) && !publication.topic.is_dollar() {
            // Kept before it is delivered, as where it was published.
            self.broker.retain_from_peer(now, from, publication, stamp, arrival);
            if arrival == cluster::Arrival::Live {
                self.publish(now, from, id, publication);
            }
        }
        self.ticket = self.ticket.max(self.broker.ticket().number());
    }
}

impl Drop for PeerBurst<'_> {
    fn drop(&mut self) {
        for (client, (epoch, user, queue)) in std::mem::take(&mut self.followers) {
            // Who has come back here has got them.
            if let Some(cluster) = self.broker.cluster.as_ref().filter(|_| !self.broker.has_session(&client))
            {
                cluster.takeover().send_late_messages(client, epoch, Snapshot::of_queue(queue).of_user(user));
            }
        }
        self.broker.flush(&mut self.burst);
    }
}
