//! A subscriber without a Will that stays at its node, and reads the state anew whenever it is disconnected.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::codec::{Packet, Publish, Qos};
use rand::rngs::SmallRng;

use super::{acknowledge, numbers, subscribe};
use crate::copies::dialer::Dialer;
use crate::copies::journal::label;
use crate::copies::machine::Machine;
use crate::copies::messenger::Step;
use crate::history::NodeAt;

/// The Session Expiry Interval of [`Kind::Expiring`]. Many faults last longer after their failover.
const SHORT_EXPIRY_S: u32 = 1;
/// The speed of [`Kind::Slow`]. Live messages need a few percent of it.
const SLOW_BYTES_PER_MS: usize = 100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A clean session, at QoS 0 or 1.
    Clean,
    /// A persistent session at QoS 0.
    Persistent,
    /// A persistent session at QoS 1 that expires soon. It expects no gap for as long as its session is present.
    Expiring,
    /// A clean session at QoS 0 on a slow line, which also gets many retained messages.
    Slow,
}

pub struct Dashboard {
    pub dialer: Dialer,
    pub kind: Kind,
    qos: Qos,
    pub views: Vec<View>,
}

/// The messages that a dashboard has received on one connection. For [`Kind::Expiring`], a view spans one session.
#[derive(Default)]
pub struct View {
    pub subscribed_at: Option<Duration>,
    pub has_ended: bool,
    pub arrivals: Vec<Arrival>,
    /// The number of times that each Will has arrived, by its source and the number of its CONNECT.
    pub wills: BTreeMap<(usize, usize), usize>,
    pub lamps: BTreeMap<String, usize>,
}

/// A message of a source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Arrival {
    pub source: usize,
    pub connection: usize,
    /// Its number on that connection; `None` for the Will.
    pub number: Option<usize>,
}

impl Dashboard {
    pub fn new(number: usize, kind: Kind, node: NodeAt) -> Self {
        let mut dialer = Dialer::new(format!("dashboard{number}"), node, kind == Kind::Persistent);
        match kind {
            Kind::Expiring => dialer.session_expiry = SHORT_EXPIRY_S,
            Kind::Slow => dialer.bytes_per_ms = Some(SLOW_BYTES_PER_MS),
            Kind::Clean | Kind::Persistent => {}
        }
        let has_qos_1 = kind == Kind::Expiring || kind == Kind::Clean && number % 2 == 1;
        let qos = if has_qos_1 { Qos::AtLeastOnce } else { Qos::AtMostOnce };
        Self { dialer, kind, qos, views: Vec::new() }
    }

    /// Its view, if it is connected.
    pub fn current(&self) -> Option<&View> {
        self.views.last().filter(|_| self.dialer.accepted_at.is_some())
    }

    pub fn is_subscribed(&self) -> Result<(), String> {
        let subscribed_at = self.current().and_then(|view| view.subscribed_at);
        subscribed_at.map(drop).ok_or_else(|| format!("{} has no SUBACK", self.dialer.name))
    }

    pub fn step(&mut self, step: Step, machines: &[Arc<Machine>], rng: &mut SmallRng) -> Result<(), String> {
        let (now, Self { dialer, kind, qos, views }) = (step.now, self);
        let is_over = dialer.receive(now, |dialer, packet| match (packet, views.last_mut()) {
            (Packet::ConnAck(answer), last) => {
                let goes_on = *kind == Kind::Expiring && answer.session_present;
                if !goes_on {
                    if let Some(view) = last {
                        view.has_ended = true;
                    }
                    views.push(View::default());
                }
                let filters = ["flow/#", "will/#", "lamp/#", "archive/#"];
                subscribe(dialer, now, &filters[..if *kind == Kind::Slow { 4 } else { 3 }], *qos);
            }
            (Packet::SubAck(_), Some(view)) => _ = view.subscribed_at.get_or_insert(now),
            (Packet::Publish(publish), Some(view)) => {
                acknowledge(dialer, now, publish);
                view.take(dialer, now, publish);
            }
            _ => {}
        })?;
        if is_over {
            if *kind != Kind::Expiring
                && let Some(view) = views.last_mut()
            {
                view.has_ended = true;
            }
            dialer.hang_up(now, None, rng);
        }
        dialer.dial(now, machines, None);
        Ok(())
    }
}

impl View {
    fn take(&mut self, dialer: &mut Dialer, now: Duration, publish: &Publish<'_>) {
        let (topic, numbers) = (publish.topic, numbers(publish.payload));
        let (first_level, source) = topic.split_once('/').unwrap_or_default();
        let name = match (first_level, source.parse(), &numbers[..]) {
            ("flow", Ok(source), &[connection, number]) => {
                self.arrivals.push(Arrival { source, connection, number: Some(number) });
                label(&format!("{topic}/{connection}"), number)
            }
            ("will", Ok(source), &[connection, attempt]) => {
                *self.wills.entry((source, attempt)).or_default() += 1;
                self.arrivals.push(Arrival { source, connection, number: None });
                label(topic, connection)
            }
            ("lamp", _, value) => {
                self.lamps.remove(topic);
                self.lamps.extend(value.first().map(|value| (topic.to_owned(), *value)));
                topic.to_owned()
            }
            _ => return,
        };
        dialer.journal.note(now, Some(name), format!("arrives with {numbers:?}"));
    }
}
