//! The state that retained messages keep for each link.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::retained::frame::PrivateFetch;
use crate::retained::{Answer, Ask, FetchAnswer};

/// Maximum number of pending fetches of retained messages. A peer normally has fewer in flight; beyond the
/// limit the oldest are dropped.
const FETCHES_MAX: usize = 1_024;

/// The questions and answers about retained messages on one link. Callers wake the stream that has more to send.
#[derive(Default)]
pub(super) struct RetainedLink {
    /// A repair request for retained messages that is waiting to be sent.
    ask: Mutex<Option<Ask>>,
    /// The unsent part of the answer to the peer's latest repair request.
    answer: Mutex<Option<Answer>>,
    /// Unsent fetches of retained messages for new subscriptions.
    fetches: Mutex<VecDeque<PrivateFetch>>,
    /// The unsent parts of the answers to the peer's fetches.
    fetch_answers: Mutex<VecDeque<FetchAnswer>>,
    /// Whether a mismatch with the peer's retained mode has been logged.
    differs_in_retained: AtomicBool,
}

impl RetainedLink {
    /// Records whether the peer's retained mode differs from this node's. Returns true if that changed.
    pub(super) fn note_retained_mode(&self, differs: bool) -> bool {
        self.differs_in_retained.swap(differs, Ordering::AcqRel) != differs
    }

    /// Records that the peer has sent a timestamp that is too far ahead.
    pub(super) fn differs_in_retained(&self) -> bool {
        self.differs_in_retained.load(Ordering::Acquire)
    }

    /// Requests the peer's retained messages that match a new subscription.
    pub(super) fn fetch(&self, ask: PrivateFetch) {
        let mut fetches = self.fetches.lock();
        if FETCHES_MAX <= fetches.len() {
            fetches.pop_front();
        }
        fetches.push_back(ask);
    }

    /// Takes the unsent fetches.
    pub(super) fn take_fetches(&self) -> VecDeque<PrivateFetch> {
        std::mem::take(&mut *self.fetches.lock())
    }

    /// Queues the answer to a peer's fetch of retained messages.
    pub(super) fn start_fetch_answer(&self, answer: FetchAnswer) {
        let mut answers = self.fetch_answers.lock();
        if FETCHES_MAX <= answers.len() {
            answers.pop_front();
        }
        answers.push_back(answer);
    }

    /// Runs `act` on the pending fetch answers; `act` removes the completed ones.
    pub(super) fn with_fetch_answers<T>(&self, act: impl FnOnce(&mut VecDeque<FetchAnswer>) -> T) -> T {
        act(&mut self.fetch_answers.lock())
    }

    /// Whether a repair or fetch answer is in progress.
    pub(super) fn is_answering(&self) -> bool {
        self.answer.lock().is_some() || !self.fetch_answers.lock().is_empty()
    }

    /// Queues a repair request for retained messages, replacing any unsent one.
    pub(super) fn ask(&self, ask: Ask) {
        *self.ask.lock() = Some(ask);
    }

    /// Takes the unsent repair request.
    pub(super) fn take_ask(&self) -> Option<Ask> {
        self.ask.lock().take()
    }

    /// Starts answering the peer's repair request, replacing any answer in progress.
    pub(super) fn start_answer(&self, answer: Answer) {
        *self.answer.lock() = Some(answer);
    }

    /// Runs `act` on the repair answer in progress; `act` ends the answer by taking it.
    pub(super) fn with_answer<T>(&self, act: impl FnOnce(&mut Option<Answer>) -> T) -> T {
        act(&mut self.answer.lock())
    }
}
