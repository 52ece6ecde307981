//! Messages that an operator publishes, without a client.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_cluster::Cluster;
use flockmq_mqtt::codec::{PayloadFormat, PublishProperties, Qos, ReasonCode, UserProperties};
use flockmq_mqtt::message::{DurabilityWait, Publication, Tag};
use flockmq_mqtt::topic::{NameError, TopicName, TopicRef};
use flockmq_runtime::metrics::DropReason;

use crate::capture::Publisher;
use crate::clients::Burst;
use crate::context::Context;
use crate::persistence::PublishDurability;
use crate::publish::{DelayedMessages, FanOut, PublishHandler, Reached};
use crate::retained::Retained;
use crate::topics::{Destination, TopicRules};

/// A message that can be published.
#[derive(Clone, Debug)]
pub struct Announcement {
    topic: TopicName,
    payload: Vec<u8>,
    qos: Qos,
    retain: bool,
    message_expiry: Option<u32>,
    /// Properties in wire format, without the Message Expiry Interval.
    properties: Vec<u8>,
}

/// MQTT 5 properties of an [`Announcement`].
#[derive(Clone, Copy, Debug, Default)]
pub struct Properties<'a> {
    /// Payload Format Indicator: whether the payload is declared to be UTF-8.
    pub is_utf8: bool,
    /// Message Expiry Interval, in seconds.
    pub message_expiry: Option<u32>,
    /// Response Topic.
    pub response_topic: Option<&'a str>,
    /// Correlation Data.
    pub correlation_data: Option<&'a [u8]>,
    /// Content Type.
    pub content_type: Option<&'a str>,
    /// User Properties, as names and values.
    pub user: &'a [(&'a str, &'a str)],
}

/// The reason why a message is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AnnouncementError {
    /// The topic is not a valid Topic Name.
    #[error("topic: {0}")]
    Topic(NameError),
    /// The QoS is not 0, 1 or 2.
    #[error("qos: a QoS is 0, 1 or 2")]
    Qos,
    /// The Response Topic is not a valid Topic Name.
    #[error("response_topic: {0}")]
    ResponseTopic(NameError),
    /// The payload is declared to be UTF-8 but is not.
    #[error("payload_format is \"utf8\" and the payload is not UTF-8")]
    NotUtf8,
    /// The properties do not fit in a packet.
    #[error("properties: {0}")]
    Properties(String),
}

/// Why a message is not published.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// Nobody may publish to the topic.
    #[error("{0}")]
    Topic(String),
    /// A limit of `[retained]`, `[delayed]`, a bridge, a spool or a queue that never drops is reached.
    #[error(
        "there is no room for it: see the limits under [retained] and [delayed], `flockmq bridges` and `flockmq alarms`"
    )]
    Full,
    /// The message must be persisted, but the store cannot accept it.
    #[error("the data directory cannot be written: {0}")]
    Storage(String),
}

/// The result of publishing a message.
#[derive(Clone)]
pub struct Announced {
    /// The topic after `[[rewrite]]`.
    pub topic: String,
    /// Copies for clients of this node.
    pub copies: usize,
    /// Peers that got a copy for their clients.
    pub nodes: usize,
    /// The delay of a delayed message, in seconds. Such a message has no copies yet.
    pub delay_seconds: Option<u64>,
    /// The copies that must be durable before the publish is acknowledged.
    pub durability: PublishDurability,
}

impl Announcement {
    /// Creates a QoS 0 message that is not retained.
    ///
    /// # Errors
    /// `topic` is not a valid Topic Name.
    pub fn new(topic: &str, payload: Vec<u8>) -> Result<Self, AnnouncementError> {
        Ok(Self {
            topic: TopicName::parse(topic).map_err(AnnouncementError::Topic)?,
            payload,
            qos: Qos::AtMostOnce,
            retain: false,
            message_expiry: None,
            properties: Vec::new(),
        })
    }

    /// Sets the QoS.
    ///
    /// # Errors
    /// The number is not 0, 1 or 2.
    pub fn at_qos(self, qos: u8) -> Result<Self, AnnouncementError> {
        Ok(Self { qos: Qos::from_u8(qos).ok_or(AnnouncementError::Qos)?, ..self })
    }

