//! Late messages for sessions that moved away while a peer was unreachable. The peer's spooled messages still
//! arrive at this node, which matches them against the sessions' recorded subscriptions and forwards them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use flockmq_cluster::{NodeId, Stamp};
use flockmq_mqtt::message::{MessageId, Publication, Qos};
use flockmq_mqtt::session::{ClientId, Queued, Subscription};
use flockmq_mqtt::topic::FilterIndex;
use parking_lot::Mutex;

/// Maximum number of recorded sessions.
const NOTES_MAX: usize = 1 << 17;

/// The records of all sessions that await late messages.
#[derive(Default)]
pub(crate) struct MovedSessions {
    /// Whether [`NOTES_MAX`] does not apply.
    is_unlimited: bool,
    notes: Mutex<Notes>,
    /// Number of records, for a lock-free emptiness check.
    count: AtomicUsize,
}

#[derive(Default)]
struct Notes {
    by_client: BTreeMap<ClientId, Note>,
    /// Subscribers by filter: the client, and the subscription's index in its record.
    wanted: FilterIndex<BTreeSet<(ClientId, usize)>>,
    /// For each awaited peer, the clients that it may have messages for.
    missing: BTreeMap<NodeId, BTreeSet<ClientId>>,
}

struct Note {
    epoch: Stamp,
    /// The user who owns the session.
    user: Option<Arc<str>>,
    subscriptions: Vec<Subscription>,
    missing: BTreeSet<NodeId>,
    /// Number of messages that may still be forwarded; starts at a session's queue limit.
    room: usize,
}

/// Late messages by client, with the session's last epoch on this node and its owner.
pub(crate) type LateQueues = BTreeMap<ClientId, LateQueue>;

pub(crate) type LateQueue = (Stamp, Option<Arc<str>>, Vec<Queued>);

impl MovedSessions {
    /// For sessions whose number is limited elsewhere.
    pub(crate) fn unlimited() -> Self {
        Self { is_unlimited: true, ..Self::default() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.count.load(Ordering::Acquire) == 0
    }

    /// A session has left, and these peers may have messages for it.
    pub(crate) fn note(
        &self,
        client: &ClientId,
        (epoch, user): (Stamp, Option<Arc<str>>),
        subscriptions: Vec<Subscription>,
        mut missing: BTreeSet<NodeId>,
        room: usize,
    ) {
        // Shared subscription messages go to another member instead.
        let subscriptions: Vec<_> =
            subscriptions.into_iter().filter(|it| it.filter.share().is_none()).collect();
        let mut notes = self.notes.lock();
        missing.extend(notes.remove(client));
        if !subscriptions.is_empty()
            && !missing.is_empty()
            && (self.is_unlimited || notes.by_client.len() < NOTES_MAX)
        {
            for (place, subscription) in subscriptions.iter().enumerate() {
                let wanted = notes.wanted.get_or_insert_with(&subscription.filter.filter, BTreeSet::new);
                wanted.insert((client.clone(), place));
            }
            for peer in &missing {
                notes.missing.entry(*peer).or_default().insert(client.clone());
            }
            notes.by_client.insert(client.clone(), Note { epoch, user, subscriptions, missing, room });
        }
        self.count.store(notes.by_client.len(), Ordering::Release);
    }

    /// Adds a copy of a peer's message for each matching session that has moved away. Returns the number of
    /// copies that did not fit.
    pub(crate) fn follow(
        &self,
        from: NodeId,
        id: MessageId,
        publication: &Publication<'_>,
        queues: &mut LateQueues,
    ) -> usize {
        let notes = &mut *self.notes.lock();
        if publication.qos == Qos::AtMostOnce || !notes.missing.contains_key(&from) {
            return 0;
        }
        let mut matching: BTreeMap<&ClientId, Vec<&Subscription>> = BTreeMap::new();
        notes.wanted.for_each_match(publication.topic, |wanted| {
            for (client, place) in wanted {
                let note = notes.by_client.get(client).filter(|note| note.missing.contains(&from));
                let subscription = note.and_then(|note| note.subscriptions.get(*place));
                let is_own = publication.publisher == Some(client.as_str());
                if let Some(subscription) = subscription.filter(|it| !(is_own && it.options.no_local)) {
                    matching.entry(client).or_default().push(subscription);
                }
            }
        });
        if matching.is_empty() {
            return 0;
        }
        let (message, mut left_out) = (publication.to_message(), 0);
        let copies = matching.into_iter().filter_map(|(client, subscriptions)| {
            let qos_max = subscriptions.iter().map(|it| it.options.qos).max()?;
            let queued = Queued {
                message: message.clone(),
                qos: publication.qos.min(qos_max),
                retain: publication.retain && subscriptions.iter().any(|it| it.options.retain_as_published),
                subscription_ids: subscriptions.iter().filter_map(|it| it.id).collect(),
                share: None,
                id: Some(id),
            };
            (queued.qos != Qos::AtMostOnce).then(|| (client.clone(), queued))
        });
        for (client, queued) in copies.collect::<Vec<_>>() {
            let Some(note) = notes.by_client.get_mut(&client) else { continue };
            if note.room == 0 {
                left_out += 1;
                continue;
            }
            note.room -= 1;
            queues
                .entry(client)
                .or_insert_with(|| (note.epoch, note.user.clone(), Vec::new()))
                .2
                .push(queued);
        }
        left_out
    }

    /// Peers whose messages are awaited.
    pub(super) fn missing(&self) -> Vec<NodeId> {
        if self.is_empty() { Vec::new() } else { self.notes.lock().missing.keys().copied().collect() }
    }

    /// A peer has sent everything that it had for this node, or does not come back.
    pub(super) fn on_heard_out(&self, peer: NodeId) {
        let mut notes = self.notes.lock();
        for client in notes.missing.remove(&peer).unwrap_or_default() {
            let is_over = notes.by_client.get_mut(&client).is_some_and(|note| {
                note.missing.remove(&peer);
                note.missing.is_empty()
            });
            if is_over {
                notes.remove(&client);
            }
        }
        self.count.store(notes.by_client.len(), Ordering::Release);
    }
}

impl Notes {
    /// Removes a client's record and returns the peers that it awaited.
    fn remove(&mut self, client: &ClientId) -> BTreeSet<NodeId> {
        let Some(note) = self.by_client.remove(client) else { return BTreeSet::new() };
        for (place, subscription) in note.subscriptions.iter().enumerate() {
            let filter = &subscription.filter.filter;
            let is_left = self.wanted.get_mut(filter).is_some_and(|wanted| {
                wanted.remove(&(client.clone(), place));
                !wanted.is_empty()
            });
            if !is_left {
                self.wanted.remove(filter);
            }
        }
        for peer in &note.missing {
            if let Some(clients) = self.missing.get_mut(peer) {
                clients.remove(client);
            }
        }
        self.missing.retain(|_, clients| !clients.is_empty());
        note.missing
    }
}

#[cfg(test)]
mod tests {
    use flockmq_mqtt::codec::SubscribeOptions;
    use flockmq_mqtt::topic::{SubscriptionFilter, TopicRef};

