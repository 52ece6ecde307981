//! Hands the messages that a peer has forwarded to the broker.

use std::sync::Arc;

use flockmq_mqtt::message::MessageId;
use flockmq_mqtt::topic::SubscriptionFilter;

use crate::forwarding::frame::{Entrust, EntrustShared, ForwardData};
use crate::forwarding::run::{Payloads, PublishRun, read_run};
use crate::frame::publish::Publish;
use crate::inbound::InboundBurst;
use crate::intake::Intake;
use crate::link::LinkError;
use crate::retained::Arrival;

/// Takes `frame`, which decodes to `data`, and the frames in `rest` that continue its run. Returns the bytes used of
/// `rest`.
pub(crate) fn take_run<'a>(
    intake: &mut Intake<'_>,
    data: &ForwardData<'a>,
    frame: &[u8],
    rest: &'a [u8],
) -> Result<usize, LinkError> {
    let (publish, spooled) = match data {
        ForwardData::Publish(publish) => (publish, None),
        ForwardData::Entrust(it) if !it.is_late && it.stamp.is_none() => (&it.publish, Some(it)),
        _ => return take(intake, data).map(|()| 0),
    };
    let (position, mut payloads) = (spooled.map(|it| it.position), Payloads::new());
    let used = read_run(frame, publish, position, rest, &mut payloads);
    if used == 0 {
        return take(intake, data).map(|()| 0);
    }
    let (followers, mut first) = (payloads.len() as u64 - 1, intake.id(publish.seq));
    match spooled {
        Some(it) if intake.takes(it.position, followers, it.before) => {
            first.incarnation = it.position.incarnation
        }
        None if intake.counts() => {
            intake.count_message();
            intake.count_followers(followers);
        }
        // The frames behind a repeated one may be new.
        Some(repeated) => {
            take_repeated(intake, repeated);
            return Ok(0);
        }
        None => return Ok(0),
    }
    let from = intake.from.node;
    intake.hand_over(|now, burst| {
        let publication = &publish.publication(now);
        burst.on_run(now, from, position, &PublishRun { first, publication, payloads: &payloads });
    });
    Ok(used)
}

/// Takes one frame.
pub(super) fn take(intake: &mut Intake<'_>, data: &ForwardData<'_>) -> Result<(), LinkError> {
    match data {
        ForwardData::Entrust(spooled) => take_spooled(intake, spooled),
        ForwardData::EntrustShared(spooled) => take_spooled_for_group(intake, spooled),
        ForwardData::Publish(publish) => take_volatile(intake, publish),
        ForwardData::Ack(_) | ForwardData::Kept(_) => return Err(LinkError::Misplaced("acknowledgement")),
    }
    Ok(())
}

fn take_volatile(intake: &mut Intake<'_>, publish: &Publish<'_>) {
    if !intake.counts() {
        return;
    }
    intake.count_message();
    let (id, from) = (intake.id(publish.seq), intake.from.node);
    intake.hand_over(|now, burst| burst.on_publish(now, from, id, &publish.publication(now)));
}

fn take_spooled(intake: &mut Intake<'_>, spooled: &Entrust<'_>) {
    if !intake.takes(spooled.position, 0, spooled.before) {
        return take_repeated(intake, spooled);
    }
    let from = intake.from.node;
    deliver(intake, spooled, |burst| burst.on_spooled(from, spooled.position, spooled.is_late));
}

/// Gives the clean sessions a message that a failover has brought to the persistent ones. Skips other repetitions.
#[cold]
fn take_repeated(intake: &mut Intake<'_>, spooled: &Entrust<'_>) {
    if intake.link.queue.incoming.takes_again(spooled.position) && !spooled.is_late {
        deliver(intake, spooled, |burst| burst.on_repeated());
    }
}

/// Hands a spooled message to the broker, after `announce` has said for whom it is.
fn deliver(intake: &mut Intake<'_>, spooled: &Entrust<'_>, announce: impl FnOnce(&mut dyn InboundBurst)) {
    let Entrust { position, stamp, publish, .. } = spooled;
    let from = intake.from.node;
    let id = MessageId { node: from.as_u128(), incarnation: position.incarnation, seq: publish.seq };
    let stamp = stamp.filter(|stamp| intake.context.observe(from, *stamp));
    intake.hand_over(|now, burst| {
        announce(burst);
        match stamp {
            Some(stamp) => {
                burst.on_retain(now, from, id, Arrival::Live, stamp, &publish.publication(now));
            }
            None => burst.on_publish(now, from, id, &publish.publication(now)),
        }
    });
}

fn take_spooled_for_group(intake: &mut Intake<'_>, spooled: &EntrustShared<'_>) {
    let EntrustShared { position, before, share, filter, publish } = spooled;
    if !intake.takes(*position, 0, *before) {
        // A member has got the message. If that was by way of a failover, the watermarks may now pass it.
        intake.link.queue.incoming.takes_again(*position);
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
