//! Keeps a client from an adopted session while another node has a copy of it, since either one alone lacks messages.

use flockmq_mqtt::session::ClientId;
use flockmq_runtime::net::clock::now;

use super::StandbyDriver;
use crate::standby::frame::{Answer, Question};

impl StandbyDriver {
    /// Whether the client must pass [`Self::await_copies`]. A session that has just been adopted here may have been
    /// moving, and then has a copy at the other end of that move.
    #[must_use]
    pub fn may_have_two_copies(&self, client: &ClientId) -> bool {
        let is_recent = |(_, at)| now() < at + self.context.settings.session_timeout;
        self.expects_two_copies()
            || self.has_unused(client)
                && (self.relay.fresh_adoptions().into_iter().any(is_recent)
                    || !self.adopter.running().is_empty()
                    || self.adopter.takeover.is_fetching_sessions())
    }

    /// Waits until all copies of the client's session are adopted and merged. An adopted session also waits for the
    /// messages that other dead nodes have spooled for it.
    pub async fn await_copies(&self, client: &ClientId) {
        let (settings, name) = (&self.context.settings, client.as_str().to_owned());
        let (question, awaits_adoptions) = (Question::Copy(name.clone()), self.expects_two_copies());
        if awaits_adoptions {
            // A claim would cancel a delayed Will, and the client must not lose that by waiting.
            self.questions.tell(&self.questions.audience(), &Question::Connected(name, self.context.stamp()));
        }
        let (mut inquiry, mut merging_since) = (self.inquiry(), now());
        let until = now() + self.context.wait_max();
        while now() < until {
            let (answers, adopted) = inquiry.ask(&question).await;
            let count = |wanted| answers.iter().filter(|answer| **answer == wanted).count();
            let unused = count(Some(Answer::Unused));
            let lacks_spools = 0 < unused && !self.context.awaited.lock().absent().is_empty();
            // A repeated round may have gone only to the nodes that said to wait, and then shows no second copy.
            let is_adopting = (lacks_spools || 0 < count(Some(Answer::Wait)))
                && (awaits_adoptions || !inquiry.waited().is_zero());
            let is_doubled = 1 < unused + count(Some(Answer::Done));
            if is_adopting || 0 < count(None) || is_doubled && self.adopter.takeover.is_fetching_sessions() {
                merging_since = now();
            } else if !is_doubled || merging_since + settings.session_timeout <= now() {
                // The sessions of two users never merge.
                return;
            }
            inquiry.pause(adopted).await;
        }
    }
}
