//! SUBSCRIBE and UNSUBSCRIBE: the client's session, this node's index and the cluster's route table in step.

mod automatic;
mod early_readers;
mod editor;
mod fetches;
mod replay;

use std::sync::Arc;
use std::time::Instant;

pub(super) use automatic::AutoSubscriber;
pub use editor::{SubscriptionEdit, SubscriptionEditError, SubscriptionEditor};
pub(super) use fetches::Fetcher;
use flockmq_auth::Rights;
use flockmq_cluster::{Reach, RouteKey, Spread, Unconfirmed};
use flockmq_mqtt::codec::{PacketId, ProtocolVersion, Qos, ReasonCode, RetainHandling, SubscribeOptions};
use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::session::Subscription;
use flockmq_mqtt::topic::{SubscriptionFilter, SubscriptionKind, TopicFilter};
use flockmq_runtime::incidents::Kind;
use flockmq_runtime::metrics::ReasonLabel;
use flockmq_runtime::workers::EventKind;
use parking_lot::Mutex;
pub(super) use replay::Replayer;

use super::access::to_keep;
use super::clients::readers::ReaderName;
use super::clients::{Burst, Client, ClientState, Clients, Generation, UnconfirmedRoute, client_events};
use super::context::Context;
use super::events::is_of_worker;
use super::shared::Dispatcher;
use super::subscriptions::{Held, Subscriptions};

/// The user property on a SUBACK that came before every live peer knew the route.
const REACH_PROPERTY: &str = "flockmq-reached";

/// The cost of adding or removing a subscription, in work units of a burst.
pub(super) const SUBSCRIPTION_WORK: usize = 10;

/// The subscriptions of ended sessions that are removed in one go. Ticks remove those of a session that has more.
pub(super) const REMOVED_AT_ONCE: usize = 256;

/// The sending of a SUBACK.
pub(super) type SendSuback = Box<dyn FnOnce() + Send>;

/// The facts that a SUBACK needs beside its codes.
#[derive(Default)]
pub(super) struct SubackTerms<'a> {
    /// The filters as the client has sent them.
    pub(super) asked: Vec<&'a str>,
    /// The Reason String.
    pub(super) cause: Option<String>,
    /// A last step, which sends the SUBACK when it is done.
    pub(super) last_step: Option<Box<dyn FnOnce(SendSuback) + Send>>,
}

/// Adds and removes subscriptions, and advertises their routes.
pub(super) struct SubscribeHandler {
    context: Context,
    subscriptions: Arc<Subscriptions>,
    clients: Arc<Clients>,
    dispatcher: Arc<Dispatcher>,
    replayer: Arc<Replayer>,
    /// Held while a count of subscriptions is compared with the advertised route and the route is changed, so
    /// that the last change of the count decides.
    route_lock: Mutex<()>,
    /// The plain subscriptions of ended sessions that are still in the index. They receive nothing.
    leftovers: Mutex<Vec<(Arc<Client>, Vec<TopicFilter>)>>,
}

impl SubscribeHandler {
    pub(super) fn new(
        context: &Context,
        subscriptions: &Arc<Subscriptions>,
        clients: &Arc<Clients>,
        dispatcher: &Arc<Dispatcher>,
        replayer: &Arc<Replayer>,
    ) -> Self {
        Self {
            context: context.clone(),
            subscriptions: Arc::clone(subscriptions),
            clients: Arc::clone(clients),
            dispatcher: Arc::clone(dispatcher),
            replayer: Arc::clone(replayer),
            route_lock: Mutex::default(),
            leftovers: Mutex::default(),
        }
    }

