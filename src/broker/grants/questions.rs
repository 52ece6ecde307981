//! Finds the questions that a CONNECT, a packet or a session raises for a source that decides topic by topic.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use flockmq_auth::external::{AccessQuestion, ClientGrant};
use flockmq_auth::{Rights, Subject};
use flockmq_mqtt::codec::{Packet, Publish, Subscribe};
use flockmq_mqtt::session::{Negotiated, Request, Subscription};

use super::Grants;
use crate::access::{to_add, to_keep};
use crate::clients::Attached;
use crate::clients::readers::topics_of;
use crate::publish::{Origin, heading};

impl Grants {
    /// Whether the node has had a source that is asked about single actions.
    #[inline]
    #[must_use]
    pub fn may_ask(&self) -> bool {
        self.access.has_asked()
    }

    /// The unanswered questions of a connecting client: about its Will, its automatic subscriptions, and those of
    /// the session that it resumes, if that is on this node.
    #[must_use]
    pub fn questions_at_connect(&self, negotiated: &Negotiated) -> Vec<AccessQuestion> {
        let rights = self.may_ask().then(|| self.access.rights(negotiated)).flatten();
        let Some(rights) = rights.filter(|rights| rights.asks()) else { return Vec::new() };
        let resumed = self.clients.get(negotiated.client_id.as_str()).filter(|_| !negotiated.clean_start);
        let mut subscriptions = resumed.map(|client| client.subscriptions()).unwrap_or_default();
        subscriptions.extend(self.auto_subscriber.foresee(negotiated));
        let unanswered = subscriptions.iter().filter(|it| to_keep(&rights, it).is_unanswered());
        let will = negotiated.will().and_then(|will| {
            let (topic, qos, retain) = will.heading();
            let asked =
                self.admission.question(Origin::Planned(Some(&rights)), &heading(topic, qos, retain, None));
            asked.and_then(|(question, is_unanswered)| is_unanswered.then_some(question))
        });
        BTreeSet::from_iter(unanswered.map(question).chain(will)).into_iter().collect()
    }

    /// The questions on whose answers a client's subscriptions depend under its latest grant.
    #[must_use]
    pub fn questions_of_session(
        &self,
        attached: &Attached,
        grant: &Arc<ClientGrant>,
    ) -> BTreeSet<AccessQuestion> {
        let rights = || {
            attached.client.with_state(|state| {
                self.access.authorizer().rights_of(Subject { grant: Some(grant), ..state.subject() })
            })
        };
        let Some(rights) = grant.current().asks.then(rights).flatten() else {
            return BTreeSet::new();
        };
        let subscriptions = attached.client.subscriptions();
        subscriptions.iter().filter(|it| to_keep(&rights, it).is_asked()).map(question).collect()
    }

    /// Whether a packet must wait for a source. If so, ask [`ClientGrant::take_questions`] and submit it again.
    #[must_use]
    pub fn must_wait(&self, now: Instant, attached: &Attached, packet: &Packet<'_>) -> bool {
        if !matches!(packet, Packet::Publish(_) | Packet::Subscribe(_)) {
            return false;
        }
        let rights =
            attached.client.with_connected(attached.generation, |state| state.rights.clone()).flatten();
        let Some((rights, grant)) = rights.as_deref().and_then(|it| Some((it, it.grant()?))) else {
            return false;
        };
        let questions = match packet {
            Packet::Publish(publish) if rights.asks() => {
                Vec::from_iter(self.about_publish(attached, rights, publish))
            }
            Packet::Subscribe(subscribe) if rights.asks() => {
                let questions = self.about_subscribe(attached, rights, subscribe);
                grant.prune(|| {
                    self.questions_of_session(attached, grant).into_iter().chain(questions.clone()).collect()
                });
                questions
            }
            _ => Vec::new(),
        };
        grant.must_wait(now, questions)
    }

    /// A message without a valid topic raises no question. It is refused when it is processed.
    fn about_publish(
        &self,
        attached: &Attached,
        rights: &Rights,
        publish: &Publish<'_>,
    ) -> Option<AccessQuestion> {
        let (topic, retain) = attached.client.with_connection(attached.generation, |session, _| {
            Some((session.topic_of(publish)?, publish.retain && session.settings().retain_available))
        })??;
        let origin = Origin::Client(&attached.client, Some(rights));
        self.admission.question(origin, &heading(topic.as_ref(), publish.qos, retain, None)).map(|it| it.0)
    }

    fn about_subscribe(
        &self,
        attached: &Attached,
        rights: &Rights,
        subscribe: &Subscribe<'_>,
    ) -> Vec<AccessQuestion> {
        let read = attached.client.with_connection(attached.generation, |session, _| {
            (session.on_subscribe(subscribe), session.settings().subscriptions_max)
        });
        let Some((Ok(Request::Subscribe { filters, .. }), max)) = read else { return Vec::new() };
        let asked = filters.into_iter().flatten().filter_map(|mut subscription| {
            let filter = &mut subscription.filter.filter;
            if let Some(rewritten) = self.topics.rewrite_filter(&attached.client, filter).ok()? {
                *filter = rewritten;
            }
            self.topics.streams.resolve(&attached.client, &mut subscription.filter).ok()?;
            to_add(rights, &subscription).is_asked().then(|| question(&subscription))
        });
        // Further filters are refused as unanswered. The session would have no room for them.
        asked.take(max).collect()
    }
}

fn question(subscription: &Subscription) -> AccessQuestion {
    AccessQuestion::subscription(&topics_of(&subscription.filter), subscription.options.qos as u8)
}
