//! Schedules password checks. Sans-io.
//!
//! A check occupies a thread for milliseconds, so a flood of wrong passwords could starve other clients.
//! Sources are served round-robin. Users that have logged in from the same source before go first. Those with
//! failed attempts go last, fewest failures first.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound::{Excluded, Unbounded};

use flockmq_runtime::net::places::Source;

/// Most presenters remembered, for successes and failures each.
const KNOWN_MAX: usize = 10_000;
/// Consecutive priority checks after which one ordinary check runs.
const FIRST_MAX: u32 = 4;

/// The origin of a login attempt: its source and the hash of its user name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Presenter {
    pub(super) source: Source,
    pub(super) user: u64,
}

/// The queue is full, and no other source holds more of it than this one would.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Full;

/// The queue of pending password checks.
#[derive(Debug)]
pub(super) struct Logins<T> {
    places: usize,
    /// Checks for presenters that have logged in before.
    first: Line<T>,
    others: Line<T>,
    /// Checks for presenters that have failed, ordered by failure count.
    last: BTreeMap<(u32, u64), (Presenter, T)>,
    next_number: u64,
    /// Number of consecutive priority checks.
    in_a_row: u32,
    proven: BTreeSet<Presenter>,
    /// Failures of each presenter since its last success.
    failures: BTreeMap<Presenter, u32>,
}

/// A queue that serves sources round-robin.
#[derive(Debug)]
struct Line<T> {
    by_source: BTreeMap<Source, VecDeque<(Presenter, T)>>,
    last: Option<Source>,
    len: usize,
}

impl<T> Line<T> {
    const fn new() -> Self {
        Self { by_source: BTreeMap::new(), last: None, len: 0 }
    }

    fn push(&mut self, presenter: Presenter, who: T) {
        self.by_source.entry(presenter.source).or_default().push_back((presenter, who));
        self.len += 1;
    }

    fn pop(&mut self) -> Option<(Presenter, T)> {
        let behind = self.last.map_or(Unbounded, Excluded);
        let next =
            self.by_source.range((behind, Unbounded)).next().or_else(|| self.by_source.first_key_value());
        let source = *next?.0;
        self.last = Some(source);
        self.take_from(source, VecDeque::pop_front)
    }

    /// Removes the newest entry of the source with the most entries, if it has more than `more_than`.
    fn pop_of_heaviest(&mut self, more_than: usize) -> Option<(Presenter, T)> {
        let heaviest = self.by_source.iter().max_by_key(|(_, waiting)| waiting.len());
        let source = *heaviest.filter(|(_, waiting)| more_than < waiting.len())?.0;
        self.take_from(source, VecDeque::pop_back)
    }

    fn take_from(
        &mut self,
        source: Source,
        take: impl FnOnce(&mut VecDeque<(Presenter, T)>) -> Option<(Presenter, T)>,
    ) -> Option<(Presenter, T)> {
        let waiting = self.by_source.get_mut(&source)?;
        let taken = take(waiting);
        if waiting.is_empty() {
            self.by_source.remove(&source);
        }
        self.len -= usize::from(taken.is_some());
        taken
    }

    fn of(&self, source: Source) -> usize {
        self.by_source.get(&source).map_or(0, VecDeque::len)
    }
}

impl<T> Logins<T> {
    /// Creates a queue for at most `places` checks.
    pub(super) fn new(places: usize) -> Self {
        Self {
            places,
            first: Line::new(),
            others: Line::new(),
            last: BTreeMap::new(),
            next_number: 0,
            in_a_row: 0,
            proven: BTreeSet::new(),
            failures: BTreeMap::new(),
        }
    }

    /// Enqueues a check. Returns the entry evicted to make room, if the queue was full.
    pub(super) fn join(&mut self, presenter: Presenter, who: T) -> Result<Option<T>, Full> {
        let waiting = self.first.len + self.others.len + self.last.len();
        let displaced = if self.places <= waiting {
            let is_first = self.proven.contains(&presenter);
            let own = if is_first { 0 } else { self.others.of(presenter.source) + 1 };
            let failed = self.last.pop_last().map(|(_, it)| it);
            let (_, who) = failed.or_else(|| self.others.pop_of_heaviest(own)).ok_or(Full)?;
            Some(who)
        } else {
            None
        };
        self.put(presenter, who);
        Ok(displaced)
    }

    fn put(&mut self, presenter: Presenter, who: T) {
        if let Some(failures) = self.failures.get(&presenter) {
            self.next_number += 1;
            self.last.insert((*failures, self.next_number), (presenter, who));
        } else if self.proven.contains(&presenter) {
            self.first.push(presenter, who);
        } else {
            self.others.push(presenter, who);
        }
    }

