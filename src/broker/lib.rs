//! The clients of this node and what connects them: sessions, subscriptions, fan-out, Wills.
//!
//! The broker is called by connections (packets in) and by the cluster (messages of peers in). It holds one
//! lock at a time, writes to sockets only what they take at once, and never waits.
//!
//! Each folder is a feature that owns its state. [`Broker`] passes packets and ticks to them, `inbound` the calls of the
//! cluster, and `wiring` builds them.

mod access;
mod admin;
pub mod backup;
mod backup_watch;
mod bans;
mod capture;
mod clients;
mod clock_jump;
#[doc(hidden)]
pub mod compat;
mod connect;
mod context;
mod continuity;
mod counters;
mod event_queue;
mod events;
mod grants;
mod inbound;
mod long_queues;
mod persistence;
mod publish;
mod recovery;
mod retained;
mod sessions;
mod settings;
mod shared;
mod standby;
mod strategy;
mod streams;
mod subscribe;
mod subscriptions;
mod takeover;
#[cfg(test)]
mod tests;
mod topics;
mod unacknowledged;
mod wills;
mod wiring;
mod workers;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Instant;

use access::Access;
use admin::SysTopics;
pub use admin::{
    AccessReload, Admin, AdminPublisher, Announced, Announcement, AnnouncementError, Backlogs, ChangedUsers,
    ClientReport, ConfiguredAccess, ConnectionListing, CopyReport, Drain, DrainOrder, DrainReport, Explainer,
    Explanation, GroupNode, GroupReport, Listed, Listings, NotMatching, NoteReport, Outcome, Page, PageError,
    Pattern, PatternError, PayloadListing, Properties, Question, QuestionError, Refused, Remains,
    RetainedAdmin, RetainedListing, RetainedQuery, RetainedReport, SessionCounts, SessionListing,
    SessionQuery, SessionReport, SubscriptionListing, SubscriptionQuery, TreeChild, TreeLevel, TreeRest,
};
pub use admin::{
    AffectedClients, ClientLoad, ClientRank, ClientTraffic, RebalanceMoves, Rebalancer, TrafficCounts,
};
pub use admin::{AffectedSubscription, AffectedSubscriptions, RuleEffect};
pub use admin::{
    MessageListing, SessionDetails, TopicBrowser, TopicContents, TopicPage, TopicReport, TopicSelection,
};
use backup::Backups;
pub use bans::{BanListing, Banned, BannedError, Bans, TooManyBans};
pub use capture::WorkerAddress;
pub use clients::{
    Arrival, Attached, Burst, Client, Clients, Duty, Generation, Gone, LastPackets, Newcomers, Wire,
};
pub use connect::{Admission, Candidate, Connector, Gatekeeper, NotYet};
use context::Context;
use continuity::{Continuity, Corrector};
pub use counters::BrokerMetrics;
pub use flockmq_auth::{Denied, PasswordCheck, Proof, UserName, external};
use flockmq_cluster::Cluster;
pub use flockmq_cluster::{Claimant, Claimed, LAST_PACKETS_WAIT_MAX, Located, Refusal as SessionRefusal};
use flockmq_mqtt::codec::{Packet, ReasonCode, Run};
use flockmq_mqtt::session::{ClientId, Request};
use flockmq_runtime::black_box;
use flockmq_runtime::error;
use flockmq_runtime::tasks::Tasks;
pub use grants::{AccessTrial, Grants};
use persistence::{DiskSpool, WallClock};
pub use persistence::{PublishDurability, Safety};
pub use publish::{Backpressure, Tap, TapQuery, Tapped, TooManyWatches};
use publish::{Bottleneck, DelayedMessages, FanOut, PublishHandler, Sender};
pub use recovery::Recovery;
use retained::{CatchUp, EXPIRED_MAX, Retained};
pub use sessions::{Kick, Kicked, Lifecycle};
pub use settings::{
    AutoSubscribeSettings, DelayedSettings, FlappingSettings, Overlapping, RetainedMode, RetainedSettings,
    RewriteSettings, SessionsSettings, Settings, SharedSettings, SharedStrategy, WrongKey,
};
use shared::Dispatcher;
use standby::Standby;
pub use streams::{
    StreamHistory, StreamMessage, StreamOffset, StreamOffsetError, StreamReport, StreamSettings, Streams,
};
use subscribe::{AutoSubscriber, Fetcher, Replayer, SubackTerms, SubscribeHandler};
pub use subscribe::{SubscriptionEdit, SubscriptionEditError, SubscriptionEditor};
pub use takeover::{Claim, Claims, Takeover};
use takeover::{DedupWindow, LateMessages};
use topics::TopicRules;
use wills::Wills;
use workers::WorkerHost;
pub use workers::{BridgeReport, FailedMessage, LocalClient, WorkerReport, WorkerState, Workers};

