//! The reasons for which a copy of a message is dropped.

use crate::black_box::Step;

/// Why a message copy was removed without being delivered. Each has one counter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DropReason {
    /// The session's queue was full.
    QueueFull,
    /// The client reads too slowly: its outbox was full (QoS 0 only).
    OutboxFull,
    /// The message is larger than the receiving client accepts [MQTT5-3.1.2-25].
    PacketTooLarge,
    /// The Message Expiry Interval passed.
    Expired,
    /// The session ended with the message still queued or unacknowledged.
    SessionEnded,
    /// A duplicate: two nodes had a session for the client, which has or will get another copy.
    Doubled,
    /// The client was offline and the message was QoS 0.
    Offline,
    /// The bounded buffer of a mesh link was full.
    LinkFull,
    /// A message forwarded by a peer cannot be encoded as a packet, which is that peer's fault.
    PeerMalformed,
    /// The limits of the retained messages left no room: it was delivered, but not kept.
    RetainedFull,
    /// The peer was declared down with the message still unacknowledged.
    PeerDown,
    /// A rewrite rule matched but produced no valid topic.
    RewriteRefused,
    /// A client published to a reserved topic, one that begins with `$`.
    TopicRefused,
    /// The rules of `[auth]` forbid the client to publish or receive the message.
    NotAuthorized,
    /// The limits of the delayed messages left no room.
    DelayedFull,
    /// The node stopped with the message in its memory only.
    NodeStopped,
    /// The data directory could not be written, and the message was to be kept there: its publisher was refused.
    StorageFailing,
    /// The message was queued on disk and could not be read back.
    Unreadable,
    /// The spool for an unavailable peer was full.
    SpoolFull,
    /// The message was spooled too long for an unavailable peer.
    SpoolTooOld,
    /// The message waited for a peer that was forgotten.
    PeerForgotten,
    /// The delayed message came from an outdated copy of the data directory and has already been published.
    OutOfDate,
    /// The source that decides whether the client may publish the message has failed.
    AuthUnavailable,
    /// A bridge's target or template has rejected the message.
    BridgeRejected,
    /// The message had passed the same bridge before.
    BridgeLoop,
}

/// Every reason, for registration and listings.
pub const DROP_REASONS: [(DropReason, &str); 25] = [
    (DropReason::QueueFull, "queue_full"),
    (DropReason::OutboxFull, "outbox_full"),
    (DropReason::PacketTooLarge, "packet_too_large"),
    (DropReason::Expired, "expired"),
    (DropReason::SessionEnded, "session_ended"),
    (DropReason::Doubled, "doubled"),
    (DropReason::Offline, "offline"),
    (DropReason::LinkFull, "link_full"),
    (DropReason::PeerMalformed, "peer_malformed"),
    (DropReason::RetainedFull, "retained_full"),
    (DropReason::PeerDown, "peer_down"),
    (DropReason::RewriteRefused, "rewrite_refused"),
    (DropReason::TopicRefused, "topic_refused"),
    (DropReason::NotAuthorized, "not_authorized"),
    (DropReason::DelayedFull, "delayed_full"),
    (DropReason::NodeStopped, "node_stopped"),
    (DropReason::StorageFailing, "storage_failing"),
    (DropReason::Unreadable, "unreadable"),
    (DropReason::SpoolFull, "spool_full"),
    (DropReason::SpoolTooOld, "spool_too_old"),
    (DropReason::PeerForgotten, "peer_forgotten"),
    (DropReason::OutOfDate, "out_of_date"),
    (DropReason::AuthUnavailable, "auth_unavailable"),
    (DropReason::BridgeRejected, "bridge_rejected"),
    (DropReason::BridgeLoop, "bridge_loop"),
];

impl DropReason {
    /// The step that the black box records for this reason.
    #[must_use]
    pub fn step(self) -> Step {
        let name = DROP_REASONS.iter().find(|(reason, _)| *reason == self).map(|(_, name)| *name);
        name.and_then(Step::named).unwrap_or(Step::SessionEnded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reason_is_a_step_of_the_same_name() {
        for (reason, name) in DROP_REASONS {
            assert_eq!((reason.step().name(), reason.step().is_drop()), (name, true));
        }
    }
}
