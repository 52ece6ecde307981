//! The PUBLISH frame, and the parts that other data frames share with it. Encoded by hand, big-endian.

use std::time::{Duration, Instant};

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::message::{Expired, Publication, Qos, Tag};
use flockmq_mqtt::topic::{ShareName, TopicFilter, TopicRef};

use super::{DATA_FRAME_LEN_MAX, FRAME_VERSION, FrameError, HEADER_LEN, LENGTH_LEN};

/// The kind of the frame.
pub(crate) const PUBLISH: u8 = 0x41;

const FLAG_QOS: u8 = 0b0000_0011;
const FLAG_RETAIN: u8 = 0b0000_0100;
const FLAG_EXPIRY: u8 = 0b0000_1000;
const FLAG_PUBLISHER: u8 = 0b0001_0000;
const FLAGS_KNOWN: u8 = FLAG_QOS | FLAG_RETAIN | FLAG_EXPIRY | FLAG_PUBLISHER;

/// A message between two nodes. Its node and incarnation are those of the link's other end.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publish<'a> {
    /// The last part of its message id.
    pub seq: u64,
    /// As published.
    pub qos: Qos,
    /// As published.
    pub retain: bool,
    /// Seconds that are left of the Message Expiry Interval.
    pub expiry: Option<u32>,
    /// The publisher's Client Identifier, for No Local.
    pub publisher: Option<&'a str>,
    /// The Topic Name.
    pub topic: TopicRef<'a>,
    /// The forwarded properties in MQTT 5 encoding, without their length. Opaque here: the sender's codec checked them.
    pub properties: &'a [u8],
    /// The application message.
    pub payload: &'a [u8],
}

impl<'a> Publish<'a> {
    /// Builds the frame for a publication with this sequence number. Calls `now` only if the message can
    /// expire.
    ///
    /// # Errors
    /// The message has expired and must not be sent [MQTT5-3.3.2-5].
    pub fn new(
        seq: u64,
        publication: &Publication<'a>,
        now: impl FnOnce() -> Instant,
    ) -> Result<Self, Expired> {
        let &Publication { topic, payload, qos, retain, properties, publisher, .. } = publication;
        let can_expire = publication.expires_at.is_some();
        let expiry = if can_expire { publication.remaining_expiry(now()).transpose()? } else { None };
        Ok(Self { seq, qos, retain, expiry, publisher, topic, properties, payload })
    }

    /// The publication that arrived at `now`.
    #[must_use]
    pub fn publication(&self, now: Instant) -> Publication<'a> {
        let &Self { qos, retain, publisher, topic, properties, payload, .. } = self;
        // An expiry time that overflows the clock means no expiry.
        let expires_at = self.expiry.and_then(|left| now.checked_add(Duration::from_secs(left.into())));
        Publication { topic, payload, qos, retain, properties, expires_at, publisher, tag: Tag::NONE }
    }

    /// Bytes of the frame.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        HEADER_LEN + self.body_len()
    }

    fn body_len(&self) -> usize {
        let expiry = if self.expiry.is_some() { 4 } else { 0 };
        let publisher = self.publisher.map_or(0, |publisher| 2 + publisher.len());
        let texts = 2 + self.topic.as_str().len() + publisher;
        1 + 8 + expiry + texts + 4 + self.properties.len() + self.payload.len()
    }

    /// Appends the frame in one go.
    ///
    /// # Errors
    /// When it is longer than [`DATA_FRAME_LEN_MAX`] or the publisher's name than 65,535 bytes; `out` is then unchanged.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        self.encode_as(PUBLISH, &[], out)
    }

    /// Appends the frame with `head` between its header and its body.
    pub(crate) fn encode_as(&self, kind: u8, head: &[u8], out: &mut Vec<u8>) -> Result<(), FrameError> {
        let len = self.encoded_len() + head.len();
        let length = u32::try_from(len - LENGTH_LEN).map_err(|_| FrameError::Length(len))?;
        let publisher = self.publisher.map(sized).transpose()?;
        let topic = sized(self.topic.as_str())?;
        let properties_len = u32::try_from(self.properties.len()).map_err(|_| FrameError::Length(len))?;
        if DATA_FRAME_LEN_MAX < len {
            return Err(FrameError::Length(len));
        }

        let mut flags = u8::from(self.qos);
        flags |= if self.retain { FLAG_RETAIN } else { 0 };
        flags |= if self.expiry.is_some() { FLAG_EXPIRY } else { 0 };
        flags |= if publisher.is_some() { FLAG_PUBLISHER } else { 0 };
        out.reserve(len);
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(&[FRAME_VERSION, kind]);
        out.extend_from_slice(head);
        out.push(flags);
        out.extend_from_slice(&self.seq.to_be_bytes());
        if let Some(expiry) = self.expiry {
            out.extend_from_slice(&expiry.to_be_bytes());
        }
        for (len, text) in publisher.into_iter().chain([topic]) {
            out.extend_from_slice(&len);
            out.extend_from_slice(text.as_bytes());
        }
        out.extend_from_slice(&properties_len.to_be_bytes());
        out.extend_from_slice(self.properties);
        out.extend_from_slice(self.payload);
        Ok(())
    }
}