    pub(super) fn on_subscribe(
        self: &Arc<Self>,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        packet_id: PacketId,
        filters: Vec<Result<Subscription, ReasonCode>>,
        SubackTerms { asked, cause, last_step }: SubackTerms<'_>,
    ) {
        let mut codes = Vec::with_capacity(filters.len());
        let mut known_at: Option<LogPosition> = None;
        let (mut made, mut joined) = (Vec::new(), Vec::new());
        let (is_frozen, strict) = (self.clients.is_frozen(client), self.context.strict());
        let lacks_lease = self.context.lacks_lease();
        // In Raft mode: the place of each subscription in the SUBACK, and whether it is new.
        let mut tentative = Vec::new();
        for filter in filters {
            let granted = filter.and_then(|subscription| {
                if is_frozen {
                    return Err(ReasonCode::QuotaExceeded);
                }
                if lacks_lease {
                    return Err(ReasonCode::ImplementationSpecificError);
                }
                let has =
                    || client.with_state(|state| state.session.subscription(&subscription.filter).is_some());
                let is_new = strict.map(|_| !has());
                // Handle the filters like a sequence of SUBSCRIBE packets [MQTT5-3.8.4-5], but replay only
                // once for a repeated filter.
                let position = self.add_subscription(client, generation, &subscription)?;
                tentative.extend(is_new.map(|is_new| (codes.len(), subscription.filter.clone(), is_new)));
                let is_shared = subscription.filter.share().is_some();
                if is_shared { &mut joined } else { &mut made }.push(subscription.filter);
                Ok((granted_code(subscription.options.qos), position))
            });
            codes.push(match granted {
                Ok((code, position)) => {
                    known_at = known_at.max(position);
                    code
                }
                Err(code) => code,
            });
        }
        for (code, filter) in codes.iter().zip(&asked).filter(|(code, _)| code.is_error()) {
            client.tell(Kind::SubscriptionRefused, code.name(), filter);
        }
        let this = Arc::clone(self);
        let subscriber = Arc::clone(client);
        let written = self.context.ticket();
        let acknowledge = move |reach: Reach, spread: Spread| {
            let _transaction = this.context.transaction();
            if spread != Spread::Prompt {
                this.on_delayed(now, &subscriber, generation, spread, tentative, &mut codes);
            }
            this.on_reached(&subscriber, generation, packet_id, &codes, reach, cause.as_deref());
            this.clients.hold(&subscriber, generation, written);
            this.replayer.start(now, &subscriber, generation, &made);
            let mut burst = Burst::default();
            joined.iter().for_each(|share| this.dispatcher.on_joined(now, share, &mut burst));
            burst.flush(&this.context);
            subscriber.flush();
        };
        let acknowledge = move |reach: Reach, spread: Spread| match last_step {
            Some(step) => step(Box::new(move || acknowledge(reach, spread))),
            None => acknowledge(reach, spread),
        };
        let Some((cluster, position)) = self.context.cluster.as_ref().zip(known_at) else {
            return acknowledge(Reach::default(), Spread::Prompt);
        };
        let (detours, subscriber) = (Arc::clone(cluster.detours()), Arc::clone(client));
        let is_persistent = client.state.lock().session.is_persistent();
        let unconfirmed = (!seeded_bugs::has(Bug::RequestOvertakes)).then(|| UnconfirmedRoute::new(client));
        // Raft has not waited for a node without a lease, which may still serve its publishers.
        let confirm = move |by_raft: Option<Spread>| match by_raft {
            Some(spread) if spread == Spread::Failed || !is_persistent => {
                acknowledge(Reach::default(), spread);
                detours.keep_until_confirmed(position, unconfirmed);
            }
            _ => {
                let later = Arc::clone(&detours);
                let done = move |reach: Result<Reach, Unconfirmed>| {
                    // Clients do not repeat a SUBSCRIBE after a failure code, but they do after a reconnect.
                    if reach.is_err() {
                        let detail = "a peer has not confirmed its subscription";
                        subscriber.close_because(generation, ReasonCode::ServerBusy, &detail);
                    }
                    let reach = reach.ok().filter(|_| by_raft.is_none()).unwrap_or_default();
                    acknowledge(reach, by_raft.unwrap_or(Spread::Prompt));
                    later.keep_until_confirmed(position, unconfirmed);
                };
                detours.confirm(position, is_persistent, Box::new(done));
            }
        };
        match strict {
            Some(raft) => raft.spread(position, Box::new(move |spread| confirm(Some(spread)))),
            None => confirm(None),
        }
    }

    /// Withdraws the new subscriptions whose routes have not reached all nodes. After a long wait, also refuses those
    /// that the failure of another SUBSCRIBE has withdrawn meanwhile.
    fn on_delayed(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        spread: Spread,
        tentative: Vec<(usize, SubscriptionFilter, bool)>,
        codes: &mut [ReasonCode],
    ) {
        let mut burst = Burst::default();
        for (place, filter, is_new) in tentative {
            let is_left = client.with_state(|state| state.session.subscription(&filter).is_some());
            if let Some(code) = codes.get_mut(place).filter(|_| spread == Spread::Failed || !is_left) {
                *code = ReasonCode::ImplementationSpecificError;
                client.tell(Kind::SubscriptionRefused, code.name(), &filter);
            }
            let remove = || client.with_connected(generation, |state| unsubscribe(state, &filter)).flatten();
            if spread == Spread::Failed && is_new && remove().is_some() {
                self.remove_subscription(client, &filter);
                if filter.share().is_some() {
                    self.dispatcher.on_left(now, client, &filter, &mut burst);
                }
            }
        }
        burst.flush(&self.context);
    }

