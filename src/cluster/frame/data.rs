//! Frames of the data stream: publishes and their acknowledgements. Laid out by hand, big end first.

use std::time::{Duration, Instant};

use super::entrust::{Entrust, EntrustShared, Kept};
use super::group::{Order, SETTLED_MAX, SettledOrders};
use super::retained::{RETAIN_HEAD_LEN, Retain, RetainMoved};
use super::{DATA_FRAME_LEN_MAX, FRAME_VERSION, FrameError, HEADER_LEN, LENGTH_LEN, append, open};
use crate::cluster::node_id::NodeId;
use crate::cluster::stamp::Stamp;
use crate::log_position::LogPosition;
use crate::message::{DeliveryOutcome, Expired, Publication, Qos, Room};
use crate::topic::{ShareName, TopicFilter, TopicRef};

const PUBLISH: u8 = 0x41;
const ACK: u8 = 0x42;
const RETAIN: u8 = 0x43;
const RETAIN_DONE: u8 = 0x44;
const ORDER: u8 = 0x45;
const SETTLED: u8 = 0x46;
const ENTRUST: u8 = 0x47;
const KEPT: u8 = 0x48;
const ENTRUST_SHARED: u8 = 0x49;
const RETAIN_MOVED: u8 = 0x4c;

/// How an order that is done is told; else the room of its refusal.
const SETTLED_DONE: u8 = 0xff;

const FLAG_QOS: u8 = 0b0000_0011;
const FLAG_RETAIN: u8 = 0b0000_0100;
const FLAG_EXPIRY: u8 = 0b0000_1000;
const FLAG_PUBLISHER: u8 = 0b0001_0000;
const FLAGS_KNOWN: u8 = FLAG_QOS | FLAG_RETAIN | FLAG_EXPIRY | FLAG_PUBLISHER;

/// What the data stream of a link carries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Data<'a> {
    /// One publish, forwarded once and never again.
    Publish(Publish<'a>),
    /// How many frames of this link's life, acknowledgements not counted, the receiver has taken. Cumulative.
    Ack(u64),
    /// A retained message, as it was published or as a part of an answer. Only for peers with the feature.
    Retain(Retain<'a>),
    /// The answer to the question of this number is complete.
    RetainDone(u64),
    /// A message for a member of a group. Only for peers with the feature.
    Order(Order<'a>),
    /// What became of orders. Only for peers with the feature.
    Settled(SettledOrders),
    /// A message that the receiver has to keep. Only for peers with the feature.
    Entrust(Entrust<'a>),
    /// The same for a member of a group. Only for peers with the feature.
    EntrustShared(EntrustShared<'a>),
    /// How far the sender keeps such messages. Only for peers with the feature.
    Kept(Kept),
    /// What the receiver has retained for a topic is out of date. Only for peers with the feature.
    RetainMoved(RetainMoved<'a>),
}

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
    /// Where it goes.
    pub topic: TopicRef<'a>,
    /// The forwarded properties in MQTT 5 encoding, without their length. Opaque here: the sender's codec checked them.
    pub properties: &'a [u8],
    /// The application message.
    pub payload: &'a [u8],
}

impl<'a> Publish<'a> {
    /// A publication that leaves `now` with this number. Only one that can expire takes a look at the clock.
    ///
    /// # Errors
    /// When it has expired, so that it is not to be sent [MQTT5-3.3.2-5].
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
        // An instant beyond what the clock can say never comes.
        let expires_at = self.expiry.and_then(|left| now.checked_add(Duration::from_secs(left.into())));
        Publication { topic, payload, qos, retain, properties, expires_at, publisher }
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

    /// Appends the frame with something between its header and its body.
    fn encode_as(&self, kind: u8, head: &[u8], out: &mut Vec<u8>) -> Result<(), FrameError> {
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

impl Retain<'_> {
    /// Bytes of the frame.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        RETAIN_HEAD_LEN + self.publish.encoded_len()
    }

    /// Appends the frame in one go.
    ///
    /// # Errors
    /// As for [`Publish::encode`].
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        let mut head = [0; RETAIN_HEAD_LEN];
        head[..8].copy_from_slice(&self.stamp.time.to_be_bytes());
        head[8..24].copy_from_slice(&self.stamp.node.as_u128().to_be_bytes());
        head[24..].copy_from_slice(&self.ask.unwrap_or(0).to_be_bytes());
        self.publish.encode_as(RETAIN, &head, out)
    }
}

impl Order<'_> {
    /// Bytes of the frame.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        self.head_len() + self.publish.encoded_len()
    }

    fn head_len(&self) -> usize {
        8 + 1 + group_len(&self.share, &self.filter)
    }

    /// Appends the frame in one go.
    ///
    /// # Errors
    /// As for [`Publish::encode`].
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        let mut head = Vec::with_capacity(self.head_len());
        head.extend_from_slice(&self.number.to_be_bytes());
        head.push(self.least as u8);
        push_group(&self.share, &self.filter, &mut head)?;
        self.publish.encode_as(ORDER, &head, out)
    }
}

