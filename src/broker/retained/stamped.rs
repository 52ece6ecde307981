//! The writes that bring their own stamp, and so may be older than the store: those of other nodes, and the Wills that are
//! published after a restart.

use std::time::Instant;

use flockmq_cluster::retained::News;
use flockmq_cluster::{Arrival, NodeId, Stamp, was_connected_at};
use flockmq_mqtt::message::{Publication, StoredMessage};
use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_mqtt::topic::{TopicName, TopicRef};

use super::{Recipients, Retained, RetainedTable};

/// The effect of a peer's retained message on the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The message changed the store.
    Changed,
    /// The message is an expiry, or the deletion of a topic without a message.
    Buried,
    /// The store has this very message.
    Known,
    /// A deletion, or a write of the same publisher, is newer and has come first. The store has it with this stamp.
    Overtaken(Stamp),
    /// The message is otherwise not newer than the stored state.
    Unchanged,
    /// The message is newer but exceeds the limits.
    Refused,
}

/// The time to which a late Will is dated. It is void if its client has retained a message since then on another connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Backdate {
    pub(crate) stamp: Stamp,
    /// Whether `stamp` is the epoch of the Will's own connection. Otherwise it is a time by which that connection had ended.
    pub(crate) is_epoch: bool,
    /// The epoch of the Will's connection, if the Will comes from a replica file. `stamp` is then this node's start, by which
    /// that connection had ended.
    pub(crate) stored_epoch: Option<Stamp>,
}

impl Backdate {
    /// Whether a write of the Will's client was made on a later connection than the Will's.
    fn is_voided_by(self, written: Stamp, me: NodeId) -> bool {
        // A session can move with a delayed Will, so the Will's connection need not have been to this node.
        let is_elsewhere_after = |epoch: Stamp| epoch < written && !was_connected_at(epoch, written.node);
        match self.stored_epoch {
            Some(epoch) => self.stamp < written || is_elsewhere_after(epoch),
            None if self.is_epoch => written.node != me && is_elsewhere_after(self.stamp),
            None => written.node != me && self.stamp < written,
        }
    }
}

/// The outcome of retaining a recovered Will.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LateWill {
    /// The client has since retained a message on another node, or a peer has published the Will.
    Void,
    /// The Will is retained with this stamp.
    Set(Stamp),
    /// Nothing is known of the topic: it is to be retained like any other message.
    New,
    /// The limits leave no room for it.
    Refused,
}

/// The subscribers that get a peer's live message after it has been retained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LiveDelivery {
    /// Every subscriber has the message afterwards.
    Complete,
    /// Only persistent sessions get the message, because it was spooled and arrives late.
    PersistentOnly,
    /// No subscriber gets the message, because it is a Will that this node has delivered, or that was cancelled.
    None,
}

/// The name under which a node stamps a backdated Will on a new topic. The alias of an alias is the node.
pub(crate) fn alias_of(node: NodeId) -> NodeId {
    NodeId::new(!node.as_u128())
}

impl Retained {
    /// Stores a peer's retained message if it is newer than the local one. For a live message, `delivery` says
    /// which subscribers get it afterwards.
    pub(crate) fn retain_from_peer(
        &self,
        now: Instant,
        from: NodeId,
        publication: &Publication<'_>,
        stamp: Stamp,
        arrival: Arrival,
        delivery: LiveDelivery,
    ) {
        let keeps_own = self.settings().is_fetched()
            && self
                .context
                .cluster
                .as_ref()
                .is_some_and(|cluster| cluster.retained().keeps_own_retained(from));
        let is_shown = arrival == Arrival::Repair && self.is_shown(publication);
        let outcome = self.apply(now, publication, stamp, arrival, keeps_own);
        let is_standby =
            || self.context.cluster.as_ref().is_some_and(|cluster| cluster.retained().keeps_copies_for(from));
        if keeps_own && !publication.payload.is_empty() && is_standby() {
            self.keep_copy(now, from, publication, stamp);
        }
        match outcome {
            Outcome::Changed | Outcome::Buried if arrival == Arrival::Repair && !keeps_own => {
                self.context.counters.retained_repaired.inc();
            }
            Outcome::Changed
            | Outcome::Buried
            | Outcome::Known
            | Outcome::Overtaken(_)
            | Outcome::Unchanged => {}
            Outcome::Refused => {
                self.context.metrics.retained_refused.inc();
            }
        }
        if !keeps_own && !is_shown {
            self.note_correction(publication.topic, stamp, arrival, delivery, outcome);
        }
        self.update_gauges();
    }

    /// Whether the subscribers have this publisher's value already, as when two nodes have retained the same Will.
    fn is_shown(&self, publication: &Publication<'_>) -> bool {
        self.stamp_if_stored(publication).is_some() && !self.corrections.contains(publication.topic)
    }

    /// The stamp of the topic's value, if that has the same contents and publisher as this message.
    pub(crate) fn stamp_if_stored(&self, publication: &Publication<'_>) -> Option<Stamp> {
        let table = self.read();
        let entry = table.messages.get(publication.topic.as_str())?;
        let StoredMessage::InMemory(message) = &entry.message else { return None };
        let stored = message.publication();
        let is_same = stored.payload == publication.payload
            && stored.properties == publication.properties
            && stored.publisher == publication.publisher;
        table.stamp(&publication.topic.into()).filter(|_| is_same)
    }

