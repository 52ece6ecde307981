//! The packets that the bridge sends on its own behalf: subscriptions, its state and pings. Sans-io.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use flockmq_mqtt::codec::{
    PacketId, Qos, ReasonCode, RetainHandling, Subscribe, SubscribeFilter, SubscribeOptions, UserProperties,
    pingreq,
};
use flockmq_runtime::net::backoff::Backoff;

use super::packets::{Failure, Terms};
use crate::connector::Rejection;
use crate::health::Direction;
use crate::record::Record;
use crate::rules::{InRule, Mapping};
use crate::worker::Worker;

/// Most filters in a SUBSCRIBE, which is the limit of AWS IoT.
const FILTERS_MAX: usize = 8;

/// The requests of one connection.
pub(super) struct Requests<'a> {
    worker: &'a Worker,
    /// The topic on which the state has yet to be published.
    state_topic: Option<&'a str>,
    state_id: Option<PacketId>,
    /// The subscriptions that have yet to be asked for, or that were refused.
    missing: Vec<(&'a Mapping, Qos)>,
    subscribing: BTreeMap<PacketId, Vec<(&'a Mapping, Qos)>>,
    backoff: Backoff,
    pub(super) subscribe_at: Option<Instant>,
    pub(super) ping_at: Option<Instant>,
    is_pinging: bool,
    /// Whether a PINGRESP has shown that the broker does more than accept connections.
    has_responded: bool,
    /// The later of the last input and the first open request.
    pub(super) quiet_since: Instant,
}

impl<'a> Requests<'a> {
    pub(super) fn new(
        now: Instant,
        worker: &'a Worker,
        state_topic: Option<&'a str>,
        rules: &'a [InRule],
    ) -> Self {
        Self {
            worker,
            state_topic,
            state_id: None,
            missing: subscriptions(rules),
            subscribing: BTreeMap::new(),
            backoff: worker.backoff(),
            subscribe_at: Some(now),
            ping_at: Some(now),
            is_pinging: false,
            has_responded: false,
            quiet_since: now,
        }
    }

    /// Whether messages may be sent: the connection works, and no request has a Packet Identifier.
    pub(super) fn are_answered(&self) -> bool {
        self.has_responded && self.state_id.is_none() && self.subscribing.is_empty()
    }

    pub(super) fn is_subscribed(&self) -> bool {
        self.missing.is_empty() && self.subscribing.is_empty()
    }

    pub(super) fn unanswered_since(&self) -> Option<Instant> {
        (self.is_pinging || !self.are_answered()).then_some(self.quiet_since)
    }

    /// Appends the requests that are due.
    pub(super) fn transmit(
        &mut self,
        now: Instant,
        terms: &Terms,
        ids_in_use: impl FnOnce() -> BTreeSet<PacketId>,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        self.quiet_since = self.unanswered_since().unwrap_or(now);
        if self.subscribe_at.take_if(|at| *at <= now).is_some() {
            let mut used = ids_in_use();
            used.extend(self.subscribing.keys().chain(&self.state_id));
            let mut ids = (1..=u16::MAX).rev().filter_map(PacketId::new).filter(|id| !used.contains(id));
            self.subscribe(now, terms, &mut ids, out)?;
            if let Some((topic, id)) = self.state_topic.take().zip(ids.next()) {
                let qos = terms.qos_max.min(Qos::AtLeastOnce);
                match terms.encode(&state(topic, "1"), qos, id, false, out) {
                    Ok(()) => self.state_id = (qos != Qos::AtMostOnce).then_some(id),
                    Err(rejection) => self.worker.health.on_rejection(&rejection),
                }
            }
        }
        // A busy connection is pinged too, since messages of QoS 0 do not show that anybody reads them.
        if self.ping_at.is_some_and(|at| at <= now) {
            pingreq::encode(out);
            self.is_pinging = true;
            self.ping_at = (!terms.keep_alive.is_zero()).then(|| now + terms.keep_alive);
        }
        Ok(())
    }

    pub(super) fn on_pingresp(&mut self) {
        (self.is_pinging, self.has_responded) = (false, true);
    }

    /// Returns whether the PUBACK is that of the state.
    pub(super) fn on_puback(&mut self, id: PacketId, code: ReasonCode) -> bool {
        let is_state = self.state_id.take_if(|own| *own == id).is_some();
        if is_state && code.is_error() {
            self.worker.health.on_rejection(&Rejection::new(format!(
                "the other broker refuses state_topic: {}",
                code.name()
            )));
        }
        is_state
    }

    pub(super) fn on_suback(&mut self, now: Instant, id: PacketId, codes: &[ReasonCode]) {
        for (index, wanted) in self.subscribing.remove(&id).into_iter().flatten().enumerate() {
            if let Err(cause) = check_granted(wanted.0, codes.get(index).copied()) {
                self.on_refused(now, wanted, &cause);
            }
        }
        if self.is_subscribed() {
            self.worker.health.on_recovery(Direction::In);
        }
    }

    fn subscribe(
        &mut self,
        now: Instant,
        terms: &Terms,
        ids: &mut impl Iterator<Item = PacketId>,
        out: &mut Vec<u8>,
    ) -> Result<(), Failure> {
        let mut wanted = std::mem::take(&mut self.missing);
        wanted.retain(|it| {
            check_available(it.0, terms).inspect_err(|cause| self.on_refused(now, *it, cause)).is_ok()
        });
        for chunk in wanted.chunks(FILTERS_MAX) {
            let Some(packet_id) = ids.next() else {
                chunk
                    .iter()
                    .for_each(|it| self.on_refused(now, *it, "no Packet Identifier is free for a SUBSCRIBE"));
                continue;
            };
            let filters = chunk.iter().map(|(mapping, qos)| SubscribeFilter {
                filter: &mapping.source,
                options: SubscribeOptions {
                    qos: terms.qos_max.min(*qos),
                    // [MQTT5-3.8.3-4]
                    no_local: !is_shared(mapping),
                    retain_as_published: true,
                    retain_handling: RetainHandling::SendIfNew,
                },
            });
            let (filters, user) = (filters.collect(), UserProperties::default());
            Subscribe { packet_id, subscription_id: None, user, filters }.encode(terms.version, out)?;
            self.subscribing.insert(packet_id, chunk.to_vec());
        }
        Ok(())
    }

    /// Asks again later. The connection stays, so the other rules go on working.
    fn on_refused(&mut self, now: Instant, wanted: (&'a Mapping, Qos), cause: &str) {
        self.worker.on_failure(Direction::In, cause);
        self.missing.push(wanted);
        self.subscribe_at.get_or_insert_with(|| now + self.backoff.next_pause());
    }
}

/// The message for `state_topic`.
pub(super) fn state(topic: &str, payload: &'static str) -> Record {
    Record { target: topic.to_owned(), body: payload.into(), retain: true, ..Record::default() }
}

/// Checks a subscription against the CONNACK.
pub(super) fn check_available(mapping: &Mapping, terms: &Terms) -> Result<(), String> {
    let lacking = match &mapping.source {
        source if !terms.has_wildcards && source.contains(['+', '#']) => "wildcards",
        _ if !terms.has_shared_subscriptions && is_shared(mapping) => "shared subscriptions",
        _ => return Ok(()),
    };
    Err(format!("the other broker does not support {lacking}, which {} needs", mapping.source))
}

/// Checks a subscription's code in the SUBACK.
pub(super) fn check_granted(mapping: &Mapping, code: Option<ReasonCode>) -> Result<(), String> {
    match code.unwrap_or(ReasonCode::ProtocolError) {
        code if code.is_error() => {
            Err(format!("the other broker refused the subscription to {}: {}", mapping.source, code.name()))
        }
        _ => Ok(()),
    }
}

/// Leaves out each source that another one covers, because a broker may send a message once for each subscription.
fn subscriptions(rules: &[InRule]) -> Vec<(&Mapping, Qos)> {
    let mut all: Vec<(&Mapping, Qos)> = Vec::new();
    for InRule { mapping, .. } in rules {
        if let Some((_, qos)) = all.iter_mut().find(|(wide, _)| covers(&wide.source, &mapping.source)) {
            *qos = mapping.qos.max(*qos);
            continue;
        }
        let covered = all.extract_if(.., |(narrow, _)| covers(&mapping.source, &narrow.source));
        let qos = covered.fold(mapping.qos, |highest, (_, qos)| highest.max(qos));
        all.push((mapping, qos));
    }
    all
}

fn covers(wide: &str, narrow: &str) -> bool {
    let mut levels = narrow.split('/');
    if wide.starts_with('$') != narrow.starts_with('$') {
        return false;
    }
    for level in wide.split('/') {
        match (level, levels.next()) {
            ("#", _) => return true,
            (_, Some(other)) if level == other || (level == "+" && other != "#") => {}
            _ => return false,
        }
    }
    levels.next().is_none()
}

fn is_shared(mapping: &Mapping) -> bool {
    mapping.filter() != mapping.source
}
