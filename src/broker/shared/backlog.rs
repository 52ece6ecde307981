//! Moves unsent messages from a connected member that has fallen behind to members that are idle.
//!
//! A message is given to a member when it arrives. Without this it would wait there, although faster members have
//! finished their work or have joined since.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::session::{ClientId, Room};
use flockmq_mqtt::topic::SubscriptionFilter;

use super::{Dispatcher, note_returned};
use crate::clients::{Burst, Client};
use crate::settings::SharedStrategy;

/// The time between two looks at the members. One gives up its backlog if it has one at two looks in a row, so that a
/// short burst moves nothing.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum number of former members that are watched. Any others keep their messages.
const FORMER_MEMBERS_MAX: usize = 4_096;

/// The sessions whose messages other members may take.
#[derive(Default)]
pub(super) struct BacklogWatch {
    looked_at: Option<Instant>,
    /// The members that had a backlog at the last look.
    behind: BTreeSet<ClientId>,
    /// The clients that were the last to leave their groups, and still have messages queued.
    former_members: Vec<(Weak<Client>, SubscriptionFilter)>,
}

impl BacklogWatch {
    pub(super) fn add_former_member(&mut self, client: &Arc<Client>, share: &SubscriptionFilter) {
        let client = Arc::downgrade(client);
        let is_known =
            self.former_members.iter().any(|(known, group)| known.ptr_eq(&client) && group == share);
        if !is_known && self.former_members.len() < FORMER_MEMBERS_MAX {
            self.former_members.push((client, share.clone()));
        }
    }
}

/// Gives the messages of former members to their groups, once those have a connected member again.
fn relieve_former_members(dispatcher: &Dispatcher, now: Instant, burst: &mut Burst) {
    let mut former_members = std::mem::take(&mut dispatcher.backlogs.lock().former_members);
    former_members.retain(|(client, share)| {
        let Some(client) = client.upgrade() else { return false };
        let has_backlog = client.with_state(|state| {
            state.is_here() && 0 < state.session.queued().0 && !state.session.has_subscription(share)
        });
        let is_wanted = has_backlog && dispatcher.has_connected(share);
        if is_wanted {
            dispatcher.give_back(now, &client, share, burst);
        }
        has_backlog && !is_wanted
    });
    dispatcher.backlogs.lock().former_members.append(&mut former_members);
}

/// Starts a redispatch for each member that has had a backlog for a while, if another member is idle.
pub(super) fn share_backlogs(dispatcher: &Dispatcher, now: Instant, burst: &mut Burst) {
    use SharedStrategy::{HashClientId, HashTopic, Sticky};
    let were_behind = {
        let mut watch = dispatcher.backlogs.lock();
        if watch.looked_at.is_some_and(|at| now < at + LOOK_INTERVAL) {
            return;
        }
        watch.looked_at = Some(now);
        std::mem::take(&mut watch.behind)
    };
    relieve_former_members(dispatcher, now, burst);
    if matches!(dispatcher.subscriptions.strategy(), Sticky | HashClientId | HashTopic) {
        return;
    }
    let mut behind = BTreeSet::new();
    for (share, mut members) in dispatcher.subscriptions.busy_members() {
        members.retain(|member| 0 < member.state.lock().session.queued().0);
        behind.extend(members.iter().map(|member| member.id().clone()));
        members.retain(|member| were_behind.contains(member.id()));
        if !members.is_empty() && has_idle(dispatcher, &share) {
            members.iter().for_each(|member| share_backlog(dispatcher, now, member, &share, burst));
        }
    }
    dispatcher.backlogs.lock().behind = behind;
}

/// Whether a member on any node is believed to take a message at once.
pub(super) fn has_idle(dispatcher: &Dispatcher, share: &SubscriptionFilter) -> bool {
    dispatcher.subscriptions.best_room(share, Qos::AtLeastOnce) == Room::Now
        || dispatcher.context.cluster.as_ref().is_some_and(|cluster| {
            cluster.shared().has_idle(&cluster.routing().remote_group(&Arc::new(share.clone())))
        })
}

fn share_backlog(
    dispatcher: &Dispatcher,
    now: Instant,
    member: &Arc<Client>,
    share: &SubscriptionFilter,
    burst: &mut Burst,
) {
    // Another copy of the session may have the same messages, and only a merge removes such duplicates.
    let awaits_merge = dispatcher.clients.holds().awaits_tail(member.id())
        || dispatcher.deferred.lock().contains_key(member.id());
    if awaits_merge || dispatcher.is_redispatching(member, share) {
        return;
    }
    // One message goes first. If it comes back, the idle member cannot take these messages, and the queue keeps its
    // order.
    let (first, enqueued) = member.with_state(|state| {
        let is_free = state.rare.moving.is_none() && !state.is_reserved;
        let first = if is_free { state.session.take_waiting(share, 1) } else { Vec::new() };
        note_returned(state, &first);
        (first, state.session.enqueued())
    });
    if first.is_empty() {
        return;
    }
    dispatcher.redispatch_piece(now, first, burst);
    let backlog = member.with_state(|state| {
        let session = &state.session;
        (session.enqueued() == enqueued).then(|| (session.queued().0, session.spilled_through()))
    });
    if let Some((left, spilled_through)) = backlog {
        dispatcher.redispatch_backlog(member, share, left, spilled_through);
    }
}