fn group_len(share: &ShareName, filter: &TopicFilter) -> usize {
    2 + share.as_str().len() + 2 + filter.as_str().len()
}

fn push_group(share: &ShareName, filter: &TopicFilter, head: &mut Vec<u8>) -> Result<(), FrameError> {
    for text in [share.as_str(), filter.as_str()] {
        let (len, text) = sized(text)?;
        head.extend_from_slice(&len);
        head.extend_from_slice(text.as_bytes());
    }
    Ok(())
}

impl Entrust<'_> {
    const HEAD_LEN: usize = 2 * MARK_LEN + 1 + 8 + 16;

    /// Appends the frame in one go.
    ///
    /// # Errors
    /// As for [`Publish::encode`].
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        let mut head = [0; Self::HEAD_LEN];
        let (marks, rest) = head.split_at_mut(2 * MARK_LEN);
        marks[..MARK_LEN].copy_from_slice(&encode_mark(self.mark));
        marks[MARK_LEN..].copy_from_slice(&encode_mark(self.before));
        rest[0] = self.is_late.into();
        if let Some(Stamp { time, node }) = self.stamp {
            rest[1..9].copy_from_slice(&time.to_be_bytes());
            rest[9..].copy_from_slice(&node.as_u128().to_be_bytes());
        }
        self.publish.encode_as(ENTRUST, &head, out)
    }
}

impl EntrustShared<'_> {
    /// Appends the frame in one go.
    ///
    /// # Errors
    /// As for [`Publish::encode`].
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        let mut head = Vec::with_capacity(2 * MARK_LEN + group_len(&self.share, &self.filter));
        head.extend_from_slice(&encode_mark(self.mark));
        head.extend_from_slice(&encode_mark(self.before));
        push_group(&self.share, &self.filter, &mut head)?;
        self.publish.encode_as(ENTRUST_SHARED, &head, out)
    }
}

impl Kept {
    /// Appends the frame.
    pub fn encode(&self, out: &mut Vec<u8>) {
        const LENGTH: u32 = (HEADER_LEN - LENGTH_LEN + 2 * MARK_LEN) as u32;
        out.extend_from_slice(&LENGTH.to_be_bytes());
        out.extend_from_slice(&[FRAME_VERSION, KEPT]);
        out.extend_from_slice(&encode_mark(self.taken));
        out.extend_from_slice(&encode_mark(self.kept));
    }
}

const MARK_LEN: usize = 16;

fn encode_mark(mark: LogPosition) -> [u8; MARK_LEN] {
    ((u128::from(mark.incarnation) << 64) | u128::from(mark.seq)).to_be_bytes()
}

impl SettledOrders {
    /// Appends the frame.
    ///
    /// # Errors
    /// It has more than [`SETTLED_MAX`] entries; `out` is then unchanged.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        if SETTLED_MAX < self.settled.len() {
            return Err(FrameError::Body("too many orders"));
        }
        append(out, SETTLED, DATA_FRAME_LEN_MAX, |out| {
            out.extend_from_slice(&self.lost.to_be_bytes());
            for (number, settled) in &self.settled {
                out.extend_from_slice(&number.to_be_bytes());
                out.push(match settled {
                    DeliveryOutcome::Done => SETTLED_DONE,
                    DeliveryOutcome::Refused(best) => *best as u8,
                });
            }
            Ok(())
        })
    }
}

