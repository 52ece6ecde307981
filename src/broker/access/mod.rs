//! Authorization: applies the rules of `[auth]` to client requests.
//!
//! The rules see the final topic (after resolving Topic Alias, rewrite and delay) and filters without their
//! prefix. Messages forwarded by peers were authorized on the publishing node.

mod ownership;

use std::sync::{Arc, OnceLock};

use arc_swap::{ArcSwap, Guard};
use flockmq_auth::managed::{ManagedUsers, RuleId};
use flockmq_auth::{Authenticator, Authorizer, Rights, RuleSettings, RulesSettings};
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::message::Publication;
use flockmq_mqtt::session::{ClientId, Negotiated, Snapshot, Subscription};
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::debug;
use flockmq_runtime::metrics::{Arrival, DropReason, ReasonLabel};
use parking_lot::Mutex;

use super::clients::{Client, Clients};
use super::context::Context;
use super::topics::{Destination, TopicRules};

/// The credentials and access rules in force.
pub(super) struct Access {
    context: Context,
    clients: Arc<Clients>,
    topics: Arc<TopicRules>,
    authenticator: ArcSwap<Authenticator>,
    authorizer: ArcSwap<Authorizer>,
    /// The users of the API, which every authenticator gets.
    managed_users: OnceLock<Arc<ManagedUsers>>,
    /// The two sources of the authorizer: the rules of the configuration and those of the API.
    rules: Mutex<(RulesSettings, Vec<(RuleId, RuleSettings)>)>,
}

impl Access {
    pub(super) fn new(
        context: &Context,
        clients: &Arc<Clients>,
        topics: &Arc<TopicRules>,
        authenticator: Authenticator,
    ) -> Self {
        Self {
            context: context.clone(),
            clients: Arc::clone(clients),
            topics: Arc::clone(topics),
            authenticator: ArcSwap::from_pointee(authenticator),
            authorizer: ArcSwap::default(),
            managed_users: OnceLock::new(),
            rules: Mutex::default(),
        }
    }

    /// Returns the rights of a connecting client; `None` means unrestricted.
    pub(super) fn rights(&self, negotiated: &Negotiated) -> Option<Arc<Rights>> {
        let Negotiated { client_id, user, address, .. } = negotiated;
        self.authorizer.load().rights(client_id, user.as_ref(), *address).map(Arc::new)
    }

    /// # Errors
    /// 0x87: the client may not publish its Will. A Will without a valid destination passes, since it is
    /// dropped anyway.
    pub(super) fn authorize_will(&self, negotiated: &Negotiated) -> Result<(), ReasonCode> {
        let (Some(will), Some(rights)) = (negotiated.will(), self.rights(negotiated)) else { return Ok(()) };
        let (topic, qos, retain) = will.heading();
        let Ok(destination) = self.topics.look_up_destination(topic) else { return Ok(()) };
        let verdict = rights.to_publish(final_topic(destination, topic), qos as u8, retain);
        if verdict.is_allowed || rights.drops_forbidden_will() {
            return Ok(());
        }
        debug!(client = %negotiated.client_id, %topic, rule = %verdict, "a Will is refused");
        Err(ReasonCode::NotAuthorized)
    }

