//! The way from matching subscriptions to clients. A PUBLISH and `explain` both take it, each with its own [`Sink`].

use std::sync::Arc;

use flockmq_mqtt::session::Room;
use flockmq_mqtt::topic::SubscriptionFilter;

use super::{SharedTarget, Subscriptions, Target, Targets};
use crate::clients::Client;

/// The receiver of the copies of one message.
pub(crate) trait Sink {
    /// Gives the target a copy, which it sends, queues or drops.
    fn deliver(&mut self, target: &Target, share: Option<&Arc<SubscriptionFilter>>);

    /// Gives a member a copy if its room is `least` or better. Returns whether it took the copy.
    fn offer(&mut self, member: &Target, share: &Arc<SubscriptionFilter>, least: Room) -> bool;

    /// Called when a member has the copy of a group.
    fn on_placed(&mut self, _share: &SubscriptionFilter, _placed: Placed) {}
}

/// The result of dispatching a message to a member.
pub(crate) enum Placed {
    /// Sent, or in the queue of a member that is connected; or dropped, and counted.
    Done,
    /// Queued for an offline member.
    Away {
        client: Arc<Client>,
        /// Whether the other members were actually offered the message, not just judged by their recorded
        /// load.
        asked: bool,
    },
}

impl Targets {
    /// Makes all copies: first for plain subscriptions, then one for each group.
    pub(crate) fn deliver(&self, subscriptions: &Subscriptions, sink: &mut impl Sink) {
        for target in &self.plain {
            sink.deliver(target, None);
        }
        for chosen in &self.shared {
            chosen.deliver(subscriptions, sink);
        }
    }
}

impl SharedTarget {
    /// Gives a message to the chosen member, or to another one when that cannot take it after all.
    pub(crate) fn deliver(&self, subscriptions: &Subscriptions, sink: &mut impl Sink) {
        if let Some(placed) = self.place(subscriptions, Room::Full, sink) {
            sink.on_placed(&self.share, placed);
        }
    }

    /// Gives a message to a member whose room is `least` or better, trying the chosen one first.
    pub(crate) fn place(
        &self,
        subscriptions: &Subscriptions,
        least: Room,
        sink: &mut impl Sink,
    ) -> Option<Placed> {
        let SharedTarget { share, target, room } = self;
        let placed = |target: &Target, room, asked| match room {
            Room::Away => Some(Placed::Away { client: Arc::clone(&target.client), asked }),
            _ => Some(Placed::Done),
        };
        // If no member has room, the chosen member drops the message and determines the drop reason.
        if *room != Room::Full {
            if least <= *room && sink.offer(target, share, *room) {
                return placed(target, *room, false);
            }
            // The recorded load was stale, or the message is too large for this client.
            let members = subscriptions.members(share);
            for room in [Room::Now, Room::Queue, Room::Away].into_iter().filter(|room| least <= *room) {
                let mut members = members.iter();
                let taker = members.find(|it| sink.offer(it, share, room));
                if let Some(taker) = taker {
                    return placed(taker, room, true);
                }
            }
        }
        if Room::Full < least {
            return None;
        }
        sink.deliver(target, Some(share));
        Some(Placed::Done)
    }
}
