//! Turns the chunks of `mosquitto.db` into the contents of a store.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_broker::WorkerAddress;
use flockmq_mqtt::codec::{PacketId, PublishProperties, Qos, RetainHandling, SubscribeOptions};
use flockmq_mqtt::message::{Message, Publication, Tag};
use flockmq_mqtt::session::{Change, ClientId, Expiry, Queued, Snapshot, Subscription};
use flockmq_mqtt::topic::{FilterIndex, SubscriptionFilter, TopicName, TopicRef};
use flockmq_runtime::net::clock;
use flockmq_runtime::plural::counted;
use flockmq_runtime::workers::Event;
use flockmq_storage::{self as storage, Away, Head, Moment, Stamp, Write};

use super::bridge::BridgeSession;
use super::database::{self, Database, Delivery, MessageKey, Stage};
use super::lines::ImportError;

/// The epoch of an imported session: older than that of any CONNECT.
const EPOCH: Stamp = Stamp { time: 1, node: 0 };
const SUBSCRIPTION_IDS: std::ops::RangeInclusive<u32> = 1..=268_435_455;

/// The numbers of an import.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Retained messages.
    pub retained: usize,
    /// Sessions.
    pub sessions: usize,
    /// Subscriptions of those sessions.
    pub subscriptions: usize,
    /// Messages that wait in those sessions, sent or not.
    pub waiting: usize,
    /// Messages and sessions whose time has passed.
    pub expired: usize,
    /// Waiting messages of QoS 0, which a node does not store.
    pub qos_0: usize,
    /// Messages, sessions and subscriptions that a node would refuse.
    pub invalid: usize,
}

impl fmt::Display for Tally {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { retained, sessions, subscriptions, waiting, expired, qos_0, invalid } = *self;
        let counts = [
            (retained, "retained message"),
            (sessions, "session"),
            (subscriptions, "subscription"),
            (waiting, "queued message"),
        ];
        let counts = counts.map(|(count, noun)| counted(count, noun));
        f.write_str(&counts.join(", "))?;
        let left_out =
            [(expired, "expired entries"), (qos_0, "QoS 0 messages"), (invalid, "invalid entries")];
        left_out
            .iter()
            .filter(|(count, _)| *count != 0)
            .try_for_each(|(count, what)| write!(f, "; {count} {what} skipped"))
    }
}

/// Everything of one `mosquitto.db` that a node can keep.
#[derive(Debug)]
pub struct Contents {
    /// The numbers of the entries.
    pub tally: Tally,
    moment: Moment,
    writes: Vec<Write>,
}

/// One session while it is put together.
struct Session {
    head: Head,
    subscriptions: BTreeMap<SubscriptionFilter, Subscription>,
    /// The deliveries in flight, in order. One without a message waits for its PUBCOMP.
    sent: Vec<(PacketId, Option<Queued>)>,
    sent_ids: BTreeSet<PacketId>,
    queue: Vec<Queued>,
    /// The client's own messages of QoS 2 that wait for their PUBREL.
    unreleased: BTreeSet<PacketId>,
}

/// The subscriptions of all sessions, each with its client.
type Subscribers<'a> = FilterIndex<Vec<(&'a [u8], Subscription)>>;

struct Builder<'a> {
    moment: Moment,
    tally: Tally,
    messages: HashMap<MessageKey, Arc<Message>>,
    retained: BTreeMap<TopicName, Arc<Message>>,
    sessions: BTreeMap<&'a [u8], Session>,
}

impl Contents {
    /// Takes the entries that are still valid now. No session is kept longer than `expiry_seconds_max`.
    #[must_use]
    pub fn new(database: &Database<'_>, expiry_seconds_max: Option<u32>) -> Self {
        Self::with_bridges(database, expiry_seconds_max, &[])
    }

    /// Like [`Contents::new`], and gives the local sessions of these bridges to their workers.
    #[must_use]
    pub fn with_bridges(
        database: &Database<'_>,
        expiry_seconds_max: Option<u32>,
        bridges: &[BridgeSession],
    ) -> Self {
        let (now, unix_ms) = clock::both();
        Self::at(Moment { now, unix_ms }, database, expiry_seconds_max, bridges)
    }

