//! The replay of retained messages to new subscriptions: at the client's own pace, in turns of bounded work.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry as Slot;
use std::sync::Arc;
use std::time::Instant;

use flockmq_auth::Rights;
use flockmq_cluster::{NodeId, Stamp};
use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::message::{Body, ReadAhead, StoredMessage};
use flockmq_mqtt::session::{Change, Outbox, Outstanding, Session, Subscription};
use flockmq_mqtt::topic::{Step, SubscriptionFilter, TopicFilter, TopicName};

use super::client::Wire;
use super::is_withheld;
use super::readers::Readers;
use crate::retained::{RetainedEntry, RetainedTable, SharedFetch};

/// Maximum topics scanned for a client per turn of its connection, matching or not. The scan holds the
/// store's and the client's locks and takes a fraction of a millisecond.
pub(crate) const TURN_VISITS_MAX: usize = 1_024;

/// Maximum messages sent per turn. Sending one costs about as much as scanning a few dozen topics.
const TURN_MESSAGES_MAX: usize = 128;

/// The replay that one subscription still has to get.
#[derive(Clone, Debug)]
pub(crate) struct Replay {
    filter: SubscriptionFilter,
    qos_max: Qos,
    subscription_id: Option<u32>,
    /// Whether the replay may start: its SUBACK was sent, or none is needed.
    is_open: bool,
    /// The store's version at subscription time. Later messages reached the subscription live.
    until_version: u64,
    /// The subscription time as a cluster timestamp, for a node that resumes this replay.
    until: Option<Stamp>,
    /// Whether the replay began on another node or in an earlier incarnation; then `until` applies too.
    is_resumed: bool,
    /// The first topic that has not been dealt with, once it is known.
    next: Option<TopicName>,
    /// In fetch mode, the matching messages from peers. The replay starts when all peers have answered or
    /// timed out.
    fetch: Option<SharedFetch>,
    /// The cursor in the fetched messages, set once the local ones are done.
    fetched: Option<Fetching>,
}

/// The last fetched topic that was processed.
type Fetching = Option<TopicName>;

/// A client's pending replays, at most one per subscription.
#[derive(Debug)]
pub(crate) struct Replays {
    pending: BTreeMap<SubscriptionFilter, Replay>,
    /// The subscriptions that read streams.
    pub(crate) readers: Readers,
    /// The replays that advanced or ended since the changes were last taken.
    touched: Vec<SubscriptionFilter>,
    pause: Pause,
    pub(super) allowance: Allowance,
    /// Messages read ahead from disk.
    ahead: ReadAhead,
    /// Some copy did not reach the client since `lost_version` was set.
    pub(super) has_losses: bool,
    /// Live messages up to this store version may not have reached the client.
    lost_version: u64,
    /// The rights of the client; `None` stands for all.
    pub(crate) rights: Option<Arc<Rights>>,
    /// Topics looked at so far.
    #[cfg(test)]
    pub(crate) visited: usize,
}

/// The event that a replay waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pause {
    /// The next turn.
    Turn,
    /// Room for a message that goes out at this QoS.
    Room(Qos),
    /// A message that is on the disk only.
    Disk,
}

/// The work budget left in the connection's current turn.
#[derive(Clone, Copy, Debug)]
pub(super) struct Allowance {
    visits: usize,
    messages: usize,
}

pub(super) const WHOLE: Allowance = Allowance { visits: TURN_VISITS_MAX, messages: TURN_MESSAGES_MAX };

impl Replay {
    /// A replay that waits for its SUBACK.
    pub(crate) fn new(
        subscription: &Subscription,
        until_version: u64,
        until: Option<Stamp>,
        fetch: Option<SharedFetch>,
    ) -> Self {
        Self {
            filter: subscription.filter.clone(),
            qos_max: subscription.options.qos,
            subscription_id: subscription.id,
            is_open: false,
            until_version,
            until,
            is_resumed: false,
            next: None,
            fetch,
            fetched: None,
        }
    }

