//! The election timer, and the time for which a voter stays loyal to a leader.
//!
//! The library has both, but derives a third thing from the same setting: a leader refuses writes unless a quorum has
//! answered a request that was sent within one election timeout. A group with a round trip of 300 ms could then write
//! nothing. So the library gets a long timeout and never begins an election on its own, and this timer decides.

use std::time::{Duration, Instant};

use crate::raft::command::RaftId;
use crate::raft::log::Vote;

pub(super) struct ElectionTimer {
    /// Drawn once for each member, so that members rarely begin an election at the same time.
    timeout: Duration,
    /// The highest vote that this member has accepted.
    vote: Option<Vote>,
    /// When the vote has changed, or when its leader was last heard.
    since: Instant,
    has_seen_longer_log: bool,
}

fn order(vote: Vote) -> (u64, RaftId, bool) {
    (vote.term, vote.candidate, vote.is_won)
}

impl ElectionTimer {
    pub(super) fn new(now: Instant, timeout: Duration, vote: Option<Vote>) -> Self {
        Self { timeout, vote, since: now, has_seen_longer_log: false }
    }

    /// Restarts the timer if the vote is higher than the known one. The library may report a vote late.
    pub(super) fn on_vote(&mut self, now: Instant, vote: Vote) {
        if self.vote.map(order) < Some(order(vote)) {
            self.vote = Some(vote);
            self.since = now;
            // A leader brings this member's log up to date.
            self.has_seen_longer_log &= !vote.is_won;
        }
    }

    /// This member has accepted a request of the leader or candidate with this vote.
    pub(super) fn on_accepted(&mut self, now: Instant, vote: Vote) {
        self.on_vote(now, vote);
        if self.vote == Some(vote) {
            self.since = now;
        }
    }

    /// A voter has a longer log than this member, and should get the next election. Ballots can arrive after the
    /// election for `wanted` is over, and those say nothing about the present log.
    pub(super) fn on_longer_log(&mut self, wanted: Vote) {
        self.has_seen_longer_log |= self.vote.map(order) <= Some(order(wanted));
    }

    /// The vote of a leader that has not been heard for one timeout. This member may then vote for another one.
    pub(super) fn silent_leader(&self, now: Instant) -> Option<Vote> {
        self.vote.filter(|vote| vote.is_won && self.since + self.timeout < now)
    }

    /// Returns whether an election is due, and restarts the timer if so.
    pub(super) fn take_due(&mut self, now: Instant) -> bool {
        // The other voters stay loyal to a leader for one timeout, so an earlier election would fail.
        let for_leader = u32::from(self.vote.is_some_and(|vote| vote.is_won));
        let for_longer_log = 2 * u32::from(self.has_seen_longer_log);
        let is_due = self.since + self.timeout * (1 + for_leader + for_longer_log) <= now;
        if is_due {
            self.since = now;
            self.has_seen_longer_log = false;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock::now;

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(400);
    const MOMENT: Duration = Duration::from_millis(1);

    fn vote(term: u64, is_won: bool) -> Vote {
        Vote { term, candidate: RaftId::default(), is_won }
    }

    #[test]
    fn follower_is_loyal_for_one_timeout_and_begins_an_election_after_two() {
        let start = now();
        let mut timer = ElectionTimer::new(start, TIMEOUT, Some(vote(3, true)));
        let heard = start + TIMEOUT;
        timer.on_accepted(heard, vote(3, true));

        assert_eq!(timer.silent_leader(heard + TIMEOUT), None);
        assert_eq!(timer.silent_leader(heard + TIMEOUT + MOMENT), Some(vote(3, true)));
        assert!(!timer.take_due(heard + 2 * TIMEOUT - MOMENT));
        assert!(timer.take_due(heard + 2 * TIMEOUT));
        assert!(!timer.take_due(heard + 2 * TIMEOUT + MOMENT));
    }

    #[test]
    fn only_a_higher_vote_restarts_the_timer() {
        let start = now();
        let mut timer = ElectionTimer::new(start, TIMEOUT, Some(vote(3, true)));
        let changed = start + TIMEOUT;
        timer.on_vote(changed, vote(4, false));
        timer.on_vote(changed + MOMENT, vote(4, false));
        timer.on_accepted(changed + MOMENT, vote(3, true));

        assert!(!timer.take_due(changed + TIMEOUT - MOMENT));
        assert!(timer.take_due(changed + TIMEOUT));
    }

    #[test]
    fn candidate_that_has_seen_a_longer_log_waits_longer_once() {
        let start = now();
        let mut timer = ElectionTimer::new(start, TIMEOUT, Some(vote(4, false)));
        timer.on_longer_log(vote(4, false));

        assert!(!timer.take_due(start + 3 * TIMEOUT - MOMENT));
        assert!(timer.take_due(start + 3 * TIMEOUT));
        assert!(timer.take_due(start + 4 * TIMEOUT));
    }

    #[test]
    fn ballots_of_an_election_that_is_over_delay_no_failover() {
        let start = now();
        let mut timer = ElectionTimer::new(start, TIMEOUT, Some(vote(4, false)));
        timer.on_longer_log(vote(4, false));
        timer.on_accepted(start, vote(5, true));
        timer.on_longer_log(vote(4, false));

        assert!(timer.take_due(start + 2 * TIMEOUT));
    }
}