    pub(super) fn at(
        moment: Moment,
        database: &Database<'_>,
        expiry_seconds_max: Option<u32>,
        bridges: &[BridgeSession],
    ) -> Self {
        let mut builder = Builder {
            moment,
            tally: Tally::default(),
            messages: HashMap::new(),
            retained: BTreeMap::new(),
            sessions: BTreeMap::new(),
        };
        database.messages.iter().for_each(|(key, message)| builder.add_message(*key, message));
        let retained = database.retained.iter().filter_map(|key| builder.messages.get(key));
        builder.retained = retained.map(|message| (message.topic().clone(), Arc::clone(message))).collect();
        let workers: BTreeMap<_, _> = bridges
            .iter()
            .filter_map(|it| Some((local_id(database, it)?, WorkerAddress::new(&it.name, 0)?)))
            .collect();
        for client in &database.clients {
            match workers.contains_key(client.id) {
                true => builder
                    .add_session(&database::Client { user: &[], expiry_seconds: u32::MAX, ..*client }, None),
                false => builder.add_session(client, expiry_seconds_max),
            }
        }
        database.subscriptions.iter().for_each(|subscription| builder.add_subscription(subscription));
        let (incoming, others): (Vec<_>, Vec<_>) =
            database.deliveries.iter().partition(|it| it.stage == Stage::Incoming);
        others.into_iter().for_each(|delivery| builder.add_delivery(delivery));
        // These messages are newer than all that wait.
        if !incoming.is_empty() {
            let subscribers = builder.subscribers();
            incoming.into_iter().for_each(|delivery| builder.publish(delivery, &subscribers));
        }
        for (client, worker) in workers {
            builder.sessions.entry(client).and_modify(|session| session.give_to(moment, &worker));
        }
        builder.finish()
    }

    /// Adds entries that mosquitto does not have.
    pub(crate) fn extend(&mut self, writes: impl IntoIterator<Item = Write>) {
        self.writes.extend(writes);
    }

    /// Creates a data directory with these contents. After an error it is incomplete, and the caller removes it.
    ///
    /// # Errors
    /// The directory exists, or cannot be written.
    pub fn store(self, data_dir: &Path) -> Result<(), ImportError> {
        let stored = storage::seed(data_dir, self.moment, &self.writes);
        stored.map_err(|error| ImportError(format!("cannot write {}: {error}", data_dir.display())))
    }
}

impl<'a> Builder<'a> {
    /// The instant of a time in seconds since 1970; `None` if it has passed.
    fn instant_of(&self, seconds: u64) -> Option<Instant> {
        let left_ms = (seconds * 1_000).checked_sub(self.moment.unix_ms)?;
        self.moment.now.checked_add(Duration::from_millis(left_ms))
    }

    fn add_message(&mut self, key: MessageKey, message: &database::Message<'_>) {
        let expires_at = match message.expires_at.map(|seconds| self.instant_of(seconds)) {
            Some(None) => return self.tally.expired += 1,
            other => other.flatten(),
        };
        let database::Message { payload, properties, qos, retain, .. } = *message;
        let topic = str::from_utf8(message.topic).ok().and_then(|topic| TopicRef::parse(topic).ok());
        let Some(topic) = topic.filter(|_| PublishProperties::from_forwarded(properties).is_ok()) else {
            return self.tally.invalid += 1;
        };
        let publisher = name(message.publisher);
        let publication =
            Publication { topic, payload, qos, retain, properties, expires_at, publisher, tag: Tag::NONE };
        self.messages.insert(key, publication.to_message());
    }

    fn add_session(&mut self, client: &database::Client<'a>, expiry_seconds_max: Option<u32>) {
        let Some(id) = name(client.id).and_then(|id| ClientId::parse(id, usize::MAX).ok()) else {
            return self.tally.invalid += 1;
        };
        let seconds = client.expiry_seconds.min(expiry_seconds_max.unwrap_or(u32::MAX));
        let length = (seconds != u32::MAX).then(|| Duration::from_secs(seconds.into()));
        let ends_at = match (length, client.ends_at.map(|seconds| self.instant_of(seconds))) {
            (None, _) => None,
            (Some(Duration::ZERO), _) | (_, Some(None)) => return self.tally.expired += 1,
            (Some(_), Some(ends_at)) => ends_at,
            (Some(length), None) => self.moment.now.checked_add(length),
        };
        let mut snapshot = Box::<Snapshot>::default();
        snapshot.expiry = length.map_or(Expiry::Never, Expiry::After);
        // Some releases of 2.0 write stray bytes as the user of an anonymous client.
        snapshot.user = name(client.user).map(Arc::from);
        let away = Some(Away { ends_at, will_at: None });
        let session = Session {
            head: Head { client: id, epoch: EPOCH, clean_since: None, away, snapshot },
            subscriptions: BTreeMap::new(),
            sent: Vec::new(),
            sent_ids: BTreeSet::new(),
            queue: Vec::new(),
            unreleased: BTreeSet::new(),
        };
        self.sessions.insert(client.id, session);
    }