impl RetainMoved<'_> {
    /// Appends the frame.
    ///
    /// # Errors
    /// Never for a topic that was parsed.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        const HEAD_LEN: usize = HEADER_LEN + 8 + 16;
        let (len, topic) = sized(self.topic.as_str())?;
        let length = HEAD_LEN + len.len() + topic.len() - LENGTH_LEN;
        let length = u32::try_from(length).map_err(|_| FrameError::Length(length))?;
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(&[FRAME_VERSION, RETAIN_MOVED]);
        out.extend_from_slice(&self.stamp.time.to_be_bytes());
        out.extend_from_slice(&self.stamp.node.as_u128().to_be_bytes());
        out.extend_from_slice(&len);
        out.extend_from_slice(topic.as_bytes());
        Ok(())
    }
}

fn sized(text: &str) -> Result<([u8; 2], &str), FrameError> {
    let len = u16::try_from(text.len()).map_err(|_| FrameError::Length(text.len()))?;
    Ok((len.to_be_bytes(), text))
}

/// Appends the acknowledgement of the first `count` publish frames of the link's life.
pub fn encode_data_ack(count: u64, out: &mut Vec<u8>) {
    encode_number(ACK, count, out);
}

/// Appends the end of the answer to a question.
pub fn encode_retain_done(ask: u64, out: &mut Vec<u8>) {
    encode_number(RETAIN_DONE, ask, out);
}

fn encode_number(kind: u8, number: u64, out: &mut Vec<u8>) {
    const LENGTH: u32 = (HEADER_LEN - LENGTH_LEN + size_of::<u64>()) as u32;
    out.extend_from_slice(&LENGTH.to_be_bytes());
    out.extend_from_slice(&[FRAME_VERSION, kind]);
    out.extend_from_slice(&number.to_be_bytes());
}

/// Reads exactly one frame of the data stream, without copying.
///
/// # Errors
/// The peer's fault, whatever it is: the link is to be closed.
pub fn decode_data(frame: &[u8]) -> Result<Data<'_>, FrameError> {
    let (kind, body) = open(frame, DATA_FRAME_LEN_MAX)?;
    match kind {
        PUBLISH => decode_publish(Reader(body)).map(Data::Publish),
        ACK => decode_number(body).map(Data::Ack),
        RETAIN => decode_retain(Reader(body)).map(Data::Retain),
        RETAIN_DONE => decode_number(body).map(Data::RetainDone),
        ORDER => decode_order(Reader(body)).map(Data::Order),
        SETTLED => decode_settled(Reader(body)).map(Data::Settled),
        ENTRUST => decode_entrust(Reader(body)).map(Data::Entrust),
        KEPT => decode_kept(Reader(body)).map(Data::Kept),
        ENTRUST_SHARED => decode_entrust_shared(Reader(body)).map(Data::EntrustShared),
        RETAIN_MOVED => decode_moved(Reader(body)).map(Data::RetainMoved),
        _ => Err(FrameError::Kind(kind)),
    }
}

fn decode_number(body: &[u8]) -> Result<u64, FrameError> {
    let mut reader = Reader(body);
    let number = reader.u64()?;
    if !reader.0.is_empty() {
        return Err(FrameError::Body("followed by something"));
    }
    Ok(number)
}

