//! The outbound state of a session, which takes no memory before there is a message for the client.

use std::sync::LazyLock;

use super::Outbound;
use crate::session::lazy::Lazy;

/// An [`Outbound`] that is made when it is first changed. Most clients of a node only publish, or are idle.
pub(in crate::session) type LazyOutbound = Lazy<Outbound>;

/// State of a session to which nothing was ever sent.
pub(super) static UNUSED: LazyLock<Outbound> = LazyLock::new(Outbound::default);

/// Frees an empty window and queue, and the whole state if only QoS 0 messages have passed through it.
pub(in crate::session) fn shrink(lazy: &mut LazyOutbound) {
    let Some(outbound) = lazy.if_used().filter(|outbound| outbound.load() == 0) else { return };
    outbound.inflight.shrink_to_fit();
    outbound.queue.shrink_to_fit();
    // The pattern names every field, so that a new one cannot be lost unnoticed.
    lazy.free_if(|outbound| match outbound {
        Outbound {
            last_id: 0,
            lapped: false,
            inflight: _,
            weight: 0,
            sent: 0,
            released: 0,
            queue: _,
            queue_bytes: 0,
            extras,
            spilled: _,
            collects: false,
            is_held: false,
            awaits_replay: false,
            has_offline_backlog: false,
            enqueued: 0,
            aliases,
            keeps_names: false,
            history,
            journal,
            steps,
        } => {
            extras.is_unused()
                && aliases.is_unused()
                && history.is_unused()
                && !journal.is_on()
                && steps.is_empty()
        }
        _ => false,
    });
}
