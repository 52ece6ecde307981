//! The state that retained messages keep for each link.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::cluster::retained::frame::PrivateFetch;
use crate::cluster::retained::{Answer, Ask, FetchAnswer};

/// Questions of new subscriptions that wait for their answers. A peer asks fewer at a time; of more, those that have waited
/// longest are not waited for any longer.
const FETCHES_MAX: usize = 1_024;

/// The questions and answers about retained messages on one link. Callers wake the stream that has more to send.
#[derive(Default)]
pub(super) struct RetainedLink {
    /// A question about retained messages that waits to be sent.
    ask: Mutex<Option<Ask>>,
    /// The answer to the peer's last such question, as far as it is still to be sent.
    answer: Mutex<Option<Answer>>,
    /// Questions of new subscriptions that wait to be sent.
    fetches: Mutex<VecDeque<PrivateFetch>>,
    /// The answers to such questions of the peer, as far as they are still to be sent.
    fetch_answers: Mutex<VecDeque<FetchAnswer>>,
    /// Whether the log says that the peer keeps retained messages in another way.
    differs_in_retained: AtomicBool,
}

impl RetainedLink {
    /// Notes whether the peer keeps retained messages in another way than this node; true when that is news.
    pub(super) fn note_retained_mode(&self, differs: bool) -> bool {
        self.differs_in_retained.swap(differs, Ordering::AcqRel) != differs
    }

    /// Whether the peer keeps retained messages in another way than this node.
    pub(super) fn differs_in_retained(&self) -> bool {
        self.differs_in_retained.load(Ordering::Acquire)
    }

    /// Asks the peer for what a new subscription matches.
    pub(super) fn fetch(&self, ask: PrivateFetch) {
        let mut fetches = self.fetches.lock();
        if FETCHES_MAX <= fetches.len() {
            fetches.pop_front();
        }
        fetches.push_back(ask);
    }

    /// The questions of new subscriptions that wait.
    pub(super) fn take_fetches(&self) -> VecDeque<PrivateFetch> {
        std::mem::take(&mut *self.fetches.lock())
    }

    /// The peer has asked for what a new subscription matches.
    pub(super) fn start_fetch_answer(&self, answer: FetchAnswer) {
        let mut answers = self.fetch_answers.lock();
        if FETCHES_MAX <= answers.len() {
            answers.pop_front();
        }
        answers.push_back(answer);
    }

    /// Runs a piece of the answers to new subscriptions; it takes out those that are complete.
    pub(super) fn with_fetch_answers<T>(&self, act: impl FnOnce(&mut VecDeque<FetchAnswer>) -> T) -> T {
        act(&mut self.fetch_answers.lock())
    }

    /// Whether some answer to a question about retained messages is under way.
    pub(super) fn is_answering(&self) -> bool {
        self.answer.lock().is_some() || !self.fetch_answers.lock().is_empty()
    }

    /// Asks the peer for retained messages, in place of the question that waits.
    pub(super) fn ask(&self, ask: Ask) {
        *self.ask.lock() = Some(ask);
    }

    /// The question that waits.
    pub(super) fn take_ask(&self) -> Option<Ask> {
        self.ask.lock().take()
    }

    /// The peer has asked, and an answer takes the place of the one that is under way.
    pub(super) fn start_answer(&self, answer: Answer) {
        *self.answer.lock() = Some(answer);
    }

    /// Runs a piece of the answer that is under way; it ends it by taking it out.
    pub(super) fn with_answer<T>(&self, act: impl FnOnce(&mut Option<Answer>) -> T) -> T {
        act(&mut self.answer.lock())
    }
}
