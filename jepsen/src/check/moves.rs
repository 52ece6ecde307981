//! Exceptions to the guarantees for takeovers during a partition (docs/guarantees.md).

use super::facts::{Facts, Met, Published, Subscription};
use crate::history::{Client, Nanos, SECOND};

/// If a CONNECT takes longer than this, the session may have resumed without the late messages from another
/// node.
const COMPLETE_WITHIN: Nanos = SECOND;

/// Messages sent within this time of the end of a connection may be unacknowledged.
const UNDER_WAY: Nanos = SECOND;

/// All connections of the client that use its persistent session.
fn with_session<'a>(facts: &'a Facts<'_>, client: Client) -> impl Iterator<Item = &'a Met> {
    facts.connections.values().filter(move |met| met.client == client && !met.clean)
}

/// Whether a message that arrived at `at` may follow newer ones, because it was late for a takeover.
pub(super) fn comes_behind(facts: &Facts<'_>, client: Client, published: &Published, at: Nanos) -> bool {
    with_session(facts, client).any(|met| {
        let connected = met.connected.filter(|connected| connected - met.asked >= COMPLETE_WITHIN);
        let sent_by = connected.map(|connected| connected + facts.terms.agree());
        met.asked <= at && sent_by.is_some_and(|sent_by| published.invoked <= sent_by)
    })
}

/// Whether a QoS 2 message may be missing because it was in flight when the client started a second session.
/// The client might already have the message, so the merge does not resend it.
pub(super) fn is_left_out(
    facts: &Facts<'_>,
    published: &Published,
    acked: Nanos,
    subscription: &Subscription,
) -> bool {
    let is_exact = published.qos.min(subscription.qos) == 2 && subscription.holder.connection.is_none();
    let was_under_way = published.invoked.saturating_sub(UNDER_WAY)..=acked + UNDER_WAY;
    is_exact
        && with_session(facts, subscription.holder.client)
            .filter(|met| met.connected.is_some() && !met.present && subscription.since < met.asked)
            .any(|met| was_under_way.contains(&met.asked))
}