/// One node's broker.
pub struct Broker {
    context: Context,
    catch_up: Arc<CatchUp>,
    retained: Arc<Retained>,
    clients: Arc<Clients>,
    wall_clock: Arc<WallClock>,
    spool: Arc<DiskSpool>,
    bans: Arc<Bans>,
    topics: Arc<TopicRules>,
    access: Arc<Access>,
    dispatcher: Arc<Dispatcher>,
    fetcher: Arc<Fetcher>,
    replayer: Arc<Replayer>,
    subscribe: Arc<SubscribeHandler>,
    auto_subscriber: Arc<AutoSubscriber>,
    fan_out: Arc<FanOut>,
    delayed: Arc<DelayedMessages>,
    publish: Arc<PublishHandler>,
    backpressure: Backpressure,
    shedding: clients::shedding::Shedding,
    requeuing: clients::requeuing::Requeuing,
    wills: Arc<Wills>,
    lifecycle: Arc<Lifecycle>,
    dedup_window: Arc<DedupWindow>,
    late_messages: Arc<LateMessages>,
    takeover: Arc<Takeover>,
    continuity: Continuity,
    corrector: Corrector,
    standby: Standby,
    claims: Claims,
    gatekeeper: Gatekeeper,
    grants: Arc<Grants>,
    connector: Connector,
    recovery: Recovery,
    backups: Backups,
    admin: Admin,
    sys: SysTopics,
    workers: Arc<Workers>,
    streams: Arc<Streams>,
    /// The ledger imbalance at the last check, in copies.
    ledger_told: AtomicI64,
}

impl Broker {
    /// Processes one packet of a connected client. The resulting output is appended and recorded in `burst`;
    /// flush the burst after the last available packet.
    ///
    /// # Errors
    /// [`Gone`] when `generation` is no longer the client's connection, or has just been closed.
    pub fn on_packet(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        packet: Packet<'_>,
        burst: &mut Burst,
    ) -> Result<(), Gone> {
        self.on_run(now, client, generation, &packet, &mut Run::single(), burst)
    }

