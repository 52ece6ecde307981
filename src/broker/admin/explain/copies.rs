//! Predicts the outcome of each copy, in delivery order, since one client may get several.

use std::sync::Arc;

use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::hashing::{HashMap, HashMapExt as _};
use flockmq_mqtt::message::{Message, Publication};
use flockmq_mqtt::session::{Ahead, Backlog, Outlook, Room, Wait, queued_bytes};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_mqtt::topic::SubscriptionFilter;

use super::report::{CopyReport, GroupReport, Outcome};
use crate::clients::{Prospect, is_suspended, is_withheld};
use crate::settings::SharedStrategy;
use crate::subscriptions::{Found, FoundGroup, FoundPlain, Sink, Subscriptions, Target, key};

/// Predicts every copy of a message, in the order of the clients' names. `groups` has the choices of the groups with members
/// at other nodes.
pub(super) fn predict(
    subscriptions: &Subscriptions,
    publication: &Publication<'_>,
    found: &Found,
    groups: &[GroupReport],
) -> Vec<CopyReport> {
    let mut recorder = Recorder {
        subscriptions,
        publication,
        message: publication.to_message(),
        found,
        unreported: found.plain.iter().collect(),
        ahead: HashMap::new(),
        copies: Vec::new(),
    };
    recorder.record_own();
    found.targets(&found.plain).deliver(subscriptions, &mut recorder);
    for group in &found.groups {
        let filter = group.chosen.share.to_string();
        match groups.iter().find(|it| it.share == filter && !it.here) {
            Some(node) => recorder.record_remote(group, &filter, &node.name),
            None => group.chosen.deliver(subscriptions, &mut recorder),
        }
    }
    let mut copies = recorder.copies;
    copies.sort_cold_by(|a, b| (&a.client, &a.filters, a.outcome).cmp(&(&b.client, &b.filters, b.outcome)));
    copies
}

/// A sink that asks each client what it would do with a copy, and records the answer.
struct Recorder<'a> {
    subscriptions: &'a Subscriptions,
    publication: &'a Publication<'a>,
    /// The publication in its queued form.
    message: Arc<Message>,
    found: &'a Found,
    /// Plain subscriptions whose copy is not recorded yet.
    unreported: Vec<&'a FoundPlain>,
    /// The copies predicted so far, by client.
    ahead: HashMap<usize, Ahead>,
    copies: Vec<CopyReport>,
}

impl Sink for Recorder<'_> {
    fn deliver(&mut self, target: &Target, share: Option<&Arc<SubscriptionFilter>>) {
        let prospect = self.prospect(target);
        match share {
            Some(share) => self.record_shared(target, share, &prospect),
            None => self.record_plain(target, &prospect),
        }
    }

    fn offer(&mut self, member: &Target, share: &Arc<SubscriptionFilter>, least: Room) -> bool {
        let prospect = self.prospect(member);
        let is_taken = least <= prospect.room;
        if is_taken {
            self.record_shared(member, share, &prospect);
        }
        is_taken
    }
}

impl Recorder<'_> {
    fn record_own(&mut self) {
        let mut unreported = self.found.own.iter().collect();
        for target in &self.found.targets(&self.found.own).plain {
            let filters = self.found.take_filters(&mut unreported, target);
            let why = "its own message, and it subscribed with No Local".to_owned();
            self.record(
                target,
                filters,
                &self.prospect(target),
                Prediction::new(Outcome::Own, "no_local", why),
            );
        }
    }

    fn record_plain(&mut self, target: &Target, prospect: &Prospect) {
        let filters = self.found.take_filters(&mut self.unreported, target);
        let (rights, topic) = (target.client.rights(), self.publication.topic);
        let prediction = if !is_withheld(rights.as_deref(), topic) {
            self.count(target, prospect);
            Prediction::of(prospect)
        } else if !is_suspended(rights.as_deref(), topic) {
            let why =
                "the ACL denies it this message; its subscription is wider than the rules allow".to_owned();
            Prediction::new(Outcome::Dropped, "not_authorized", why)
        } else if self.publication.qos.min(target.options.qos) == Qos::AtMostOnce {
            Prediction::new(
                Outcome::Dropped,
                "not_authorized",
                "suspended, and QoS 0 is not queued".to_owned(),
            )
        } else {
            Prediction::new(
                Outcome::Waits,
                "suspended",
                "waiting for a definite response from its auth source".to_owned(),
            )
        };
        self.record(target, filters, prospect, prediction);
    }

    fn record_remote(&mut self, group: &FoundGroup, filter: &str, node: &str) {
        let taker = format!("a member on {node}");
        group.members.iter().for_each(|member| self.record_passed_over(member, filter, &taker));
    }

    fn record_shared(&mut self, taker: &Target, share: &Arc<SubscriptionFilter>, prospect: &Prospect) {
        let Some(group) = self.found.groups.iter().find(|it| Arc::ptr_eq(&it.chosen.share, share)) else {
            return;
        };
        let filter = share.to_string();
        for member in &group.members {
            if !Arc::ptr_eq(&member.client, &taker.client) {
                self.record_passed_over(member, &filter, taker.client.id().as_str());
            }
        }
        let prediction = Prediction::of(prospect);
        let strategy = self.subscriptions.strategy_name();
        let is_nameless = self.subscriptions.strategy() == SharedStrategy::RoundRobin
            && self.publication.publisher.is_none();
        let turns = if is_nameless { ", for a publisher without a client ID" } else { "" };
        let chance = match self.subscriptions.strategy() {
            SharedStrategy::Random => ", separately for each message",
            _ => "",
        };
        let why =
            format!("{}; chosen from {} by {strategy}{turns}{chance}", prediction.why, members(group.count));
        self.count(taker, prospect);
        self.record(taker, vec![filter], prospect, Prediction { why, ..prediction });
    }

    fn record_passed_over(&mut self, member: &Target, filter: &str, taker: &str) {
        let prospect = self.prospect(member);
        let state = match prospect.room {
            Room::Now => "could receive it".to_owned(),
            Room::Queue => "busy".to_owned(),
            Room::Away => "away".to_owned(),
            Room::Full => Prediction::of(&prospect).why,
        };
        let why = format!("{state}; {} gives it to {taker}", self.subscriptions.strategy_name());
        let prediction =
            Prediction { outcome: Outcome::PassedOver, reason: "passed_over", displaced: 0, why };
        self.record(member, vec![filter.to_owned()], &prospect, prediction);
    }

    fn record(&mut self, target: &Target, filters: Vec<String>, prospect: &Prospect, prediction: Prediction) {
        self.copies.push(CopyReport {
            client: target.client.id().as_str().to_owned(),
            filters,
            connected: prospect.is_connected,
            qos: self.qos(target) as u8,
            outcome: prediction.outcome,
            reason: prediction.reason,
            displaced: prediction.displaced,
            why: prediction.why,
        });
    }

    fn qos(&self, target: &Target) -> Qos {
        self.publication.qos.min(target.options.qos)
    }

    fn prospect(&self, target: &Target) -> Prospect {
        let nothing = Ahead::default();
        let ahead = self.ahead.get(&key(&target.client)).unwrap_or(&nothing);
        target.client.prospect(self.qos(target), queued_bytes(&self.message, &target.ids), ahead)
    }

    fn count(&mut self, target: &Target, prospect: &Prospect) {
        if !prospect.is_ended {
            let (qos, bytes) = (self.qos(target), queued_bytes(&self.message, &target.ids));
            self.ahead.entry(key(&target.client)).or_default().add(qos, bytes, prospect.outlook);
        }
    }
}

