//! Takes dead letters out of their queue: to be sent again, or for good.

use std::time::Duration;

use flockmq_mqtt::message::Tag;
use flockmq_mqtt::session::ClientId;
use flockmq_mqtt::topic::TopicRef;
use flockmq_runtime::metrics::DropReason;
use flockmq_runtime::net::clock;
use flockmq_runtime::workers::{Content, DeadLetter, Event, EventKind};

use super::{DeadLetters, PAGE_BYTES, announcement, entry};
use crate::capture::{ConfiguredBridge, ConfiguredWorker, WorkerAddress, envelope};
use crate::clients::Client;
use crate::persistence::{PublishDurability, Safety};
use crate::workers::pages;

/// The pause of a caller that waits for another one.
const TURN_PAUSE: Duration = Duration::from_millis(50);

/// The outcome of a retry.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::workers) struct Retried {
    /// The letters that have left the dead-letter queue.
    pub(in crate::workers) count: usize,
    /// Whether some remain because the worker's queue is nearly full.
    pub(in crate::workers) lacks_room: bool,
    /// Whether the two sessions are not on this node together.
    pub(in crate::workers) is_moving: bool,
}

/// The fate of one letter.
enum Fate {
    Stays,
    Leaves(PublishDurability),
    LacksRoom,
}

/// The right to retry the entries of one queue.
struct Turn<'a>(&'a DeadLetters, &'a ClientId);

impl DeadLetters {
    /// Queues the chosen letters for the worker again, or publishes them if they came in. Each leaves the dead-letter
    /// queue only when that is durable.
    pub(in crate::workers) async fn retry(
        &self,
        bridge: &ConfiguredBridge,
        worker: &ConfiguredWorker,
        is_due: &(dyn Fn(&DeadLetter) -> bool + Sync),
    ) -> Retried {
        let (address, mut retried) = (&worker.dead_letters, Retried::default());
        let _turn = self.turn(address.client_id()).await;
        let Some((letters, queue)) = self.at_rest(address).zip(self.at_rest(&worker.address)) else {
            retried.is_moving = self.capture.queues.find(address).is_some() || self.is_elsewhere(address);
            return retried;
        };
        // Letters that fail again are appended meanwhile, and must not be met a second time.
        let (mut left, mut after) = (letters.with_state(|state| state.session.pending()), 0);
        while 0 < left
            && !retried.lacks_room
            && let Some(run) = pages::read(&self.context, &letters, after, PAGE_BYTES, |_| true).await
        {
            self.context.thawed().await;
            let (mut leaving, mut places) = (Vec::new(), Vec::new());
            for (place, copy) in run.copies.iter().take(left) {
                let Some(letter) = entry::decode(copy.message.payload()).filter(is_due) else { continue };
                match self.send_again(bridge, worker, &queue, letter).await {
                    Fate::Stays => {}
                    Fate::Leaves(durability) => leaving.push((*place, durability)),
                    Fate::LacksRoom => {
                        retried.lacks_room = true;
                        break;
                    }
                }
            }
            for (place, durability) in leaving {
                places.extend((durability.outcome().await == Safety::Safe).then_some(place));
            }
            retried.count += self.remove(&letters, &places);
            (left, after) =
                (if run.is_last { 0 } else { left.saturating_sub(run.copies.len()) }, run.through);
            tokio::task::yield_now().await;
        }
        retried
    }

