//! The states of the reference that agree with everything the broker has sent so far.
//!
//! Two subscriptions can be sent the same retained message in packets that look alike. Which of them a packet
//! was for may show only much later, so every possibility is followed. A history fails when none is left.

use super::history::Op;
use super::reference::Reference;
use super::subject::Input;

/// Never empty. The states differ only in pending replays and in the Subscription Identifiers of sent ones.
pub(super) struct Possible(Vec<Reference>);

impl Possible {
    pub(super) fn new() -> Self {
        Self(vec![Reference::new()])
    }

    /// One state, for questions that all of them answer alike.
    pub(super) fn any(&self) -> &Reference {
        &self.0[0]
    }

    pub(super) fn each(&mut self, action: impl FnMut(&mut Reference)) {
        self.0.iter_mut().for_each(action);
    }

    /// Applies a step to every state. Returns the input for the broker, if the step is possible.
    pub(super) fn step(&mut self, op: &Op) -> Option<Input> {
        let mut input = None;
        self.each(|state| input = state.step(op));
        input
    }

    /// Checks all that the broker sent to the client in this step.
    #[track_caller]
    pub(super) fn observe(&mut self, client: usize, lines: &[String], at: &str) {
        for line in lines {
            self.narrow(at, |state| state.observe(client, line));
        }
        self.narrow(at, |state| state.check_complete(client).map(|()| Vec::new()));
    }

    /// Keeps the states that pass `check`, and adds those that it returns.
    #[track_caller]
    fn narrow(&mut self, at: &str, check: impl Fn(&mut Reference) -> Result<Vec<Reference>, String>) {
        let mut errors = Vec::new();
        for mut state in std::mem::take(&mut self.0) {
            match check(&mut state) {
                Ok(others) => std::iter::once(state).chain(others).for_each(|state| self.add(state)),
                Err(error) => errors.push(error),
            }
        }
        assert!(!self.0.is_empty(), "{at}: {}", errors.join("; or "));
    }

    fn add(&mut self, state: Reference) {
        if !self.0.contains(&state) {
            self.0.push(state);
        }
    }
}