fn members(count: usize) -> String {
    if count == 1 { "1 member".to_owned() } else { format!("{count} members") }
}

/// The outcome of a copy, as a sentence and as a machine-readable reason.
struct Prediction {
    outcome: Outcome,
    reason: &'static str,
    displaced: usize,
    why: String,
}

impl Prediction {
    fn new(outcome: Outcome, reason: &'static str, why: String) -> Self {
        Self { outcome, reason, displaced: 0, why }
    }

    fn of(prospect: &Prospect) -> Self {
        let Backlog { outbox_bytes, queued, queued_max, queued_bytes, queued_bytes_max, .. } =
            prospect.backlog;
        if prospect.is_ended {
            return Self::new(Outcome::Dropped, "session_ended", "its session has just ended".to_owned());
        }
        match prospect.outlook {
            Outlook::Sent if prospect.is_blocked => {
                let why = format!("sent, after {outbox_bytes} bytes in its send buffer");
                Self::new(Outcome::Sent, "matched", why)
            }
            Outlook::Sent => Self::new(Outcome::Sent, "matched", "sent immediately".to_owned()),
            Outlook::Waits { wait, displaced } => Self::of_waiting(&prospect.backlog, wait, displaced),
            Outlook::Offline => {
                Self::new(Outcome::Dropped, "offline", "offline, and QoS 0 is not queued".to_owned())
            }
            Outlook::OutboxFull => {
                let why = format!(
                    "it is not reading: {outbox_bytes} bytes are in its send buffer, and QoS 0 is not queued"
                );
                Self::new(Outcome::Dropped, "outbox_full", why)
            }
            Outlook::QueueFull => {
                let why = format!(
                    "its queue is full: {queued} of {queued_max} messages, {queued_bytes} of {queued_bytes_max} bytes"
                );
                let is_beyond = queued_max < queued || queued_bytes_max < queued_bytes;
                let excess =
                    if is_beyond { "; `sessions.max_overflow_bytes` limits the overflow" } else { "" };
                Self::new(Outcome::Dropped, "queue_full", why + excess)
            }
        }
    }

    fn of_waiting(backlog: &Backlog, wait: Wait, displaced: usize) -> Self {
        let Backlog { unacknowledged, unacknowledged_max, outbox_bytes, queued, queued_max, .. } = backlog;
        let (outcome, reason, state) = match wait {
            Wait::Away => (Outcome::Kept, "away", "offline; queued until it reconnects".to_owned()),
            Wait::Window => {
                let state = format!("queued: {unacknowledged} of {unacknowledged_max} messages in flight");
                (Outcome::Waits, "inflight_full", state)
            }
            Wait::Outbox => {
                let state = format!("queued: it is not reading, {outbox_bytes} bytes are in its send buffer");
                (Outcome::Waits, "outbox_full", state)
            }
            Wait::Behind => (Outcome::Waits, "behind_others", "queued behind older messages".to_owned()),
        };
        let full = if displaced > 0 {
            format!("; the queue is full, so {displaced} older would be dropped for it")
        } else {
            String::new()
        };
        let why = format!("{state} ({queued} of {queued_max} in its queue){full}");
        Self { outcome, reason, displaced, why }
    }
}