    /// Sends the SUBACK, once the peers have acknowledged the routes or timed out.
    fn on_reached(
        &self,
        client: &Arc<Client>,
        generation: Generation,
        packet_id: PacketId,
        codes: &[ReasonCode],
        reach: Reach,
        cause: Option<&str>,
    ) {
        let everybody = reach.acknowledged >= reach.peers;
        let note = (!everybody).then(|| format!("{} of {} peers", reach.acknowledged, reach.peers));
        let answered = client.with_connection(generation, |session, out| {
            let note = note.as_deref().map(|note| (REACH_PROPERTY, note));
            // MQTT 3.1 has no code for a failure, so its clients would take the subscription for granted.
            let failure = ReasonCode::ImplementationSpecificError;
            if session.version() == Some(ProtocolVersion::V31) && codes.contains(&failure) {
                return Err(failure);
            }
            session.on_subscribed_because(packet_id, codes, note, cause, out)
        });
        if let Some(Err(reason)) = answered {
            self.clients.refuse(client, generation, reason);
        }
    }

    /// Adds one subscription. Returns the route log position that peers must reach before the SUBACK;
    /// retained messages follow with [`Replayer::start`].
    fn add_subscription(
        &self,
        client: &Arc<Client>,
        generation: Generation,
        subscription: &Subscription,
    ) -> Result<Option<LogPosition>, ReasonCode> {
        if is_foreign(client, subscription) {
            return Err(ReasonCode::NotAuthorized);
        }
        let durable = client.with_connection(generation, |session, _| {
            session.may_subscribe(&subscription.filter).then(|| session.is_persistent())
        });
        let Some(durable) = durable else { return Err(ReasonCode::UnspecifiedError) };
        let durable = durable.ok_or(ReasonCode::QuotaExceeded)?;
        let added = self.add_to_index(client, subscription, durable);
        let subscription = &added.map_err(|Held| ReasonCode::QuotaExceeded)?;
        let filter = &subscription.filter;
        let retain_handling = subscription.options.retain_handling;
        // No retained messages for a shared subscription [MQTT5-4.8.2].
        let may_replay = filter.share().is_none()
            && retain_handling != RetainHandling::DoNotSend
            && ReaderName::of_subscription(filter).is_none();
        let replay = may_replay.then(|| self.replayer.new_replay(subscription));
        // The session may have ended meanwhile, having listed its subscriptions without this one.
        let is_new = client.with_state(|state| {
            if state.ended {
                return None;
            }
            state.replays.iter_mut().for_each(|replays| replays.revise(subscription));
            let is_new = state.session.on_granted(subscription);
            client_events::on_subscription(
                state,
                EventKind::SessionSubscribed,
                filter,
                subscription.options.qos,
            );
            if let Some(replay) = replay.filter(|_| is_new || retain_handling == RetainHandling::SendAlways) {
                state.replays.get_or_insert_default().put(replay);
            }
            Some(is_new)
        });
        let Some(is_new) = is_new else {
            self.subscriptions.remove(client, filter);
            self.align_routes(filter);
            return Err(ReasonCode::UnspecifiedError);
        };
        if is_new {
            self.count_subscription(filter, 1);
        }
        Ok(self.align_routes(filter)[usize::from(durable)])
    }

    /// Adds a subscription to the index, and tells the peers of a new member of a group.
    fn add_to_index(
        &self,
        client: &Arc<Client>,
        subscription: &Subscription,
        durable: bool,
    ) -> Result<Subscription, Held> {
        let added = self.subscriptions.add(client, subscription, durable)?;
        if let (Some(cluster), Some(_)) = (&self.context.cluster, added.filter.share()) {
            cluster.shared().on_joined(&added.filter, client.member_load().acknowledged, added.options.qos);
        }
        Ok(added)
    }