    /// Notes the subscribers that would otherwise be left with another value than the store.
    fn note_correction(
        &self,
        topic: TopicRef<'_>,
        stamp: Stamp,
        arrival: Arrival,
        delivery: LiveDelivery,
        outcome: Outcome,
    ) {
        // No subscriber has had a retained message while the node catches up.
        let has_caught_up = || self.context.cluster.as_ref().is_some_and(|cluster| cluster.has_retained());
        let is_late = delivery == LiveDelivery::PersistentOnly;
        match (arrival, outcome) {
            (Arrival::Repair, Outcome::Changed) if has_caught_up() => {
                self.corrections.add(topic, stamp, Recipients::Unspooled);
            }
            (Arrival::Live, Outcome::Changed) if is_late => {
                self.corrections.add(topic, stamp, Recipients::Clean)
            }
            // A deletion that finds no message changes nothing, but its stamp would make a pending correction void.
            (Arrival::Repair, Outcome::Buried) => self.corrections.renew(topic, stamp),
            (Arrival::Live, Outcome::Buried) if is_late => self.corrections.renew(topic, stamp),
            (Arrival::Live, Outcome::Known) if is_late => self.corrections.narrow(topic, stamp),
            (Arrival::Live, Outcome::Known) => self.corrections.cancel(topic, stamp),
            (Arrival::Live, Outcome::Overtaken(newer)) if delivery != LiveDelivery::None => {
                self.corrections.add(topic, newer, Recipients::Unspooled)
            }
            _ => {}
        }
    }

    /// Retains a backdated Will. The timestamp is just above the topic's current one, so writes made since the crash that this
    /// node has not seen yet still win.
    pub(crate) fn set_late(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        me: NodeId,
        date: Backdate,
    ) -> LateWill {
        let has_message;
        let known = {
            let store = self.read();
            let entry = store.messages.get(publication.topic.as_str());
            has_message = entry.is_some();
            let is_own = entry.is_some_and(|entry| entry.message.publisher() == publication.publisher);
            store.stamp(&publication.topic.into()).map(|written| (written, is_own))
        };
        let newest = match known {
            Some((written, true)) if date.is_voided_by(written, me) => return LateWill::Void,
            Some((written, _)) => date.stamp.max(written),
            None => date.stamp,
        };
        // The peers know all that this node had written by its last digest. If they lack the topic, they would take an older
        // stamp of this node for a message that has been deleted since. So the stamp names a node that sends no digests.
        let is_known = has_message || self.settings().is_fetched() || seeded_bugs::has(Bug::LateWillDeleted);
        let writer = if is_known { me } else { alias_of(me) };
        let stamp = Stamp { time: newest.time + 1, node: writer };
        match self.apply(now, publication, stamp, Arrival::Live, false) {
            Outcome::Changed | Outcome::Buried => LateWill::Set(stamp),
            Outcome::Refused => LateWill::Refused,
            _ if known.is_none() => LateWill::New,
            // A concurrent write to the topic won.
            Outcome::Known | Outcome::Overtaken(_) | Outcome::Unchanged => LateWill::Void,
        }
    }

    /// Applies a peer's retained message or deletion. With `keeps_own` the peer stores the message itself,
    /// and this node keeps no copy.
    pub(crate) fn apply(
        &self,
        now: Instant,
        publication: &Publication<'_>,
        stamp: Stamp,
        arrival: Arrival,
        keeps_own: bool,
    ) -> Outcome {
        let topic = publication.topic;
        let is_dead = publication.payload.is_empty();
        let mut store = self.store.write();
        store.copies.supersede(topic, stamp);
        if arrival == Arrival::Live || is_dead {
            store.tell_fetches(topic, stamp);
        }
        let Some(replica) = &mut store.replica else { return Outcome::Unchanged };
        match replica.judge(topic.as_str(), stamp, is_dead) {
            News::Newer if is_dead => {
                // An expiry keeps the message's stamp.
                let has_message = store.messages.get(topic.as_str()).is_some();
                let is_deletion = has_message && store.stamp(&topic.into()) != Some(stamp);
                store.clear(now, topic, Some(stamp));
                if is_deletion { Outcome::Changed } else { Outcome::Buried }
            }
            News::Newer if keeps_own => {
                self.note_displaced(&store, topic);
                store.drop_message(topic);
                Outcome::Changed
            }
            News::Newer => {
                if store.check(publication, &self.settings()).is_err() {
                    // The local message is superseded and must no longer be served.
                    self.note_displaced(&store, topic);
                    store.drop_message(topic);
                    return Outcome::Refused;
                }
                let version = match arrival {
                    Arrival::Live => {
                        store.version += 1;
                        store.version
                    }
                    Arrival::Repair | Arrival::Fetched(_) => 0,
                };
                store.insert(publication.to_message(), version, Some(stamp));
                Outcome::Changed
            }
            News::Known => {
                if arrival == Arrival::Live {
                    // The message is now delivered live, so replays can skip it.
                    store.version += 1;
                    let version = store.version;
                    if let Some(entry) = store.messages.get_mut(topic.as_str()) {
                        entry.version = version;
                    }
                }
                Outcome::Known
            }
            News::Deleted => {
                let topic = TopicName::from(topic);
                replica.bury(now, &topic, stamp);
                store.keep_removal(&topic);
                Outcome::Overtaken(stamp)
            }
            News::Older => {
                // Two publishers have no common order, so either of their messages may come last.
                let entry = store.messages.get(topic.as_str());
                let is_overtaken =
                    entry.is_none_or(|entry| entry.message.publisher() == publication.publisher);
                store
                    .stamp(&topic.into())
                    .filter(|_| is_overtaken)
                    .map_or(Outcome::Unchanged, Outcome::Overtaken)
            }
        }
    }

    /// Tells a running backup that the topic's message, if it is here, is about to be dropped.
    fn note_displaced(&self, store: &RetainedTable, topic: TopicRef<'_>) {
        if store.messages.get(topic.as_str()).is_some() {
            self.context.backup_watch.on_displaced(topic);
        }
    }
}