    use super::*;

    const P: NodeId = NodeId::new(1);
    const Q: NodeId = NodeId::new(2);

    fn client(name: &str) -> ClientId {
        ClientId::parse(name, 64).unwrap()
    }

    fn subscription(filter: &str, qos: Qos, id: u32) -> Subscription {
        let filter = SubscriptionFilter::parse(filter).unwrap();
        Subscription { filter, options: SubscribeOptions::with_qos(qos), id: Some(id) }
    }

    /// Returns the recipients of a peer's message, with QoS and Subscription Identifiers.
    fn queues(moved: &MovedSessions, from: NodeId, topic: &str) -> Vec<(String, Qos, Vec<u32>)> {
        let publication = Publication {
            topic: TopicRef::parse(topic).unwrap(),
            payload: b"",
            qos: Qos::ExactlyOnce,
            retain: false,
            properties: &[],
            expires_at: None,
            publisher: None,
            tag: flockmq_mqtt::message::Tag::NONE,
        };
        let (id, mut found) = (MessageId { node: from.as_u128(), incarnation: 1, seq: 1 }, LateQueues::new());
        let left_out = moved.follow(from, id, &publication, &mut found);
        assert_eq!(left_out, usize::from(topic == "full"));
        let one = |(client, (_, _, queue)): (ClientId, LateQueue)| {
            let [copy] = &queue[..] else { panic!("{queue:?}") };
            let mut ids = copy.subscription_ids.to_vec();
            ids.sort_unstable();
            (client.as_str().to_owned(), copy.qos, ids)
        };
        found.into_iter().map(one).collect()
    }

    #[test]
    fn late_messages_of_a_missing_peer_follow_moved_sessions() {
        let (moved, epoch) = (MovedSessions::default(), Stamp { time: 1, node: Q });
        let note = |name: &str, subscriptions: &[Subscription], missing: &[NodeId]| {
            moved.note(
                &client(name),
                (epoch, None),
                subscriptions.to_vec(),
                missing.iter().copied().collect(),
                2,
            );
        };
        assert!(moved.is_empty());
        note("nobody is missing", &[subscription("#", Qos::ExactlyOnce, 1)], &[]);
        note("only in a group", &[subscription("$share/g/#", Qos::ExactlyOnce, 1)], &[P]);
        assert!(moved.is_empty());

        let both = [subscription("a/#", Qos::AtLeastOnce, 1), subscription("a/+", Qos::AtMostOnce, 2)];
        note("a", &both, &[P, Q]);
        note("b", &[subscription("b", Qos::ExactlyOnce, 3)], &[P]);
        note("never", &[subscription("#", Qos::AtMostOnce, 4)], &[P]);
        assert_eq!(queues(&moved, P, "a/1"), [("a".to_owned(), Qos::AtLeastOnce, vec![1, 2])]);
        assert_eq!(queues(&moved, P, "b"), [("b".to_owned(), Qos::ExactlyOnce, vec![3])]);
        assert_eq!(queues(&moved, Q, "b"), []);
        note("full", &[subscription("full", Qos::AtLeastOnce, 6)], &[P]);
        moved.notes.lock().by_client.get_mut(&client("full")).unwrap().room = 0;
        assert_eq!(queues(&moved, P, "full"), []);

        // The session came back and left again, with another subscription.
        note("a", &[subscription("c", Qos::ExactlyOnce, 5)], &[Q]);
        assert_eq!(queues(&moved, P, "a/1"), []);
        assert_eq!(queues(&moved, P, "c"), [("a".to_owned(), Qos::ExactlyOnce, vec![5])]);
        moved.on_heard_out(P);
        assert_eq!(moved.missing(), [Q]);
        assert_eq!(queues(&moved, P, "c"), []);
        assert_eq!(queues(&moved, Q, "c"), [("a".to_owned(), Qos::ExactlyOnce, vec![5])]);
        moved.on_heard_out(Q);
        assert!(moved.is_empty() && moved.missing().is_empty());
        assert!(moved.notes.lock().wanted.is_empty());
    }
}
