//! Frames for spooled messages, which the receiver must store for persistent sessions, and for their
//! watermarks.

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::topic::{ShareName, TopicFilter};

use crate::frame::publish::{
    BodyReader, PUBLISH, Publish, decode_number, decode_publish, encode_number, group_len, push_group,
};
use crate::frame::{FRAME_VERSION, FrameError, HEADER_LEN, Kinds, LENGTH_LEN};
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// The kinds of these frames.
pub(super) const KINDS: &[Kinds] = &[Kinds::data(PUBLISH..=ACK), Kinds::data(ENTRUST..=ENTRUST_SHARED)];

const ACK: u8 = 0x42;
pub(crate) const ENTRUST: u8 = 0x47;
const KEPT: u8 = 0x48;
const ENTRUST_SHARED: u8 = 0x49;

/// A forwarded message, or an acknowledgement of such messages.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForwardData<'a> {
    /// One publish, forwarded once and never again.
    Publish(Publish<'a>),
    /// Cumulative acknowledgement: the number of frames received over the link's lifetime, excluding
    /// acknowledgements.
    Ack(u64),
    /// A spooled message, which the receiver must store.
    Entrust(Entrust<'a>),
    /// A spooled message for a member of a shared subscription.
    EntrustShared(EntrustShared<'a>),
    /// The sender's watermarks for spooled messages.
    Kept(Kept),
}

impl<'a> ForwardData<'a> {
    /// Reads the body of a frame, without copying.
    ///
    /// # Errors
    /// Any error is a protocol violation by the peer; the caller must close the link.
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

/// A spooled message, which the receiver must store. Its message id has the sender's node id and the
/// incarnation of its log position.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entrust<'a> {
    /// The message's position in the sender's spool for the receiver.
    pub position: LogPosition,
    /// The position of the preceding message; all zero if the receiver has stored all earlier ones. The
    /// receiver accepts this message only after its predecessor.
    pub before: LogPosition,
    /// Whether the message is for persistent sessions only, because it was published while the receiver was
    /// offline.
    pub is_late: bool,
    /// The timestamp of a retained message. If set, the receiver retains the message too.
    pub stamp: Option<Stamp>,
    /// The message.
    pub publish: Publish<'a>,
}

/// A spooled message for one member of a shared subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntrustShared<'a> {
    /// As in [`Entrust`].
    pub position: LogPosition,
    /// As in [`Entrust`].
    pub before: LogPosition,
    /// The group.
    pub share: ShareName,
    /// The group's Topic Filter.
    pub filter: TopicFilter,
    /// The message.
    pub publish: Publish<'a>,
}

/// The sender's watermarks for the messages that the receiver has spooled for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept {
    /// Last position that the sender has received.
    pub taken: LogPosition,
    /// Last position that is durable on the sender.
    pub kept: LogPosition,
}

impl Entrust<'_> {
    pub(super) const HEAD_LEN: usize = 2 * POSITION_LEN + 1 + 8 + 16;

    /// Appends the frame in one go.
    ///
    /// # Errors
    /// As for [`Publish::encode`].
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        let mut head = [0; Self::HEAD_LEN];
        let (positions, rest) = head.split_at_mut(2 * POSITION_LEN);
        positions[..POSITION_LEN].copy_from_slice(&encode_position(self.position));
        positions[POSITION_LEN..].copy_from_slice(&encode_position(self.before));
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
        let mut head = Vec::with_capacity(2 * POSITION_LEN + group_len(&self.share, &self.filter));
        head.extend_from_slice(&encode_position(self.position));
        head.extend_from_slice(&encode_position(self.before));
        push_group(&self.share, &self.filter, &mut head)?;
        self.publish.encode_as(ENTRUST_SHARED, &head, out)
    }
}

impl Kept {
    /// Appends the frame.
    pub fn encode(&self, out: &mut Vec<u8>) {
        const LENGTH: u32 = (HEADER_LEN - LENGTH_LEN + 2 * POSITION_LEN) as u32;
        out.extend_from_slice(&LENGTH.to_be_bytes());
        out.extend_from_slice(&[FRAME_VERSION, KEPT]);
        out.extend_from_slice(&encode_position(self.taken));
        out.extend_from_slice(&encode_position(self.kept));
    }
}

pub(super) const POSITION_LEN: usize = 16;

pub(super) fn encode_position(position: LogPosition) -> [u8; POSITION_LEN] {
    ((u128::from(position.incarnation) << 64) | u128::from(position.seq)).to_be_bytes()
}

/// Appends the acknowledgement of the link's first `count` publish frames.
pub fn encode_data_ack(count: u64, out: &mut Vec<u8>) {
    encode_number(ACK, count, out);
}

fn decode_entrust(mut reader: BodyReader<'_>) -> Result<Entrust<'_>, FrameError> {
    let (position, before) = reader.positions()?;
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
    Ok(Entrust { position, before, is_late, stamp, publish })
}

fn decode_entrust_shared(mut reader: BodyReader<'_>) -> Result<EntrustShared<'_>, FrameError> {
    let (position, before) = reader.positions()?;
    let (share, filter) = reader.group()?;
    Ok(EntrustShared { position, before, share, filter, publish: decode_publish(reader)? })
}

fn decode_kept(mut reader: BodyReader<'_>) -> Result<Kept, FrameError> {
    let kept = Kept { taken: reader.position()?, kept: reader.position()? };
    if !reader.is_empty() {
        return Err(FrameError::Body("followed by something"));
    }
    Ok(kept)
}
