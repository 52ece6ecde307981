//! What the promises leave open where a session moves while something keeps nodes apart (docs/guarantees.md).

use super::facts::{Facts, Met, Published, Subscription};
use crate::history::{Client, Nanos, SECOND};

/// When it takes longer until a client is let in, its session may go on without what another node has yet to send.
const COMPLETE_WITHIN: Nanos = SECOND;

/// What a node has sent so shortly before it sees the end of a connection may not be acknowledged.
const UNDER_WAY: Nanos = SECOND;

/// All connections of a client with its session.
fn with_session<'a>(facts: &'a Facts<'_>, client: Client) -> impl Iterator<Item = &'a Met> {
    facts.connections.values().filter(move |met| met.client == client && !met.clean)
}

/// Whether a message that came then may have come behind newer ones, because it was too late for a move of the session.
pub(super) fn comes_behind(facts: &Facts<'_>, client: Client, published: &Published, at: Nanos) -> bool {
    with_session(facts, client).any(|met| {
        let connected = met.connected.filter(|connected| connected - met.asked >= COMPLETE_WITHIN);
        let sent_by = connected.map(|connected| connected + facts.terms.agree());
        met.asked <= at && sent_by.is_some_and(|sent_by| published.invoked <= sent_by)
    })
}

/// Whether a message may be missing because a client began a second session, and it was on its way in the first one: the
/// client may have it, and of QoS 2 it gets nothing twice.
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
