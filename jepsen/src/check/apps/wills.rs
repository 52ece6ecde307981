//! C28: the Will of each connection that has ended reaches each dashboard once. That of an open one does not.

use super::faults::Fault;
use super::record::{Line, Sent};
use super::{Apps, name};
use crate::check::facts::NEVER;
use crate::check::{Verdict, at};
use crate::history::{Nanos, SECOND};
use crate::workload::apps::FLOW;

/// The default of `sessions.will_after_restart`.
const WILL_AFTER_RESTART: Nanos = 10 * SECOND;

pub(super) fn once(apps: &Apps<'_>) -> Verdict {
    let mut verdict = Verdict::new("C28");
    let mut owed = 0;
    for source in apps.record.lines.values() {
        let Some(will) = source.will else { continue };
        let is_due = source.closed != NEVER
            && !may_be_lost(apps, source)
            && !lives_while_cut_off(apps, source)
            && !is_cancelled(apps, source);
        for (view, subscribed) in apps.record.views() {
            verdict.checked += 1;
            let times = view.arrivals.iter().filter(|arrival| arrival.message == will).count();
            let is_owed = is_due && is_watching(apps, view, subscribed, source);
            owed += u32::from(is_owed);
            let problem = match times {
                0 if is_owed => format!("which ended at {}, not at all", at(source.closed)),
                1 if source.closed == NEVER && source.accepted.is_some() => {
                    "which stays connected".to_owned()
                }
                2.. => format!("{times} times"),
                _ => continue,
            };
            verdict.violation(|| format!("{view} gets the Will {} of {source}, {problem}", name(will)));
        }
    }
    verdict.figure("owed", f64::from(owed));
    verdict
}

/// Whether the connection began and ended while its node was cut off, so that the peers have never known of it.
fn lives_while_cut_off(apps: &Apps<'_>, source: &Line) -> bool {
    // In Raft mode, a stalled link to the leader costs a node its lease.
    let isolates = |fault: &Fault| fault.is_cut_off() || fault.is_stall() && apps.terms.closes_without_lease;
    let is_around =
        |time: Nanos| apps.faults.around(time).any(|fault| isolates(fault) && fault.touches(source.node));
    source.accepted.is_some_and(is_around) && is_around(source.closed)
}

/// Whether the node crashed before it could replicate the Will, or before it could forward the published Will.
fn may_be_lost(apps: &Apps<'_>, source: &Line) -> bool {
    let Some(accepted) = source.accepted else { return true };
    apps.faults.all.iter().filter(|fault| fault.victim == Some(source.node)).any(|fault| {
        let Some(crashed) = fault.crashed() else { return false };
        let transit = apps.faults.transit();
        let last_moments = fault.begin.saturating_sub(transit)..=crashed + transit;
        let has_ended_by_itself = source.is_closed_by_client || source.closed < fault.begin;
        last_moments.contains(&accepted) && source.asked < crashed
            || has_ended_by_itself && last_moments.contains(&source.closed)
    })
}

/// Whether the client returned to its restarted node before that had to publish the stored Will.
fn is_cancelled(apps: &Apps<'_>, source: &Line) -> bool {
    let mut later = apps.record.lines_of(source.client).filter(|line| source.connection < line.connection);
    let Some(next) = later.find(|line| line.accepted.is_some()).filter(|next| next.node == source.node)
    else {
        return false;
    };
    apps.faults.all.iter().any(|fault| {
        let has_ended_it =
            fault.victim == Some(source.node) && (fault.begin..fault.end).contains(&source.closed);
        has_ended_it && fault.is_kill() && next.asked <= fault.end.saturating_add(WILL_AFTER_RESTART)
    })
}

/// Whether a dashboard was subscribed from the start of a connection until well after its end.
fn is_watching(apps: &Apps<'_>, view: &Line, subscribed: Nanos, source: &Line) -> bool {
    if source.asked < subscribed || apps.faults.excuses_subscriber(view, source.closed) {
        return false;
    }
    let has_arrived = |sent: &Sent| view.arrivals.iter().any(|arrival| arrival.message == sent.message);
    !apps.faults.may_lack_route(subscribed, source.closed) || apps.sent_to(source, FLOW).any(has_arrived)
}
