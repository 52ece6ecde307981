//! Decides where a connecting client's session is. Sans-io: the outcome of one step in, the next step out.
//!
//! A *claim* asks the running nodes, and follows a session that is moving. An *inquiry* asks the standbys about the
//! nodes that may have missed the claim. docs/internals/connect.md walks through a CONNECT.

pub(crate) mod driver;
#[cfg(test)]
mod tests;

use crate::standby::Finding;
use crate::takeover::Claimed;
use crate::takeover::sessions::LocalSession;

/// Most times that a claim is repeated because a node knows of its session. The client is refused after that.
const REPETITIONS_MAX: u8 = 2;

/// The result of the search for a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Located {
    /// The session is on this node now.
    Here,
    /// The client may start a new session.
    Absent(Evidence),
    /// The client must not connect now.
    Refused(Refusal),
}

/// The grounds on which a session counts as absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// Every node that was asked has denied having the session, or its standbys have.
    Denied,
    /// A node has not answered in time. A session that it has is merged when it returns.
    TimedOut,
}

/// The reason why a client does not get its session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The session belongs to another user or tenant.
    OtherUser,
    /// A later connection of the client has won the session.
    Superseded,
    /// A fault keeps the session out of reach, so a later attempt may succeed. Has the reason for the log.
    Unavailable(&'static str),
}

impl Refusal {
    const SESSION_AWAY: Self = Self::Unavailable("session_away");
}

/// This node's knowledge about one client, read when a decision needs it.
trait Facts {
    fn local(&self) -> LocalSession;

    /// Whether a claim may miss a node: one is or was silent, or has just failed over.
    fn is_in_doubt(&self) -> bool;

    /// Whether the session may have a duplicate that has yet to be merged.
    fn may_have_duplicate(&self) -> bool;

    /// Whether the session has failed over to this node, and an overlapping failover may bring a duplicate.
    fn awaits_other_failover(&self) -> bool;

    /// Whether nodes that wait for a majority may have the session and all its replicas.
    fn may_be_with_a_minority(&self) -> bool;
}

/// The next thing for the driver to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// Start a new claim, and report to [`Search::on_claimed`].
    Claim,
    /// Keep the claim, ask the standbys, and report to [`Search::on_inquired`].
    Inquire,
    /// End the claim, which would defer the merge of the duplicates. Wait for that merge, and then claim.
    AwaitMerge,
    Done(Located),
}

/// The search for one session.
#[derive(Clone, Debug)]
struct Search {
    /// The client has not asked for a Clean Start.
    resumes: bool,
    repetitions_left: u8,
    /// A slow claim can outlast the doubt, and then ends with answers from before a failover.
    began_in_doubt: bool,
}

impl Search {
    fn start(resumes: bool, facts: &impl Facts) -> (Self, Step) {
        let search = Self { resumes, repetitions_left: REPETITIONS_MAX, began_in_doubt: facts.is_in_doubt() };
        (search, Self::fetch(facts))
    }

    /// `evidence` is `None` if no peer was asked.
    fn on_claimed(&mut self, claimed: Claimed, evidence: Option<Evidence>, facts: &impl Facts) -> Step {
        let refusal = match claimed {
            Claimed::Settled => return self.on_settled(evidence, facts),
            Claimed::Lost => Refusal::Superseded,
            Claimed::NotTheirs => Refusal::OtherUser,
            Claimed::Unavailable(reason) => Refusal::Unavailable(reason),
        };
        Step::Done(Located::Refused(refusal))
    }

    fn on_settled(&mut self, evidence: Option<Evidence>, facts: &impl Facts) -> Step {
        if facts.local() != LocalSession::None {
            // The session may have failed over to this node while the claim waited for a second dead node.
            let lacks_duplicate = evidence.is_some() && facts.awaits_other_failover();
            return if lacks_duplicate && self.may_repeat() {
                Step::AwaitMerge
            } else {
                Step::Done(Located::Here)
            };
        }
        if !self.began_in_doubt && !facts.is_in_doubt() {
            self.conclude(evidence.unwrap_or(Evidence::Denied), facts)
        } else if self.may_repeat() {
            Step::Inquire
        } else if self.resumes {
            Step::Done(Located::Refused(Refusal::SESSION_AWAY))
        } else {
            self.conclude(Evidence::TimedOut, facts)
        }
    }

    fn on_inquired(&self, finding: Finding, facts: &impl Facts) -> Step {
        match finding {
            Finding::Running => Self::fetch(facts),
            Finding::Nowhere => self.conclude(Evidence::Denied, facts),
            Finding::Unanswered => self.conclude(Evidence::TimedOut, facts),
        }
    }

    fn fetch(facts: &impl Facts) -> Step {
        if facts.may_have_duplicate() { Step::AwaitMerge } else { Step::Claim }
    }

    /// Ends a search that has found the session on no other node.
    fn conclude(&self, evidence: Evidence, facts: &impl Facts) -> Step {
        Step::Done(match facts.local() {
            LocalSession::None if self.resumes && facts.may_be_with_a_minority() => {
                Located::Refused(Refusal::SESSION_AWAY)
            }
            LocalSession::None => Located::Absent(evidence),
            LocalSession::Moving | LocalSession::Unused | LocalSession::Used => Located::Here,
        })
    }

    /// Uses up a repetition, if one is left.
    fn may_repeat(&mut self) -> bool {
        self.repetitions_left.checked_sub(1).inspect(|left| self.repetitions_left = *left).is_some()
    }
}
