//! Explains which clients would receive a message and why the others would not. Read-only.
//!
//! The dry run follows the path of a PUBLISH with an empty payload: the admission, the
//! subscription index, group members and each client's session. The size, properties and expiry of a real
//! message are unknown, so the result cannot show that it exceeds a client's Maximum Packet Size or a queue's
//! byte limit.

mod copies;
mod report;

use std::sync::Arc;
use std::time::Instant;

use copies::predict;
use flockmq_auth::Rights;
use flockmq_cluster::{GroupState, Hop, NodeLoad};
use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::message::Publication;
use flockmq_mqtt::session::{Ahead, ClientId, Session};
use flockmq_mqtt::topic::{NameError, TopicName, TopicRef};
use flockmq_runtime::net::clock;
pub use report::{
    ClientReport, CopyReport, Explanation, GroupNode, GroupReport, NotMatching, NoteReport, Outcome,
    RetainedReport, SessionReport,
};

use crate::access::Access;
use crate::clients::{Client, Clients};
use crate::context::Context;
use crate::grants::Grants;
use crate::publish::{Origin, PublishAdmission, Refusal, heading};
use crate::retained::Retained;
use crate::sessions::Lifecycle;
use crate::shared::{Dispatcher, Foreseen};
use crate::subscriptions::{Found, Subscriptions};
use crate::topics::{Destination, SYS_PREFIX};

/// Maximum number of matching subscriptions listed, and of one client's non-matching subscriptions.
const LISTED_MAX: usize = 1_000;

/// An explain query: a hypothetical message to a topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Question {
    topic: TopicName,
    qos: Qos,
    client: Option<ClientId>,
    publisher: Option<String>,
    is_forwarded: bool,
}

/// The reason why a query is invalid. The error text suggests a valid one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuestionError {
    /// The text is a Topic Filter.
    #[error("{0}; give one topic that a message could be published to, such as sensors/1/temperature")]
    Wildcard(NameError),
    /// The text is not a valid Topic Name.
    #[error("{0}")]
    Topic(NameError),
    /// There is no such QoS.
    #[error("the QoS must be 0, 1 or 2")]
    Qos,
    /// The text is not a valid Client Identifier.
    #[error("a client ID must have 1 to {CLIENT_ID_BYTES_MAX} bytes")]
    ClientId,
}

/// Maximum length of an MQTT string.
pub(crate) const CLIENT_ID_BYTES_MAX: usize = 65_535;

impl Question {
    /// Asks for all recipients of a QoS 1 message to `topic`, published on this node by an unspecified
    /// client.
    ///
    /// # Errors
    /// `topic` is not a valid Topic Name.
    pub fn new(topic: &str) -> Result<Self, QuestionError> {
        let topic = TopicName::parse(topic).map_err(|error| match error {
            NameError::Wildcard => QuestionError::Wildcard(error),
            NameError::Empty | NameError::TooLong | NameError::Null => QuestionError::Topic(error),
        })?;
        Ok(Self { topic, qos: Qos::AtLeastOnce, client: None, publisher: None, is_forwarded: false })
    }

    /// Restricts the query to one client and includes its non-matching subscriptions.
    ///
    /// # Errors
    /// The Client Identifier is invalid.
    pub fn for_client(self, client: &str) -> Result<Self, QuestionError> {
        let client = ClientId::parse(client, CLIENT_ID_BYTES_MAX).map_err(|_| QuestionError::ClientId)?;
        Ok(Self { client: Some(client), ..self })
    }

    /// Sets the publisher, which can affect No Local, shared subscriptions and rewriting.
    ///
    /// # Errors
    /// The Client Identifier is invalid.
    pub fn by_publisher(self, publisher: &str) -> Result<Self, QuestionError> {
        ClientId::parse(publisher, CLIENT_ID_BYTES_MAX).map_err(|_| QuestionError::ClientId)?;
        Ok(Self { publisher: Some(publisher.to_owned()), ..self })
    }

    /// Sets the QoS.
    ///
    /// # Errors
    /// The number is not 0, 1 or 2.
    pub fn at_qos(self, qos: u8) -> Result<Self, QuestionError> {
        Ok(Self { qos: Qos::from_u8(qos).ok_or(QuestionError::Qos)?, ..self })
    }

    /// The message comes from a peer: it was rewritten there, and goes no further.
    #[must_use]
    pub fn forwarded(self) -> Self {
        Self { is_forwarded: true, ..self }
    }

    fn message(&self) -> Publication<'_> {
        heading(self.topic.as_ref(), self.qos, false, self.publisher.as_deref())
    }
}

/// A topic after rewriting, delay parsing and authorization, before subscriptions are matched.
struct Way {
    topic: TopicName,
    delay_seconds: Option<u64>,
    refused: Option<String>,
    lacks_room: bool,
}

