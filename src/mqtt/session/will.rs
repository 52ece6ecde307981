//! The Will Message, published when a connection ends without a normal DISCONNECT.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::inbound::{check_payload_format, check_response_topic};
use super::mountpoint::Mountpoint;
use super::settings::Settings;
use crate::codec::{self, ReasonCode};
use crate::message::{Publication, Tag};
use crate::topic::{TopicName, TopicRef};

/// A Will as the session keeps it [MQTT5-3.1.2.5].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Will {
    topic: TopicName,
    payload: Box<[u8]>,
    qos: codec::Qos,
    retain: bool,
    properties: Box<[u8]>,
    message_expiry: Option<Duration>,
    delay: Duration,
    author: Option<Arc<str>>,
    pub(super) mountpoint: Option<Mountpoint>,
}

/// The fields of a Will, borrowed.
pub(super) struct WillParts<'a> {
    pub(super) topic: &'a TopicName,
    pub(super) payload: &'a [u8],
    pub(super) qos: codec::Qos,
    pub(super) retain: bool,
    pub(super) properties: &'a [u8],
    pub(super) message_expiry: Option<Duration>,
    pub(super) delay: Duration,
    /// As [`Will::author`].
    pub(super) author: Option<Arc<str>>,
}

impl Will {
    pub(super) fn parts(&self) -> WillParts<'_> {
        let Self { topic, payload, qos, retain, properties, message_expiry, delay, author, .. } = self;
        let (qos, retain, message_expiry, delay) = (*qos, *retain, *message_expiry, *delay);
        let author = author.clone();
        WillParts { topic, payload, qos, retain, properties, message_expiry, delay, author }
    }

    /// Restores a Will that was already validated at its CONNECT.
    pub(super) fn from_parts(parts: WillParts<'_>) -> Self {
        let WillParts { topic, payload, qos, retain, properties, message_expiry, delay, author } = parts;
        let (topic, payload, properties) = (topic.clone(), payload.into(), properties.into());
        Self { topic, payload, qos, retain, properties, message_expiry, delay, author, mountpoint: None }
    }

    /// Validates and copies the Will of a CONNECT.
    ///
    /// # Errors
    /// 0x90 if the topic is invalid or exceeds this node's limits, 0x82 if the Response Topic is invalid,
    /// 0x99 if the payload does not match its Payload Format Indicator.
    pub(super) fn new(will: &codec::Will<'_>, settings: &Settings) -> Result<Self, ReasonCode> {
        let topic = TopicName::parse(will.topic).map_err(|_| ReasonCode::TopicNameInvalid)?;
        if !settings.takes_topic(will.topic, topic.as_ref().levels()) {
            return Err(ReasonCode::TopicNameInvalid);
        }
        check_response_topic(will.properties.response_topic)?;
        check_payload_format(will.properties.payload_format, will.payload, settings)?;
        let seconds = |seconds: u32| Duration::from_secs(u64::from(seconds));
        Ok(Self {
            topic: settings.mount_name(topic.as_ref())?.unwrap_or(topic),
            payload: will.payload.into(),
            qos: will.qos,
            // A 3.x client cannot be told that nothing is retained.
            retain: will.retain && settings.retain_available,
            properties: will.properties.forwarded().into(),
            message_expiry: will.properties.message_expiry.map(seconds),
            delay: will.properties.delay.map(seconds).unwrap_or_default(),
            author: Some(Arc::default()),
            mountpoint: settings.mountpoint.clone(),
        })
    }

    /// The User Name of its client, empty for an anonymous one; `None` when a node of an earlier release has not noted it.
    #[must_use]
    pub fn author(&self) -> Option<&Arc<str>> {
        self.author.as_ref()
    }

    /// The mountpoint of its client's listener, if it was noted.
    #[must_use]
    pub fn mountpoint(&self) -> Option<&Mountpoint> {
        self.mountpoint.as_ref()
    }

    pub(super) fn set_author(&mut self, user: Arc<str>) {
        self.author = Some(user);
    }

    /// Memory that it takes, in bytes; without what an allocator adds.
    #[must_use]
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + self.topic.as_str().len() + self.payload.len() + self.properties.len()
    }

    /// Returns the Will Topic, Will QoS and Will Retain flag.
    #[must_use]
    pub fn heading(&self) -> (TopicRef<'_>, codec::Qos, bool) {
        (self.topic.as_ref(), self.qos, self.retain)
    }

    pub(super) fn topic(&self) -> &TopicName {
        &self.topic
    }

    pub(super) fn set_topic(&mut self, topic: TopicName) {
        self.topic = topic;
    }

    /// Returns the Will Delay Interval. The Will is published earlier if the session ends first
    /// [MQTT5-3.1.3.2.2].
    #[must_use]
    pub fn delay(&self) -> Duration {
        self.delay
    }

    /// The message, published `now` in the name of `publisher`.
    #[must_use]
    pub fn publication<'a>(&'a self, now: Instant, publisher: &'a str) -> Publication<'a> {
        Publication {
            topic: self.topic.as_ref(),
            payload: &self.payload,
            qos: self.qos,
            retain: self.retain,
            properties: &self.properties,
            expires_at: self.message_expiry.and_then(|expiry| now.checked_add(expiry)),
            publisher: Some(publisher),
            tag: Tag::NONE,
        }
    }
}