    /// Sets the RETAIN flag.
    #[must_use]
    pub fn retained(self, retain: bool) -> Self {
        Self { retain, ..self }
    }

    /// Sets the MQTT 5 properties.
    ///
    /// # Errors
    /// The properties contradict the message or do not fit in a packet.
    pub fn with_properties(self, properties: &Properties<'_>) -> Result<Self, AnnouncementError> {
        if properties.is_utf8 && simdutf8::basic::from_utf8(&self.payload).is_err() {
            return Err(AnnouncementError::NotUtf8);
        }
        if let Some(topic) = properties.response_topic {
            TopicRef::parse(topic).map_err(AnnouncementError::ResponseTopic)?;
        }
        let on_wire = PublishProperties {
            payload_format: properties.is_utf8.then_some(PayloadFormat::Utf8),
            response_topic: properties.response_topic,
            correlation_data: properties.correlation_data,
            content_type: properties.content_type,
            user: UserProperties::from(properties.user),
            ..PublishProperties::default()
        };
        on_wire.check().map_err(|error| AnnouncementError::Properties(error.to_string()))?;
        let message_expiry = properties.message_expiry;
        Ok(Self { message_expiry, properties: on_wire.forwarded().into_owned(), ..self })
    }

    fn publication<'a>(
        &'a self,
        now: Instant,
        topic: TopicRef<'a>,
        publisher: Option<&'a str>,
    ) -> Publication<'a> {
        let expiry = self.message_expiry.map(|seconds| Duration::from_secs(u64::from(seconds)));
        Publication {
            topic,
            payload: &self.payload,
            qos: self.qos,
            retain: self.retain,
            properties: &self.properties,
            expires_at: expiry.and_then(|expiry| now.checked_add(expiry)),
            publisher,
            tag: Tag::NONE,
        }
    }
}

/// Publishes the messages of operators.
pub struct AdminPublisher {
    context: Context,
    retained: Arc<Retained>,
    topics: Arc<TopicRules>,
    fan_out: Arc<FanOut>,
    delayed: Arc<DelayedMessages>,
    publish: Arc<PublishHandler>,
}

impl AdminPublisher {
    pub(crate) fn new(
        context: &Context,
        retained: &Arc<Retained>,
        topics: &Arc<TopicRules>,
        fan_out: &Arc<FanOut>,
        delayed: &Arc<DelayedMessages>,
        publish: &Arc<PublishHandler>,
    ) -> Self {
        Self {
            context: context.clone(),
            retained: Arc::clone(retained),
            topics: Arc::clone(topics),
            fan_out: Arc::clone(fan_out),
            delayed: Arc::clone(delayed),
            publish: Arc::clone(publish),
        }
    }

    /// Waits until the links to peers have room for the message: the same backpressure as for a client's
    /// message.
    pub async fn room_for(&self, announcement: &Announcement) {
        self.context.thawed().await;
        let Announcement { topic, qos, retain, .. } = announcement;
        let rewritten = self.topics.look_up_rewrite(None, topic.as_ref()).ok().flatten();
        let topic = rewritten.as_ref().unwrap_or(topic).as_ref();
        if let (Some(cluster), false) = (&self.context.cluster, topic.is_reserved()) {
            cluster.forwarding().decongested(topic, *qos, *retain).await;
            for worker in self.fan_out.capture.candidates(topic, None) {
                cluster.forwarding().decongested(worker.topic(), Qos::AtLeastOnce, false).await;
            }
        }
    }

    /// Publishes a message on this node and its peers, like a client without a Client Identifier. The rules
    /// for `[[rewrite]]`, `$delayed/` and `$` topics apply.
    ///
    /// # Errors
    /// The reason for the refusal; nothing was published.
    pub fn publish(&self, now: Instant, announcement: &Announcement) -> Result<Announced, Refused> {
        let _transaction = self.context.transaction();
        let asked = announcement.topic.as_ref();
        let rewritten = self
            .topics
            .look_up_rewrite(None, asked)
            .map_err(|error| Refused::Topic(format!("a rewrite rule applies and makes no topic: {error}")))?;
        self.publish_as(now, rewritten.as_ref().map_or(asked, TopicName::as_ref), announcement, None)
    }

