//! The repeated questions of a client that waits for an adopted session.
//!
//! All clients of a dead node wait together. In a large flock, most rounds therefore go only to the nodes that have told
//! the client, or an earlier one, to wait. That a session is nowhere is concluded only from a round to all nodes.

use std::time::{Duration, Instant};

use flockmq_mqtt::session::ClientId;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::warn;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::StandbyDriver;
use super::questions::Questions;
use crate::node_id::NodeId;
use crate::standby::Finding;
use crate::standby::frame::{Answer, Question};

/// The first pause between two questions. Each further one is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(25);
/// The longest pause between two questions.
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// The size of a flock from which rounds go to few nodes, and the number of such rounds in a row.
const NARROW_NODES_MIN: usize = 8;
const NARROW_ROUNDS_MAX: u32 = 20;

impl StandbyDriver {
    /// Waits, without a limit, while a standby has the client's session and its owner is silent. Returns true if the
    /// session is on a running node.
    pub async fn await_session(&self, client: &ClientId) -> bool {
        self.inquire(client).await == Finding::Running
    }

    /// Like [`Self::await_session`], and tells a denial from a missing answer.
    pub(crate) async fn inquire(&self, client: &ClientId) -> Finding {
        let (mut inquiry, began, mut waited_ms) = (self.inquiry().with_last_holders(), now(), 0);
        let mut reported_after = Duration::ZERO;
        loop {
            let question = Question::Session { client: client.as_str().to_owned(), waited_ms };
            let was_hidden = self.absences.may_hide_a_session(&self.questions.audience());
            let (answers, adopted) = inquiry.ask(&question).await;
            // A holder may have fallen silent between its own question and that to all nodes.
            let may_be_hidden =
                was_hidden || inquiry.audience().is_none_or(|it| self.absences.may_hide_a_session(it));
            let is_failing_over = !self.relay.fresh_adoptions().is_empty();
            let mut verdict = Verdict::of(&answers, may_be_hidden, is_failing_over);
            if verdict == Verdict::Done(Finding::Nowhere)
                && let Some(audience) = inquiry.audience()
                && !self.absences.rule_out_session(client, audience).await
            {
                verdict = Verdict::Unknown;
            }
            match verdict {
                Verdict::Done(finding) => return finding,
                Verdict::Wait => reported_after = inquiry.waited(),
                Verdict::Unknown => {
                    let is_overdue = reported_after + self.context.wait_max() <= inquiry.waited();
                    if is_overdue && inquiry.audience().is_some() {
                        warn!(%client, "a node has not reported whether it has a client's session: abandoning the \
                             search");
                        return Finding::Unanswered;
                    }
                }
            }
            inquiry.pause(adopted).await;
            waited_ms = u64::try_from(now().saturating_duration_since(began).as_millis()).unwrap_or(u64::MAX);
        }
    }

    pub(super) fn inquiry(&self) -> Inquiry<'_> {
        Inquiry::new(&self.questions, &self.inquiries, self.context.settings.forward_timeout)
    }
}

/// The meaning of one round's answers.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Done(Finding),
    /// A failover may bring the session. This wait has no limit.
    Wait,
    /// An answer is missing, and nothing shows that it will come.
    Unknown,
}

impl Verdict {
    fn of(answers: &[Option<Answer>], may_be_hidden: bool, is_failing_over: bool) -> Self {
        let has = |wanted| answers.contains(&Some(wanted));
        if has(Answer::Done) {
            Self::Done(Finding::Running)
        } else if answers.iter().copied().any(means_wait) {
            Self::Wait
        } else if has(Answer::OwnerAlive) {
            Self::Done(Finding::Running)
        } else if !may_be_hidden && !answers.contains(&None) {
            Self::Done(Finding::Nowhere)
        } else if is_failing_over {
            // The node that is too busy to answer may be the adopter.
            Self::Wait
        } else {
            Self::Unknown
        }
    }
}

/// The state that the inquiries of one node share.
#[derive(Default)]
pub(super) struct Inquiries {
    /// Wakes the waiting clients when an adoption is complete.
    pub(super) adopted: Notify,
    /// The nodes that have last told a client of a large flock to wait.
    last_holders: Mutex<Vec<NodeId>>,
}

