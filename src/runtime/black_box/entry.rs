//! A step as the readers of the black box see it.

use flockmq_mqtt::message::{Step, Summary, Tag};

/// One step of one message at this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The time, in microseconds since 1970.
    pub at_us: u64,
    /// The message.
    pub tag: Tag,
    /// The step and its subject.
    pub event: Event<'a>,
}

/// A step and its subject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event<'a> {
    /// A step of the message itself: accepted, received, delayed or refused.
    Message {
        /// The step.
        step: Step,
        /// The facts about the message.
        summary: Summary<'a>,
    },
    /// A step of the copy for a client.
    Client {
        /// The Client Identifier; the filter of a shared subscription if no member got a copy.
        client: &'a str,
        /// The step.
        step: Step,
    },
    /// A step of the copy for another node.
    Peer {
        /// The Node Id.
        peer: u128,
        /// The step.
        step: Step,
    },
    /// The message goes on under another tag: to a shared subscription at another node, or after its delay.
    Renamed {
        /// The new tag.
        to: Tag,
    },
}