    /// Dequeues the next check to run.
    pub(super) fn next(&mut self) -> Option<(Presenter, T)> {
        loop {
            let is_turn_of_others = FIRST_MAX <= self.in_a_row;
            let other = if is_turn_of_others { self.others.pop() } else { None };
            self.in_a_row = if is_turn_of_others { 0 } else { self.in_a_row + 1 };
            let Some((presenter, who)) = other.or_else(|| self.first.pop()).or_else(|| self.others.pop())
            else {
                return self.last.pop_first().map(|(_, it)| it);
            };
            // The presenter may have failed a check since this one was enqueued.
            if !self.failures.contains_key(&presenter) {
                return Some((presenter, who));
            }
            self.put(presenter, who);
        }
    }

    /// Records the outcome of a check.
    pub(super) fn on_checked(&mut self, presenter: Presenter, is_proven: bool) {
        if is_proven {
            self.failures.remove(&presenter);
            if KNOWN_MAX <= self.proven.len() && !self.proven.contains(&presenter) {
                self.proven.pop_first();
            }
            self.proven.insert(presenter);
            return;
        }
        if KNOWN_MAX <= self.failures.len() && !self.failures.contains_key(&presenter) {
            self.failures.pop_first();
        }
        let failures = self.failures.entry(presenter).or_default();
        *failures = failures.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(host: u8, user: u64) -> Presenter {
        Presenter { source: Source::of([192, 0, 2, host].into()), user }
    }

    fn names(logins: &mut Logins<&'static str>) -> Vec<&'static str> {
        std::iter::from_fn(|| logins.next()).map(|(_, who)| who).collect()
    }

    #[test]
    fn password_checks_serve_sources_round_robin() {
        let mut logins = Logins::new(10);
        for (host, who) in [(1, "a"), (1, "b"), (1, "c"), (2, "x"), (3, "y")] {
            assert_eq!(logins.join(at(host, 1), who), Ok(None));
        }
        assert_eq!(names(&mut logins), ["a", "x", "y", "b", "c"]);
    }

    #[test]
    fn failed_logins_are_ordered_by_failure_count() {
        let mut logins = Logins::new(10);
        for who in ["first", "second"] {
            logins.join(at(1, 1), who).unwrap();
        }
        logins.join(at(1, 2), "honest").unwrap();
        assert_eq!(logins.next(), Some((at(1, 1), "first")));
        logins.on_checked(at(1, 1), false);
        assert_eq!(names(&mut logins), ["honest", "second"]);
        logins.on_checked(at(1, 1), false);
        logins.on_checked(at(1, 3), false);
        for (user, who) in [(1, "twice"), (3, "once"), (4, "never")] {
            logins.join(at(1, user), who).unwrap();
        }
        assert_eq!(names(&mut logins), ["never", "once", "twice"]);
        // A success clears the failure count.
        logins.on_checked(at(1, 1), true);
        logins.join(at(1, 3), "once").unwrap();
        logins.join(at(1, 1), "known").unwrap();
        assert_eq!(names(&mut logins), ["known", "once"]);
    }

    #[test]
    fn known_users_have_priority_without_starving_others() {
        let mut logins = Logins::new(100);
        logins.on_checked(at(1, 1), true);
        logins.join(at(1, 2), "new").unwrap();
        for _ in 0..FIRST_MAX + 2 {
            logins.join(at(1, 1), "known").unwrap();
        }
        let order = names(&mut logins);
        assert_eq!(order.iter().position(|who| *who == "new"), Some(FIRST_MAX as usize), "{order:?}");
    }

    #[test]
    fn full_queue_evicts_from_the_heaviest_source() {
        let mut logins = Logins::new(3);
        for who in ["a", "b", "c"] {
            logins.join(at(1, 1), who).unwrap();
        }
        assert_eq!(logins.join(at(1, 2), "d"), Err(Full), "of the same source");
        assert_eq!(logins.join(at(2, 1), "x"), Ok(Some("c")));
        assert_eq!(logins.join(at(2, 1), "y"), Err(Full), "it would have as many");
        logins.on_checked(at(1, 9), true);
        assert_eq!(logins.join(at(1, 9), "known"), Ok(Some("b")));
        assert_eq!(names(&mut logins), ["known", "a", "x"]);
    }

    #[test]
    fn login_history_is_bounded() {
        let mut logins = Logins::<()>::new(1);
        for user in 0..2 * KNOWN_MAX as u64 + 2 {
            logins.on_checked(at(1, user), user % 2 == 0);
        }
        assert_eq!((logins.proven.len(), logins.failures.len()), (KNOWN_MAX, KNOWN_MAX));
    }
}