/// One client's rounds of questions to all nodes.
pub(super) struct Inquiry<'a> {
    questions: &'a Questions,
    shared: &'a Inquiries,
    /// The time for which a round waits for its answers.
    patience: Duration,
    pause: Duration,
    round_began_at: Instant,
    waited: Duration,
    /// The nodes that have told the client to wait, and the rounds left for them alone.
    holders: Vec<NodeId>,
    narrow_rounds: u32,
    audience: Option<Vec<NodeId>>,
}

impl<'a> Inquiry<'a> {
    pub(super) fn new(questions: &'a Questions, shared: &'a Inquiries, patience: Duration) -> Self {
        Self {
            questions,
            shared,
            patience,
            pause: PAUSE_MIN,
            round_began_at: now(),
            waited: Duration::ZERO,
            holders: Vec::new(),
            narrow_rounds: 0,
            audience: None,
        }
    }

    /// Begins with the nodes for which other clients wait. Only for a missing session, since it shows no second copy.
    pub(super) fn with_last_holders(mut self) -> Self {
        self.holders = self.shared.last_holders.lock().clone();
        if !self.holders.is_empty() {
            let heard = self.questions.audience();
            self.holders.retain(|node| heard.contains(node));
            self.narrow_rounds = NARROW_ROUNDS_MAX;
        }
        self
    }

    /// Asks the nodes. Returns their answers, and a future for [`Self::pause`] that is ready once an adoption has
    /// been completed since the question was sent.
    pub(super) async fn ask(&mut self, question: &Question) -> (Vec<Option<Answer>>, Notified<'a>) {
        let adopted = self.shared.adopted.notified();
        let mut answers = Vec::new();
        if 0 < self.narrow_rounds {
            self.narrow_rounds -= 1;
            answers = self.questions.ask(&self.holders, question, self.patience).await;
        }
        let is_found = |answer| answer == Some(Answer::Done) && matches!(question, Question::Session { .. });
        // Asking all nodes while a holder is too busy to answer would add to the load.
        let is_busy = |node: NodeId, answer: Option<Answer>| {
            answer.is_none() && self.questions.audience().contains(&node)
        };
        self.audience = None;
        if !answers.iter().any(|&(node, it)| means_wait(it) || is_found(it) || is_busy(node, it)) {
            let audience = self.audience.insert(self.questions.audience());
            answers = self.questions.ask(audience, question, self.patience).await;
            self.holders =
                answers.iter().filter(|(_, answer)| means_wait(*answer)).map(|(node, _)| *node).collect();
            let may_narrow = NARROW_NODES_MIN <= answers.len() && !self.holders.is_empty();
            self.narrow_rounds = if may_narrow { NARROW_ROUNDS_MAX } else { 0 };
            if may_narrow {
                self.shared.last_holders.lock().clone_from(&self.holders);
            }
        }
        (answers.into_iter().map(|(_, answer)| answer).collect(), adopted)
    }

    /// Waits until the next round is due.
    pub(super) async fn pause(&mut self, adopted: Notified<'_>) {
        if 0 < self.narrow_rounds {
            // The holder is asked by every waiting client while it adopts.
            self.pause = self.pause.max(self.patience);
        }
        _ = tokio::time::timeout(self.pause, adopted).await; // Either is a reason to ask again.
        let round = now().saturating_duration_since(std::mem::replace(&mut self.round_began_at, now()));
        self.waited += round.min(self.patience + self.pause);
        self.pause = (2 * self.pause).min(PAUSE_MAX);
    }

    /// The nodes of the last round, if it has gone to all that were heard.
    pub(super) fn audience(&self) -> Option<&[NodeId]> {
        self.audience.as_deref()
    }

    /// The time of the rounds so far, without pauses of this process.
    pub(super) fn waited(&self) -> Duration {
        self.waited
    }
}

fn means_wait(answer: Option<Answer>) -> bool {
    matches!(answer, Some(Answer::Wait | Answer::Adopting(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_answer_is_awaited_for_as_long_as_a_failover_runs() {
        let no = Some(Answer::No);
        for (answers, may_be_hidden) in [([no, None], false), ([no, no], true)] {
            assert_eq!(Verdict::of(&answers, may_be_hidden, true), Verdict::Wait);
            assert_eq!(Verdict::of(&answers, may_be_hidden, false), Verdict::Unknown);
        }
        assert_eq!(Verdict::of(&[no, no], false, true), Verdict::Done(Finding::Nowhere));
        assert_eq!(Verdict::of(&[Some(Answer::Done), None], true, true), Verdict::Done(Finding::Running));
    }
}