    /// Publishes for the worker of a bridge, to which no rewrite applies.
    pub(crate) fn publish_for(
        &self,
        now: Instant,
        worker: &str,
        announcement: &Announcement,
    ) -> Result<Announced, Refused> {
        let _transaction = self.context.transaction();
        self.publish_as(now, announcement.topic.as_ref(), announcement, Some(worker))
    }

    /// Whether a persistent session, a bridge or a stream would store this message of a worker.
    pub(crate) fn has_keeper(&self, now: Instant, worker: &str, announcement: &Announcement) -> bool {
        let publication = announcement.publication(now, announcement.topic.as_ref(), Some(worker));
        // At QoS 2, every persistent session of a peer needs the disk.
        let is_at_peer =
            |cluster: &Arc<Cluster>| cluster.forwarding().needs_disk(publication.topic, Qos::ExactlyOnce);
        self.publish.has_persistent_subscriber(&publication)
            || self.context.cluster.as_ref().is_some_and(is_at_peer)
            || self.fan_out.capture.would_queue(now, &publication)
    }

    fn publish_as(
        &self,
        now: Instant,
        topic: TopicRef<'_>,
        announcement: &Announcement,
        publisher: Option<&str>,
    ) -> Result<Announced, Refused> {
        let destination = self
            .topics
            .look_up_destination(topic)
            .map_err(|reason| Refused::Topic(self.topics.refusal(reason, topic)))?;
        let publication = announcement.publication(now, topic, publisher);
        let is_delayed = matches!(destination, Destination::Later(_));
        self.check_disk(&publication, is_delayed)?;
        if self.publish.lacks_room(now, &destination, &publication, Publisher::Absent(None)) {
            return Err(Refused::Full);
        }
        match destination {
            Destination::Now => self.publish_now(now, &publication),
            Destination::Later(delay) => {
                self.context.count_received(1, publication.payload.len() as u64);
                if self.delayed.delay(now, &delay, &publication, None) == ReasonCode::QuotaExceeded {
                    return Err(Refused::Full);
                }
                let topic = delay.topic.as_str().to_owned();
                let delay_seconds = Some(delay.after.as_secs());
                let durability = self.durability(DurabilityWait::default());
                Ok(Announced { topic, copies: 0, nodes: 0, delay_seconds, durability })
            }
        }
    }

    fn publish_now(&self, now: Instant, publication: &Publication<'_>) -> Result<Announced, Refused> {
        let wants_room = publication.retain && !publication.payload.is_empty();
        if wants_room && self.retained.is_full_for(publication) {
            return Err(Refused::Full);
        }
        self.context.count_received(1, publication.payload.len() as u64);
        let mut burst = Burst::default();
        burst.links().promise_room(); // See `AdminPublisher::room_for`.
        let Reached { here, peers } =
            self.fan_out.publish_now(now, publication, Publisher::Absent(None), &mut burst);
        let durability = self.durability(burst.links().take_durability_wait());
        burst.flush(&self.context);
        let topic = publication.topic.as_str().to_owned();
        Ok(Announced { topic, copies: here, nodes: peers, delay_seconds: None, durability })
    }

    /// Refuses a message that must be persisted while the store cannot accept it. The caller is acknowledged
    /// at every QoS, so retained and delayed messages need the disk even at QoS 0.
    fn check_disk(&self, publication: &Publication<'_>, is_delayed: bool) -> Result<(), Refused> {
        let qos = if publication.retain || is_delayed { Qos::AtLeastOnce } else { publication.qos };
        if !self.publish.lacks_disk(None, &Publication { qos, ..*publication }, is_delayed) {
            return Ok(());
        }
        self.context.metrics.dropped(DropReason::StorageFailing).inc();
        let obstacle = self.context.store.as_ref().and_then(|store| store.obstacle());
        Err(Refused::Storage(obstacle.unwrap_or_else(|| "it does not keep up".to_owned())))
    }

    /// Returns the durability handle for the publishes of the current transaction.
    fn durability(&self, durability_wait: DurabilityWait) -> PublishDurability {
        PublishDurability::new(self.context.store.as_ref(), self.context.ticket(), durability_wait)
    }
}
