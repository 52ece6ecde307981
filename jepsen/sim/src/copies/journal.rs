//! The events of a run, and the excerpt that explains a failure.

use std::collections::BTreeSet;
use std::time::Duration;

use tracing::debug;

/// Most events of clients in an excerpt.
const EXCERPT_MAX: usize = 90;

/// The events of one client, or those of the nodes.
pub struct Journal {
    author: String,
    events: Vec<Event>,
}

struct Event {
    at: Duration,
    /// The [`label`] of the message that the event concerns.
    message: Option<String>,
    text: String,
}

/// The word for a message in problems and journals.
pub fn label(topic: &str, number: usize) -> String {
    format!("{topic}#{number}")
}

impl Journal {
    pub fn new(author: String) -> Self {
        Self { author, events: Vec::new() }
    }

    /// Records an event, and logs it.
    pub fn note(&mut self, at: Duration, message: Option<String>, text: String) {
        let event = Event { at, message, text };
        debug!("{}", self.line(&event));
        self.events.push(event);
    }

    /// Lists these events, those of the messages that the problem names, and the connections of the clients involved.
    pub fn explain<'a>(&self, problem: &str, clients: impl Iterator<Item = &'a Self>) -> String {
        let words: BTreeSet<&str> = problem.split([' ', ',']).collect();
        let is_named = |event: &Event| event.message.as_deref().is_some_and(|it| words.contains(it));
        let mut lines = Vec::new();
        for client in clients.filter(|it| words.contains(&*it.author) || it.events.iter().any(is_named)) {
            let events = client.events.iter().filter(|event| event.message.is_none() || is_named(event));
            lines.extend(events.map(|event| (event.at, client.line(event), is_named(event))));
        }
        lines.sort_by_key(|(at, ..)| *at);
        let first_named = lines.iter().position(|(.., is_named)| *is_named).unwrap_or(0);
        let shown = first_named.saturating_sub(EXCERPT_MAX / 4)..first_named + EXCERPT_MAX * 3 / 4;
        let lines = lines.into_iter().enumerate().filter(|(index, line)| line.2 || shown.contains(index));
        let mut lines: Vec<_> = lines.map(|(_, (at, line, _))| (at, line)).collect();
        lines.extend(self.events.iter().map(|event| (event.at, self.line(event))));
        lines.sort_by_key(|(at, _)| *at);
        lines.into_iter().fold(problem.to_owned(), |text, (_, line)| text + "\n" + &line)
    }

    fn line(&self, Event { at, message, text }: &Event) -> String {
        let message = message.as_ref().map(|label| format!("{label} ")).unwrap_or_default();
        format!("{:9.3} {}: {message}{text}", at.as_secs_f64(), self.author)
    }
}