    /// Processes a packet like [`Broker::on_packet`], together with as many of its run as can share its checks, locks
    /// and lookups. The caller goes on behind [`Run::taken`].
    ///
    /// # Errors
    /// As for [`Broker::on_packet`].
    #[doc(hidden)]
    pub fn on_run(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        packet: &Packet<'_>,
        run: &mut Run<'_>,
        burst: &mut Burst,
    ) -> Result<(), Gone> {
        let _transaction = self.context.transaction();
        let is_publish = matches!(packet, Packet::Publish(_));
        let mut state = client.lock_connected(generation).ok_or(Gone)?;
        if !is_publish {
            state.look_at_room();
        }
        let (session, out) = state.session_and_outbox();
        let request = session.take_packet(now, packet, out);
        if let Packet::Publish(publish) = packet {
            state.queue_metrics.on_received(1, publish.payload.len());
            client.keep_inbound(&mut state);
        } else {
            if matches!(request, Ok(Request::None)) {
                session.take_acknowledgements(now, run, out);
                burst.on_run(run.taken());
            }
            client.keep(&mut state);
            client.note(&state);
        }
        // Take the rights under the same lock, so that a concurrent takeover cannot replace them.
        let needs_rights = matches!(request, Ok(Request::Publish(_) | Request::Subscribe { .. }));
        let rights = if needs_rights { state.rights.clone() } else { None };
        drop(state);
        match request {
            Ok(Request::None) => {
                if is_publish {
                    self.clients.hold_again(client, generation);
                }
                // The packet may have been an acknowledgement, which frees room.
                self.on_room(now, client, generation, burst);
                Ok(())
            }
            Ok(Request::Publish(ref incoming)) => {
                let sender = Sender { client, generation, rights: rights.as_deref() };
                self.publish.on_publish(now, sender, incoming, run, burst);
                Ok(())
            }
            Ok(Request::Subscribe { packet_id, mut filters }) => {
                self.subscribe.make_room(filters.len(), burst);
                let (asked, offset): (Vec<&str>, _) = match packet {
                    Packet::Subscribe(it) => {
                        (it.filters.iter().map(|it| it.filter).collect(), streams::offset_of(it))
                    }
                    _ => (Vec::new(), None),
                };
                self.subscribe.report_request(client, &filters);
                self.topics.rewrite_filters(client, &mut filters, |subscription| &mut subscription.filter);
                let mut terms = SubackTerms { asked, ..SubackTerms::default() };
                let wanted = self.streams.subscriber.resolve(client, offset, &mut filters, &mut terms);
                if !self.access.authorize_filters(client, generation, rights.as_deref(), &mut filters) {
                    return Ok(());
                }
                self.streams.subscriber.add_readers(now, client, wanted, &filters, &mut terms);
                self.subscribe.on_subscribe(now, client, generation, packet_id, filters, terms);
                clients::readers::prune(client, now);
                // Rights that were set meanwhile have not seen these subscriptions.
                if client.rights().as_ref().map(Arc::as_ptr) != rights.as_ref().map(Arc::as_ptr) {
                    self.grants.enforce(
                        now,
                        &Attached { client: Arc::clone(client), generation },
                        None,
                        burst,
                    );
                }
                Ok(())
            }
            Ok(Request::Unsubscribe { packet_id, mut filters }) => {
                self.topics.rewrite_filters(client, &mut filters, |filter| filter);
                filters.iter_mut().flatten().for_each(|it| self.topics.streams.resolve_known(client, it));
                self.subscribe.on_unsubscribe(now, client, generation, packet_id, filters, burst);
                Ok(())
            }
            Ok(Request::Authenticate { method, begins, data }) => {
                self.gatekeeper.authenticate_again(client, generation, method, begins, data)
            }
            Ok(Request::Disconnect) => {
                // The client may still be waiting for held responses to earlier packets.
                client.with_connected(generation, |state| {
                    state.closing |= state.outbox.is_held();
                    state.goodbye = Some(ReasonCode::Success);
                });
                Err(Gone)
            }
            Err(reason) => {
                self.clients.refuse(client, generation, reason);
                Err(Gone)
            }
        }
    }