    /// Resumes a replay that began on another node or before a restart.
    pub(crate) fn resume(self, outstanding: Outstanding) -> Self {
        let until = outstanding.until.map(|(time, node)| Stamp { time, node: NodeId::new(node) });
        // In fetch mode, start over: peers may hold other messages before the cursor.
        let next = outstanding.next.filter(|_| self.fetch.is_none());
        Self { next, until, is_resumed: true, ..self }
    }

    /// Whether it waits neither for its SUBACK nor for other nodes.
    fn may_begin(&self) -> bool {
        self.is_open && self.fetch.as_ref().is_none_or(|fetch| fetch.lock().is_closed())
    }

    /// Whether the subscription already received the message live.
    fn had_live(
        &self,
        stored: &RetainedEntry,
        stamp: impl FnOnce() -> Option<Stamp>,
        lost_version: u64,
    ) -> bool {
        let is_newer = |until| stamp().is_some_and(|stamp| until < stamp);
        self.until_version.max(lost_version) < stored.version
            || (self.is_resumed && self.until.is_some_and(is_newer))
    }

    /// Sends the messages fetched from peers. Returns true when all are sent.
    fn advance_fetched(
        &mut self,
        now: Instant,
        session: &mut Session,
        out: &mut Outbox,
        store: &RetainedTable,
        (rights, readers): (Option<&Rights>, &Readers),
        allowance: &mut Allowance,
    ) -> Result<bool, Qos> {
        let Some(fetch) = &self.fetch else { return Ok(true) };
        let after = self.fetched.get_or_insert(None);
        let fetch = fetch.lock();
        while let Some((topic, stamp, message)) = fetch.next(after.as_ref()) {
            if allowance.visits == 0 || allowance.messages == 0 {
                return Ok(false);
            }
            allowance.visits -= 1;
            // On equal timestamps the local copy was already sent; a message deleted locally must not be
            // sent.
            let is_newest = store.stamp(topic).is_none_or(|here| here < stamp);
            let is_wanted = is_newest
                && !readers.has_sent_retained(&self.filter, message)
                && !is_withheld(rights, topic.as_ref());
            if is_wanted {
                let ids = self.subscription_id.as_slice();
                if !session.deliver_retained(now, message, self.qos_max, ids, out) {
                    return Err(message.qos().min(self.qos_max));
                }
                allowance.messages -= 1;
            }
            *after = Some(topic.clone());
        }
        Ok(true)
    }
}

impl Default for Replays {
    fn default() -> Self {
        Self {
            pending: BTreeMap::new(),
            readers: Readers::default(),
            touched: Vec::new(),
            pause: Pause::Turn,
            allowance: WHOLE,
            ahead: ReadAhead::default(),
            has_losses: false,
            lost_version: 0,
            rights: None,
            #[cfg(test)]
            visited: 0,
        }
    }
}

impl Replays {
    /// Adds a replay, in place of the one that is under way for the same subscription.
    pub(crate) fn put(&mut self, replay: Replay) {
        if !replay.is_resumed {
            self.readers.forget_retained(&replay.filter);
        }
        self.touched.push(replay.filter.clone());
        self.pending.insert(replay.filter.clone(), replay);
        self.pause = Pause::Turn;
    }

