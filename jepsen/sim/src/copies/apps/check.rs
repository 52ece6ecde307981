//! Checks the promise to applications: a subscriber that stays connected gets the messages of each publishing connection
//! in order and without a gap, unless that connection has ended during a fault.

use std::collections::{BTreeMap, BTreeSet};

use flockmq_mqtt::codec::Qos;

use super::Apps;
use super::dashboard::{Arrival, Dashboard, Kind, View};
use super::requests::Requests;
use super::source::{Connection, Source};
use crate::copies::WILL_SPREADS_WITHIN;
use crate::copies::journal::label;
use crate::history::NodeAt;

/// The checks that hold only for some faults.
#[derive(Clone, Debug, Default)]
pub struct Demands {
    /// No message or Will of a connection follows one of the same client's later connection.
    pub order_across_connections: bool,
    /// Each due Will arrives once.
    pub wills: bool,
    /// If set, no connection is closed except at these nodes.
    pub closes_only_at: Option<Vec<NodeAt>>,
}

impl Apps {
    pub(super) fn check(&self) -> Result<(), String> {
        self.check_closes()?;
        self.requests.iter().try_for_each(Requests::are_answered)?;
        for dashboard in &self.dashboards {
            for (view, source) in
                dashboard.views.iter().flat_map(|view| self.sources.iter().map(move |it| (view, it)))
            {
                let arrivals =
                    Vec::from_iter(view.arrivals.iter().copied().filter(|it| it.source == source.number));
                let pair = Pair { apps: self, dashboard, view, source, arrivals };
                pair.check().map_err(|problem| {
                    format!("{} {problem} of {}", dashboard.dialer.name, source.dialer.name)
                })?;
            }
        }
        Ok(())
    }

    fn check_closes(&self) -> Result<(), String> {
        let Some(nodes) = &self.demands.closes_only_at else { return Ok(()) };
        for dialer in self.dialers() {
            if let Some(node) = dialer.closed_by.iter().find(|node| !nodes.contains(node)) {
                return Err(format!("node{node} has closed {} for the fault of another node", dialer.name));
            }
        }
        Ok(())
    }

    /// Compares the dashboards of a node with what that node retains.
    pub(super) fn compare_lamps(
        &self,
        node: NodeAt,
        retained: &BTreeMap<String, usize>,
    ) -> Result<(), String> {
        self.are_served()?;
        let dashboards =
            self.dashboards.iter().filter(|it| it.dialer.node == node && it.kind != Kind::Expiring);
        for (name, view) in dashboards.filter_map(|it| Some((&it.dialer.name, it.current()?))) {
            let mut topics = retained.keys().chain(view.lamps.keys());
            if let Some(topic) = topics.find(|topic| view.lamps.get(*topic) != retained.get(*topic)) {
                let (shown, real) = (view.lamps.get(topic), retained.get(topic));
                return Err(format!("{name} shows {topic} as {shown:?}, and node{node} retains {real:?}"));
            }
        }
        Ok(())
    }
}

/// The messages of one source in one view.
struct Pair<'a> {
    apps: &'a Apps,
    dashboard: &'a Dashboard,
    view: &'a View,
    source: &'a Source,
    arrivals: Vec<Arrival>,
}