fn decode_moved(mut reader: Reader<'_>) -> Result<RetainMoved<'_>, FrameError> {
    let time = reader.u64()?;
    let node = NodeId::new(u128::from_be_bytes(reader.array()?));
    let topic = TopicRef::parse(reader.text()?).map_err(|_| FrameError::Body("topic name"))?;
    if !reader.0.is_empty() {
        return Err(FrameError::Body("followed by something"));
    }
    Ok(RetainMoved { stamp: Stamp { time, node }, topic })
}

fn decode_retain(mut reader: Reader<'_>) -> Result<Retain<'_>, FrameError> {
    let time = reader.u64()?;
    let node = NodeId::new(u128::from_be_bytes(reader.array()?));
    let ask = Some(reader.u64()?).filter(|ask| *ask != 0);
    let publish = decode_publish(reader)?;
    if !publish.retain {
        return Err(FrameError::Body("not to be retained"));
    }
    Ok(Retain { stamp: Stamp { time, node }, ask, publish })
}

fn decode_order(mut reader: Reader<'_>) -> Result<Order<'_>, FrameError> {
    let number = reader.u64()?;
    let [least] = reader.array()?;
    let least = Room::from_u8(least).ok_or(FrameError::Body("room"))?;
    let (share, filter) = reader.group()?;
    Ok(Order { number, least, share, filter, publish: decode_publish(reader)? })
}

fn decode_entrust(mut reader: Reader<'_>) -> Result<Entrust<'_>, FrameError> {
    let (mark, before) = reader.marks()?;
    let is_late = match reader.array()? {
        [0] => false,
        [1] => true,
        _ => return Err(FrameError::Body("audience")),
    };
    let time = reader.u64()?;
    let node = NodeId::new(u128::from_be_bytes(reader.array()?));
    let stamp = Some(Stamp { time, node }).filter(|stamp| stamp.time != 0);
    let publish = decode_publish(reader)?;
    if stamp.is_some() && !publish.retain {
        return Err(FrameError::Body("not to be retained"));
    }
    Ok(Entrust { mark, before, is_late, stamp, publish })
}

fn decode_entrust_shared(mut reader: Reader<'_>) -> Result<EntrustShared<'_>, FrameError> {
    let (mark, before) = reader.marks()?;
    let (share, filter) = reader.group()?;
    Ok(EntrustShared { mark, before, share, filter, publish: decode_publish(reader)? })
}

fn decode_kept(mut reader: Reader<'_>) -> Result<Kept, FrameError> {
    let kept = Kept { taken: reader.mark()?, kept: reader.mark()? };
    if !reader.0.is_empty() {
        return Err(FrameError::Body("followed by something"));
    }
    Ok(kept)
}

fn decode_settled(mut reader: Reader<'_>) -> Result<SettledOrders, FrameError> {
    let lost = reader.u64()?;
    let mut settled = Vec::new();
    while !reader.0.is_empty() {
        let number = reader.u64()?;
        let [how] = reader.array()?;
        let how = match how {
            SETTLED_DONE => DeliveryOutcome::Done,
            room => DeliveryOutcome::Refused(Room::from_u8(room).ok_or(FrameError::Body("room"))?),
        };
        settled.push((number, how));
        if SETTLED_MAX < settled.len() {
            return Err(FrameError::Body("too many orders"));
        }
    }
    Ok(SettledOrders { lost, settled })
}

fn decode_publish(mut reader: Reader<'_>) -> Result<Publish<'_>, FrameError> {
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

/// What is left of a body.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8], FrameError> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or(FrameError::Body("cut off"))?;
        self.0 = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], FrameError> {
        let (taken, rest) = self.0.split_first_chunk::<N>().ok_or(FrameError::Body("cut off"))?;
        self.0 = rest;
        Ok(*taken)
    }

    fn u32(&mut self) -> Result<u32, FrameError> {
        self.array().map(u32::from_be_bytes)
    }

    fn u64(&mut self) -> Result<u64, FrameError> {
        self.array().map(u64::from_be_bytes)
    }

    fn mark(&mut self) -> Result<LogPosition, FrameError> {
        Ok(LogPosition { incarnation: self.u64()?, seq: self.u64()? })
    }

    /// The place of a message, and that of the one before it.
    fn marks(&mut self) -> Result<(LogPosition, LogPosition), FrameError> {
        let (mark, before) = (self.mark()?, self.mark()?);
        if mark <= before {
            return Err(FrameError::Body("order of messages"));
        }
        Ok((mark, before))
    }

    /// A share group, and what its members have subscribed to.
    fn group(&mut self) -> Result<(ShareName, TopicFilter), FrameError> {
        let share = ShareName::parse(self.text()?).map_err(|_| FrameError::Body("share group"))?;
        let filter = TopicFilter::parse(self.text()?).map_err(|_| FrameError::Body("topic filter"))?;
        Ok((share, filter))
    }

    fn text(&mut self) -> Result<&'a str, FrameError> {
        let len = u16::from_be_bytes(self.array()?);
        let bytes = self.take(usize::from(len))?;
        simdutf8::basic::from_utf8(bytes).map_err(|_| FrameError::Body("text is not UTF-8"))
    }
}
