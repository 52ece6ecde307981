//! A question that a source has allowed lately. If the source answers it with "not found" too, its route is missing, as
//! behind a proxy during a deployment. Otherwise that status is its way to refuse.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_auth::external::{AccessQuestion, DOUBT_MAX, Login};
use parking_lot::Mutex;

use crate::settings::Identity;
use crate::template::Facts;

/// Shortest time between two changes of the question, each of which copies a login.
const RENEWAL_PAUSE: Duration = Duration::from_secs(1);

/// The place of a source's control question.
#[derive(Default)]
pub(super) struct Control(Mutex<Option<Arc<ControlQuestion>>>);

pub(super) struct ControlQuestion {
    allowed_at: Instant,
    login: Login,
    identity: Identity,
    user_name: String,
    question: AccessQuestion,
}

impl Control {
    pub(super) fn on_allowed(&self, now: Instant, facts: &Facts<'_>) {
        let mut kept = self.0.lock();
        if kept.as_ref().is_none_or(|it| it.allowed_at + RENEWAL_PAUSE <= now) {
            *kept = facts.question.map(|question| {
                Arc::new(ControlQuestion {
                    allowed_at: now,
                    login: Login { password: None, ..facts.login.clone() },
                    identity: facts.identity,
                    user_name: facts.user_name.to_owned(),
                    question: question.clone(),
                })
            });
        }
    }

    /// `None` once the question is so old that its right may well have been withdrawn.
    pub(super) fn question(&self, now: Instant) -> Option<Arc<ControlQuestion>> {
        self.0.lock().clone().filter(|it| now < it.allowed_at + DOUBT_MAX)
    }
}

impl ControlQuestion {
    pub(super) fn facts(&self) -> Facts<'_> {
        let facts = Facts::new(&self.login, self.identity);
        Facts { user_name: &self.user_name, question: Some(&self.question), ..facts }
    }
}
