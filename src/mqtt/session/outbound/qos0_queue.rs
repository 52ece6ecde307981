//! Queues messages at QoS 0 for an offline client, with `mqtt.queue_qos0`.
//!
//! No stored or transferred copy can have QoS 0, because released nodes refuse that. So such an entry is a QoS 1 copy of a
//! QoS 0 message, and is sent at the message's QoS. A released node that gets the session sends it at QoS 1.

use std::time::Instant;

use super::{Delivery, Outbound, Pending, QueueMax, Window, queued_bytes};
use crate::codec::Qos;
use crate::message::{Publication, Step};
use crate::session::copies::Copies;
use crate::session::outbox::Outbox;
use crate::session::settings::Settings;

/// The limits within which a QoS 0 copy joins the queue; `None` if it does not go through the queue.
///
/// While the client is offline, half of the queue is kept for the messages that were acknowledged to their publishers. So
/// is half of the room that all queues of the node have before they are shortened.
pub(super) fn limits(
    outbound: &Outbound,
    is_connected: bool,
    settings: &Settings,
    out: &Outbox,
) -> Option<QueueMax> {
    if !settings.queue_qos0 || is_connected && !outbound.has_offline_backlog {
        return None;
    }
    if !is_connected && out.crowding().queues {
        return Some(QueueMax { len: 0, bytes: 0 });
    }
    let QueueMax { len, bytes } = outbound.queue_max(settings, out);
    let len = len.min(settings.queue_len_max);
    let bytes = bytes.min(settings.queue_bytes_max);
    let part = if is_connected { 1 } else { 2 };
    Some(QueueMax { len: len.div_ceil(part), bytes: bytes / part })
}

/// Queues a QoS 0 copy. It never displaces another message.
#[cold]
pub(super) fn enqueue(
    outbound: &mut Outbound,
    copies: &mut Copies<'_>,
    delivery: &Delivery<'_>,
    max: &QueueMax,
    settings: &Settings,
    out: &mut Outbox,
) {
    let mut message = copies.message_for_queue(settings.queue_expiry);
    let bytes = queued_bytes(&message, delivery.subscription_ids);
    if !outbound.queue_takes(bytes, max) {
        out.tally.expired += outbound.drop_expired(copies.now()) as u32;
    }
    if !outbound.queue_takes(bytes, max) {
        out.tally.queue_full += 1;
        return outbound.note_new(copies, Qos::AtMostOnce, Step::QueueFull);
    }
    if message.qos() != Qos::AtMostOnce {
        message = Publication { qos: Qos::AtMostOnce, ..message.publication() }.to_message();
    }
    outbound.enqueued += 1;
    outbound.note_new(copies, Qos::AtMostOnce, Step::Queued);
    let name = outbound.name(copies.id());
    let mut pending = Pending::new(message, Qos::AtLeastOnce, &Delivery { receipt: None, ..*delivery }, name);
    outbound.keep(&mut pending, None);
    outbound.push_back(pending);
}

/// Sends a queued QoS 0 message, and forgets it.
#[cold]
pub(super) fn send(
    outbound: &mut Outbound,
    now: Instant,
    window: &Window,
    mut pending: Pending,
    out: &mut Outbox,
) {
    pending.qos = Qos::AtMostOnce;
    let step = pending.send(now, window, None, false, &mut outbound.aliases, out);
    outbound.note(&pending, step);
    // A merge with another copy of the session must not bring it back.
    outbound.history.note(pending.name);
    outbound.forget(&pending);
    let is_sent = u32::from(!step.is_drop());
    out.tally.delivered += is_sent;
    out.traffic.done += is_sent;
}
