//! Exceptions to the guarantees for takeovers during a partition (docs/exceptions.md).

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
    let was_under_way = published.invoked.saturating_sub(UNDER_WAY)..=acked + UNDER_WAY;
    is_exact(published, subscription)
        && second_sessions(facts, subscription).any(|met| was_under_way.contains(&met.asked))
}

/// The CONNECT time of the first second session at which a QoS 2 message may still have been in flight. A message can
/// wait in a queue for seconds before it is written, and the client can need seconds to connect again.
pub(super) fn left_out_at(
    facts: &Facts<'_>,
    published: &Published,
    subscription: &Subscription,
) -> Option<Nanos> {
    let may_be_written = |second: &&Met| {
        let accepted = with_session(facts, second.client).filter(|met| met.connected.is_some());
        let last = accepted.filter(|met| met.asked < second.asked).max_by_key(|met| met.asked);
        last.is_some_and(|last| published.invoked <= last.closed.min(second.asked) + UNDER_WAY)
    };
    let times = second_sessions(facts, subscription).filter(may_be_written).map(|met| met.asked);
    times.min().filter(|_| is_exact(published, subscription))
}

/// Whether the message goes to a persistent session at QoS 2.
fn is_exact(published: &Published, subscription: &Subscription) -> bool {
    published.qos.min(subscription.qos) == 2 && subscription.holder.connection.is_none()
}

/// The connections at which the subscriber got a new session although it had one. Only a fault excuses that.
fn second_sessions<'a>(
    facts: &'a Facts<'_>,
    subscription: &'a Subscription,
) -> impl Iterator<Item = &'a Met> {
    with_session(facts, subscription.holder.client)
        .filter(|met| met.connected.is_some() && !met.present && subscription.since < met.asked)
        .filter(|met| follows_fault(facts, met))
}

/// Whether a fault was active, or had just ended, between the client's previous connection and this one.
fn follows_fault(facts: &Facts<'_>, met: &Met) -> bool {
    let accepted = with_session(facts, met.client).filter(|it| it.connected.is_some());
    let previous = accepted.map(|it| it.asked).filter(|asked| *asked < met.asked).max().unwrap_or_default();
    let mut faults = facts.outages.spans.iter();
    faults.any(|it| Some(it.begin) <= met.connected && previous <= it.end.saturating_add(facts.terms.agree()))
}
