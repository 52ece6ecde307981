//! The messages of a batch, and the copies that a replica keeps of them.
//!
//! A standby rarely needs a message again. A short one therefore stays in the bytes of its record, which take one
//! allocation and are not read when the delivery ends.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::memory::Memory;
use super::{MalformedBatch, qos_of, share_of};
use crate::codec::{PublishProperties, Qos};
use crate::message::{Message, MessageId, Publication, Tag};
use crate::session::Queued;
use crate::session_log::decoder::Decoder;
use crate::session_log::record::{CopyRecord, MessageRecord, Record};
use crate::topic::TopicRef;

/// The longest record that a session keeps for itself. Further sessions share one decoded message.
const ENCODED_BYTES_MAX: usize = 512;

/// One session's copy of a message.
#[derive(Debug)]
pub(super) struct KeptCopy {
    body: Body,
    /// The halves of the node, the incarnation and the number. A `u128` would add padding.
    id: [u64; 4],
    has_id: bool,
    /// The size that [`Queued::bytes`] gives.
    bytes: u32,
    qos: Qos,
    retain: bool,
}

#[derive(Debug)]
enum Body {
    /// The checked record of a message that does not expire.
    Encoded(Box<[u8]>),
    Decoded(Arc<Message>),
    /// A copy with Subscription Identifiers or for a shared subscription.
    Whole(Box<Queued>),
}

impl KeptCopy {
    pub(super) fn of(copy: Queued) -> Self {
        let (id, bytes, qos, retain) = (copy.id, copy.bytes(), copy.qos, copy.retain);
        let is_plain = copy.subscription_ids.is_empty() && copy.share.is_none();
        let body = if is_plain { Body::Decoded(copy.message) } else { Body::Whole(Box::new(copy)) };
        Self::new(body, id, bytes, qos, retain)
    }

    #[inline]
    fn new(body: Body, id: Option<MessageId>, bytes: usize, qos: Qos, retain: bool) -> Self {
        let words = id.map(|id| [(id.node >> 64) as u64, id.node as u64, id.incarnation, id.seq]);
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        Self { body, id: words.unwrap_or_default(), has_id: id.is_some(), bytes, qos, retain }
    }

    #[inline]
    fn id(&self) -> Option<MessageId> {
        let [high, low, incarnation, seq] = self.id;
        self.has_id.then_some(MessageId {
            node: (u128::from(high) << 64) | u128::from(low),
            incarnation,
            seq,
        })
    }

    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.bytes as usize
    }

    pub(super) fn qos(&self) -> Qos {
        self.qos
    }

    /// Drops the copy, and returns its id.
    #[inline]
    pub(super) fn release(self, memory: &mut Memory) -> Option<MessageId> {
        match &self.body {
            Body::Encoded(_) => memory.bytes -= self.bytes(),
            Body::Decoded(message) => memory.release(message),
            Body::Whole(copy) => memory.release(&copy.message),
        }
        self.id()
    }

    /// Decodes the copy, which leaves the estimate of its memory unchanged.
    pub(super) fn into_queued(self) -> Queued {
        let (id, qos, retain) = (self.id(), self.qos, self.retain);
        let message = match self.body {
            Body::Encoded(record) => decode(&record),
            Body::Decoded(message) => message,
            Body::Whole(copy) => return *copy,
        };
        Queued { message, qos, retain, subscription_ids: Box::default(), share: None, id }
    }
}

/// The messages of one batch, by their indexes.
#[derive(Default)]
pub(super) struct BatchMessages<'a> {
    messages: Vec<BatchMessage<'a>>,
    texts: CheckedTexts<'a>,
}

enum BatchMessage<'a> {
    Encoded { record: &'a [u8], bytes: usize, is_kept: bool },
    Decoded(Arc<Message>),
}