    fn add_subscription(&mut self, subscription: &database::Subscription<'_>) {
        let Some(session) = self.sessions.get_mut(subscription.client) else { return };
        let filter =
            str::from_utf8(subscription.filter).ok().and_then(|it| SubscriptionFilter::parse(it).ok());
        let Some(filter) = filter else { return self.tally.invalid += 1 };
        let options = SubscribeOptions {
            qos: subscription.qos,
            no_local: subscription.options & 0b0100 != 0 && filter.share().is_none(),
            retain_as_published: subscription.options & 0b1000 != 0,
            // Retain Handling matters only at the moment of a SUBSCRIBE.
            retain_handling: RetainHandling::default(),
        };
        let id = Some(subscription.id).filter(|id| SUBSCRIPTION_IDS.contains(id));
        session.subscriptions.insert(filter.clone(), Subscription { filter, options, id });
    }

    fn add_delivery(&mut self, delivery: &Delivery<'_>) {
        let Some(session) = self.sessions.get_mut(delivery.client) else { return };
        let copy = self.messages.get(&delivery.message).map(|message| Queued {
            message: Arc::clone(message),
            qos: delivery.qos,
            retain: delivery.retain,
            subscription_ids: delivery.subscription_id.into_iter().collect(),
            share: None,
            id: None,
        });
        let id = PacketId::new(delivery.packet_id).filter(|id| !session.sent_ids.contains(id));
        match (delivery.stage, id, copy) {
            (Stage::Released, Some(id), _) => session.add_sent(id, None),
            (Stage::Released | Stage::Incoming | Stage::Completed, ..) | (_, _, None) => {}
            (Stage::Queued, _, Some(copy)) if copy.qos == Qos::AtMostOnce => {
                session.queue.push(copy.at_qos0())
            }
            _ if delivery.qos == Qos::AtMostOnce => self.tally.qos_0 += 1,
            (Stage::Sent, Some(id), copy) => session.add_sent(id, copy),
            (Stage::Sent | Stage::Queued, _, Some(copy)) => session.queue.push(copy),
        }
    }

    /// Indexes the subscriptions for which messages wait, which are those above QoS 0.
    fn subscribers(&self) -> Subscribers<'a> {
        let mut index = Subscribers::new();
        for (client, session) in &self.sessions {
            for it in session.subscriptions.values().filter(|it| it.options.qos != Qos::AtMostOnce) {
                index.get_or_insert_with(&it.filter.filter, Vec::new).push((*client, it.clone()));
            }
        }
        index
    }

    /// Publishes a message of QoS 2 that mosquitto has accepted but holds back. A node publishes such a message
    /// on arrival, and so takes the PUBREL for the end of the exchange.
    fn publish(&mut self, delivery: &Delivery<'_>, subscribers: &Subscribers<'a>) {
        let publisher = self.sessions.get_mut(delivery.client).zip(PacketId::new(delivery.packet_id));
        let is_new = publisher.is_some_and(|(session, id)| session.unreleased.insert(id));
        let Some(message) = self.messages.get(&delivery.message).filter(|_| is_new) else { return };
        if message.retain() {
            self.retained.insert(message.topic().clone(), Arc::clone(message));
        }
        let mut receivers: BTreeMap<&[u8], Vec<&Subscription>> = BTreeMap::new();
        subscribers.for_each_match(message.topic().as_ref(), |found| {
            for (client, it) in
                found.iter().filter(|(client, it)| !(it.options.no_local && *client == delivery.client))
            {
                receivers.entry(client).or_default().push(it);
            }
        });
        for (client, matching) in receivers {
            let Some(session) = self.sessions.get_mut(client) else { continue };
            let qos = matching.iter().map(|it| it.options.qos.min(message.qos())).max();
            let Some(qos) = qos.filter(|qos| *qos != Qos::AtMostOnce) else { continue };
            session.queue.push(Queued {
                message: Arc::clone(message),
                qos,
                retain: message.retain() && matching.iter().any(|it| it.options.retain_as_published),
                subscription_ids: matching.iter().filter_map(|it| it.id).collect(),
                share: None,
                id: None,
            });
        }
    }

    fn finish(self) -> Contents {
        let Self { moment, mut tally, mut retained, sessions, .. } = self;
        // Reserved topics are the node's own, and an empty payload removes a retained message.
        tally.invalid += retained.extract_if(.., |topic, _| topic.as_ref().is_reserved()).count();
        retained.retain(|_, message| !message.payload().is_empty());
        (tally.retained, tally.sessions) = (retained.len(), sessions.len());
        let retained = retained.into_iter();
        let mut writes: Vec<_> = retained
            .map(|(topic, message)| Write::Retained { topic, stamp: None, message: Some(message) })
            .collect();
        for (number, session) in (1..).zip(sessions.into_values()) {
            tally.subscriptions += session.subscriptions.len();
            tally.waiting +=
                session.queue.len() + session.sent.iter().filter(|(_, copy)| copy.is_some()).count();
            writes.extend(session.into_writes(number));
        }
        Contents { tally, moment, writes }
    }
}

