//! C16: a large crowd of clients connects, and reconnects after its node has died.

use super::facts::Facts;
use super::{Verdict, at};
use crate::history::{MS, Nanos, Severity, What};

/// C16: all clients connect within the time limit, both at the start and after a node dies.
pub(super) fn back(facts: &Facts<'_>) -> Verdict {
    let mut verdict = Verdict::new("C16");
    let crowd: Vec<(Nanos, u64, u64)> = facts
        .log
        .events
        .iter()
        .filter_map(|event| match event.what {
            What::Crowd { connected, wanted } => Some((event.at, connected, wanted)),
            _ => None,
        })
        .collect();
    let Some((first, _, wanted)) = crowd.first().copied() else { return verdict };
    let whole_from = |begin: Nanos| {
        // The count lags behind a node's death, so first find the sample in which it drops.
        let later = crowd.iter().filter(|(time, ..)| *time > begin);
        let missed = later.clone().find(|(_, connected, wanted)| connected < wanted)?.0;
        later
            .into_iter()
            .find(|(time, connected, wanted)| *time > missed && connected >= wanted)
            .map(|it| it.0)
    };
    let deaths = facts.outages.spans.iter().filter(|span| span.severity == Severity::Dead);
    let starts = [("crowd_s", first.saturating_sub(1), facts.terms.crowd_ms)].into_iter();
    let starts = starts.chain(deaths.map(|span| ("back_s", span.begin, facts.terms.back_ms)));
    for (name, begin, limit_ms) in starts {
        verdict.checked += 1;
        let time = whole_from(begin).map(|end| end - begin);
        if let Some(time) = time {
            verdict.figure(name, (time as f64 / 1e8).round() / 10.0);
        }
        if time.is_none_or(|time| time > limit_ms * MS) {
            let taken = time.map_or_else(|| "never".to_owned(), |time| format!("after {}", at(time)));
            verdict.violation(|| {
                format!(
                    "from {} on, all {wanted} were connected {taken}, not within {limit_ms} ms",
                    at(begin)
                )
            });
        }
    }
    verdict.figure("clients", wanted as f64);
    verdict
}
