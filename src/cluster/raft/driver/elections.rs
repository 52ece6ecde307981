//! Decides when this member begins an election.

use std::time::Instant;

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_runtime::net::clock::now;

use super::member::Member;
use crate::raft::frame::Answer;
use crate::raft::log::{Position, Vote};

/// The longest pause between two elections, in shortest election timeouts.
const BACKOFF_MAX: u32 = 8;
/// The most terms that a member skips to get ahead of a candidate. Each one costs a synced write.
const SKIPPED_TERMS_MAX: u64 = 3;

/// Gives each further election more time, so that one succeeds even if votes take longer than the election timeout.
pub(super) struct ElectionBackoff {
    term: u64,
    /// The number of terms since a leader was last heard.
    elections: u32,
    until: Instant,
}

impl ElectionBackoff {
    pub(super) fn new() -> Self {
        Self { term: 0, elections: 0, until: now() }
    }

    /// Follows the term, and returns whether the pause after the last election is over.
    pub(super) fn on_tick(&mut self, member: &Member) -> bool {
        let (now, term) = (now(), member.engine.progress().term);
        let is_new = std::mem::replace(&mut self.term, term) != term;
        if member.hears_leader() {
            // A leader that is heard and already deposed is transferring leadership. Its successor gets a head start.
            let is_transfer = member.engine.leader().is_none();
            self.until = if is_transfer { now + member.parts.settings().election_min } else { now };
            self.elections = 0;
        } else if is_new {
            self.until = now + self.elections * member.parts.settings().election_min;
            self.elections = BACKOFF_MAX.min(self.elections + 1);
        }
        self.until <= now
    }
}

/// Stands in for a pre-vote: an election begins only if a quorum has recently said that it hears no leader.
pub(super) fn is_election_due(member: &Member) -> bool {
    !member.hears_leader() && {
        let standings = member.parts.peers.standings(member.parts.settings().election_max);
        let has_no_leader = |id| standings.values().any(|it| it.raft_id == id && !it.hears_leader);
        member.engine.progress().roster.has_quorum(|id| id == member.identity.raft_id || has_no_leader(id))
    }
}

/// Begins an election in a later term if this member has just refused a candidate whose log is shorter than its own.
///
/// Such a candidate cannot win, but it has voted for itself, and so refuses this member in the same term. Left to their timers,
/// the two can block each other for several terms, while all leases run out.
pub(super) async fn outbid(member: &Member, wanted: Vote, candidate_last: Option<Position>, answer: &Answer) {
    let Answer::Ballot { vote, is_granted: false, last } = *answer else { return };
    let order = |at: Option<Position>| at.map(|at| (at.term, at.leader, at.index));
    let is_blocked = (vote.term, vote.candidate) < (wanted.term, wanted.candidate);
    // A node that was paused is reading old requests, and would make a poor leader.
    let was_paused = || member.parts.context.was_paused();
    if order(last) <= order(candidate_last) || !is_blocked || was_paused() || !is_election_due(member) {
        return;
    }
    if seeded_bugs::has(Bug::ShorterLogBlocks) {
        return;
    }
    for _ in 0..SKIPPED_TERMS_MAX.min(wanted.term - vote.term + 1) {
        member.engine.elect().await;
    }
}