/// The rights of a client, with a caveat if they are not those of a connection.
type Estimate = (Arc<Rights>, &'static str);

/// Predicts the delivery of a message without publishing it.
pub struct Explainer {
    context: Context,
    retained: Arc<Retained>,
    subscriptions: Arc<Subscriptions>,
    clients: Arc<Clients>,
    grants: Arc<Grants>,
    access: Arc<Access>,
    dispatcher: Arc<Dispatcher>,
    lifecycle: Arc<Lifecycle>,
    admission: Arc<PublishAdmission>,
}

impl Explainer {
    #[expect(clippy::too_many_arguments, reason = "one for each feature that it calls")]
    pub(crate) fn new(
        context: &Context,
        retained: &Arc<Retained>,
        subscriptions: &Arc<Subscriptions>,
        clients: &Arc<Clients>,
        grants: &Arc<Grants>,
        access: &Arc<Access>,
        dispatcher: &Arc<Dispatcher>,
        lifecycle: &Arc<Lifecycle>,
        admission: &Arc<PublishAdmission>,
    ) -> Self {
        Self {
            context: context.clone(),
            retained: Arc::clone(retained),
            subscriptions: Arc::clone(subscriptions),
            clients: Arc::clone(clients),
            grants: Arc::clone(grants),
            access: Arc::clone(access),
            dispatcher: Arc::clone(dispatcher),
            lifecycle: Arc::clone(lifecycle),
            admission: Arc::clone(admission),
        }
    }

    /// Like [`Explainer::explain`], but first asks the source that decides whether the publisher may publish.
    pub async fn explain_with_sources(&self, question: &Question) -> Explanation {
        let mut publisher = self.publisher_of(question);
        if let Some((rights, _)) = &mut publisher {
            *rights = self.grants.with_answer(Arc::clone(rights), &question.message()).await;
        }
        self.explain_for(clock::now(), question, publisher.as_ref())
    }

    /// Answers a question. At most 1,000 subscriptions are looked at one by one, the others are counted.
    #[must_use]
    pub fn explain(&self, now: Instant, question: &Question) -> Explanation {
        self.explain_for(now, question, self.publisher_of(question).as_ref())
    }

    fn publisher_of(&self, question: &Question) -> Option<Estimate> {
        self.access.look_up_rights(question.publisher.as_deref().filter(|_| !question.is_forwarded)?)
    }

    fn explain_for(&self, now: Instant, question: &Question, publisher: Option<&Estimate>) -> Explanation {
        let way = self.way(now, question, publisher);
        let topic = way.topic.as_ref();
        let publication = Publication { topic, ..question.message() };
        // Without room, the copies stay in the answer, because they show which queue is full.
        let is_allowed = way.refused.is_none() || way.lacks_room;
        let asked = question.client.as_ref().map(|id| (id, self.clients.get(id.as_str())));
        // A topic refused to clients has recipients only if the node itself publishes to it.
        let is_published = is_allowed || (topic.as_str().starts_with(SYS_PREFIX) && topic.is_reserved());
        let found = match &asked {
            _ if !is_published => Found::default(),
            Some((_, None)) => Found::default(),
            Some((_, Some(client))) => self.subscriptions.explain(&publication, Some(client), LISTED_MAX),
            None => self.subscriptions.explain(&publication, None, LISTED_MAX),
        };
        let goes_on = is_allowed && !question.is_forwarded;
        let nodes = self
            .context
            .cluster
            .as_ref()
            .filter(|_| goes_on)
            .map(|cluster| cluster.admin().explain(topic, question.qos));
        let mut nodes = nodes.unwrap_or_default();
        let foreseen = if goes_on { self.dispatcher.foresee(&publication) } else { Vec::new() };
        let groups = self.groups(&foreseen, &mut nodes);
        let (unlisted, copies) =
            (found.unlisted, predict(&self.subscriptions, &publication, &found, &groups));
        let is_other = way.topic != question.topic;
        let refused = way.refused;
        let explanation = Explanation {
            verdict: String::new(),
            topic: question.topic.as_str().to_owned(),
            published_as: refused.is_none().then(|| topic.as_str().to_owned()),
            refused,
            delay_seconds: way.delay_seconds,
            qos: question.qos as u8,
            publisher: question.publisher.clone(),
            not_matching: asked
                .as_ref()
                .and_then(|(_, client)| client.as_ref())
                .map(|client| not_matching(client, topic))
                .unwrap_or_default(),
            client: asked.map(|(id, client)| ClientReport {
                id: id.as_str().to_owned(),
                notes: self.notes(now, id, client.as_deref(), topic),
                session: client.map(|client| session(&client)),
            }),
            retained: self.retained.get(topic).and_then(|message| {
                // Skip a message that has expired but has not been removed yet.
                let expires_in_seconds = message.remaining_expiry(now).transpose().ok()?;
                let (qos, payload_bytes) = (message.qos() as u8, message.payload_len());
                Some(RetainedReport { qos, payload_bytes, expires_in_seconds })
            }),
            copies,
            unlisted,
            truncated: unlisted > 0,
            nodes,
            groups,
            rewritten: is_other && way.delay_seconds.is_none(),
        };
        explanation.with_verdict()
    }

    /// Makes the decision that a real message would get.
    fn way(&self, now: Instant, question: &Question, publisher: Option<&Estimate>) -> Way {
        let mut way =
            Way { topic: question.topic.clone(), delay_seconds: None, refused: None, lacks_room: false };
        if question.is_forwarded {
            return way;
        }
        let origin = Origin::Supposed(publisher.map(|(rights, _)| &**rights));
        let (mut message, mut rewritten) = (question.message(), None);
        let decision = self.admission.decide(now, origin, &mut message, &mut rewritten);
        way.topic = message.topic.into();
        if let Ok(Destination::Later(delay)) =
            self.admission.resolve(Origin::Worker, &mut { message }, &mut None)
        {
            (way.topic, way.delay_seconds) = (delay.topic.into(), Some(delay.after.as_secs()));
        }
        way.lacks_room = matches!(decision, Err(Refusal::Disk | Refusal::Full(_)));
        way.refused = decision.err().map(|refusal| match (refusal, publisher.zip(message.publisher)) {
            (Refusal::Forbidden(verdict), Some(((rights, doubt), name))) => {
                format!("{name} may not publish to it, because of {}{doubt}", rights.describe(verdict))
            }
            (refusal, _) => self.admission.describe(&refusal, message.topic),
        });
        way
    }

    /// Collects reasons, other than subscriptions, why a client receives nothing.
    fn notes(
        &self,
        now: Instant,
        id: &ClientId,
        client: Option<&Client>,
        topic: TopicRef<'_>,
    ) -> Vec<NoteReport> {
        let mut notes = Vec::new();
        let Some(client) = client else {
            if let Some(expired) = self.lifecycle.find_expired(id) {
                let (seconds, subscriptions) =
                    (now.saturating_duration_since(expired.at).as_secs(), expired.subscriptions);
                let why = format!("its session expired {seconds} s ago (subscriptions: {subscriptions})");
                notes.push(NoteReport { reason: "expired", why });
            }
            return notes;
        };
        if let Some((rights, doubt)) = self.access.look_up_rights(id.as_str()) {
            let verdict = rights.to_receive(topic);
            if verdict.is_suspended() {
                let why = format!(
                    "its subscriptions to {topic} are suspended, because of {}",
                    rights.describe(verdict)
                );
                notes.push(NoteReport { reason: "suspended", why });
            } else if !verdict.is_allowed && !verdict.is_unanswered() {
                let why = format!(
                    "it may not subscribe to {topic}, because of {}{doubt}",
                    rights.describe(verdict)
                );
                notes.push(NoteReport { reason: "not_authorized", why });
            }
        }
        let expired = client.with_state(|state| state.session.expired(now, topic));
        if 0 < expired {
            let why = format!("earlier messages on this topic that expired in its queue: {expired}");
            notes.push(NoteReport { reason: "expired", why });
        }
        notes
    }

    /// Reports the groups with remote members and the node that each would choose.
    fn groups(&self, foreseen: &[Foreseen], hops: &mut [Hop]) -> Vec<GroupReport> {
        let me = self.context.cluster.as_ref().map(|cluster| cluster.identity());
        let strategy = self.subscriptions.strategy_name();
        let report = |foreseen: &Foreseen| {
            let share = foreseen.share.to_string();
            let mut name = me.map(|me| me.name.clone()).unwrap_or_default();
            if let Some(hop) = hops.iter_mut().find(|hop| hop.id == foreseen.node) {
                name.clone_from(&hop.name);
                let given = format!("given to one of its members of {share}, chosen by {strategy}");
                hop.why = if hop.forwarded { format!("{}; {given}", hop.why) } else { given };
                hop.forwarded = true;
            }
            let node = |view: &NodeLoad| {
                let GroupState { ready, busy, away, full, .. } = view.state;
                GroupNode { id: view.node, ready, busy, away, full }
            };
            let nodes = foreseen.snapshot.views.iter().map(node).collect();
            let is_here = me.is_some_and(|me| me.id == foreseen.node);
            GroupReport { share, node: foreseen.node, name, here: is_here, strategy, nodes }
        };
        foreseen.iter().map(report).collect()
    }
}

fn session(client: &Client) -> SessionReport {
    let prospect = client.prospect(Qos::AtMostOnce, 0, &Ahead::default());
    let backlog = prospect.backlog;
    SessionReport {
        connected: prospect.is_connected,
        persistent: prospect.is_persistent,
        subscriptions: client.with_state(|state| state.session.subscriptions().count()),
        queued: backlog.queued,
        queued_max: backlog.queued_max,
        unacknowledged: backlog.unacknowledged,
        unacknowledged_max: backlog.unacknowledged_max,
    }
}

/// Lists the client's non-matching subscriptions, each with the level at which it differs from the topic.
fn not_matching(client: &Client, topic: TopicRef<'_>) -> Vec<NotMatching> {
    let part = |session: &Session| {
        let subscriptions = session.subscriptions();
        let parting = subscriptions.filter_map(|subscription| {
            let why = subscription.filter.filter.mismatch(topic)?.to_string();
            Some(NotMatching { filter: subscription.filter.to_string(), why })
        });
        parting.take(LISTED_MAX).collect()
    };
    client.with_state(|state| part(&state.session))
}
