//! Reads the records of one batch.

use std::borrow::Cow;

use serde::Deserialize;

use super::record::{CopyRecord, GONE, KEPT, MESSAGE, MessageRecord, Origin, Record, SENT, SESSION};

/// A position in a batch. Every read returns `None` for malformed bytes.
pub(super) struct Decoder<'a> {
    rest: &'a [u8],
    /// The batch from the last record on.
    last: &'a [u8],
    /// The last origin, and its bytes.
    origin: Option<(Origin, &'a [u8])>,
}

impl<'a> Decoder<'a> {
    pub(super) fn new(batch: &'a [u8]) -> Self {
        Self { rest: batch, last: batch, origin: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// The bytes of the record that was taken last.
    #[inline]
    pub(super) fn last(&self) -> &'a [u8] {
        &self.last[..self.last.len() - self.rest.len()]
    }

    /// Takes the next record.
    #[inline]
    pub(super) fn take(&mut self) -> Option<Record<'a>> {
        self.last = self.rest;
        match self.byte()? {
            MESSAGE => Some(Record::Message(self.message()?)),
            SESSION => Some(Record::Session(self.number()?)),
            KEPT => Some(Record::Kept {
                place: self.number()?,
                copy: self.copy()?,
                packet: self.option(Self::number)?,
            }),
            SENT => Some(Record::Sent { place: self.number()?, packet: self.number()? }),
            GONE => Some(Record::Gone(self.number()?)),
            _ => {
                self.rest = self.last;
                self.value()
            }
        }
    }

    #[inline]
    fn message(&mut self) -> Option<MessageRecord<'a>> {
        Some(MessageRecord {
            topic: self.bytes()?,
            publisher: self.option(Self::bytes)?,
            qos: self.byte()?,
            retain: self.flag()?,
            left_ms: self.option(Self::number)?,
            properties: self.bytes()?,
            payload: self.bytes()?,
        })
    }

    #[inline]
    fn copy(&mut self) -> Option<CopyRecord<'a>> {
        Some(CopyRecord {
            message: self.number()?,
            id: self.option(Self::id)?,
            qos: self.byte()?,
            retain: self.flag()?,
            subscription_ids: match self.number::<usize>()? {
                0 => Cow::Borrowed(&[]),
                len => (0..len).map(|_| self.number()).collect::<Option<Vec<u32>>>()?.into(),
            },
            share: self.option(Self::value::<&str>)?.map(Cow::Borrowed),
        })
    }

    #[inline]
    fn id(&mut self) -> Option<(u128, u64, u64)> {
        let start = self.rest;
        match self.origin.and_then(|(_, bytes)| start.strip_prefix(bytes)) {
            Some(rest) => self.rest = rest,
            None => self.origin = Some((self.value()?, &start[..start.len() - self.rest.len()])),
        }
        let ((node, incarnation), _) = self.origin?;
        Some((node, incarnation, self.number()?))
    }

    #[inline]
    fn byte(&mut self) -> Option<u8> {
        let (byte, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(*byte)
    }

    #[inline]
    fn flag(&mut self) -> Option<bool> {
        self.byte().filter(|byte| *byte <= 1).map(|byte| byte == 1)
    }

    #[inline]
    fn option<T>(&mut self, read: impl FnOnce(&mut Self) -> Option<T>) -> Option<Option<T>> {
        if self.flag()? { read(self).map(Some) } else { Some(None) }
    }

    /// Reads a number, and leaves a long one to postcard.
    #[inline]
    fn number<T: From<u16> + Deserialize<'a>>(&mut self) -> Option<T> {
        let (number, rest) = match self.rest {
            [low @ 0..0x80, rest @ ..] => (u16::from(*low), rest),
            [low, high @ 0..0x80, rest @ ..] => (u16::from(low & 0x7f) | (u16::from(*high) << 7), rest),
            _ => return self.value(),
        };
        self.rest = rest;
        Some(number.into())
    }

    #[inline]
    fn bytes(&mut self) -> Option<&'a [u8]> {
        let len = self.number()?;
        let (bytes, rest) = self.rest.split_at_checked(len)?;
        self.rest = rest;
        Some(bytes)
    }

    #[inline(never)]
    fn value<T: Deserialize<'a>>(&mut self) -> Option<T> {
        let (value, rest) = postcard::take_from_bytes(self.rest).ok()?;
        self.rest = rest;
        Some(value)
    }
}
