//! Facts derived directly from a history: publishes, subscription intervals and arrivals.

use std::collections::{BTreeMap, HashMap};

use super::Terms;
use super::outage::Outages;
use crate::history::{Client, Connection, Log, Message, Nanos, Node, Text, What};

/// A time that is never reached.
pub(super) const NEVER: Nanos = Nanos::MAX;

/// The receiver of a message: a client with a persistent session, or one connection with a clean session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(super) struct Holder {
    pub(super) client: Client,
    pub(super) connection: Option<Connection>,
}

/// A message as its publisher knows it.
#[derive(Clone, Debug)]
pub(super) struct Published {
    pub(super) topic: Text,
    pub(super) qos: u8,
    pub(super) retain: bool,
    pub(super) erases: bool,
    pub(super) invoked: Nanos,
    /// The connection in which it was sent last, and whether there were several.
    pub(super) connection: Connection,
    pub(super) repeated: bool,
    pub(super) node: Node,
    /// Time of the successful acknowledgement.
    pub(super) acked: Option<Nanos>,
    /// Time at which the publish ended, acknowledged or not.
    pub(super) over: Nanos,
}

/// A filter that a client has, from a SUBACK until something ends it.
#[derive(Clone, Debug)]
pub(super) struct Subscription {
    pub(super) holder: Holder,
    pub(super) filter: Text,
    pub(super) qos: u8,
    pub(super) since: Nanos,
    /// Whether the SUBACK reported that all peers were reached.
    pub(super) reached: bool,
    /// Time from which delivery is no longer guaranteed.
    pub(super) until: Nanos,
    /// Whether the client stopped reading for a while, so that its queue may have overflowed.
    pub(super) lags: bool,
    /// When UNSUBACK came.
    pub(super) unsubscribed: Option<Nanos>,
    /// The node at which the client connected last.
    pub(super) node: Node,
}

/// A connection as the client knows it.
#[derive(Clone, Debug)]
pub(super) struct Met {
    pub(super) client: Client,
    pub(super) node: Node,
    pub(super) clean: bool,
    /// When CONNECT was sent.
    pub(super) asked: Nanos,
    pub(super) connected: Option<Nanos>,
    /// The Session Present flag.
    pub(super) present: bool,
    pub(super) closed: Nanos,
}

/// A message that arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) at: Nanos,
    pub(super) message: Message,
    pub(super) topic: Text,
    pub(super) qos: u8,
    pub(super) dup: bool,
    pub(super) sound: bool,
    /// A retained message from before the subscription.
    pub(super) retained: bool,
    pub(super) connection: Connection,
}

/// Everything that the checks share.
#[derive(Debug)]
pub(super) struct Facts<'a> {
    pub(super) log: &'a Log,
    pub(super) terms: &'a Terms,
    pub(super) published: HashMap<Message, Published>,
    pub(super) subscriptions: Vec<Subscription>,
    pub(super) connections: HashMap<Connection, Met>,
    pub(super) arrivals: BTreeMap<Holder, Vec<Arrival>>,
    pub(super) outages: Outages,
    /// The longest stall of the harness itself.
    pub(super) stall: Nanos,
    drained: bool,
    /// When each node last said that its store is damaged.
    damaged: BTreeMap<Node, Nanos>,
    /// Indexes of subscriptions: exact filters by topic, and wildcard filters. Shared subscriptions are in
    /// neither.
    exact: HashMap<Text, Vec<usize>>,
    wild: Vec<usize>,
}

impl<'a> Facts<'a> {
    pub(super) fn new(log: &'a Log, terms: &'a Terms) -> Self {
        let mut facts = Self {
            log,
            terms,
            published: HashMap::new(),
            subscriptions: Vec::new(),
            connections: HashMap::new(),
            arrivals: BTreeMap::new(),
            outages: Outages::new(log, terms),
            stall: 0,
            drained: false,
            damaged: BTreeMap::new(),
            exact: HashMap::new(),
            wild: Vec::new(),
        };
        for event in &log.events {
            facts.take(event.at, &event.what);
        }
        for (place, subscription) in facts.subscriptions.iter().enumerate() {
            if is_shared(log.text(subscription.filter)) {
                continue;
            }
            if log.text(subscription.filter).contains(['+', '#']) {
                facts.wild.push(place);
            } else {
                facts.exact.entry(subscription.filter).or_default().push(place);
            }
        }
        facts
    }

