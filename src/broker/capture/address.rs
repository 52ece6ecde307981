//! The names of a worker: its Client Identifier and the topics of its queue.

use std::time::Instant;

use flockmq_mqtt::codec::{Qos, SubscribeOptions};
use flockmq_mqtt::message::{Publication, Tag};
use flockmq_mqtt::session::{ClientId, Queued, Subscription};
use flockmq_mqtt::topic::{SubscriptionFilter, TopicFilter, TopicName, TopicRef};
use flockmq_runtime::workers::{Event, WORKER_PREFIX};

use super::envelope;
use crate::events::content_of;

/// The last level in the Client Identifier of a dead-letter queue.
const DEAD_LETTERS: &str = "/failed";

/// The names of one worker of a bridge.
#[derive(Clone, Debug)]
pub struct WorkerAddress {
    id: ClientId,
    pub(crate) number: u16,
    /// The worker subscribes to this topic at QoS 1.
    pub(crate) queue: ExactTopic,
    /// The worker subscribes to this topic at QoS 2.
    exactly_once: ExactTopic,
    /// A subscription to this topic marks the session as paused, on the disk and on every move.
    pub(crate) paused: ExactTopic,
    /// A subscription to this topic marks the session as placed by an operator.
    pub(crate) pinned: ExactTopic,
    /// A route for this topic tells the peers to refuse messages.
    pub(crate) full: ExactTopic,
}

/// A Topic Name with the Topic Filter that matches only it.
#[derive(Clone, Debug)]
pub(crate) struct ExactTopic {
    pub(crate) name: TopicName,
    pub(crate) filter: SubscriptionFilter,
}

impl WorkerAddress {
    /// Returns `None` if the bridge's name is not one level of a topic.
    #[must_use]
    pub fn new(bridge: &str, number: u16) -> Option<Self> {
        Self::below(bridge, number, "")
    }

    /// The names of the session that holds a worker's dead letters. Only its Client Identifier and `queue` are used.
    pub(crate) fn of_dead_letters(bridge: &str, number: u16) -> Option<Self> {
        Self::below(bridge, number, DEAD_LETTERS)
    }

    fn below(bridge: &str, number: u16, level: &str) -> Option<Self> {
        let topic = |suffix: &str| ExactTopic::of_bridge(bridge, &format!("{number}{level}{suffix}"));
        let queue = topic("")?;
        Some(Self {
            id: ClientId::parse(queue.name.as_str(), usize::MAX).ok()?,
            number,
            queue,
            exactly_once: topic("/qos2")?,
            paused: topic("/paused")?,
            pinned: topic("/pinned")?,
            full: topic("/full")?,
        })
    }

    /// Reads a worker's Client Identifier.
    pub(crate) fn parse(id: &str) -> Option<Self> {
        Self::new(bridge_of(id)?, id.rsplit_once('/')?.1.parse().ok()?)
    }

    /// Reads the Client Identifier of a dead-letter queue.
    pub(crate) fn parse_dead_letters(id: &str) -> Option<Self> {
        Self::of_dead_letters(bridge_of(id)?, Self::parse(id.strip_suffix(DEAD_LETTERS)?)?.number)
    }

    /// The Client Identifier of the worker's session, which never expires.
    #[must_use]
    pub fn client_id(&self) -> &ClientId {
        &self.id
    }

    pub(crate) fn topic(&self) -> TopicRef<'_> {
        self.queue.name.as_ref()
    }

    /// The subscriptions of the worker's session. A node that has the route of the last one has both.
    #[must_use]
    pub fn subscriptions(&self) -> [Subscription; 2] {
        [self.exactly_once.subscription(Qos::ExactlyOnce), self.queue.subscription(Qos::AtLeastOnce)]
    }

    /// Makes the entry of the worker's queue for a message from another broker's store. `facts` has the id, time,
    /// node and client of the event.
    #[must_use]
    pub fn queued(
        &self,
        now: Instant,
        message: &Publication<'_>,
        facts: Event,
        is_exactly_once: bool,
    ) -> Queued {
        let envelope = envelope::encode(&Event { message: Some(content_of(now, message)), ..facts });
        let copy = Publication { expires_at: message.expires_at, ..self.copy(&envelope, is_exactly_once) };
        Queued {
            message: copy.to_message(),
            qos: copy.qos,
            retain: false,
            subscription_ids: Box::default(),
            share: None,
            id: None,
        }
    }

    /// Addresses an envelope to the worker.
    pub(crate) fn copy<'a>(&'a self, envelope: &'a [u8], is_exactly_once: bool) -> Publication<'a> {
        let (topic, qos) = if is_exactly_once {
            (&self.exactly_once, Qos::ExactlyOnce)
        } else {
            (&self.queue, Qos::AtLeastOnce)
        };
        Publication {
            topic: topic.name.as_ref(),
            payload: envelope,
            qos,
            retain: false,
            properties: &[],
            expires_at: None,
            publisher: None,
            tag: Tag::NONE,
        }
    }
}

impl ExactTopic {
    /// The topic that each node with this rule has a route for.
    pub(crate) fn of_rule(bridge: &str, rule: u64) -> Option<Self> {
        Self::of_bridge(bridge, &format!("rule/{rule:016x}"))
    }

    pub(crate) fn of_bridge(bridge: &str, rest: &str) -> Option<Self> {
        let text = (!bridge.contains('/')).then(|| format!("{WORKER_PREFIX}{bridge}/{rest}"))?;
        let filter = SubscriptionFilter::new(None, TopicFilter::parse(&text).ok()?);
        Some(Self { name: TopicName::parse(&text).ok()?, filter })
    }

    pub(crate) fn subscription(&self, qos: Qos) -> Subscription {
        let options = SubscribeOptions { qos, ..SubscribeOptions::default() };
        Subscription { filter: self.filter.clone(), options, id: None }
    }
}

/// The name of the bridge in a worker's Client Identifier; `None` for any other client.
pub(crate) fn bridge_of(id: &str) -> Option<&str> {
    Some(id.strip_prefix(WORKER_PREFIX)?.split_once('/')?.0)
}