impl Session {
    fn add_sent(&mut self, id: PacketId, copy: Option<Queued>) {
        self.sent_ids.insert(id);
        self.sent.push((id, copy));
    }

    /// Makes this the session of a bridge's worker. The Packet Identifiers stay, since the other broker knows them.
    fn give_to(&mut self, moment: Moment, worker: &WorkerAddress) {
        self.head.client = worker.client_id().clone();
        self.subscriptions = worker.subscriptions().map(|it| (it.filter.clone(), it)).into();
        let copies = self.sent.iter_mut().filter_map(|(_, copy)| copy.as_mut()).chain(&mut self.queue);
        for (unix_ns, copy) in (moment.unix_ms * 1_000_000..).zip(copies) {
            let message = Publication { qos: copy.qos, retain: copy.retain, ..copy.message.publication() };
            let facts = Event {
                id: format!("{unix_ns:016x}{:016x}", rand::random::<u64>()),
                unix_ns,
                node: "mosquitto".to_owned(),
                client_id: message.publisher.map(str::to_owned),
                ..Event::default()
            };
            *copy = worker.queued(moment.now, &message, facts, copy.qos == Qos::ExactlyOnce);
        }
    }

    fn into_writes(self, session: u64) -> [Write; 2] {
        let mut changes: Vec<_> = self.subscriptions.into_values().map(Change::Subscribed).collect();
        changes.extend(self.unreleased.into_iter().map(Change::Taken));
        let first_queued = self.sent.len() as u64 + 1;
        changes.extend((1..).zip(self.sent).map(|(place, (id, copy))| match copy {
            Some(copy) => Change::Kept { place, copy, id: Some(id) },
            None => Change::Released { place, id, message: None },
        }));
        changes.extend((first_queued..).zip(self.queue).map(|(place, copy)| Change::Kept {
            place,
            copy,
            id: None,
        }));
        [Write::Head { session, head: self.head }, Write::Changes { session, changes }]
    }
}

/// The Client Identifier under which the file has a bridge's queue.
fn local_id<'a>(database: &Database<'a>, bridge: &BridgeSession) -> Option<&'a [u8]> {
    let ids = || database.clients.iter().map(|client| client.id);
    ids().find(|id| *id == bridge.local_id.as_bytes()).or_else(|| {
        let suffix = bridge.suffix.as_ref()?.as_bytes();
        let host = |id: &'a [u8]| id.strip_prefix(b"local.")?.strip_suffix(suffix);
        // The file lists the sessions from the oldest to the newest.
        ids().rfind(|id| host(id).is_some_and(|host| !host.contains(&b'.')))
    })
}

/// A Client Identifier or User Name; `None` if it is empty or not a string of MQTT.
fn name(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| !text.is_empty() && !text.contains('\0'))
}
