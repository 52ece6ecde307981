//! Read-ahead of on-disk messages for a sequential consumer.

use std::fmt;
use std::sync::{Arc, OnceLock};

use super::{Message, Outline, StoredMessage};
use crate::topic::TopicName;

/// A message to read: its topic and outline.
pub type Wanted = (TopicName, Arc<Outline>);

/// Maximum bytes per read; only a single larger message may exceed it.
const AHEAD_BYTES: usize = 1 << 20;

/// Selects the next batch of on-disk messages to read.
#[must_use]
pub fn next_wanted<'a>(messages: impl Iterator<Item = (&'a TopicName, &'a StoredMessage)>) -> Vec<Wanted> {
    let (mut wanted, mut bytes) = (Vec::new(), 0);
    for (topic, message) in messages {
        let StoredMessage::OnDisk(outline) = message else { continue };
        bytes += outline.bytes;
        if AHEAD_BYTES < bytes && !wanted.is_empty() {
            break;
        }
        wanted.push((topic.clone(), Arc::clone(outline)));
    }
    wanted
}

/// A disk read and, once complete, its result.
pub struct Reading {
    wanted: Vec<Wanted>,
    answer: OnceLock<Answer>,
}

struct Answer {
    /// One entry per requested message; `None` if it could not be read.
    messages: Vec<Option<Arc<Message>>>,
    /// Dropped with the messages.
    _room: Box<dyn Send + Sync>,
}

impl Reading {
    /// Creates a pending read.
    #[must_use]
    pub fn new(wanted: Vec<Wanted>) -> Arc<Self> {
        Arc::new(Self { wanted, answer: OnceLock::new() })
    }

    /// Returns the requested messages.
    #[must_use]
    pub fn wanted(&self) -> &[Wanted] {
        &self.wanted
    }

    /// Completes the read; only the first call counts. `room` is dropped with the result.
    pub fn settle(&self, messages: Vec<Option<Arc<Message>>>, room: Box<dyn Send + Sync>) {
        _ = self.answer.set(Answer { messages, _room: room });
    }

    /// Whether the read has completed.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.answer.get().is_some()
    }

    fn find(&self, outline: &Outline) -> Option<Body> {
        let at = self.wanted.iter().position(|(_, wanted)| wanted.serial == outline.serial)?;
        let Some(answer) = self.answer.get() else { return Some(Body::Awaited) };
        let message = answer.messages.get(at).and_then(Clone::clone);
        Some(message.map_or(Body::Lost, Body::Here))
    }
}

impl fmt::Debug for Reading {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reading").field("wanted", &self.wanted).finish_non_exhaustive()
    }
}

/// The state of one message's read.
#[derive(Clone, Debug)]
pub enum Body {
    /// The message has been read.
    Here(Arc<Message>),
    /// The read is in progress.
    Awaited,
    /// The message could not be read.
    Lost,
}

/// A consumer's current batch of messages read ahead.
#[derive(Debug, Default)]
pub struct ReadAhead(Option<Arc<Reading>>);

impl ReadAhead {
    /// Returns the message with this outline. If it is not in the current batch, `ask` starts a read of it
    /// and the following messages.
    pub fn get(&mut self, outline: &Outline, ask: impl FnOnce() -> Arc<Reading>) -> Body {
        if let Some(body) = self.0.as_ref().and_then(|reading| reading.find(outline)) {
            return body;
        }
        // Release the previous batch first: the memory budget may not fit both.
        self.0 = None;
        self.0.insert(ask()).find(outline).unwrap_or(Body::Lost)
    }

    /// Whether a read is in progress.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.0.as_ref().is_some_and(|reading| !reading.is_settled())
    }

    /// Releases the batch while the consumer pauses.
    pub fn clear(&mut self) {
        self.0 = None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::{Publication, Qos, Tag};
    use crate::topic::TopicRef;

    fn message(topic: &str) -> Arc<Message> {
        let publication = Publication {
            topic: TopicRef::parse(topic).unwrap(),
            payload: b"x",
            qos: Qos::AtMostOnce,
            retain: true,
            properties: &[],
            expires_at: None,
            publisher: None,
            tag: Tag::NONE,
        };
        publication.to_message()
    }

    #[test]
    fn read_ahead_serves_a_batch_without_another_disk_read() {
        let messages = ["a", "b", "c"].map(message);
        let outlines = [1, 2, 3].map(|serial| Arc::new(Outline::of(&messages[0].publication(), serial)));
        let wanted = |at: usize| (messages[at].topic().clone(), Arc::clone(&outlines[at]));
        let first = Reading::new(vec![wanted(0), wanted(1)]);
        let mut ahead = ReadAhead::default();
        assert!(matches!(ahead.get(&outlines[0], || Arc::clone(&first)), Body::Awaited));
        assert!(ahead.is_waiting());
        let room = Arc::new(());
        first.settle(vec![Some(Arc::clone(&messages[0])), None], Box::new(Arc::clone(&room)));
        assert!(!ahead.is_waiting());
        let nobody = || -> Arc<Reading> { panic!("it was read") };
        assert!(
            matches!(ahead.get(&outlines[0], nobody), Body::Here(message) if message.topic().as_str() == "a")
        );
        assert!(matches!(ahead.get(&outlines[1], nobody), Body::Lost));
        drop(first);
        assert_eq!(Arc::strong_count(&room), 2);
        let second = Reading::new(vec![wanted(2)]);
        let ask = || {
            assert_eq!(Arc::strong_count(&room), 1, "the room is free before more is read");
            Arc::clone(&second)
        };
        assert!(matches!(ahead.get(&outlines[2], ask), Body::Awaited));
    }
}
