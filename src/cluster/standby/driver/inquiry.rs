//! The repeated questions of a client that waits for an adopted session.

use std::time::{Duration, Instant};

use flockmq_runtime::net::clock::now;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use super::questions::Questions;
use crate::standby::frame::{Answer, Question};

/// The first pause between two questions. Each further one is twice as long.
const PAUSE_MIN: Duration = Duration::from_millis(25);
/// The longest pause between two questions.
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// One client's rounds of questions to all nodes.
pub(super) struct Inquiry<'a> {
    questions: &'a Questions,
    adopted: &'a Notify,
    /// The time for which a round waits for its answers.
    patience: Duration,
    pause: Duration,
    round_began_at: Instant,
    waited: Duration,
}

impl<'a> Inquiry<'a> {
    pub(super) fn new(questions: &'a Questions, adopted: &'a Notify, patience: Duration) -> Self {
        Self { questions, adopted, patience, pause: PAUSE_MIN, round_began_at: now(), waited: Duration::ZERO }
    }

    /// Asks all nodes. Returns their answers, and a future for [`Self::pause`] that is ready once an adoption has
    /// been completed since the question was sent.
    pub(super) async fn ask(&self, question: &Question) -> (Vec<Option<Answer>>, Notified<'a>) {
        let adopted = self.adopted.notified();
        let answers = self.questions.ask(&self.questions.audience(), question, self.patience).await;
        (answers.into_iter().map(|(_, answer)| answer).collect(), adopted)
    }

    /// Waits until the next round is due.
    pub(super) async fn pause(&mut self, adopted: Notified<'_>) {
        _ = tokio::time::timeout(self.pause, adopted).await; // Either is a reason to ask again.
        let round = now().saturating_duration_since(std::mem::replace(&mut self.round_began_at, now()));
        self.waited += round.min(self.patience + self.pause);
        self.pause = (2 * self.pause).min(PAUSE_MAX);
    }

    /// The time of the rounds so far, without pauses of this process.
    pub(super) fn waited(&self) -> Duration {
        self.waited
    }
}
