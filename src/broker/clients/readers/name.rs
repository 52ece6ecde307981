//! The filters under which a session stores its readers.
//!
//! They are below `$bridge/`, where no client can subscribe by itself. A stored filter therefore means the same under every
//! configuration.

use flockmq_mqtt::topic::{SubscriptionFilter, SubscriptionKind, TopicFilter};

/// The reason for which a subscription reads a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReaderKind {
    /// A subscription to `$stream/NAME` gets all its messages from the stream.
    Follow,
    /// An ordinary subscription gets the past because the stream has `on_subscribe`.
    OnSubscribe,
    /// An ordinary subscription gets the past because it came with an offset.
    Since,
}

impl ReaderKind {
    fn prefix(self) -> &'static str {
        match self {
            Self::Follow => "$bridge/$stream/",
            Self::OnSubscribe => "$bridge/$past/",
            Self::Since => "$bridge/$since/",
        }
    }
}

/// The identity of a reader within its session.
#[derive(Clone, Debug)]
pub(crate) struct ReaderName {
    pub(crate) kind: ReaderKind,
    pub(crate) stream: String,
    /// The wanted topics, with any mountpoint.
    pub(crate) topics: TopicFilter,
    /// The filter under which the cursor is stored.
    pub(crate) key: SubscriptionFilter,
    /// The subscription that has the reader.
    pub(crate) subscription: SubscriptionFilter,
}

impl ReaderName {
    /// Returns `None` if `topics` is no Topic Filter, or is too long.
    pub(crate) fn new(kind: ReaderKind, stream: &str, topics: &str) -> Option<Self> {
        let key = SubscriptionFilter::from(
            TopicFilter::parse(&[kind.prefix(), stream, "/", topics].concat()).ok()?,
        );
        let topics = TopicFilter::parse(topics).ok()?;
        let subscription = if kind == ReaderKind::Follow { key.clone() } else { topics.clone().into() };
        Some(Self { kind, stream: stream.to_owned(), topics, key, subscription })
    }

    /// Reads the stored form of a subscription to `$stream/NAME`.
    pub(crate) fn of_subscription(filter: &SubscriptionFilter) -> Option<Self> {
        Self::parse(ReaderKind::Follow, filter)
    }

    pub(super) fn of_key(key: &SubscriptionFilter) -> Option<Self> {
        [ReaderKind::Follow, ReaderKind::OnSubscribe, ReaderKind::Since]
            .into_iter()
            .find_map(|kind| Self::parse(kind, key))
    }

    fn parse(kind: ReaderKind, key: &SubscriptionFilter) -> Option<Self> {
        let (stream, topics) = key.filter.as_str().strip_prefix(kind.prefix())?.split_once('/')?;
        Self::new(kind, stream, topics).filter(|_| key.kind == SubscriptionKind::Plain)
    }
}

/// The topics that a subscription gets, which are those that access rules judge.
pub(crate) fn topics_of(filter: &SubscriptionFilter) -> TopicFilter {
    ReaderName::of_subscription(filter).map_or_else(|| filter.filter.clone(), |name| name.topics)
}

/// A subscription's filter as listings and events show it.
pub(crate) fn shown(filter: &SubscriptionFilter) -> String {
    match ReaderName::of_subscription(filter) {
        Some(ReaderName { stream, topics, .. }) => format!("$stream/{stream}/{topics}"),
        None => filter.to_string(),
    }
}

/// FNV-1a, which all nodes and releases compute alike.
pub(crate) fn digest(bytes: impl Iterator<Item = u8>) -> u64 {
    bytes.fold(0xcbf2_9ce4_8422_2325, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}
