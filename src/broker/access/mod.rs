//! What clients may do: the rules of `[auth]` where something comes in from a client.
//!
//! They see topics as others see them: behind a Topic Alias, a rewrite and a delay, and filters without what stands in
//! front. What peers forward was allowed where it was published.

mod ownership;

use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use tracing::debug;

use super::clients::{Client, Clients};
use super::context::Context;
use super::topics::{Destination, TopicRules};
use crate::auth::{Authenticator, Authorizer, Rights, RulesSettings};
use crate::codec::ReasonCode;
use crate::message::Publication;
use crate::metrics::{Arrival, DropReason, ReasonLabel};
use crate::session::{ClientId, Negotiated, Snapshot, Subscription};
use crate::topic::TopicRef;

/// The credentials and access rules in force.
pub(super) struct Access {
    context: Context,
    clients: Arc<Clients>,
    topics: Arc<TopicRules>,
    authenticator: ArcSwap<Authenticator>,
    authorizer: ArcSwap<Authorizer>,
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
        }
    }

    /// What a client may do that is about to get its session; `None` when everything.
    pub(super) fn rights(&self, negotiated: &Negotiated) -> Option<Arc<Rights>> {
        let Negotiated { client_id, user, address, .. } = negotiated;
        self.authorizer.load().rights(client_id, user.as_ref(), *address).map(Arc::new)
    }

    /// # Errors
    /// 0x87: the client may not publish its Will. One that goes nowhere in any case is left to that.
    pub(super) fn authorize_will(&self, negotiated: &Negotiated) -> Result<(), ReasonCode> {
        let (Some(will), Some(rights)) = (negotiated.will(), self.rights(negotiated)) else { return Ok(()) };
        let (topic, qos, retain) = will.heading();
        let Ok(destination) = self.topics.look_up_destination(topic) else { return Ok(()) };
        let verdict = rights.to_publish(final_topic(destination, topic), qos as u8, retain);
        if verdict.is_allowed {
            return Ok(());
        }
        debug!(client = %negotiated.client_id, %topic, rule = %verdict, "a Will is refused");
        Err(ReasonCode::NotAuthorized)
    }

    /// Lets a message pass that its client may publish by its `rights`; another one is counted. `None` stands for all
    /// rights.
    ///
    /// # Errors
    /// 0x87: the client may not.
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

    /// Whether the rules allow what a client had given to the node earlier: its Will, or a message for later. They may be others
    /// since. `author` is its User Name, empty for an anonymous client; without one nobody is asked.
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

    /// Refuses the filters among these to which the client may not subscribe, with the code 0x87.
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
                    .metrics
                    .filters_refused
                    .get_or_create(&ReasonLabel { reason: "not_authorized" })
                    .inc();
                *entry = Err(reason);
            }
        }
    }

    /// What the client of this name may do, connected or not, and how sure that is. `None` when everybody may do
    /// everything.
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

    /// Drops what a client that was let in may not have of a session that joins its own. Whoever comes to the session later is asked
    /// about then.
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

    pub(super) fn set_authenticator(&self, authenticator: Authenticator) {
        self.authenticator.store(Arc::new(authenticator));
    }

    pub(super) fn set_rules(&self, rules: RulesSettings) {
        self.authorizer.store(Arc::new(Authorizer::new(rules)));
    }
}

/// Whether a client of these rights may have a subscription. `None` stands for all rights.
///
/// # Errors
/// 0x87: it may not.
pub(super) fn may_have(rights: Option<&Rights>, subscription: &Subscription) -> Result<(), ReasonCode> {
    let (filter, qos) = (&subscription.filter.filter, subscription.options.qos as u8);
    let is_allowed = rights.is_none_or(|rights| {
        // A message of a group must not be lost because its member may not have it.
        let is_filtered = rights.filters_messages() && subscription.filter.share().is_none();
        let is_whole = rights.to_subscribe(filter, qos).is_allowed;
        is_whole || is_filtered && rights.to_subscribe_in_part(filter).is_allowed
    });
    if is_allowed { Ok(()) } else { Err(ReasonCode::NotAuthorized) }
}

/// Where a message is published in the end.
fn final_topic<'a>(destination: Destination<'a>, topic: TopicRef<'a>) -> TopicRef<'a> {
    match destination {
        Destination::Now => topic,
        Destination::Later(delay) => delay.topic,
    }
}