/// Appends a PUBLISH frame that equals `head`, a frame without a payload, but for its number and its payload. The caller
/// must check the length against [`DATA_FRAME_LEN_MAX`].
#[inline]
pub(crate) fn encode_from_head(head: &[u8], seq: u64, payload: &[u8], out: &mut Vec<u8>) {
    const SEQ_AT: usize = HEADER_LEN + 1;
    let (start, length) = (out.len(), (head.len() + payload.len() - LENGTH_LEN) as u32);
    out.extend_from_slice(head);
    out.extend_from_slice(payload);
    let frame = &mut out[start..];
    frame[..LENGTH_LEN].copy_from_slice(&length.to_be_bytes());
    frame[SEQ_AT..SEQ_AT + size_of::<u64>()].copy_from_slice(&seq.to_be_bytes());
}

pub(crate) fn group_len(share: &ShareName, filter: &TopicFilter) -> usize {
    2 + share.as_str().len() + 2 + filter.as_str().len()
}

pub(crate) fn push_group(
    share: &ShareName,
    filter: &TopicFilter,
    head: &mut Vec<u8>,
) -> Result<(), FrameError> {
    for text in [share.as_str(), filter.as_str()] {
        let (len, text) = sized(text)?;
        head.extend_from_slice(&len);
        head.extend_from_slice(text.as_bytes());
    }
    Ok(())
}

pub(crate) fn sized(text: &str) -> Result<([u8; 2], &str), FrameError> {
    let len = u16::try_from(text.len()).map_err(|_| FrameError::Length(text.len()))?;
    Ok((len.to_be_bytes(), text))
}

pub(crate) fn encode_number(kind: u8, number: u64, out: &mut Vec<u8>) {
    const LENGTH: u32 = (HEADER_LEN - LENGTH_LEN + size_of::<u64>()) as u32;
    out.extend_from_slice(&LENGTH.to_be_bytes());
    out.extend_from_slice(&[FRAME_VERSION, kind]);
    out.extend_from_slice(&number.to_be_bytes());
}

pub(crate) fn decode_number(body: &[u8]) -> Result<u64, FrameError> {
    let mut reader = BodyReader(body);
    let number = reader.u64()?;
    if !reader.0.is_empty() {
        return Err(FrameError::Body("followed by something"));
    }
    Ok(number)
}

pub(crate) fn decode_publish(mut reader: BodyReader<'_>) -> Result<Publish<'_>, FrameError> {
    let [flags] = reader.array()?;
    if flags & !FLAGS_KNOWN != 0 {
        return Err(FrameError::Body("publish flags"));
    }
    let qos = Qos::from_u8(flags & FLAG_QOS).ok_or(FrameError::Body("quality of service"))?;
    let seq = reader.u64()?;
    let expiry = if flags & FLAG_EXPIRY != 0 { Some(reader.u32()?) } else { None };
    let publisher = if flags & FLAG_PUBLISHER != 0 { Some(reader.text()?) } else { None };
    let topic = TopicRef::parse(reader.text()?).map_err(|_| FrameError::Body("topic name"))?;
    let properties_len = reader.u32()? as usize;
    let properties = reader.take(properties_len)?;
    let retain = flags & FLAG_RETAIN != 0;
    Ok(Publish { seq, qos, retain, expiry, publisher, topic, properties, payload: reader.0 })
}

/// The unread part of a frame body.
pub(crate) struct BodyReader<'a>(&'a [u8]);

impl<'a> BodyReader<'a> {
    pub(crate) fn new(body: &'a [u8]) -> Self {
        Self(body)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], FrameError> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(FrameError::Body("truncated"))?;
        self.0 = rest;
        Ok(taken)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], FrameError> {
        let (taken, rest) = self.0.split_first_chunk::<N>().ok_or(FrameError::Body("truncated"))?;
        self.0 = rest;
        Ok(*taken)
    }

    fn u32(&mut self) -> Result<u32, FrameError> {
        self.array().map(u32::from_be_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, FrameError> {
        self.array().map(u64::from_be_bytes)
    }

    pub(crate) fn position(&mut self) -> Result<LogPosition, FrameError> {
        Ok(LogPosition { incarnation: self.u64()?, seq: self.u64()? })
    }

    /// Reads the log positions of a message and its predecessor.
    pub(crate) fn positions(&mut self) -> Result<(LogPosition, LogPosition), FrameError> {
        let (position, before) = (self.position()?, self.position()?);
        if position <= before {
            return Err(FrameError::Body("order of messages"));
        }
        Ok((position, before))
    }

    /// Reads a Share Name and a Topic Filter.
    pub(crate) fn group(&mut self) -> Result<(ShareName, TopicFilter), FrameError> {
        let share = ShareName::parse(self.text()?).map_err(|_| FrameError::Body("share group"))?;
        let filter = TopicFilter::parse(self.text()?).map_err(|_| FrameError::Body("topic filter"))?;
        Ok((share, filter))
    }

    pub(crate) fn text(&mut self) -> Result<&'a str, FrameError> {
        let len = u16::from_be_bytes(self.array()?);
        let bytes = self.take(usize::from(len))?;
        simdutf8::basic::from_utf8(bytes).map_err(|_| FrameError::Body("text is not UTF-8"))
    }
}
