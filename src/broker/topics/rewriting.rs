//! Topic rewriting: applies the rules of `[[rewrite]]` to the topics and filters that clients send.
//!
//! A PUBLISH is rewritten after its Topic Alias is resolved, a Will when the client is accepted, and
//! SUBSCRIBE and UNSUBSCRIBE filters without their share prefix. Messages forwarded by peers were rewritten
//! on the publishing node.

use std::sync::Arc;

use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::{Negotiated, Settings};
use flockmq_mqtt::topic::{
    RewriteRefusal, Rewrites, Rewriting, SubscriptionFilter, TopicFilter, TopicName, TopicRef, Unfilled,
    Whose, split_delay,
};
use flockmq_runtime::debug;
use flockmq_runtime::metrics::ReasonLabel;

use super::TopicRules;
use crate::clients::Client;

/// The client whose names a rule may put into a topic.
#[derive(Clone, Copy)]
pub(crate) enum Author<'a> {
    Connected(&'a Client),
    Connecting(&'a Negotiated),
    /// The client with this identifier, connected or not. An operator has none.
    Named(Option<&'a str>),
}

impl TopicRules {
    /// Returns the rewritten topic of a message; `None` if no rule applies. The error says why the rule yields no topic.
    pub(crate) fn rewrite_topic(
        &self,
        author: Author<'_>,
        topic: TopicRef<'_>,
    ) -> Result<Option<TopicName>, String> {
        let Some(rewrites) = self.rewrites() else { return Ok(None) };
        let Some((delay, rule)) = rule_for(&rewrites, topic) else { return Ok(None) };
        let facts_of = |client: &Client| {
            client.with_state(|state| (state.session.user().cloned(), Arc::clone(state.session.settings())))
        };
        let (client_id, facts) = match author {
            Author::Connected(client) if client.is_worker() => return Ok(None),
            Author::Connected(client) => (Some(client.id().as_str()), Some(facts_of(client))),
            Author::Connecting(it) => {
                (Some(it.client_id.as_str()), Some((it.user.clone(), Arc::clone(it.settings()))))
            }
            Author::Named(id) => (id, id.and_then(|id| self.clients.get(id)).as_deref().map(facts_of)),
        };
        let (user, settings) = facts.unzip();
        let user = user.flatten();
        // `+` cannot be substituted into a topic, so a rule that needs the Client Identifier fails.
        let whose = Whose { client_id: client_id.unwrap_or("+"), user: user.as_deref() };
        match result_of(delay, &rule, &whose) {
            Err(RewriteRefusal::Unfilled(Unfilled::UnfitName | Unfilled::Nameless))
                if client_id.is_none() =>
            {
                Err("the rule needs the publisher's identity".to_owned())
            }
            Ok(name) if settings.is_none_or(|settings| takes(&settings, name.as_str())) => Ok(Some(name)),
            Ok(_) => Err("the result is too long or has too many levels".to_owned()),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Rewrites a client's filters in place; an entry whose rule yields no valid filter gets reason code
    /// 0x8F. `filter` selects an entry's filter.
    pub(crate) fn rewrite_filters<T>(
        &self,
        client: &Client,
        entries: &mut [Result<T, ReasonCode>],
        filter: impl Fn(&mut T) -> &mut SubscriptionFilter,
    ) {
        for entry in entries {
            let Ok(found) = entry else { continue };
            let place = &mut filter(found).filter;
            match self.rewrite_filter(client, place) {
                Ok(None) => {}
                Ok(Some(new)) => *place = new,
                Err(reason) => {
                    self.context
                        .counters
                        .filters_refused
                        .get_or_create(&ReasonLabel { reason: "rewrite" })
                        .inc();
                    *entry = Err(reason);
                }
            }
        }
    }

    /// Returns a client's rewritten filter; `None` if no rule applies. Counts nothing.
    pub(crate) fn rewrite_filter(
        &self,
        client: &Client,
        filter: &TopicFilter,
    ) -> Result<Option<TopicFilter>, ReasonCode> {
        let Some(rewrites) = self.rewrites() else { return Ok(None) };
        let Some(rule) = rewrites.for_filter(filter.as_str()) else { return Ok(None) };
        let (user, settings) =
            client.with_state(|state| (state.session.user().cloned(), Arc::clone(state.session.settings())));
        let whose = Whose { client_id: client.id().as_str(), user: user.as_deref() };
        match rule.filter(&whose) {
            Ok(new) if takes(&settings, new.as_str()) => return Ok(Some(new)),
            Ok(_) => debug!(client = %client.id(), "a rewritten filter is too long or has too many levels"),
            Err(error) => debug!(client = %client.id(), %error, "a filter cannot be rewritten"),
        }
        Err(ReasonCode::TopicFilterInvalid)
    }
}

/// Finds the rule for a topic or, failing that, for the target of a `$delayed/` topic. Also returns the delay
/// prefix, if it was split off.
fn rule_for<'a>(rewrites: &'a Rewrites, topic: TopicRef<'a>) -> Option<(&'a str, Rewriting<'a>)> {
    let topic = topic.as_str();
    let whole = rewrites.for_name(topic).map(|rule| ("", rule));
    whole.or_else(|| {
        let (delay, delayed) = split_delay(topic)?;
        Some((delay, rewrites.for_name(delayed)?))
    })
}

fn takes(settings: &Settings, topic: &str) -> bool {
    settings.takes_topic(topic, topic.split('/').count())
}

/// Applies a rule and restores the delay prefix.
fn result_of(delay: &str, rule: &Rewriting<'_>, whose: &Whose<'_>) -> Result<TopicName, RewriteRefusal> {
    let name = rule.name(whose)?;
    if delay.is_empty() {
        return Ok(name);
    }
    Ok(TopicName::parse(&format!("{delay}{}", name.as_ref().as_str()))?)
}
