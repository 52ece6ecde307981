//! Redispatches one member's queued shared subscription messages to other members, one batch per tick.
//! Spilled messages are read back from disk for this.

use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::topic::SubscriptionFilter;
use flockmq_runtime::metrics::Departure;

use super::backlog;
use super::{Dispatcher, RETURNED_AT_ONCE, note_returned, shares};
use crate::clients::{Burst, Client, ReadSlot};

/// Size of one disk read, in queue bytes.
const PIECE_BYTES: usize = 4 << 20;

/// A redispatch in progress for one member.
pub(super) struct Redispatch {
    client: Arc<Client>,
    /// The group to redispatch; `None` for all groups, when the session has ended.
    share: Option<SubscriptionFilter>,
    /// Number of queued messages still to examine. Excludes messages dispatched back to this member
    /// meanwhile.
    left: usize,
    answer: Option<ReadSlot>,
    /// Set if the member stays, and only shares its backlog: the position of its last spilled message at the start. It
    /// gets a part of the messages back, which must not be moved again.
    backlog_through: Option<u64>,
}

/// An offline member of whose session another node may have a second copy. A merge removes the duplicates only within
/// one session, so the member gives its messages to the rest of the group only afterwards.
pub(super) struct DeferredMember {
    client: Arc<Client>,
    /// The time of the adoption; `None` for a session that awaits its tail or its owner.
    adopted_at: Option<Instant>,
}

impl Dispatcher {
    /// Schedules the member's remaining messages of one group, or of all groups, for redispatch in the next
    /// ticks: first the next `left` messages of its queue, then the spilled ones.
    pub(crate) fn redispatch_later(
        &self,
        client: &Arc<Client>,
        share: Option<&SubscriptionFilter>,
        left: usize,
    ) {
        let mut redispatch = self.redispatches.lock();
        let is_it = |it: &&mut Redispatch| Arc::ptr_eq(&it.client, client) && it.share.as_ref() == share;
        if let Some(known) = redispatch.iter_mut().find(is_it) {
            (known.left, known.backlog_through) = (known.left.max(left), None);
            return;
        }
        let (client, share) = (Arc::clone(client), share.cloned());
        redispatch.push(Redispatch { client, share, left, answer: None, backlog_through: None });
    }

    /// Like [`Dispatcher::redispatch_later`], for a member that stays in the group.
    pub(super) fn redispatch_backlog(
        &self,
        client: &Arc<Client>,
        share: &SubscriptionFilter,
        left: usize,
        spilled_through: u64,
    ) {
        self.redispatches.lock().push(Redispatch {
            client: Arc::clone(client),
            share: Some(share.clone()),
            left,
            answer: None,
            backlog_through: Some(spilled_through),
        });
    }

    pub(super) fn is_redispatching(&self, client: &Arc<Client>, share: &SubscriptionFilter) -> bool {
        self.redispatches.lock().iter().any(|redispatch| {
            Arc::ptr_eq(&redispatch.client, client) && redispatch.share.as_ref() == Some(share)
        })
    }

