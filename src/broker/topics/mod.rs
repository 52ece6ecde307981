//! The rules for the topics of clients: rewriting, `$delayed/` and other `$` topics.

mod delay;
mod rewriting;
mod streams;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::{ArcSwap, Guard};
pub(super) use delay::Delay;
use delay::NoDelay;
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::topic::{Rewrites, TopicRef};
pub(super) use rewriting::Author;
use streams::StreamFilters;

use super::clients::Clients;
use super::context::Context;
use super::settings::DelayedSettings;

/// Topics below it are the node's own reports.
pub(super) const SYS_PREFIX: &str = "$SYS/";

/// Rewrites the topics of clients and decides on those that begin with `$`.
pub(super) struct TopicRules {
    context: Context,
    clients: Arc<Clients>,
    rewrites: ArcSwap<Rewrites>,
    /// Whether `rewrites` has a rule. Reading it is cheaper than loading the rules for each message.
    has_rewrites: AtomicBool,
    delay_limits: ArcSwap<DelayedSettings>,
    /// The value of `sys.client_topics`.
    has_client_topics: bool,
    /// The first levels with `$` that clients may use because a bridge names them.
    opened_levels: ArcSwap<Vec<String>>,
    pub(super) streams: StreamFilters,
}

/// The destination of a client's message. A value proves that clients may publish to the topic.
#[derive(Clone, Copy, Debug)]
pub(super) enum Destination<'a> {
    /// Publish immediately.
    Now,
    /// Publish after a delay.
    Later(Delay<'a>),
}

impl<'a> Destination<'a> {
    pub(super) fn is_delayed(self) -> bool {
        matches!(self, Self::Later(_))
    }

    /// The topic on which a message to `topic` is finally published.
    pub(super) fn final_topic(self, topic: TopicRef<'a>) -> TopicRef<'a> {
        match self {
            Self::Now => topic,
            Self::Later(delay) => delay.topic,
        }
    }
}

impl TopicRules {
    pub(super) fn new(
        context: &Context,
        clients: &Arc<Clients>,
        rewrites: Rewrites,
        delay_limits: DelayedSettings,
        has_client_topics: bool,
    ) -> Self {
        Self {
            context: context.clone(),
            clients: Arc::clone(clients),
            has_rewrites: AtomicBool::new(!rewrites.is_empty()),
            rewrites: ArcSwap::from_pointee(rewrites),
            delay_limits: ArcSwap::from_pointee(delay_limits),
            has_client_topics,
            opened_levels: ArcSwap::default(),
            streams: StreamFilters::default(),
        }
    }

    /// Replaces the rules. Existing subscriptions and Wills keep the topics that they were given.
    pub(super) fn renew(&self, rewrites: Rewrites, delay_limits: DelayedSettings) {
        let has_rewrites = !rewrites.is_empty();
        self.rewrites.store(Arc::new(rewrites));
        self.has_rewrites.store(has_rewrites, Ordering::Release);
        self.delay_limits.store(Arc::new(delay_limits));
    }

    #[inline]
    pub(super) fn has_rewrites(&self) -> bool {
        self.has_rewrites.load(Ordering::Acquire)
    }

    /// The rewrite rules; `None` if there are none.
    fn rewrites(&self) -> Option<Guard<Arc<Rewrites>>> {
        self.has_rewrites().then(|| self.rewrites.load())
    }

    /// Whether no client's message is published at this topic.
    pub(super) fn is_closed(&self, topic: TopicRef<'_>) -> bool {
        topic.is_dollar() && (topic.is_reserved() || !self.is_opened(topic))
    }

    #[cold]
    fn is_opened(&self, topic: TopicRef<'_>) -> bool {
        let first = topic.as_str().split('/').next();
        self.has_client_topics || self.opened_levels.load().iter().any(|level| Some(level.as_str()) == first)
    }

    /// Whether this is a Sparkplug birth certificate, which only the server may write. A bridge opens the first level of its
    /// targets to clients too, so that would otherwise let any client forge one.
    #[inline]
    pub(super) fn is_certificate(&self, topic: TopicRef<'_>) -> bool {
        topic.is_dollar() && !self.has_client_topics && topic.as_str().starts_with("$sparkplug/certificates/")
    }

    pub(super) fn open_levels(&self, levels: Vec<String>) {
        self.opened_levels.store(Arc::new(levels));
    }

    /// Resolves the Topic Name of a message. Topics that begin with `$` are reserved for the node [MQTT5-4.7.2-1],
    /// except `$delayed/…` and those of `sys.client_topics`.
    ///
    /// # Errors
    /// The code to acknowledge the message with.
    #[inline]
    pub(super) fn destination<'a>(&self, topic: TopicRef<'a>) -> Result<Destination<'a>, ReasonCode> {
        if !self.is_closed(topic) {
            return Ok(Destination::Now);
        }
        match Delay::parse(topic, &self.delay_limits.load()) {
            Some(Ok(delay)) => Ok(Destination::Later(delay)),
            Some(Err(NoDelay)) => Err(ReasonCode::TopicNameInvalid),
            None => Err(ReasonCode::NotAuthorized),
        }
    }

    pub(super) fn refusal(&self, reason: ReasonCode, topic: TopicRef<'_>) -> String {
        if reason == ReasonCode::TopicNameInvalid {
            let seconds_max = self.delay_limits.load().seconds_max;
            return format!(
                "a delayed message needs the topic $delayed/SECONDS/TOPIC, with at most {seconds_max} seconds and a \
                 TOPIC that does not begin with $"
            );
        }
        if topic.as_str().starts_with("$SYS/brokers/") {
            return "only nodes may publish to the presence topics".to_owned();
        }
        if topic.as_str().starts_with(SYS_PREFIX) {
            return "only the node itself may publish below $SYS/".to_owned();
        }
        "clients may not publish to topics that begin with $".to_owned()
    }
}
