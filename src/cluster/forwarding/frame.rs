//! Frames of messages that the receiver has to keep for persistent sessions, and of how far it does.

use crate::cluster::frame::publish::{
    BodyReader, PUBLISH, Publish, decode_number, decode_publish, encode_number, group_len, push_group,
};
use crate::cluster::frame::{FRAME_VERSION, FrameError, HEADER_LEN, Kinds, LENGTH_LEN};
use crate::cluster::node_id::NodeId;
use crate::cluster::stamp::Stamp;
use crate::log_position::LogPosition;
use crate::topic::{ShareName, TopicFilter};

/// The kinds of these frames.
pub(super) const KINDS: &[Kinds] = &[Kinds::data(PUBLISH..=ACK), Kinds::data(ENTRUST..=ENTRUST_SHARED)];

const ACK: u8 = 0x42;
const ENTRUST: u8 = 0x47;
const KEPT: u8 = 0x48;
const ENTRUST_SHARED: u8 = 0x49;

/// A forwarded message, or an acknowledgement of such messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForwardData<'a> {
    /// One publish, forwarded once and never again.
    Publish(Publish<'a>),
    /// How many frames of this link's life, acknowledgements not counted, the receiver has taken. Cumulative.
    Ack(u64),
    /// A message that the receiver has to keep.
    Entrust(Entrust<'a>),
    /// The same for a member of a group.
    EntrustShared(EntrustShared<'a>),
    /// How far the sender keeps such messages.
    Kept(Kept),
}

impl<'a> ForwardData<'a> {
    /// Reads the body of a frame, without copying.
    ///
    /// # Errors
    /// The peer's fault, whatever it is: the link is to be closed.
    pub fn decode(kind: u8, body: &'a [u8]) -> Result<Self, FrameError> {
        match kind {
            PUBLISH => decode_publish(BodyReader::new(body)).map(Self::Publish),
            ACK => decode_number(body).map(Self::Ack),
            ENTRUST => decode_entrust(BodyReader::new(body)).map(Self::Entrust),
            KEPT => decode_kept(BodyReader::new(body)).map(Self::Kept),
            ENTRUST_SHARED => decode_entrust_shared(BodyReader::new(body)).map(Self::EntrustShared),
            _ => Err(FrameError::Kind(kind)),
        }
    }
}

/// A message that the receiver has to keep. Its node is the link's other end, its incarnation that of the mark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entrust<'a> {
    /// Its place among those that the sender has for the receiver.
    pub mark: LogPosition,
    /// The place of the one before it; all zero when the receiver keeps all that were before it. One that has not taken that
    /// one does not take this one.
    pub before: LogPosition,
    /// It is for persistent sessions only: it was published while the receiver was away.
    pub is_late: bool,
    /// With which it was retained, if it was: then the receiver retains it as well.
    pub stamp: Option<Stamp>,
    /// The message.
    pub publish: Publish<'a>,
}

/// A message for one member of a shared subscription that the receiver has to keep: it was published while the receiver was
/// away, and nobody else had members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntrustShared<'a> {
    /// As in [`Entrust`].
    pub mark: LogPosition,
    /// As in [`Entrust`].
    pub before: LogPosition,
    /// The group.
    pub share: ShareName,
    /// What its members have subscribed to.
    pub filter: TopicFilter,
    /// The message.
    pub publish: Publish<'a>,
}

/// How far the sender has got with what the receiver has entrusted to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept {
    /// It has taken everything up to here.
    pub taken: LogPosition,
    /// Up to here that outlives it, if anything does.
    pub kept: LogPosition,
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

/// Appends the acknowledgement of the first `count` publish frames of the link's life.
pub fn encode_data_ack(count: u64, out: &mut Vec<u8>) {
    encode_number(ACK, count, out);
}

fn decode_entrust(mut reader: BodyReader<'_>) -> Result<Entrust<'_>, FrameError> {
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

fn decode_entrust_shared(mut reader: BodyReader<'_>) -> Result<EntrustShared<'_>, FrameError> {
    let (mark, before) = reader.marks()?;
    let (share, filter) = reader.group()?;
    Ok(EntrustShared { mark, before, share, filter, publish: decode_publish(reader)? })
}

fn decode_kept(mut reader: BodyReader<'_>) -> Result<Kept, FrameError> {
    let kept = Kept { taken: reader.mark()?, kept: reader.mark()? };
    if !reader.is_empty() {
        return Err(FrameError::Body("followed by something"));
    }
    Ok(kept)
}