impl Pair<'_> {
    fn check(&self) -> Result<(), String> {
        // A session repeats what was unacknowledged at a reconnect, and keeps no message at QoS 0.
        let is_session = self.dashboard.kind == Kind::Expiring;
        if !is_session {
            self.check_order()?;
            self.check_holes()?;
        }
        if self.view.has_ended || is_session && self.source.qos() == Qos::AtMostOnce {
            return Ok(());
        }
        for (number, connection) in self.source.connections.iter().enumerate() {
            self.check_gaps(number, connection)?;
            if self.apps.demands.wills && self.source.has_will() && !is_session {
                self.check_will(number, connection)?;
            }
        }
        Ok(())
    }

    fn name(&self, arrival: Arrival) -> String {
        match arrival.number {
            Some(number) => self.source.label(arrival.connection, number),
            None => label(&format!("will/{}", arrival.source), arrival.connection),
        }
    }

    fn check_order(&self) -> Result<(), String> {
        let mut last_of_connection = BTreeMap::new();
        let mut newest: Option<Arrival> = None;
        for &arrival in &self.arrivals {
            let same = arrival.number.and_then(|_| last_of_connection.insert(arrival.connection, arrival));
            let is_strict = self.apps.demands.order_across_connections
                && !self.view.has_ended
                && !self.was_in_transit(arrival);
            let overtaker = same
                .filter(|last| arrival.number <= last.number)
                .or(newest.filter(|newest| is_strict && arrival.connection < newest.connection));
            if let Some(overtaker) = overtaker {
                return Err(format!("gets {} after {}", self.name(arrival), self.name(overtaker)));
            }
            newest = newest.filter(|newest| arrival.connection < newest.connection).or(Some(arrival));
        }
        Ok(())
    }

    /// Whether the node had accepted a message and may not have forwarded it when the fault began. The client's next
    /// connection can overtake such a message.
    fn was_in_transit(&self, arrival: Arrival) -> bool {
        let sent_at =
            arrival.number.map(|number| self.source.connections[arrival.connection].sent_at[number]);
        sent_at
            .zip(self.apps.disturbed_at)
            .is_some_and(|(sent, fault)| sent < fault && fault <= sent + WILL_SPREADS_WITHIN)
    }

    /// A close excuses only the last messages. Nothing may arrive from behind a gap, even just before the close.
    fn check_holes(&self) -> Result<(), String> {
        let Some(subscribed_at) = self.view.subscribed_at else { return Ok(()) };
        let mut last_of_connection = BTreeMap::new();
        for arrival in &self.arrivals {
            let sent_at = &self.source.connections[arrival.connection].sent_at;
            let Some(number) = arrival.number.filter(|number| subscribed_at <= sent_at[*number]) else {
                continue;
            };
            if let Some(last) = last_of_connection.insert(arrival.connection, number)
                && last + 1 < number
            {
                let last = self.source.label(arrival.connection, last);
                return Err(format!("gets {} right after {last}", self.name(*arrival)));
            }
        }
        Ok(())
    }

    fn check_gaps(&self, number: usize, connection: &Connection) -> Result<(), String> {
        let is_cut_short = connection.ended_at.zip(self.apps.disturbed_at).is_some_and(|(end, fault)| {
            // Its last messages may still have been in transit.
            fault <= end + WILL_SPREADS_WITHIN
        });
        if is_cut_short {
            return Ok(());
        }
        let of_connection = self.arrivals.iter().filter(|arrival| arrival.connection == number);
        let arrived: BTreeSet<usize> = of_connection.filter_map(|arrival| arrival.number).collect();
        let Some(subscribed_at) = self.view.subscribed_at else { return Ok(()) };
        // Messages from before the SUBACK may have followed the route of another subscriber.
        let after_suback = connection.sent_at.iter().position(|sent_at| subscribed_at <= *sent_at);
        // A SUBACK during a fault does not wait for every node. The first message shows that the route is known.
        let first = match self.apps.disturbed_at.is_none_or(|at| subscribed_at < at) {
            true => after_suback,
            false => after_suback.and_then(|first| arrived.range(first..).next().copied()),
        };
        let lost = first.and_then(|first| (first..connection.sent_at.len()).find(|it| !arrived.contains(it)));
        lost.map_or(Ok(()), |lost| {
            Err(format!("stays connected without {}", self.source.label(number, lost)))
        })
    }

    fn check_will(&self, number: usize, connection: &Connection) -> Result<(), String> {
        let will = Arrival { source: self.source.number, connection: number, number: None };
        let times =
            |attempt| self.view.wills.get(&(self.source.number, attempt)).copied().unwrap_or_default();
        let first_attempt =
            number.checked_sub(1).map_or(0, |before| self.source.connections[before].attempt) + 1;
        let is_last = number + 1 == self.source.connections.len();
        let last_attempt = if is_last { self.source.dialer.attempts } else { connection.attempt };
        if let Some(times) = (first_attempt..=last_attempt).map(times).find(|times| 1 < *times) {
            return Err(format!("gets {} {times} times", self.name(will)));
        }
        let was_subscribed = self.view.subscribed_at.is_some_and(|at| at <= connection.accepted_at)
            && self.arrivals.iter().any(|arrival| arrival.connection <= number);
        // A return to the restarted node within `sessions.will_after_restart` cancels the Will.
        let next = self.source.connections.get(number + 1);
        let is_cancelled = connection.is_stored && next.is_some_and(|next| next.node == connection.node);
        let is_due =
            connection.ended_at.is_some() && was_subscribed && !connection.may_lose_will && !is_cancelled;
        if is_due && times(connection.attempt) == 0 {
            return Err(format!("lacks {}", self.name(will)));
        }
        Ok(())
    }
}
