//! Reads the records of a chunk from their [binary format](super::format).

use std::ops::RangeInclusive;

use flockmq_mqtt::message::{Step, Summary, Tag};

use super::entry::Event;
use super::format::{self, RecentTags, decode_difference, take_number};

/// One step of messages with consecutive tags.
pub(super) struct Record<'a> {
    /// Microseconds since the ring began.
    pub(super) at: u64,
    pub(super) tags: RangeInclusive<Tag>,
    pub(super) event: Event<'a>,
}

impl Record<'_> {
    pub(super) fn each_tag(&self) -> impl Iterator<Item = Tag> + use<> {
        (self.tags.start().bits()..=self.tags.end().bits()).map(Tag::from_bits)
    }
}

/// The records of a chunk, in the order of writing.
pub(super) struct Decoder<'a> {
    rest: &'a [u8],
    names: Vec<Name<'a>>,
    at: u64,
    tags: RecentTags,
    message: LastMessage<'a>,
    /// The kind and the receiver of a record that has further runs.
    continued: Option<(u8, Name<'a>)>,
}

#[derive(Clone, Copy)]
struct Name<'a> {
    bytes: &'a [u8],
    /// Empty for a Node Id that is no UTF-8.
    text: &'a str,
}

#[derive(Default)]
struct LastMessage<'a> {
    at: u64,
    form: [u8; 2],
    topic: &'a str,
    publisher: &'a str,
    tag: Tag,
    sizes: (u32, usize),
}

impl<'a> Decoder<'a> {
    /// Begins with the record at `offset`.
    pub(super) fn new(bytes: &'a [u8], offset: usize) -> Self {
        let mut decoder = Self {
            rest: if offset < bytes.len() { bytes } else { &[] },
            names: Vec::new(),
            at: 0,
            tags: RecentTags::default(),
            message: LastMessage::default(),
            continued: None,
        };
        while bytes.len() - decoder.rest.len() < offset && decoder.next().is_some() {}
        decoder
    }

    fn message(&mut self, flags: u8) -> Option<Record<'a>> {
        let has = |flag: u8| flags & flag != 0;
        if has(format::HAS_TIME) {
            self.message.at = self.time()?;
        }
        if has(format::HAS_FORM) {
            self.message.form = [self.byte()?, self.byte()?];
        }
        if has(format::HAS_TOPIC) {
            self.message.topic = self.name()?.text;
        }
        if has(format::HAS_PUBLISHER) {
            self.message.publisher = self.name()?.text;
        }
        self.message.tag = if has(format::HAS_TAG) { self.tag()? } else { self.message.tag.plus(1) };
        if has(format::HAS_SIZES) {
            self.message.sizes = (self.number()? as u32, self.number()? as usize);
        }
        let LastMessage { at, form: [step, form], topic, publisher, tag, sizes: (size, kept) } = self.message;
        let summary = Summary {
            topic,
            publisher: (form & format::FORM_PUBLISHER != 0).then_some(publisher),
            qos: form & format::FORM_QOS,
            retain: form & format::FORM_RETAIN != 0,
            size,
            payload: self.rest.split_off(..kept)?,
        };
        Some(Record { at, tags: tag..=tag, event: Event::Message { step: Step::numbered(step)?, summary } })
    }

    fn run(&mut self, kind: u8, receiver: Name<'a>) -> Option<Record<'a>> {
        let (head, first) = (self.byte()?, self.tag()?);
        let count = if head & format::RUN_COUNTED == 0 { 1 } else { self.number()? };
        self.continued = (head & format::RUN_CONTINUED != 0).then_some((kind, receiver));
        let step = Step::numbered(head & !(format::RUN_COUNTED | format::RUN_CONTINUED))?;
        let event = match kind {
            format::CLIENT => Event::Client { client: receiver.text, step },
            _ => Event::Peer { peer: u128::from_le_bytes(receiver.bytes.try_into().ok()?), step },
        };
        Some(Record { at: self.at, tags: first..=first.plus(count - 1), event })
    }

    fn name(&mut self) -> Option<Name<'a>> {
        let number = self.number()? as usize;
        if number & 1 == 1 {
            return self.names.get(number >> 1).copied();
        }
        let bytes = self.rest.split_off(..number >> 1)?;
        self.names.push(Name { bytes, text: str::from_utf8(bytes).unwrap_or_default() });
        self.names.last().copied()
    }

    fn time(&mut self) -> Option<u64> {
        self.number().map(|number| decode_difference(&mut self.at, number))
    }

    fn tag(&mut self) -> Option<Tag> {
        self.number().map(|number| self.tags.decode(number))
    }

    fn number(&mut self) -> Option<u64> {
        take_number(&mut self.rest)
    }

    fn byte(&mut self) -> Option<u8> {
        self.rest.split_off_first().copied()
    }
}

impl<'a> Iterator for Decoder<'a> {
    type Item = Record<'a>;

    fn next(&mut self) -> Option<Record<'a>> {
        if let Some((kind, receiver)) = self.continued {
            return self.run(kind, receiver);
        }
        match self.byte()? {
            kind @ (format::CLIENT | format::PEER) => {
                self.time()?;
                let receiver = self.name()?;
                self.run(kind, receiver)
            }
            format::RENAMED => {
                let (at, tag, to) = (self.time()?, self.tag()?, self.tag()?);
                Some(Record { at, tags: tag..=tag, event: Event::Renamed { to } })
            }
            flags => self.message(flags),
        }
    }
}