    /// Checks a publish against the client's `rights` and counts a refusal. `None` means unrestricted.
    ///
    /// # Errors
    /// 0x87: the client may not publish the message.
    pub(super) fn authorize_publish<'a>(
        &self,
        client: &Client,
        rights: Option<&Rights>,
        destination: Destination<'a>,
        publication: &Publication<'_>,
    ) -> Result<Destination<'a>, ReasonCode> {
        let Some(rights) = rights else { return Ok(destination) };
        let topic = final_topic(destination, publication.topic);
        let verdict = rights.to_publish(topic, publication.qos as u8, publication.retain);
        if verdict.is_allowed {
            return Ok(destination);
        }
        debug!(client = %client.id(), %topic, rule = %verdict, "a message is refused");
        self.context.metrics.dropped(DropReason::NotAuthorized).inc();
        Err(ReasonCode::NotAuthorized)
    }

    /// Whether the current rules, which may have changed, still allow a client's Will or delayed message.
    /// `author` is the User Name, empty for an anonymous client; `None` skips the check.
    pub(super) fn may_still_publish(&self, author: Option<&Arc<str>>, publication: &Publication<'_>) -> bool {
        let authorizer = self.authorizer.load();
        let (Some(author), Some(client), true) = (author, publication.publisher, authorizer.is_on()) else {
            return true;
        };
        let (Ok(client), Ok(destination)) =
            (ClientId::parse(client, usize::MAX), self.topics.look_up_destination(publication.topic))
        else {
            return true;
        };
        let user = Some(author).filter(|author| !author.is_empty());
        let rights = authorizer.rights_from_anywhere(&client, user);
        let topic = final_topic(destination, publication.topic);
        rights.is_none_or(|it| it.to_publish(topic, publication.qos as u8, publication.retain).is_allowed)
    }

    /// Replaces each filter that the client may not subscribe to with reason code 0x87.
    pub(super) fn authorize_filters(
        &self,
        client: &Client,
        rights: Option<&Rights>,
        filters: &mut [Result<Subscription, ReasonCode>],
    ) {
        for entry in filters {
            let Ok(subscription) = entry else { continue };
            if let Err(reason) = may_have(rights, subscription) {
                debug!(client = %client.id(), filter = %subscription.filter, "a subscription is refused");
                self.context
                    .counters
                    .filters_refused
                    .get_or_create(&ReasonLabel { reason: "not_authorized" })
                    .inc();
                *entry = Err(reason);
            }
        }
    }

    /// Returns the rights of a client, connected or not, with a caveat if they are only an estimate. `None`
    /// means unrestricted.
    pub(super) fn look_up_rights(&self, client_id: &str) -> Option<(Arc<Rights>, &'static str)> {
        if !self.authorizer.load().is_on() {
            return None;
        }
        let client = self.clients.get(client_id);
        if let Some(rights) = client.as_ref().and_then(|client| client.rights()) {
            return Some((rights, ""));
        }
        let user = client.and_then(|client| client.with_state(|state| state.session.user().cloned()));
        let client_id = ClientId::parse(client_id, usize::MAX).ok()?;
        let rights = self.authorizer.load().rights(&client_id, user.as_ref(), None)?;
        Some((Arc::new(rights), " (it has not connected here: its user name and address may change that)"))
    }

    /// Removes the subscriptions and messages that an admitted client may not have from a session that is
    /// merged into its own. A client that connects later is checked at that time.
    pub(super) fn withhold_from(&self, client: &Client, arrived: &mut Snapshot) {
        let Some(rights) = client.rights() else { return };
        let mut subscriptions: Vec<_> = arrived.subscriptions.drain(..).map(Ok).collect();
        self.authorize_filters(client, Some(&rights), &mut subscriptions);
        arrived.subscriptions.extend(subscriptions.into_iter().flatten());
        let withheld = arrived.withhold(|message| rights.to_receive(message.topic().as_ref()).is_allowed);
        client.with_state(|state| {
            state.queue_metrics.account().add(Arrival::Moved, withheld);
            state.queue_metrics.on_dropped(DropReason::NotAuthorized, withheld);
        });
    }

    pub(super) fn authenticator(&self) -> Guard<Arc<Authenticator>> {
        self.authenticator.load()
    }

    pub(super) fn authorizer(&self) -> Guard<Arc<Authorizer>> {
        self.authorizer.load()
    }

    pub(super) fn set_authenticator(&self, mut authenticator: Authenticator) {
        if let Some(users) = self.managed_users.get() {
            authenticator.add_managed(users);
        }
        self.authenticator.store(Arc::new(authenticator));
    }

    /// Sets the users of the API, once, before the node takes clients.
    pub(super) fn set_managed_users(&self, users: &Arc<ManagedUsers>) {
        self.managed_users.get_or_init(|| Arc::clone(users));
        self.set_authenticator(Authenticator::clone(&self.authenticator.load()));
    }

    pub(super) fn set_rules(&self, rules: RulesSettings) {
        let mut both = self.rules.lock();
        both.0 = rules;
        self.authorizer.store(Arc::new(Authorizer::new(both.0.behind(&both.1))));
    }

    pub(super) fn set_managed_rules(&self, rules: Vec<(RuleId, RuleSettings)>) {
        let mut both = self.rules.lock();
        both.1 = rules;
        self.authorizer.store(Arc::new(Authorizer::new(both.0.behind(&both.1))));
    }

    /// Reads the rules of the configuration.
    pub(super) fn with_configured_rules<T>(&self, read: impl FnOnce(&RulesSettings) -> T) -> T {
        read(&self.rules.lock().0)
    }
}

/// Whether a client of these rights may have a subscription. `None` stands for all rights.
///
/// # Errors
/// 0x87: it may not.
pub(super) fn may_have(rights: Option<&Rights>, subscription: &Subscription) -> Result<(), ReasonCode> {
    let (filter, qos) = (&subscription.filter.filter, subscription.options.qos as u8);
    let is_allowed = rights.is_none_or(|rights| {
        // Never filter a shared subscription: the group would lose the messages that one member may not
        // receive.
        let is_filtered = rights.filters_messages() && subscription.filter.share().is_none();
        let is_whole = rights.to_subscribe(filter, qos).is_allowed;
        is_whole || is_filtered && rights.to_subscribe_in_part(filter).is_allowed
    });
    if is_allowed { Ok(()) } else { Err(ReasonCode::NotAuthorized) }
}

/// Returns the topic on which the message is finally published.
fn final_topic<'a>(destination: Destination<'a>, topic: TopicRef<'a>) -> TopicRef<'a> {
    match destination {
        Destination::Now => topic,
        Destination::Later(delay) => delay.topic,
    }
}