    pub(super) fn on_unsubscribe(
        &self,
        now: Instant,
        client: &Arc<Client>,
        generation: Generation,
        packet_id: PacketId,
        filters: Vec<Result<SubscriptionFilter, ReasonCode>>,
        burst: &mut Burst,
    ) {
        burst.spend(filters.len() * SUBSCRIPTION_WORK);
        let mut codes = Vec::with_capacity(filters.len());
        for filter in filters {
            let removed = filter.map(|filter| {
                let had = client.with_connected(generation, |state| {
                    let qos =
                        state.session.subscription(&filter).map_or(Qos::AtMostOnce, |it| it.options.qos);
                    client_events::on_subscription(state, EventKind::ClientUnsubscribe, &filter, qos);
                    unsubscribe(state, &filter)
                });
                had.flatten().map(|_| {
                    self.remove_subscription(client, &filter);
                    if filter.share().is_some() {
                        self.dispatcher.on_left(now, client, &filter, burst);
                    }
                })
            });
            codes.push(match removed {
                Ok(Some(())) => ReasonCode::Success,
                Ok(None) => ReasonCode::NoSubscriptionExisted,
                Err(code) => code,
            });
        }
        let has_changed = codes.contains(&ReasonCode::Success);
        if has_changed
            && client.with_state(|state| state.session.is_persistent())
            && let Some(stamp) = self.context.stamp()
        {
            client.with_state(|state| state.rare.unsubscribed_at = Some(stamp.time));
        }
        let answered = client
            .with_connection(generation, |session, out| session.on_unsubscribed(packet_id, &codes, out));
        self.clients.hold(client, generation, self.context.ticket());
        if let Some(Err(reason)) = answered {
            self.clients.refuse(client, generation, reason);
        }
    }

    pub(super) fn remove_subscription(&self, client: &Arc<Client>, filter: &SubscriptionFilter) {
        if self.subscriptions.remove(client, filter) {
            self.replayer.stop(client, filter);
            self.count_subscription(filter, -1);
            self.align_routes(filter);
        }
    }

    /// Removes the subscriptions of an ended session, or leaves that to the ticks if they are many.
    pub(super) fn on_session_ended(&self, client: &Arc<Client>, subscriptions: Vec<Subscription>) {
        let (are_many, mut later) = (REMOVED_AT_ONCE < subscriptions.len(), Vec::new());
        for Subscription { filter, .. } in subscriptions {
            // A shared or exclusive subscription would keep messages from other clients.
            if are_many && filter.kind == SubscriptionKind::Plain {
                later.push(filter.filter);
            } else {
                self.remove_subscription(client, &filter);
            }
        }
        if !later.is_empty() {
            self.leftovers.lock().push((Arc::clone(client), later));
        }
    }

    /// Charges the work of new subscriptions, and removes as many leftovers, so that these cannot pile up.
    pub(super) fn make_room(&self, subscriptions: usize, burst: &mut Burst) {
        burst.spend(subscriptions * SUBSCRIPTION_WORK);
        self.remove_leftovers(subscriptions);
    }

    /// Removes so many subscriptions of ended sessions. Returns true if there may be more.
    pub(super) fn remove_leftovers(&self, mut count: usize) -> bool {
        while 0 < count {
            let Some((client, mut filters)) = self.leftovers.lock().pop() else { return false };
            for filter in filters.split_off(filters.len().saturating_sub(count)) {
                self.remove_subscription(&client, &filter.into());
                count -= 1;
            }
            if !filters.is_empty() {
                self.leftovers.lock().push((client, filters));
            }
        }
        true
    }

    /// Adjusts the subscription gauges by `more`.
    fn count_subscription(&self, filter: &SubscriptionFilter, more: i64) {
        self.context.counters.subscriptions.inc_by(more);
        if filter.share().is_some() {
            self.context.counters.shared_subscriptions.inc_by(more);
        }
    }

    /// Makes the advertised routes of a filter agree with its subscribers. Returns, for each class that has
    /// any, the position at which a peer knows its route. A shared subscription has routes of its own.
    pub(super) fn align_routes(&self, subscription: &SubscriptionFilter) -> [Option<LogPosition>; 2] {
        let Some(cluster) = &self.context.cluster else { return [None; 2] };
        let SubscriptionFilter { filter, .. } = subscription;
        let _guard = self.route_lock.lock();
        let counts = self.subscriptions.counts(subscription);
        [false, true].map(|durable| {
            let (filter, share) = (filter.clone(), subscription.share().cloned());
            let key = RouteKey { filter, share, durable };
            if counts[usize::from(durable)] == 0 {
                cluster.routing().withdraw(&key);
                return None;
            }
            Some(cluster.routing().advertise(&key))
        })
    }