    /// Applies a subscription's new options to its replay.
    pub(crate) fn revise(&mut self, subscription: &Subscription) {
        if let Some(replay) = self.pending.get_mut(&subscription.filter) {
            replay.qos_max = subscription.options.qos;
            replay.subscription_id = subscription.id;
            self.pause = Pause::Turn;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty() && self.readers.is_empty()
    }

    /// Whether a subscription has still to get retained messages.
    pub(crate) fn is_pending(&self, filter: &SubscriptionFilter) -> bool {
        self.pending.contains_key(filter)
    }

    /// Cancels a subscription's replay.
    pub(crate) fn stop(&mut self, filter: &SubscriptionFilter) {
        self.pending.remove(filter);
        self.touched.push(filter.clone());
        self.pause = Pause::Turn;
        self.ahead.clear();
    }

    /// Frees the messages read ahead for a client that has gone offline.
    pub(super) fn on_gone(&mut self) {
        self.ahead.clear();
    }

    /// Returns the progress of the pending replays, so that they can be resumed with the session.
    pub(crate) fn outstanding(&self) -> Vec<Outstanding> {
        self.pending.values().map(|replay| self.left_of(replay)).chain(self.readers.outstanding()).collect()
    }

    fn left_of(&self, replay: &Replay) -> Outstanding {
        let is_certain = !self.has_losses && self.lost_version <= replay.until_version;
        Outstanding {
            filter: replay.filter.clone(),
            next: replay.next.clone(),
            until: replay.until.filter(|_| is_certain).map(|stamp| (stamp.time, stamp.node.as_u128())),
        }
    }

    /// Makes the next call of [`Replays::take_changes`] return all replays.
    pub(super) fn touch_all(&mut self) {
        self.touched = self.pending.keys().cloned().collect();
        self.readers.touch_all();
    }

    pub(super) fn forget_changes(&mut self) {
        self.touched.clear();
        self.readers.forget_changes();
    }

    pub(super) fn is_as_new(&self) -> bool {
        let is_whole = self.allowance.visits == WHOLE.visits && self.allowance.messages == WHOLE.messages;
        self.is_empty() && is_whole && !self.has_losses && self.lost_version == 0
    }

    /// Returns the changes since the last call, for persistence.
    pub(super) fn take_changes(&mut self) -> Vec<Change> {
        let (touched, of_readers) = (std::mem::take(&mut self.touched), self.readers.take_changes());
        let change = |filter: SubscriptionFilter| match self.pending.get(&filter) {
            Some(replay) => Change::Outstanding(self.left_of(replay)),
            None => Change::Replayed(filter),
        };
        touched.into_iter().map(change).chain(of_readers).collect()
    }

    /// Clears the pause after a reconnect, since the old connection's room no longer applies.
    pub(crate) fn on_connected(&mut self) {
        self.pause = Pause::Turn;
    }

    /// Whether a replay can advance now or in the next turn. Does not access the store.
    pub(crate) fn is_ready(&self, session: &Session, out: &Outbox) -> bool {
        let has_room = match self.pause {
            Pause::Turn => true,
            Pause::Room(qos) => session.takes_retained(qos, out),
            Pause::Disk => !self.ahead.is_waiting(),
        };
        has_room && self.pending.values().any(Replay::may_begin) && !self.readers.go_first()
    }

    /// Clears the pause after a fetch has completed.
    pub(crate) fn on_fetched(&mut self) {
        self.pause = Pause::Turn;
    }

    /// Whether the present turn allows more.
    pub(crate) fn has_allowance(&self) -> bool {
        self.allowance.visits > 0 && self.allowance.messages > 0
    }

    /// Advances the replays until the budget is spent, the client has no room or all are done. Wakes `wire`
    /// when an awaited disk read completes.
    pub(crate) fn advance(
        &mut self,
        now: Instant,
        session: &mut Session,
        out: &mut Outbox,
        store: &RetainedTable,
        wire: &Arc<dyn Wire>,
    ) {
        if std::mem::take(&mut self.has_losses) {
            self.lost_version = store.version;
        }
        #[cfg(test)]
        let before = self.allowance.visits;
        self.pause = Pause::Turn;
        let (allowance, exclusions) = (&mut self.allowance, (self.rights.as_deref(), &self.readers));
        while 0 < allowance.visits {
            // A replay that waits for peers does not block the others.
            let ready = self.pending.iter().find(|(_, replay)| replay.may_begin());
            let Some(filter) = ready.map(|(filter, _)| filter.clone()) else { break };
            self.touched.push(filter.clone());
            let Slot::Occupied(mut entry) = self.pending.entry(filter) else { break };
            let replay = entry.get_mut();
            if replay.fetched.is_some() {
                match replay.advance_fetched(now, session, out, store, exclusions, allowance) {
                    Ok(true) => {
                        entry.remove();
                        continue;
                    }
                    Ok(false) => break,
                    Err(qos) => {
                        self.pause = Pause::Room(qos);
                        break;
                    }
                }
            }
            let Allowance { visits, messages } = &mut *allowance;
            let mut search = match &replay.next {
                Some(next) => store.messages.matches_from(&replay.filter.filter, next),
                None => store.messages.matches(&replay.filter.filter),
            };
            let mut is_first = true;
            let stopped_at = loop {
                let (topic, stored) = match search.step(visits) {
                    Step::Match(topic, stored) => (topic, stored),
                    Step::Cut(topic) => break Some(topic),
                    Step::End => break None,
                };
                is_first = false;
                if is_withheld(self.rights.as_deref(), topic.as_ref()) {
                    continue;
                }
                if replay.had_live(stored, || store.stamp(topic), self.lost_version) {
                    continue;
                }
                let elsewhere = replay.fetch.as_ref().zip(store.stamp(topic));
                if elsewhere.is_some_and(|(fetch, stamp)| fetch.lock().covers(topic, stamp)) {
                    continue; // Another node has the same or a newer one, or it was deleted or sent as published.
                }
                if *messages == 0 {
                    break Some(topic);
                }
                let qos = stored.message.qos().min(replay.qos_max);
                let read;
                let message = match &stored.message {
                    StoredMessage::InMemory(message) => message,
                    StoredMessage::OnDisk(_) if !session.takes_retained(qos, out) => {
                        self.pause = Pause::Room(qos);
                        break Some(topic);
                    }
                    StoredMessage::OnDisk(outline) => {
                        let filter = &replay.filter.filter;
                        match self.ahead.get(outline, || store.read_from(filter, topic, waking(wire))) {
                            Body::Here(message) => {
                                read = message;
                                &read
                            }
                            Body::Awaited => {
                                self.pause = Pause::Disk;
                                break Some(topic);
                            }
                            Body::Lost => continue,
                        }
                    }
                };
                if self.readers.has_sent_retained(&replay.filter, message) {
                    continue;
                }
                let ids = replay.subscription_id.as_slice();
                if !session.deliver_retained(now, message, replay.qos_max, ids, out) {
                    self.pause = Pause::Room(qos);
                    break Some(topic);
                }
                *messages -= 1;
            };
            // A search costs something even if it comes to nothing.
            *visits = visits.saturating_sub(usize::from(is_first));
            if let Some(topic) = stopped_at {
                replay.next = Some(topic.clone());
                break;
            }
            match replay.advance_fetched(now, session, out, store, exclusions, allowance) {
                Ok(true) => {
                    entry.remove();
                }
                Ok(false) => break,
                Err(qos) => {
                    self.pause = Pause::Room(qos);
                    break;
                }
            }
        }
        if self.pending.is_empty() || matches!(self.pause, Pause::Room(_)) {
            self.ahead.clear(); // Others may need the memory meanwhile.
        }
        #[cfg(test)]
        {
            self.visited += before - self.allowance.visits;
        }
    }

    /// Lets the replays of these filters begin. Returns the fetches that have to be sent to other nodes.
    pub(crate) fn open(&mut self, filters: &[SubscriptionFilter]) -> Vec<(TopicFilter, SharedFetch)> {
        self.readers.open(filters);
        let mut questions = Vec::new();
        for filter in filters {
            let Some(replay) = self.pending.get_mut(filter) else { continue };
            if !std::mem::replace(&mut replay.is_open, true) {
                questions.extend(replay.fetch.clone().map(|fetch| (filter.filter.clone(), fetch)));
            }
        }
        questions
    }

    pub(crate) fn set_rights(&mut self, rights: Option<Arc<Rights>>) {
        self.rights = rights;
    }
}

/// Returns a callback that wakes the connection task.
fn waking(wire: &Arc<dyn Wire>) -> Box<dyn FnOnce() + Send> {
    let wire = Arc::clone(wire);
    Box::new(move || wire.wake())
}