    fn take(&mut self, at: Nanos, what: &What) {
        match *what {
            What::Connecting { client, connection, node, clean } => {
                let (connected, present, closed) = (None, false, NEVER);
                let met = Met { client, node, clean, asked: at, connected, present, closed };
                self.connections.insert(connection, met);
            }
            What::Connected { connection, present, .. } => {
                if let Some(met) = self.connections.get_mut(&connection) {
                    (met.connected, met.present) = (Some(at), present);
                    let (client, node, is_clean) = (met.client, met.node, met.clean);
                    if !is_clean {
                        if !present {
                            self.end_what_was_damaged(client, node);
                        }
                        self.move_session(client, node);
                    }
                }
            }
            What::ToldDamage { node, .. } => _ = self.damaged.insert(node, at),
            What::Lagging { client, connection } => {
                let holder = self.holder(client, connection);
                for subscription in self.subscriptions.iter_mut().filter(|it| it.holder == holder) {
                    subscription.lags = true;
                }
            }
            What::Closed { connection, .. } => self.on_closed(at, connection),
            What::Died { node } => self.on_died(at, node),
            What::Subscribed { client, connection, filter, granted, reached } if granted < 0x80 => {
                let Some(met) = self.connections.get(&connection) else { return };
                let holder = Holder { client, connection: met.clean.then_some(connection) };
                let reached = reached || !met.clean && self.terms.persistent_suback_holds;
                let known = self.open(holder).any(|subscription| subscription.filter == filter);
                if !known {
                    self.subscriptions.push(Subscription {
                        holder,
                        filter,
                        qos: granted,
                        since: at,
                        reached,
                        until: NEVER,
                        lags: false,
                        unsubscribed: None,
                        node: self.connections[&connection].node,
                    });
                }
            }
            What::Unsubscribe { client, connection, filter } => {
                self.each_open(client, connection, filter, |subscription| subscription.until = at);
            }
            What::Unsubscribed { client, connection, filter } => {
                let holder = self.holder(client, connection);
                let found = self.subscriptions.iter_mut().rev();
                let mut found = found.filter(|it| it.holder == holder && it.filter == filter);
                if let Some(subscription) = found.next() {
                    subscription.unsubscribed = Some(at);
                }
            }
            What::Publish { connection, message, topic, qos, retain, erases, .. } => {
                let Some(met) = self.connections.get(&connection) else { return };
                let node = met.node;
                let published = self.published.entry(message).or_insert(Published {
                    topic,
                    qos,
                    retain,
                    erases,
                    invoked: at,
                    connection,
                    repeated: false,
                    node,
                    acked: None,
                    over: NEVER,
                });
                published.repeated |= published.connection != connection;
                published.connection = connection;
                published.node = node;
            }
            What::Will { connection, message, topic } => {
                let Some(met) = self.connections.get(&connection) else { return };
                // A Will counts as a publish without an acknowledgement.
                let (qos, retain, erases, repeated, node) = (1, false, false, false, met.node);
                let (invoked, acked, over) = (at, None, NEVER);
                self.published.insert(
                    message,
                    Published {
                        topic,
                        qos,
                        retain,
                        erases,
                        invoked,
                        connection,
                        repeated,
                        node,
                        acked,
                        over,
                    },
                );
            }
            What::Acked { message, reason } => {
                if let Some(published) = self.published.get_mut(&message) {
                    published.over = at;
                    if reason < 0x80 {
                        published.acked = Some(at);
                    }
                }
            }
            What::Unknown { message } => {
                if let Some(published) = self.published.get_mut(&message) {
                    published.over = at;
                }
            }
            What::Delivered { client, connection, message, topic, qos, dup, sound, retained } => {
                let holder = self.holder(client, connection);
                let arrival = Arrival { at, message, topic, qos, dup, sound, retained, connection };
                self.arrivals.entry(holder).or_default().push(arrival);
            }
            What::Drained => self.drained = true,
            What::Stalled { time } => self.stall = self.stall.max(time),
            _ => {}
        }
    }

    pub(super) fn holder(&self, client: Client, connection: Connection) -> Holder {
        let is_clean = self.connections.get(&connection).is_none_or(|met| met.clean);
        Holder { client, connection: is_clean.then_some(connection) }
    }

