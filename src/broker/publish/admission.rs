//! Decides whether a message may be published, for every kind of publisher.
//!
//! The steps are the same for all: rewriting, the rules for `$` topics, the access rules, and room for the message. A
//! decision changes and counts nothing, so `explain` and `auth try` show the one that a real message would get.

use std::sync::Arc;
use std::time::Instant;

use flockmq_auth::external::AccessQuestion;
use flockmq_auth::{Rights, Verdict};
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::message::{Publication, Qos, Tag};
use flockmq_mqtt::session::Negotiated;
use flockmq_mqtt::topic::{TopicName, TopicRef};
use flockmq_runtime::debug;
use flockmq_runtime::metrics::DropReason;
use flockmq_runtime::net::clock;

use super::capacity::Capacity;
use crate::access::{Access, UNANSWERED};
use crate::capture::Publisher;
use crate::clients::Client;
use crate::context::Context;
use crate::topics::{Author, Destination, TopicRules};

/// The publisher of a message. Rights of `None` allow everything.
#[derive(Clone, Copy)]
pub(crate) enum Origin<'a> {
    /// A connected client.
    Client(&'a Client, Option<&'a Rights>),
    /// The client that the message names, if any, in a dry run.
    Supposed(Option<&'a Rights>),
    /// A caller of the API.
    Operator,
    /// A bridge that reports on its work. No rewrite applies.
    Worker,
    /// A client whose topic is rewritten already, and whose message needs no room yet.
    Planned(Option<&'a Rights>),
    /// The author of a Will or a delayed message that is due. It was accepted earlier, so it is not refused for room.
    Due(Option<&'a Arc<str>>),
}

/// The reason for which a message is not published.
#[derive(Debug)]
pub(crate) enum Refusal {
    /// The payload exceeds `mqtt.max_payload_size`.
    TooLarge,
    /// A rewrite rule applies and yields no topic, for this reason.
    Rewrite(String),
    /// The topic is reserved for the node.
    Closed,
    /// A topic below `$delayed/` is invalid.
    BadDelay,
    /// The access rules do not allow it, or their source has failed.
    Forbidden(Verdict),
    /// It must be stored, and the store takes no writes.
    Disk,
    /// A queue, a spool or the retained messages have no room for it.
    Full(DropReason),
}

impl Refusal {
    /// The code of the acknowledgement.
    pub(crate) fn code(&self) -> ReasonCode {
        match self {
            Self::Rewrite(_) | Self::BadDelay => ReasonCode::TopicNameInvalid,
            Self::Forbidden(verdict) if verdict.is_failure() => UNANSWERED,
            Self::Closed | Self::Forbidden(_) => ReasonCode::NotAuthorized,
            // The standard does not allow Packet Too Large in an acknowledgement.
            Self::TooLarge | Self::Disk | Self::Full(_) => ReasonCode::QuotaExceeded,
        }
    }

    pub(crate) fn reason(&self) -> DropReason {
        match self {
            Self::TooLarge => DropReason::PacketTooLarge,
            Self::Rewrite(_) => DropReason::RewriteRefused,
            Self::Closed | Self::BadDelay => DropReason::TopicRefused,
            Self::Forbidden(verdict) if verdict.is_failure() => DropReason::AuthUnavailable,
            Self::Forbidden(_) => DropReason::NotAuthorized,
            Self::Disk => DropReason::StorageFailing,
            Self::Full(reason) => *reason,
        }
    }
}

/// Decides on messages.
pub(crate) struct PublishAdmission {
    context: Context,
    topics: Arc<TopicRules>,
    access: Arc<Access>,
    pub(crate) capacity: Capacity,
}

impl PublishAdmission {
    pub(crate) fn new(
        context: &Context,
        topics: &Arc<TopicRules>,
        access: &Arc<Access>,
        capacity: Capacity,
    ) -> Self {
        Self { context: context.clone(), topics: Arc::clone(topics), access: Arc::clone(access), capacity }
    }

    /// Decides on a message. It gets its rewritten topic, which is kept in `rewritten`, also if it is refused.
    #[inline]
    pub(crate) fn decide<'a>(
        &self,
        now: Instant,
        origin: Origin<'_>,
        publication: &mut Publication<'a>,
        rewritten: &'a mut Option<TopicName>,
    ) -> Result<Destination<'a>, Refusal> {
        let destination = self.resolve(origin, publication, rewritten)?;
        if let Some(verdict) = self.verdict(origin, destination, publication).filter(|it| !it.is_allowed) {
            return Err(Refusal::Forbidden(verdict));
        }
        let (publisher, is_answered) = match origin {
            Origin::Client(client, _) => (Publisher::Connected(client), false),
            Origin::Supposed(_) => (Publisher::Absent(None), false),
            Origin::Operator | Origin::Worker => (Publisher::Absent(None), true),
            Origin::Planned(_) | Origin::Due(_) => return Ok(destination),
        };
        self.capacity.check(now, publisher, is_answered, destination, publication).map(|()| destination)
    }

    /// The first part of [`PublishAdmission::decide`]: finds where a message would go.
    #[inline]
    pub(crate) fn resolve<'a>(
        &self,
        origin: Origin<'_>,
        publication: &mut Publication<'a>,
        rewritten: &'a mut Option<TopicName>,
    ) -> Result<Destination<'a>, Refusal> {
        let author = match origin {
            Origin::Client(client, _) => Some(Author::Connected(client)),
            Origin::Supposed(_) | Origin::Operator => Some(Author::Named(publication.publisher)),
            Origin::Worker | Origin::Planned(_) | Origin::Due(_) => None,
        };
        if let Some(author) = author.filter(|_| self.topics.has_rewrites())
            && let Some(topic) =
                self.topics.rewrite_topic(author, publication.topic).map_err(Refusal::Rewrite)?
        {
            let topic: &'a TopicName = rewritten.insert(topic);
            publication.topic = topic.as_ref();
        }
        let is_server = || match origin {
            Origin::Client(client, _) => client.is_worker(),
            Origin::Operator | Origin::Worker => true,
            Origin::Supposed(_) | Origin::Planned(_) | Origin::Due(_) => false,
        };
        if self.topics.is_certificate(publication.topic) && !is_server() {
            return Err(Refusal::Closed);
        }
        self.topics.destination(publication.topic).map_err(|code| match code {
            ReasonCode::TopicNameInvalid => Refusal::BadDelay,
            _ => Refusal::Closed,
        })
    }

    /// `None` if no rule restricts the publisher.
    #[inline]
    fn verdict(
        &self,
        origin: Origin<'_>,
        destination: Destination<'_>,
        publication: &Publication<'_>,
    ) -> Option<Verdict> {
        let judge = |rights: &Rights| {
            rights.to_publish(
                destination.final_topic(publication.topic),
                publication.qos as u8,
                publication.retain,
            )
        };
        match origin {
            Origin::Client(_, rights) | Origin::Supposed(rights) | Origin::Planned(rights) => {
                rights.map(judge)
            }
            Origin::Operator | Origin::Worker => None,
            Origin::Due(author) => self.access.later_denial(publication.publisher?, author?, judge),
        }
    }

    /// The question on which the decision depends, if a source makes it, and whether the answer is missing.
    pub(crate) fn question(
        &self,
        origin: Origin<'_>,
        publication: &Publication<'_>,
    ) -> Option<(AccessQuestion, bool)> {
        let (mut publication, mut rewritten) = (*publication, None);
        let destination = self.resolve(origin, &mut publication, &mut rewritten).ok()?;
        let verdict = self.verdict(origin, destination, &publication).filter(|it| it.is_asked())?;
        let topic = destination.final_topic(publication.topic);
        Some((
            AccessQuestion::publish(topic, publication.qos as u8, publication.retain),
            verdict.is_unanswered(),
        ))
    }

    /// Counts a refused message, and records it for `why` and for the event `message_dropped`.
    #[cold]
    pub(crate) fn report(&self, now: Instant, publication: &Publication<'_>, refusal: &Refusal) {
        let (client, topic) = (publication.publisher.unwrap_or_default(), publication.topic);
        debug!(client, %topic, cause = self.describe(refusal, topic), "message refused");
        if let Refusal::Full(DropReason::RetainedFull) = refusal {
            self.capacity.retained.tell_full(now, publication);
        }
        self.context.drop_message(now, publication, refusal.reason());
    }

    /// The text of a refusal for operators.
    pub(crate) fn describe(&self, refusal: &Refusal, topic: TopicRef<'_>) -> String {
        let full = |cause: &str| format!("the publish would be refused: {cause}");
        match refusal {
            Refusal::TooLarge => "the payload exceeds `mqtt.max_payload_size`".to_owned(),
            Refusal::Rewrite(cause) => format!("a rewrite rule produces an invalid topic: {cause}"),
            Refusal::Closed | Refusal::BadDelay => self.topics.refusal(refusal.code(), topic),
            Refusal::Forbidden(verdict) => format!("the ACL denies it, because of {verdict}"),
            Refusal::Disk => full("it must be stored, and the data directory is not writable"),
            Refusal::Full(DropReason::SpoolFull) => full("the spool for a peer is full"),
            Refusal::Full(DropReason::RetainedFull) => full("the limits under [retained] are reached"),
            Refusal::Full(DropReason::PacketTooLarge) => full(
                "it is too large for a bridge or a stream, or their copies of it would not fit into the memory",
            ),
            Refusal::Full(_) if self.capacity.full_queues.has_any() => {
                full("a subscriber's queue is full, and `mqtt.queue_drop` is \"never\"")
            }
            Refusal::Full(_) => full("the queue of a bridge or a stream is full"),
        }
    }

    /// Rewrites the Will Topic of a client that is about to be accepted.
    ///
    /// # Errors
    /// The code of the CONNACK.
    pub(crate) fn rewrite_will(&self, negotiated: &mut Negotiated) -> Result<(), ReasonCode> {
        let Some(topic) = negotiated.will_topic() else { return Ok(()) };
        match self.topics.rewrite_topic(Author::Connecting(negotiated), topic.as_ref()) {
            Ok(rewritten) => rewritten.into_iter().for_each(|topic| negotiated.set_will_topic(topic)),
            Err(cause) => return Err(self.refuse_will(negotiated, &Refusal::Rewrite(cause))),
        }
        Ok(())
    }

    /// Judges the Will of a CONNECT. One on which a source has yet to decide passes, and is judged again after that. One
    /// with a reserved topic passes too, and is refused when it is due.
    ///
    /// # Errors
    /// The code of the CONNACK.
    pub(crate) fn authorize_will(&self, negotiated: &mut Negotiated) -> Result<(), ReasonCode> {
        let Some(will) = negotiated.will().filter(|_| !self.access.lacks_grant(negotiated)) else {
            return Ok(());
        };
        let Some(rights) = self.access.rights(negotiated) else { return Ok(()) };
        let (now, author) = (clock::now(), negotiated.user.clone().unwrap_or_default());
        let decide = |origin| {
            self.decide(now, origin, &mut will.publication(now, negotiated.client_id.as_str()), &mut None)
                .err()
        };
        let refusal = match decide(Origin::Planned(Some(&rights))) {
            Some(refusal @ Refusal::Forbidden(verdict)) if !verdict.is_unanswered() => refusal,
            _ => return Ok(()),
        };
        if !rights.drops_forbidden_will() {
            return Err(self.refuse_will(negotiated, &refusal));
        }
        // The check of a due Will knows neither the grant nor the listener.
        if rights.grant().is_some() || decide(Origin::Due(Some(&author))).is_none() {
            self.refuse_will(negotiated, &refusal);
            negotiated.drop_will();
        }
        Ok(())
    }

    fn refuse_will(&self, negotiated: &Negotiated, refusal: &Refusal) -> ReasonCode {
        let now = clock::now();
        if let Some(will) = negotiated.will() {
            self.report(now, &will.publication(now, negotiated.client_id.as_str()), refusal);
        }
        refusal.code()
    }
}

/// A message without content, for a decision that is made before the real one is read.
pub(crate) fn heading<'a>(
    topic: TopicRef<'a>,
    qos: Qos,
    retain: bool,
    publisher: Option<&'a str>,
) -> Publication<'a> {
    Publication {
        topic,
        payload: &[],
        qos,
        retain,
        properties: &[],
        expires_at: None,
        publisher,
        tag: Tag::NONE,
    }
}