    /// Removes the subscriptions of which nothing is allowed any more, because the rules changed or because the
    /// client connects as another user, from another address or from another node. Suspended ones stay. Rights that
    /// were made for one `connection` do nothing once that has ended.
    pub(super) fn revoke(
        &self,
        now: Instant,
        client: &Arc<Client>,
        rights: &Rights,
        connection: Option<Generation>,
        has_claimed: bool,
        burst: &mut Burst,
    ) {
        let mut suspended = Vec::new();
        let revoked: Vec<SubscriptionFilter> = client.with_state(|state| {
            let is_ours = state.is_here() && (has_claimed || state.is_at_rest());
            let is_due = match connection {
                Some(generation) => generation == state.generation,
                None => state.rights.as_deref() != Some(rights),
            };
            if !is_ours || !is_due {
                return Vec::new();
            }
            let mut refused = Vec::new();
            for subscription in state.session.subscriptions() {
                let verdict = to_keep(rights, &subscription);
                if !verdict.is_allowed {
                    if verdict.keeps() { &mut suspended } else { &mut refused }.push(subscription.filter);
                }
            }
            refused.iter().for_each(|filter| _ = unsubscribe(state, filter));
            refused
        });
        let report = |reason, filter: &SubscriptionFilter| {
            client.tell(Kind::SubscriptionRefused, reason, filter);
            self.context.counters.filters_refused.get_or_create(&ReasonLabel { reason }).inc();
        };
        suspended.iter().for_each(|filter| report("suspended", filter));
        for filter in &revoked {
            report(ReasonCode::NotAuthorized.name(), filter);
            self.remove_subscription(client, filter);
            if filter.share().is_some() {
                self.dispatcher.on_left(now, client, filter, burst);
            }
        }
    }

    /// Restores subscriptions that the client made on another node. Returns the log position that includes
    /// their routes.
    pub(super) fn subscribe_again(
        &self,
        client: &Arc<Client>,
        subscriptions: &[Subscription],
    ) -> Option<LogPosition> {
        let durable = client.with_state(|state| state.session.is_persistent());
        let mut position = None;
        for subscription in subscriptions {
            let add = || self.add_to_index(client, subscription, durable).ok();
            let made = if is_foreign(client, subscription) { None } else { add() };
            let (is_made, subscription) = (made.is_some(), made.as_ref().unwrap_or(subscription));
            let is_kept = client.with_state(|state| {
                if is_made && !state.ended {
                    state.session.on_granted(subscription);
                } else {
                    state.session.on_removed(&subscription.filter);
                }
                !state.ended
            });
            if is_made && !is_kept {
                self.subscriptions.remove(client, &subscription.filter);
            }
            if is_made && is_kept {
                self.count_subscription(&subscription.filter, 1);
                let known_at = self.align_routes(&subscription.filter);
                position = position.max(known_at[usize::from(durable)]);
            }
        }
        position
    }

    /// Raises the events of a SUBSCRIBE, before its filters are judged.
    pub(super) fn report_request(&self, client: &Client, filters: &[Result<Subscription, ReasonCode>]) {
        let kind = EventKind::ClientSubscribe;
        if !self.context.events.wants(kind) {
            return;
        }
        for Subscription { filter, options, .. } in filters.iter().flatten() {
            client.with_state(|state| client_events::on_subscription(state, kind, filter, options.qos));
        }
    }
}

/// Whether a client would get the events of a worker.
fn is_foreign(client: &Client, subscription: &Subscription) -> bool {
    is_of_worker(subscription.filter.filter.as_str())
        && !client.is_worker()
        && ReaderName::of_subscription(&subscription.filter).is_none()
}

/// Removes a subscription from the session, and returns its options if there was one.
fn unsubscribe(state: &mut ClientState, filter: &SubscriptionFilter) -> Option<SubscribeOptions> {
    let options = state.session.on_removed(filter)?;
    client_events::on_subscription(state, EventKind::SessionUnsubscribed, filter, options.qos);
    Some(options)
}

fn granted_code(qos: Qos) -> ReasonCode {
    match qos {
        Qos::AtMostOnce => ReasonCode::Success,
        Qos::AtLeastOnce => ReasonCode::GrantedQos1,
        Qos::ExactlyOnce => ReasonCode::GrantedQos2,
    }
}