    fn open(&self, holder: Holder) -> impl Iterator<Item = &Subscription> {
        self.subscriptions.iter().rev().filter(move |it| it.holder == holder && it.until == NEVER)
    }

    fn each_open(
        &mut self,
        client: Client,
        connection: Connection,
        filter: Text,
        change: impl Fn(&mut Subscription),
    ) {
        let holder = self.holder(client, connection);
        let open = self.subscriptions.iter_mut().rev();
        open.filter(|it| it.holder == holder && it.filter == filter && it.until == NEVER).for_each(change);
    }

    /// Moves the subscriptions of a persistent session to the node where its client connected.
    fn move_session(&mut self, client: Client, node: Node) {
        let holder = Holder { client, connection: None };
        for subscription in &mut self.subscriptions {
            if subscription.holder == holder && subscription.until == NEVER {
                subscription.node = node;
            }
        }
    }

    /// Ends the client's earlier subscriptions if the node reported a damaged store, which may have lost the
    /// session.
    fn end_what_was_damaged(&mut self, client: Client, node: Node) {
        let Some(told) = self.damaged.get(&node).copied() else { return };
        let holder = Holder { client, connection: None };
        let old = self.subscriptions.iter_mut().filter(|it| it.holder == holder && it.since < told);
        old.for_each(|subscription| subscription.until = subscription.until.min(told));
    }

    fn on_closed(&mut self, at: Nanos, connection: Connection) {
        let Some(met) = self.connections.get_mut(&connection) else { return };
        met.closed = at;
        let holder = Holder { client: met.client, connection: Some(connection) };
        // A client that closes after the final drain must have received everything.
        if met.clean && !self.drained {
            for subscription in self.subscriptions.iter_mut().rev().filter(|it| it.holder == holder) {
                subscription.until = subscription.until.min(at);
            }
        }
    }

    /// Ends the subscriptions at a dead node, except those of persistent sessions if they are guaranteed to
    /// survive.
    fn on_died(&mut self, at: Nanos, node: Node) {
        let outlive = self.terms.sessions_outlive_nodes;
        for subscription in self.subscriptions.iter_mut().filter(|it| it.node == node) {
            if subscription.holder.connection.is_some() || !outlive {
                subscription.until = subscription.until.min(at);
            }
        }
    }

    /// The subscriptions that match a topic.
    pub(super) fn matching(&self, topic: Text) -> impl Iterator<Item = &Subscription> {
        let exact = self.exact.get(&topic).into_iter().flatten();
        let name = self.log.text(topic);
        let wild = self
            .wild
            .iter()
            .filter(move |place| matches(self.log.text(self.subscriptions[**place].filter), name));
        exact.chain(wild).map(|place| &self.subscriptions[*place])
    }
}

/// Whether the filter is a shared subscription.
pub(super) fn is_shared(filter: &str) -> bool {
    filter.starts_with("$share/")
}

/// Whether the filter reads a stream.
pub(super) fn is_stream(filter: &str) -> bool {
    filter.starts_with("$stream/")
}

/// Whether a filter matches a topic name, ignoring any `$share` or `$stream` prefix.
pub(super) fn matches(filter: &str, topic: &str) -> bool {
    let has_prefix = is_shared(filter) || is_stream(filter);
    let filter = if has_prefix { filter.splitn(3, '/').nth(2).unwrap_or_default() } else { filter };
    let (mut filters, mut levels) = (filter.split('/'), topic.split('/'));
    loop {
        match (filters.next(), levels.next()) {
            (Some("#"), _) | (None, None) => return true,
            (Some("+"), Some(_)) => {}
            (Some(one), Some(other)) if one == other => {}
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn filters_match_as_the_standard_says() {
        for (filter, topic, expected) in [
            ("t/#", "t/1/2", true),
            ("t/#", "t", true),
            ("t/+", "t/1", true),
            ("t/+", "t/1/2", false),
            ("t/1", "t/1", true),
            ("t/1", "t/12", false),
            ("+/1", "t/1", true),
            ("t", "t/1", false),
            ("$share/g/t/#", "t/1", true),
            ("$share/g/t/#", "g/t/1", false),
        ] {
            assert_eq!(matches(filter, topic), expected, "{filter} {topic}");
        }
    }
}
