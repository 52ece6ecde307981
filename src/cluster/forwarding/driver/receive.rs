//! Hands the messages that a peer has forwarded to the broker.

use std::sync::Arc;

use flockmq_mqtt::message::MessageId;
use flockmq_mqtt::topic::SubscriptionFilter;

use crate::forwarding::frame::{Entrust, EntrustShared};
use crate::frame::publish::Publish;
use crate::intake::Intake;
use crate::retained::Arrival;

pub(super) fn take(intake: &mut Intake<'_>, publish: &Publish<'_>) {
    if !intake.counts() {
        return;
    }
    intake.count_message();
    let (id, from) = (intake.id(publish.seq), intake.from.node);
    intake.hand_over(|now, burst| burst.on_publish(now, from, id, &publish.publication(now)));
}

pub(super) fn take_spooled(intake: &mut Intake<'_>, spooled: &Entrust<'_>) {
    let Entrust { position, before, is_late, stamp, publish } = spooled;
    if !intake.takes(*position, *before) {
        return;
    }
    let from = intake.from.node;
    let id = MessageId { node: from.as_u128(), incarnation: position.incarnation, seq: publish.seq };
    let stamp = stamp.filter(|stamp| intake.context.observe(from, *stamp));
    intake.hand_over(|now, burst| {
        burst.on_spooled(from, *position, *is_late);
        match stamp {
            Some(stamp) => {
                burst.on_retain(now, from, id, Arrival::Live, stamp, &publish.publication(now));
            }
            None => burst.on_publish(now, from, id, &publish.publication(now)),
        }
    });
}

pub(super) fn take_spooled_for_group(intake: &mut Intake<'_>, spooled: &EntrustShared<'_>) {
    let EntrustShared { position, before, share, filter, publish } = spooled;
    if !intake.takes(*position, *before) {
        return;
    }
    let from = intake.from.node;
    let id = MessageId { node: from.as_u128(), incarnation: position.incarnation, seq: publish.seq };
    let share = Arc::new(SubscriptionFilter::new(Some(share.clone()), filter.clone()));
    intake.hand_over(|now, burst| {
        burst.on_spooled(from, *position, false);
        burst.on_spooled_for_group(now, id, &share, &publish.publication(now));
    });
}