    /// Takes the store's lock once for the next calls of [`Broker::on_packet`] on this thread. Commits wait until the
    /// guard is dropped.
    #[must_use]
    pub fn keep_batch_open(&self) -> Option<impl Drop + '_> {
        self.context.store.as_ref()?.keep_batch_open()
    }

    /// The client's socket has room again.
    pub fn on_writable(&self, now: Instant, client: &Arc<Client>, generation: Generation) {
        let _transaction = self.context.transaction();
        client.on_writable(generation, now);
        let mut burst = Burst::default();
        self.on_room(now, client, generation, &mut burst);
        burst.flush(&self.context);
    }

    /// Continues the work that waited for room, after an acknowledgement or a writable socket.
    fn on_room(&self, now: Instant, client: &Arc<Client>, generation: Generation, burst: &mut Burst) {
        if self.replayer.advance(now, client, generation) {
            burst.touch(client);
        }
        if client.is_called.load(Ordering::Relaxed) {
            self.dispatcher.answer_call(now, client, burst);
        }
    }

    /// Runs the work that is due. Returns true if some remains; then call again soon.
    #[must_use]
    pub fn on_tick(&self, now: Instant) -> bool {
        if let Some(store) = &self.context.store {
            store.on_tick(now);
            // A stalled disk must not block publishers; messages that need it are refused instead.
            if !store.is_behind() {
                self.backpressure.resume(now, Bottleneck::Store, usize::MAX);
            }
        }
        if self.is_frozen() {
            return false;
        }
        let _transaction = self.context.transaction();
        self.backpressure.on_serving(now);
        self.publish.admission.capacity.full_queues.on_tick(now);
        self.shedding.on_tick(now);
        self.requeuing.on_tick(now);
        self.admin().rebalancer.on_tick(now);
        self.context.metrics.traffic.on_tick();
        let in_doubt = self.wall_clock.doubted_before(now).is_some();
        let expired = self.retained.expire(now, in_doubt);
        if expired > 0 {
            self.retained.update_gauges();
        }
        self.bans.expire(now, in_doubt);
        self.replayer.release(now);
        self.fetcher.on_tick(now);
        self.backups.on_tick(now);
        self.dedup_window.narrow_when_settled(now);
        self.fan_out.expire_delivered_wills(now);
        let has_holds = self.takeover.release_holds(now);
        let mut burst = Burst::default();
        let mut is_more_due = has_holds || expired == EXPIRED_MAX;
        is_more_due |= self.retained.delete_outdated();
        loop {
            if burst.is_spent() {
                is_more_due = true;
                break;
            }
            let due = self.clients.pop_due(now);
            let due = due.or_else(|| self.wall_clock.pop_end_of_away(now));
            let Some((client, generation, due)) = due else { break };
            if !matches!(due, clients::Due::SessionEnd)
                || self.continuity.may_expire(now, &client, generation)
            {
                self.lifecycle.on_due(now, &client, generation, due, &mut burst);
            }
        }
        is_more_due |= self.dispatcher.continue_redispatch(now, &mut burst);
        // Until the node has caught up, delayed messages would miss remote subscribers.
        if self.catch_up.is_done() {
            is_more_due |= self.delayed.publish_due(now, &mut burst);
        }
        is_more_due |= self.wills.publish_last_wills(now, &mut burst);
        self.corrector.on_tick(now, &mut burst);
        self.wills.close_outlived(now);
        is_more_due |= self.wills.presence.publish_deferred(now, &mut burst);
        is_more_due |= self.subscribe.remove_leftovers(subscribe::REMOVED_AT_ONCE);
        if !self.context.backup_watch.awaits_restore() {
            self.sys.on_tick(now, &mut burst);
        }
        burst.flush(&self.context);
        self.look_at_ledger();
        self.context.metrics.incidents.on_tick(now);
        is_more_due
    }

    /// Logs an error if copies have vanished or were counted twice. An imbalance is always a bug in the
    /// broker.
    fn look_at_ledger(&self) {
        let difference = self.context.metrics.ledger.difference();
        if self.ledger_told.swap(difference, Ordering::Relaxed) < difference {
            error!(
                copies = difference,
                "the ledger does not balance: please report the output of `flockmq ledger --json`"
            );
        }
    }

    /// Shuts down: closes every connection with 0x8B, publishes the remaining Wills and refuses new clients.
    /// State that is only in memory is lost. Returns the clients whose persistent sessions peers may now
    /// claim.
    pub fn shutdown(&self, now: Instant) -> Vec<ClientId> {
        let _transaction = self.context.transaction();
        self.clients.start_stopping();
        while self.retained.delete_outdated() {}
        if self.context.cluster.as_ref().is_some_and(|cluster| cluster.standby().is_superseded()) {
            for client in self.clients.all() {
                self.lifecycle.close_superseded(now, &client, ReasonCode::ServerShuttingDown);
            }
            return Vec::new();
        }
        // Workers go on until `Workers::stop`, to pass on the last events.
        let clients = self.clients.select(|_, client| !client.is_worker());
        let is_coming = |client: &&Arc<Client>| {
            client.with_state(|state| state.is_connected() && state.session.is_persistent())
        };
        let coming = clients.iter().filter(is_coming).map(|client| client.id().clone()).collect();
        let mut burst = Burst::default();
        self.clients.in_bulk(|| {
            clients.iter().for_each(|client| self.lifecycle.on_shutdown(now, client, &mut burst))
        });
        self.wills.publish_all_last_wills(now, &mut burst);
        self.delayed.shutdown(); // Wills may have added delayed messages.
        burst.flush(&self.context);
        coming
    }

    /// Frees the large tables of a stopped node whose process goes on with the next incarnation. The broker and the
    /// cluster refer to each other, so neither is ever dropped.
    pub fn free_superseded(&self, now: Instant) {
        self.clients.all().iter().for_each(|client| self.takeover.give_up(now, client));
        self.delayed.give_up();
        self.retained.free();
        self.context.cluster.iter().for_each(|cluster| cluster.free_superseded());
        self.clients.free();
        self.context.metrics.incidents.journal.clear();
        self.context.store.iter().for_each(|store| store.free());
        self.context
            .metrics
            .black_box
            .configure(&black_box::Settings { enabled: false, ..black_box::Settings::default() });
    }

    /// From now on the node takes no clients. Cannot be taken back.
    #[must_use]
    pub fn start_drain(&self, cluster: Arc<Cluster>, now: Instant) -> Drain {
        self.gatekeeper.start_draining();
        Drain::begin(&self.context, &self.clients, &self.delayed, cluster, now)
    }

    /// Waits until this node may accept clients. Messages published before it knows its peers' routes would
    /// miss their subscribers.
    pub async fn caught_up(&self) {
        if let Some(cluster) = &self.context.cluster {
            cluster.caught_up().await;
        }
    }

    /// Whether nothing may be read from clients, because this node may have been adopted during a pause.
    #[must_use]
    pub fn is_frozen(&self) -> bool {
        self.context.is_frozen()
    }

    /// Like [`Broker::is_frozen`], for a caller that has just read the clock.
    #[must_use]
    #[inline]
    pub fn is_frozen_at(&self, now: Instant) -> bool {
        self.context.cluster.as_ref().is_some_and(|cluster| cluster.context().is_frozen_at(now))
    }

    /// Waits until this node is not frozen, or stops.
    pub async fn thawed(&self) {
        self.context.thawed().await;
    }

    /// Whether this node is frozen for lack of a majority, and has closed its clients.
    #[must_use]
    pub fn is_fenced(&self) -> bool {
        self.context.is_fenced()
    }

    /// Like [`Broker::thawed`], but returns false as soon as this node is fenced. The client is closed by then.
    pub async fn await_thaw(&self, client: Option<&Client>) -> bool {
        let Some(cluster) = self.context.cluster.as_ref().filter(|_| self.is_frozen()) else { return true };
        cluster.context().thawed_or_fenced().await;
        let is_fenced = self.is_fenced();
        client.filter(|_| is_fenced).inspect(|client| client.abandon(self.isolation_cause()));
        !is_fenced
    }

    /// The cause for which a node without a lease or a majority refuses clients.
    #[doc(hidden)]
    #[must_use]
    pub fn isolation_cause(&self) -> &'static str {
        self.context.isolation_cause()
    }

    /// Returns the reason why the store cannot be written, if any.
    #[must_use]
    pub fn storage_obstacle(&self) -> Option<String> {
        let problem = self.context.store.as_ref()?.obstacle()?;
        Some(format!("the data directory cannot be written: {problem}"))
    }

    /// Whether a part of the store is unreadable, and has not been repaired.
    #[doc(hidden)]
    #[must_use]
    pub fn is_store_damaged(&self) -> bool {
        self.context.store.as_ref().is_some_and(|store| 0 < store.metrics().storage_damaged.get())
    }

    /// The number of damaged stores that the start of this node has replaced.
    #[doc(hidden)]
    #[must_use]
    pub fn store_repairs(&self) -> u64 {
        self.context.store.as_ref().map_or(0, |store| store.metrics().storage_repairs.get())
    }

    /// Whether the store has lost data, so that the node takes no message that it must keep until it is restarted.
    #[must_use]
    pub fn has_lost_commits(&self) -> bool {
        self.context.store.as_ref().is_some_and(|store| store.has_lost_commits())
    }

    /// Whether [`Broker::on_turn`] may have anything to do, so that its caller has to read the clock.
    #[doc(hidden)]
    #[inline]
    #[must_use]
    pub fn needs_turn(&self, client: &Client) -> bool {
        client.is_reading.load(Ordering::Relaxed) || client.has_replays.load(Ordering::Relaxed)
    }

    /// Runs one turn of a connection; its task calls this after each input. Sends the messages read from disk
    /// and advances the replays. Returns true if more work is ready: yield, then call again.
    #[must_use]
    pub fn on_turn(&self, now: Instant, client: &Arc<Client>, generation: Generation) -> bool {
        self.clients.send_read(now, client, generation);
        self.streams.subscriber.on_turn(client, generation);
        self.replayer.on_turn(now, client, generation)
    }

    /// Flushes each client and link that the burst touched, once. Counts the messages first, so that the
    /// metrics include every message that a client has received.
    pub fn flush(&self, burst: &mut Burst) {
        burst.flush(&self.context);
    }

    /// The table of this node's clients, connected or away, with their timers.
    #[must_use]
    pub fn clients(&self) -> &Clients {
        &self.clients
    }

    /// The table of bans, and the detection of flapping clients.
    #[must_use]
    pub fn bans(&self) -> &Bans {
        &self.bans
    }

    /// Pauses publishers while the store or a link is too full.
    #[must_use]
    pub fn backpressure(&self) -> &Backpressure {
        &self.backpressure
    }

    /// Ends connections and sessions.
    #[must_use]
    pub fn lifecycle(&self) -> &Lifecycle {
        &self.lifecycle
    }

    /// Hands sessions to other nodes and installs those that arrive.
    #[must_use]
    pub fn takeover(&self) -> &Takeover {
        &self.takeover
    }

    /// Claims the session of a connecting client from other nodes.
    #[must_use]
    pub fn claims(&self) -> &Claims {
        &self.claims
    }

    /// Decides whether a CONNECT is accepted.
    #[must_use]
    pub fn gatekeeper(&self) -> &Gatekeeper {
        &self.gatekeeper
    }

    /// The permissions that clients have from `[[auth.source]]`.
    #[must_use]
    pub fn grants(&self) -> &Grants {
        &self.grants
    }

    /// Attaches an accepted connection to a new or an existing session.
    #[must_use]
    pub fn connector(&self) -> &Connector {
        &self.connector
    }

    /// Hands the contents of the data directory to the features that own them.
    #[must_use]
    pub fn recovery(&self) -> &Recovery {
        &self.recovery
    }

    /// This node's part in backups and restores.
    #[must_use]
    pub fn backups(&self) -> &Backups {
        &self.backups
    }

    /// The features that operators call.
    #[must_use]
    pub fn admin(&self) -> &Admin {
        &self.admin
    }

    /// The workers of bridges.
    #[must_use]
    pub fn workers(&self) -> &Workers {
        &self.workers
    }

    /// The streams, which keep messages for subscribers that come late.
    #[must_use]
    pub fn streams(&self) -> &Streams {
        &self.streams
    }

    /// Starts the tasks that place and run workers. Call after recovery. `node` is the name that events carry.
    pub fn start_workers(self: &Arc<Self>, node: &str, tasks: &Tasks) {
        self.streams.start(tasks);
        self.workers.start(Arc::clone(self) as Arc<dyn WorkerHost>, node, tasks);
    }

    /// Connects a client of the program that embeds the node.
    ///
    /// # Errors
    /// The code with which a CONNECT would be refused.
    #[doc(hidden)]
    pub async fn local_client(
        self: &Arc<Self>,
        client_id: &str,
        tasks: &Tasks,
    ) -> Result<LocalClient, ReasonCode> {
        self.caught_up().await;
        self.gatekeeper.check_not_stopping()?;
        LocalClient::connect(&self.workers, Arc::clone(self) as Arc<dyn WorkerHost>, client_id, tasks).await
    }
}

impl WorkerHost for Broker {
    fn claims(&self) -> &Claims {
        &self.claims
    }

    fn connector(&self) -> &Connector {
        &self.connector
    }

    fn backpressure(&self) -> &Backpressure {
        &self.backpressure
    }

    fn take_packet(
        &self,
        now: Instant,
        from: &Attached,
        packet: Packet<'_>,
        burst: &mut Burst,
    ) -> Result<(), Gone> {
        self.on_packet(now, &from.client, from.generation, packet, burst)
    }
}
