//! Messages of shared subscriptions that wait for one member, on their way to other members: given away piece by piece, a piece
//! at each tick. Those that are only in the data directory are read for that.

use std::sync::Arc;
use std::time::Instant;

use super::{DISPATCH_WORK, Dispatcher, RETURNED_AT_ONCE};
use crate::broker::clients::{Burst, Client, ReadSlot};
use crate::metrics::Departure;
use crate::topic::SubscriptionFilter;

/// What is read at once, in bytes of a queue.
const PIECE_BYTES: usize = 4 << 20;

/// One member, and what it gives away.
pub(super) struct Redispatch {
    client: Arc<Client>,
    /// `None` when the session has ended: then it is everything.
    share: Option<SubscriptionFilter>,
    /// So many messages of its queue are still to be looked at. What comes back to it meanwhile is none of them.
    left: usize,
    answer: Option<ReadSlot>,
}

impl Dispatcher {
    /// Gives to others, with the next ticks, the rest that waits for the member of this shared subscription, or of all of them: the next
    /// `left` messages of its queue, and then those that are only on the disk.
    pub(in crate::broker) fn redispatch_later(
        &self,
        client: &Arc<Client>,
        share: Option<&SubscriptionFilter>,
        left: usize,
    ) {
        let mut redispatch = self.redispatches.lock();
        let is_it = |it: &&mut Redispatch| Arc::ptr_eq(&it.client, client) && it.share.as_ref() == share;
        if let Some(known) = redispatch.iter_mut().find(is_it) {
            known.left = known.left.max(left);
            return;
        }
        let (client, share) = (Arc::clone(client), share.cloned());
        redispatch.push(Redispatch { client, share, left, answer: None });
    }

    /// Gives away the next piece of each, and has more read. True when more can be given at once.
    pub(in crate::broker) fn continue_redispatch(&self, now: Instant, burst: &mut Burst) -> bool {
        let under_way = std::mem::take(&mut *self.redispatches.lock());
        let mut has_more = false;
        for mut redispatch in under_way {
            if burst.is_spent() || self.give_piece(now, &mut redispatch, burst) {
                has_more |= 0 < redispatch.left;
                self.redispatches.lock().push(redispatch);
            }
        }
        has_more
    }

    /// False when there is nothing left to give.
    fn give_piece(&self, now: Instant, redispatch: &mut Redispatch, burst: &mut Burst) -> bool {
        let Redispatch { client, share, left, answer } = redispatch;
        let copies = match answer {
            Some(read) => match read.lock().take() {
                Some(copies) => copies,
                None => return true, // The disk is still at it.
            },
            None => Vec::new(),
        };
        *answer = None;
        let is_wanted = share.as_ref().is_none_or(|share| {
            let is_member = client.with_state(|state| state.session.has_subscription(share));
            self.has_connected(share) || !is_member && self.has_members(share)
        });
        let (messages, goes_on) = client.with_state(|state| {
            // A member that is back, or on its way elsewhere, keeps what it has.
            let is_given = state.is_redispatching
                || is_wanted && state.moving.is_none() && !state.has_joined(share.as_ref());
            if !is_given {
                return (Vec::new(), false);
            }
            let (session, out) = state.session_and_outbox();
            let mut messages = session.take_read(copies, out);
            if let Some(share) = share.as_ref().filter(|_| 0 < *left) {
                let max = RETURNED_AT_ONCE.min(*left);
                let taken = session.take_waiting(share, max);
                *left = if taken.len() == max { *left - max } else { 0 };
                messages.extend(taken);
            }
            if 0 < *left {
                state.queue_metrics.account().remove(Departure::Returned, messages.len());
                return (messages, true);
            }
            let places = session.spilled_of(share.as_ref(), PIECE_BYTES);
            let goes_on = !places.is_empty();
            if let Some((store, number)) = state.stored().filter(|_| goes_on) {
                let read = ReadSlot::default();
                *answer = Some(Arc::clone(&read));
                store.read(number, places, move |copies| *read.lock() = Some(copies));
            }
            // What is left of other shared subscriptions is given away with everything else.
            state.is_redispatching &= goes_on || share.is_some();
            state.queue_metrics.account().remove(Departure::Returned, messages.len());
            (messages, goes_on)
        });
        burst.spend(messages.len() * DISPATCH_WORK);
        self.redispatch(now, messages, burst);
        goes_on
    }
}
