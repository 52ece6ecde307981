//! Finds the messages of other lanes behind a worker's window, so that one client that is busy or blocked holds up no
//! other. Sans-io.
//!
//! The queue is read once up to the `frontier`. A lane that is given only some of its messages is `behind`, and the queue
//! is read again from there when it has an appetite. No message is chosen while an older one of its lane is queued.

use std::collections::BTreeMap;

use crate::policy::Route;

/// Most lanes that are behind. The frontier waits while there are so many.
const BEHIND_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct LookAhead {
    /// Each message up to this position has left the queue, or belongs to a lane that is behind.
    frontier: u64,
    /// The position up to which all messages of a lane have left the queue, and the destination of the next.
    behind: BTreeMap<u64, (u64, u64)>,
    /// Whether the last read was for a lane that is behind.
    was_catching_up: bool,
}

/// A run of the queue.
pub(super) struct Run<'a> {
    /// The position behind which it begins.
    pub(super) after: u64,
    pub(super) entries: &'a [(u64, Route)],
    pub(super) through: u64,
    pub(super) is_last: bool,
}

/// The result of looking at a run.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Choice {
    pub(super) positions: Vec<u64>,
    /// Whether the run has shown the end of the queue.
    pub(super) is_complete: bool,
    /// Whether a limit has cut the run short.
    pub(super) is_cut: bool,
}

impl LookAhead {
    /// The position behind which to read next. The frontier and the lanes that are behind take turns.
    pub(super) fn start(&mut self, is_frontier_due: bool, appetite: impl Fn(Route) -> usize) -> Option<u64> {
        let is_hungry = |(lane, (_, destination)): &(&u64, &(u64, u64))| {
            0 < appetite(Route { lane: **lane, destination: *destination })
        };
        let hungry = || self.behind.iter().filter(is_hungry).map(|(_, (after, _))| *after).min();
        let behind = (!is_frontier_due || !self.was_catching_up).then(hungry).flatten();
        self.was_catching_up = behind.is_some();
        behind.or(is_frontier_due.then_some(self.frontier))
    }

    /// Chooses at most `count_max` messages, which the caller must take out of the queue or else begin anew.
    pub(super) fn choose(
        &mut self,
        run: &Run<'_>,
        count_max: usize,
        appetite: impl Fn(Route) -> usize,
    ) -> Choice {
        // The appetite that each lane has left; `None` once one of its messages has stayed.
        let (mut left, mut choice) = (BTreeMap::<u64, Option<usize>>::new(), Choice::default());
        let mut through = if run.is_last { run.through.max(self.frontier) } else { run.through };
        for &(position, route) in run.entries {
            let behind = self.behind.get(&route.lane);
            if behind.is_some_and(|(after, _)| *after < run.after) {
                continue;
            }
            let wanted = left.entry(route.lane).or_insert_with(|| Some(appetite(route)));
            match wanted {
                None => {}
                Some(0) if behind.is_some() || self.behind.len() < BEHIND_MAX => {
                    *wanted = None;
                    self.behind.insert(route.lane, (position - 1, route.destination));
                }
                Some(count @ 1..) if choice.positions.len() < count_max => {
                    *count -= 1;
                    choice.positions.push(position);
                }
                Some(_) => {
                    (through, choice.is_cut) = (position - 1, true);
                    break;
                }
            }
        }
        self.frontier = self.frontier.max(through);
        self.behind.retain(|lane, (after, _)| {
            let has_followed = (run.after..=through).contains(after) && left.get(lane) != Some(&None);
            *after = if has_followed { through } else { *after };
            !has_followed || through < self.frontier
        });
        choice.is_complete = run.is_last && !choice.is_cut;
        choice
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;

    use super::*;

    proptest::proptest! {
        /// Each step appends messages, lets the window take the oldest ones, and reads one run with random appetites.
        #[test]
        fn no_message_overtakes_its_lane_and_none_is_overlooked(
            steps in vec((vec(0..5_u64, 0..12), 0..3_usize, vec(0..3_usize, 5), 1..9_usize, 0..6_usize), 1..60),
        ) {
            let (mut ahead, mut queue, mut last) = (LookAhead::default(), Vec::<(u64, Route)>::new(), 0);
            let drain = std::iter::repeat_n((Vec::new(), 0, vec![2; 5], 8, 8), 2_000);
            for (lanes, sent, appetites, len, count_max) in steps.into_iter().chain(drain) {
                for lane in lanes {
                    last += 1;
                    queue.push((last, Route { lane, destination: 0 }));
                }
                queue.drain(..sent.min(queue.len()));
                let appetite = |route: Route| appetites[route.lane as usize];
                let after = ahead.start(true, appetite).unwrap();
                let rest = &queue[queue.partition_point(|it| it.0 <= after)..];
                let entries = &rest[..len.min(rest.len())];
                let run = Run { after, entries, through: entries.last().map_or(after, |it| it.0), is_last: rest.len() < len };
                for position in ahead.choose(&run, count_max, appetite).positions {
                    let at = queue.iter().position(|it| it.0 == position).unwrap();
                    let (_, route) = queue.remove(at);
                    proptest::prop_assert!(queue[..at].iter().all(|it| it.1 != route), "{position} in {queue:?}");
                }
            }
            proptest::prop_assert_eq!(queue, []);
        }
    }
}