    async fn send_again(
        &self,
        bridge: &ConfiguredBridge,
        worker: &ConfiguredWorker,
        queue: &Client,
        mut letter: DeadLetter,
    ) -> Fate {
        if !age(&mut letter) {
            self.context.metrics.dropped(DropReason::Expired).inc();
            return Fate::Leaves(PublishDurability::default());
        }
        if letter.is_incoming {
            let message = bridge.bridge.readmit(&letter).and_then(|it| announcement(bridge, &it));
            let Some(message) = message else { return Fate::Stays };
            self.publisher.room_for(&message).await;
            let published =
                self.publisher.publish_for(clock::now(), worker.address.client_id().as_str(), &message);
            return published.map_or(Fate::Stays, |it| Fate::Leaves(it.durability));
        }
        let mut event = Event { is_retried: true, ..letter.event };
        if let Some(message) = event.message.as_mut().filter(|it| it.retain) {
            message.retain = self.is_still_retained(message);
        }
        let envelope = envelope::encode(&event);
        let has_disk = self.context.store.as_ref().is_none_or(|store| store.takes_messages());
        if !has_disk || !bridge.takes_retry(&queue.state.lock().session, envelope.len()) {
            return Fate::LacksRoom;
        }
        Fate::Leaves(self.append(&worker.address, &envelope, event.id.parse().unwrap_or(Tag::NONE)))
    }

    /// Whether a message is the retained value of its topic. An older one must not replace that at the other broker.
    fn is_still_retained(&self, message: &Content) -> bool {
        let Ok(topic) = TopicRef::parse(&message.topic) else { return false };
        match self.retained.get(topic) {
            Some(stored) => self
                .retained
                .read_now(&topic.into(), &stored)
                .is_some_and(|it| it.payload() == message.payload),
            None => message.payload.is_empty(),
        }
    }

    /// Drops the letters that a queue has now, or only the chosen ones. Returns their number.
    pub(in crate::workers) async fn purge(
        &self,
        address: &WorkerAddress,
        is_chosen: Option<&(dyn Fn(&DeadLetter) -> bool + Sync)>,
    ) -> usize {
        let _turn = self.turn(address.client_id()).await;
        let Some(letters) = self.at_rest(address) else { return 0 };
        let (mut left, mut after, mut count) = (letters.with_state(|state| state.session.pending()), 0, 0);
        while 0 < left
            && let Some(run) = pages::read(&self.context, &letters, after, PAGE_BYTES, |_| true).await
        {
            let is_named = |payload| {
                is_chosen
                    .is_none_or(|is_chosen| entry::decode(payload).is_some_and(|letter| is_chosen(&letter)))
            };
            let named = run.copies.iter().take(left).filter(|(_, copy)| is_named(copy.message.payload()));
            count += self.remove(&letters, &named.map(|(place, _)| *place).collect::<Vec<_>>());
            (left, after) =
                (if run.is_last { 0 } else { left.saturating_sub(run.copies.len()) }, run.through);
            tokio::task::yield_now().await;
        }
        count
    }

    /// Returns the number of removed entries, which is 0 once the session has begun to move.
    fn remove(&self, letters: &Client, places: &[u64]) -> usize {
        let _transaction = self.context.transaction();
        letters.with_state(|state| {
            let before = state.session.pending();
            if state.is_here() && state.is_at_rest() {
                let (session, out) = state.session_and_outbox();
                session.queue_log(out).acknowledge(places);
            }
            before - state.session.pending()
        })
    }

    async fn turn<'a>(&'a self, queue: &'a ClientId) -> Turn<'a> {
        while !self.retrying.lock().insert(queue.clone()) {
            tokio::time::sleep(TURN_PAUSE).await;
        }
        Turn(self, queue)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.0.retrying.lock().remove(self.1);
    }
}

/// Subtracts a letter's time in the queue from its Message Expiry Interval. Returns false if nothing remains.
fn age(DeadLetter { event, failed_ns, .. }: &mut DeadLetter) -> bool {
    let message = event.message.as_mut().filter(|_| event.kind == EventKind::MessagePublish);
    let Some(expiry_s) = message.and_then(|it| it.properties.expiry_s.as_mut()) else { return true };
    let age_s = clock::unix_ms().saturating_sub(*failed_ns / 1_000_000) / 1_000;
    *expiry_s = expiry_s.saturating_sub(u32::try_from(age_s).unwrap_or(u32::MAX));
    0 < *expiry_s
}
