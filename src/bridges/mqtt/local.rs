//! The steps for the worker's own session. Messages are published until this broker has stored or rejected them. Sans-io.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use flockmq_mqtt::codec::{PacketId, Qos, ReasonCode};
use flockmq_runtime::workers::{Content, ContentProperties, SetAside, ToBroker};

use super::throttle::SlowStart;
use crate::connector::Rejection;
use crate::health::Direction;
use crate::intake::{Incoming, Intake};
use crate::pump::is_temporary;
use crate::worker::Worker;

/// Most unanswered messages, which leaves most Packet Identifiers free.
pub(super) const INFLIGHT_MAX: usize = 2_048;

/// The reason for a local message, which decides who learns that it is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// A message of the other broker, with the number of the acknowledgement that it is owed.
    Remote(Option<u64>),
    /// The message for `state_topic`.
    State,
}

/// The Packet Identifier of a message of QoS 2, which is the same on both brokers.
#[derive(Clone, Copy)]
pub(super) struct RelayedId {
    pub(super) id: PacketId,
    /// Whether the message is certainly new. The identifier is then released first, since the session may still hold it
    /// for a remote session that has ended.
    pub(super) is_new: bool,
}

pub(super) struct LocalMessage {
    pub(super) content: Content,
    pub(super) origin: Origin,
    pub(super) relayed: Option<RelayedId>,
    /// The message as it came in; `None` for those that the bridge has made.
    pub(super) original: Option<Incoming>,
}

pub(super) struct Local<'a> {
    worker: &'a Worker,
    pub(super) intake: &'a Intake<'a>,
    /// The dead letters that the driver has yet to store, each with the number of its message's acknowledgement.
    pub(super) letters: Vec<(Option<u64>, SetAside)>,
    /// The steps that never wait behind a message.
    pub(super) acknowledgements: Vec<ToBroker>,
    /// The numbers of the acknowledgements that the other broker may now get.
    pub(super) stored: Vec<u64>,
    pub(super) slow_start: SlowStart,
    /// The messages in the order of their numbers.
    waiting: VecDeque<(u64, Box<LocalMessage>)>,
    unanswered: BTreeMap<PacketId, (u64, Box<LocalMessage>)>,
    count: u64,
    last_id: PacketId,
}

impl<'a> Local<'a> {
    pub(super) fn new(worker: &'a Worker, intake: &'a Intake<'a>) -> Self {
        Self {
            worker,
            intake,
            letters: Vec::new(),
            acknowledgements: Vec::new(),
            stored: Vec::new(),
            slow_start: SlowStart::new(worker.backoff()),
            waiting: VecDeque::new(),
            unanswered: BTreeMap::new(),
            count: 0,
            last_id: PacketId::MAX,
        }
    }

    /// Whether all messages have been handed to the session, and the dead letters keep up.
    pub(super) fn is_drained(&self) -> bool {
        self.waiting.is_empty() && self.letters.len() < INFLIGHT_MAX
    }

    pub(super) fn publish(&mut self, message: LocalMessage) {
        self.count += 1;
        self.waiting.push_back((self.count, Box::new(message)));
    }

    pub(super) fn publish_state(&mut self, topic: &str, state: &'static str) {
        self.waiting.retain(|(_, message)| message.origin != Origin::State);
        let (topic, properties) = (topic.to_owned(), ContentProperties::default());
        let content =
            Content { topic, payload: state.into(), qos: Qos::AtLeastOnce, retain: true, properties };
        self.publish(LocalMessage { content, origin: Origin::State, relayed: None, original: None });
    }

    /// Appends the messages that may be published now.
    pub(super) fn transmit(&mut self, now: Instant, steps: &mut Vec<ToBroker>) {
        while self.unanswered.len() < INFLIGHT_MAX
            && self.slow_start.allows(now, self.unanswered.len())
            && let Some((number, message)) = self.waiting.pop_front()
        {
            if message.content.qos == Qos::AtMostOnce {
                self.intake.on_published(1);
                self.finish(message.origin);
                steps.push(ToBroker::Publish(None, Box::new(message.content)));
                continue;
            }
            let id = message.relayed.map_or_else(|| self.free_id(), |relayed| relayed.id);
            if self.unanswered.contains_key(&id) {
                return self.waiting.push_front((number, message));
            }
            steps.extend(message.relayed.filter(|it| it.is_new).map(|_| ToBroker::Release(id)));
            steps.push(ToBroker::Publish(Some(id), Box::new(message.content.clone())));
            self.unanswered.insert(id, (number, message));
        }
    }

    pub(super) fn on_published(&mut self, now: Instant, id: PacketId, code: ReasonCode) {
        let Some((number, message)) = self.unanswered.remove(&id) else { return };
        if is_temporary(code) {
            if self.slow_start.on_refused(now) {
                self.worker.on_failure(
                    Direction::In,
                    &format!("this broker cannot store a message: {}", code.name()),
                );
            }
            return self.waiting.insert(self.waiting.partition_point(|it| it.0 < number), (number, message));
        }
        if self.slow_start.on_settled(now) {
            self.worker.health.on_recovery(Direction::In);
        }
        let rejection = |what| Rejection::new(format!("this broker refused {what}: {}", code.name()));
        let LocalMessage { content, origin, original, .. } = *message;
        match (original, code.is_error()) {
            (Some(original), true) => {
                let number = if let Origin::Remote(number) = origin { number } else { None };
                return self
                    .letters
                    .push((number, self.intake.reject(original, &rejection("it"), Some(&content))));
            }
            (Some(_), false) => self.intake.on_published(1),
            (None, true) => self.worker.health.on_rejection(&rejection(&content.topic)),
            (None, false) => {}
        }
        self.finish(origin);
    }

    fn finish(&mut self, origin: Origin) {
        match origin {
            Origin::Remote(number) => self.stored.extend(number),
            Origin::State => {}
        }
    }

    fn free_id(&mut self) -> PacketId {
        loop {
            self.last_id = self.last_id.next();
            if !self.unanswered.contains_key(&self.last_id) {
                return self.last_id;
            }
        }
    }
}