impl<'a> BatchMessages<'a> {
    /// Checks and adds a message. `record` has its bytes in the batch.
    pub(super) fn add(
        &mut self,
        now: Instant,
        message: &MessageRecord<'a>,
        record: &'a [u8],
        memory: &mut Memory,
    ) -> Result<(), MalformedBatch> {
        let publication = self.texts.check(message)?;
        let bytes = publication.bytes();
        if message.left_ms.is_none() && record.len() <= ENCODED_BYTES_MAX {
            self.messages.push(BatchMessage::Encoded { record, bytes, is_kept: false });
            return Ok(());
        }
        let expires_at = message.left_ms.and_then(|left| now.checked_add(Duration::from_millis(left)));
        memory.bytes += bytes;
        self.messages.push(BatchMessage::Decoded(Publication { expires_at, ..publication }.to_message()));
        Ok(())
    }

    /// Makes a session's copy, which the caller must release in the end.
    #[inline]
    pub(super) fn copy(
        &mut self,
        copy: &CopyRecord<'_>,
        memory: &mut Memory,
    ) -> Result<KeptCopy, MalformedBatch> {
        let (qos, retain) = (qos_of(copy.qos)?, copy.retain);
        if qos == Qos::AtMostOnce {
            return Err(MalformedBatch("quality of service"));
        }
        let id = copy.id.map(|(node, incarnation, seq)| MessageId { node, incarnation, seq });
        if copy.subscription_ids.is_empty()
            && copy.share.is_none()
            && let Some(BatchMessage::Encoded { record, bytes, is_kept }) =
                self.messages.get_mut(copy.message)
            && !std::mem::replace(is_kept, true)
        {
            memory.bytes += *bytes;
            return Ok(KeptCopy::new(Body::Encoded(Box::from(*record)), id, *bytes, qos, retain));
        }
        let (message, share) = (self.decoded(copy.message, memory)?, share_of(copy.share.as_deref())?);
        let subscription_ids = (*copy.subscription_ids).into();
        Ok(KeptCopy::of(Queued { message, qos, retain, subscription_ids, share, id }))
    }

    pub(super) fn decoded(
        &mut self,
        index: usize,
        memory: &mut Memory,
    ) -> Result<Arc<Message>, MalformedBatch> {
        let slot = self.messages.get_mut(index).ok_or(MalformedBatch("message"))?;
        let message = match slot {
            BatchMessage::Decoded(message) => return Ok(Arc::clone(message)),
            BatchMessage::Encoded { record, .. } => decode(record),
        };
        memory.bytes += message.bytes();
        *slot = BatchMessage::Decoded(Arc::clone(&message));
        Ok(message)
    }

    /// Drops the batch's own references.
    pub(super) fn release(self, memory: &mut Memory) {
        for message in self.messages {
            if let BatchMessage::Decoded(message) = message {
                memory.release(&message);
            }
        }
    }
}

/// The texts of the previous message. Equal bytes need no second check.
#[derive(Default)]
struct CheckedTexts<'a> {
    topic: Option<TopicRef<'a>>,
    publisher: Option<&'a str>,
}

impl<'a> CheckedTexts<'a> {
    /// Returns the message without its expiry.
    #[inline]
    fn check(&mut self, message: &MessageRecord<'a>) -> Result<Publication<'a>, MalformedBatch> {
        let &MessageRecord { topic, publisher, qos, retain, properties, payload, .. } = message;
        if self.topic.is_none_or(|known| known.as_str().as_bytes() != topic) {
            self.topic = std::str::from_utf8(topic).ok().and_then(|text| TopicRef::parse(text).ok());
        }
        if self.publisher.map(str::as_bytes) != publisher {
            self.publisher =
                publisher.map(std::str::from_utf8).transpose().map_err(|_| MalformedBatch("publisher"))?;
        }
        if !properties.is_empty() {
            PublishProperties::from_forwarded(properties).map_err(|_| MalformedBatch("properties"))?;
        }
        let (topic, publisher, qos) =
            (self.topic.ok_or(MalformedBatch("topic"))?, self.publisher, qos_of(qos)?);
        Ok(Publication {
            topic,
            payload,
            qos,
            retain,
            properties,
            expires_at: None,
            publisher,
            tag: Tag::NONE,
        })
    }
}

fn decode(record: &[u8]) -> Arc<Message> {
    if let Some(Record::Message(message)) = Decoder::new(record).take()
        && let Ok(publication) = CheckedTexts::default().check(&message)
    {
        return publication.to_message();
    }
    unreachable!("a record is kept only after it has passed these checks")
}