    /// Redispatches the next batch of each member and starts further reads. Returns true if more is ready
    /// now.
    pub(crate) fn continue_redispatch(&self, now: Instant, burst: &mut Burst) -> bool {
        self.release_deferred(now, burst);
        backlog::share_backlogs(self, now, burst);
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

    /// Redispatches one batch. Returns false when nothing is left.
    fn give_piece(&self, now: Instant, redispatch: &mut Redispatch, burst: &mut Burst) -> bool {
        let Redispatch { client, share, left, answer, backlog_through } = redispatch;
        let copies = match answer {
            Some(read) => match read.lock().take() {
                Some(copies) => copies,
                None => return true, // The disk read is still in progress.
            },
            None => Vec::new(),
        };
        *answer = None;
        let is_wanted = share.as_ref().is_none_or(|share| {
            let is_member = client.with_state(|state| state.session.has_subscription(share));
            self.has_connected(share) || !is_member && self.has_members(share)
        });
        // A backlog on the disk can be long, so it is read only for as long as somebody waits for it.
        let may_read =
            backlog_through.is_none() || share.as_ref().is_some_and(|share| backlog::has_idle(self, share));
        let (messages, goes_on) = client.with_state(|state| {
            // A member that has reconnected or is moving keeps its messages.
            let is_given = state.rare.is_redispatching
                || is_wanted
                    && state.rare.moving.is_none()
                    && !state.is_reserved
                    && (backlog_through.is_some() || !state.has_joined(share.as_ref()));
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
                note_returned(state, &messages);
                return (messages, true);
            }
            let mut places = session.spilled_of(share.as_ref(), PIECE_BYTES);
            places.retain(|place| may_read && backlog_through.is_none_or(|through| *place <= through));
            let goes_on = !places.is_empty();
            if let Some((store, number)) = state.stored().filter(|_| goes_on) {
                let read = ReadSlot::default();
                *answer = Some(Arc::clone(&read));
                store.read(number, places, move |copies| *read.lock() = Some(copies));
            }
            // Only the redispatch of all groups clears the flag, since it also covers the other groups'
            // messages.
            if state.rare.is_redispatching && !goes_on && share.is_none() {
                state.rare.is_redispatching = false;
            }
            note_returned(state, &messages);
            (messages, goes_on)
        });
        self.redispatch_piece(now, messages, burst);
        goes_on
    }

    /// Schedules the failover of an adopted session's messages to connected members. Call before it is admitted.
    pub(crate) fn on_adopted(&self, now: Instant, client: &Arc<Client>) {
        if !shares(client).is_empty() {
            let member = DeferredMember { client: Arc::clone(client), adopted_at: Some(now) };
            self.deferred.lock().insert(client.id().clone(), member);
        }
    }

    /// Whether the member must keep its messages for now. If so, a later tick redispatches them.
    pub(super) fn defers(&self, client: &Arc<Client>, share: &SubscriptionFilter) -> bool {
        if self.context.cluster.is_none() || !client.with_state(|state| state.session.has_subscription(share))
        {
            return false;
        }
        let must_wait = self.clients.holds().awaits_tail(client.id()) || client.state.lock().is_reserved;
        let mut deferred = self.deferred.lock();
        if deferred.get(client.id()).is_some_and(|it| Arc::ptr_eq(&it.client, client)) {
            return true;
        }
        if must_wait {
            let member = DeferredMember { client: Arc::clone(client), adopted_at: None };
            deferred.insert(client.id().clone(), member);
        }
        must_wait
    }

    /// Redispatches the messages of the members that have waited long enough and are still offline.
    fn release_deferred(&self, now: Instant, burst: &mut Burst) {
        let Some(cluster) = &self.context.cluster else { return };
        let is_due = |member: &DeferredMember| {
            member.adopted_at.is_none_or(|at| !cluster.standby().may_get_tail(now, at))
        };
        let due: Vec<_> = self.deferred.lock().extract_if(.., |_, member| is_due(member)).collect();
        for (_, DeferredMember { client, adopted_at }) in due {
            if client.with_state(|state| !state.is_here() || state.is_connected()) {
                continue;
            }
            if adopted_at.is_some() {
                self.fail_over(now, &client, burst);
            }
            self.on_member_away(now, &client, burst);
        }
    }

    /// Gives connected members the QoS 1 messages that were in flight when the member's node was lost.
    fn fail_over(&self, now: Instant, client: &Client, burst: &mut Burst) {
        for share in shares(client).iter().filter(|share| self.has_connected(share)) {
            let messages = client.with_state(|state| {
                if state.rare.moving.is_some() || state.is_reserved || state.is_connected() {
                    return Vec::new();
                }
                let taken = state.session.take_unacknowledged(share);
                state.queue_metrics.account().remove(Departure::Returned, taken.len());
                taken
            });
            self.redispatch_piece(now, messages, burst);
        }
    }
}
