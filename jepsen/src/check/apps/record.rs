//! The messages that the applications have sent and received, by connection.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use crate::check::facts::NEVER;
use crate::history::{Client, Connection, Log, Message, Nanos, Node, Text, What};
use crate::workload::apps::DASHBOARD_FILTER;

/// One CONNECT, and what followed it.
#[derive(Debug)]
pub(super) struct Line {
    pub(super) client: Client,
    pub(super) connection: Connection,
    pub(super) node: Node,
    pub(super) asked: Nanos,
    /// The time of the CONNACK, if it accepted the connection.
    pub(super) accepted: Option<Nanos>,
    /// [`NEVER`] if it is still open.
    pub(super) closed: Nanos,
    pub(super) is_closed_by_client: bool,
    /// The reason code of the node's DISCONNECT.
    pub(super) reason: Option<u8>,
    pub(super) will: Option<Message>,
    pub(super) sent: Vec<Sent>,
    /// The time of the SUBACK that granted each filter.
    pub(super) granted: BTreeMap<Text, Nanos>,
    /// The time of the first SUBACK that refused each filter.
    pub(super) refused: BTreeMap<Text, Nanos>,
    pub(super) arrivals: Vec<Arrival>,
    /// The last value that arrived for each topic, unless it was a deletion.
    pub(super) shown: BTreeMap<Text, Message>,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Sent {
    pub(super) at: Nanos,
    pub(super) message: Message,
    pub(super) topic: Text,
    pub(super) erases: bool,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) at: Nanos,
    pub(super) message: Message,
    pub(super) topic: Text,
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "client {} (connection {} at n{})", self.client, self.connection, self.node + 1)
    }
}

#[derive(Debug, Default)]
pub(super) struct Record {
    /// The numbers grow with the time of the CONNECT.
    pub(super) lines: BTreeMap<Connection, Line>,
    pub(super) dashboards: BTreeSet<Client>,
    /// The number of [`DASHBOARD_FILTER`].
    dashboard_filter: Option<Text>,
}

impl Record {
    pub(super) fn new(log: &Log) -> Self {
        let mut record = Self::default();
        for event in &log.events {
            if let What::App { event: what } = &event.what {
                record.take(log, event.at, what);
            }
        }
        record
    }

    /// The time at which a connection of a dashboard got its subscription.
    pub(super) fn subscribed(&self, line: &Line) -> Option<Nanos> {
        line.granted.get(&self.dashboard_filter?).copied()
    }

    /// The connections of dashboards, each with the time at which it got its subscription.
    pub(super) fn views(&self) -> impl Iterator<Item = (&Line, Nanos)> {
        self.lines.values().filter_map(|line| Some((line, self.subscribed(line)?)))
    }

    /// All connections of one client, the oldest first.
    pub(super) fn lines_of(&self, client: Client) -> impl DoubleEndedIterator<Item = &Line> {
        self.lines.values().filter(move |line| line.client == client)
    }

    /// Returns `None` for an event that concerns no known connection.
    fn take(&mut self, log: &Log, at: Nanos, what: &What) -> Option<()> {
        match *what {
            What::Connecting { client, connection, node, .. } => {
                self.lines.insert(connection, Line::new(client, connection, node, at));
            }
            What::Will { connection, message, .. } => self.lines.get_mut(&connection)?.will = Some(message),
            What::Connected { connection, .. } => self.lines.get_mut(&connection)?.accepted = Some(at),
            What::Refused { connection, .. } => self.lines.get_mut(&connection)?.closed = at,
            What::Closed { connection, reason, by_client, .. } => {
                let line = self.lines.get_mut(&connection)?;
                line.closed = at;
                line.reason = reason;
                line.is_closed_by_client = by_client;
            }
            What::Subscribe { client, filter, .. } if log.text(filter) == DASHBOARD_FILTER => {
                self.dashboards.insert(client);
                self.dashboard_filter = Some(filter);
            }
            What::Subscribed { connection, filter, granted, .. } => {
                let line = self.lines.get_mut(&connection)?;
                let outcomes = if granted < 0x80 { &mut line.granted } else { &mut line.refused };
                outcomes.entry(filter).or_insert(at);
            }
            What::Publish { connection, message, topic, erases, .. } => {
                self.lines.get_mut(&connection)?.sent.push(Sent { at, message, topic, erases });
            }
            What::Delivered { connection, message, topic, .. } => {
                let line = self.lines.get_mut(&connection)?;
                line.arrivals.push(Arrival { at, message, topic });
                line.shown.insert(topic, message);
            }
            What::Erased { connection, topic } => {
                self.lines.get_mut(&connection)?.shown.remove(&topic);
            }
            _ => {}
        }
        Some(())
    }
}

impl Line {
    fn new(client: Client, connection: Connection, node: Node, asked: Nanos) -> Self {
        Self {
            client,
            connection,
            node,
            asked,
            accepted: None,
            closed: NEVER,
            is_closed_by_client: false,
            reason: None,
            will: None,
            sent: Vec::new(),
            granted: BTreeMap::new(),
            refused: BTreeMap::new(),
            arrivals: Vec::new(),
            shown: BTreeMap::new(),
        }
    }
}
