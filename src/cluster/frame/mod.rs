//! The frames of a mesh link, before encryption; docs/internals/protocol.md specifies every byte. Sans-io.
//!
//! A frame is a length, a version, a kind and a body. Control frames have postcard bodies, defined by structs
//! private to their feature's `frame` module; PUBLISH is encoded by hand. Decoding checks every field and
//! returns validated types.

pub(super) mod feature_bits;
pub mod heartbeat;
pub mod publish;

use std::ops::RangeInclusive;

use flockmq_mqtt::session::ClientId;
use serde::{Deserialize, Serialize};
use thiserror::Error;

/// The version of the frames described here.
pub const FRAME_VERSION: u8 = 1;
/// Length, version and kind.
pub const HEADER_LEN: usize = LENGTH_LEN + 2;
/// The longest control frame, header included.
pub const CONTROL_FRAME_LEN_MAX: usize = 1_024 * 1_024;
/// The longest data frame, header included: the longest MQTT packet and what a link adds to it.
pub const DATA_FRAME_LEN_MAX: usize = 268_435_455 + 128 * 1_024;

pub(super) const LENGTH_LEN: usize = 4;
const _: () = assert!(CONTROL_FRAME_LEN_MAX <= DATA_FRAME_LEN_MAX);

/// Maximum session bytes per frame. Heartbeats and route changes can be sent between chunks.
pub const PIECE_BYTES_MAX: usize = 64 * 1_024;

/// A Client Identifier is limited by the length of an MQTT string.
pub(super) const CLIENT_ID_BYTES_MAX: usize = 65_535;

/// The frames that one feature sends on the control stream.
pub trait ControlFrame: Send + 'static {
    /// Appends the frame.
    ///
    /// # Errors
    /// The frame would be longer than its limit; `out` is then unchanged.
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError>;

    /// Whether the frame belongs to a remote query, and so does not count as a frame about sessions.
    fn is_query(&self) -> bool {
        false
    }

    /// Reads the body of a frame.
    ///
    /// # Errors
    /// The kind belongs to another feature, or the body is malformed.
    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError>
    where
        Self: Sized;

    /// Reads exactly one frame of the control stream.
    ///
    /// # Errors
    /// Any error is a protocol violation by the peer; the caller must close the link.
    fn from_bytes(frame: &[u8]) -> Result<Self, FrameError>
    where
        Self: Sized,
    {
        let (kind, body) = open(frame, CONTROL_FRAME_LEN_MAX)?;
        Self::decode(kind, body)
    }
}

/// A range of frame kinds that one feature owns.
pub(super) struct Kinds {
    pub(super) range: RangeInclusive<u8>,
    /// True for the data stream, false for the control stream.
    pub(super) is_data: bool,
    /// The name in the error for a frame that arrives in the wrong place.
    pub(super) name: &'static str,
    /// The feature bits that a node must have announced to accept these frames.
    pub(super) needs: u64,
    /// The feature bit that these frames add to the hello; 0 for frames that every supported release knows.
    pub(super) bit: u64,
}

impl Kinds {
    pub(super) const fn control(range: RangeInclusive<u8>, name: &'static str) -> Self {
        Self { range, is_data: false, name, needs: 0, bit: 0 }
    }

    pub(super) const fn data(range: RangeInclusive<u8>) -> Self {
        Self { range, is_data: true, name: "publish", needs: 0, bit: 0 }
    }

    pub(super) const fn needing(self, needs: u64) -> Self {
        Self { needs, ..self }
    }

    /// Gives the frames a feature bit of their own. A node announces the bit if it has all that the frames need.
    pub(super) const fn announced_by(self, bit: u64) -> Self {
        Self { bit, ..self }
    }
}

/// An error in encoding or decoding a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum FrameError {
    /// The length field is above the limit or too small for a header.
    #[error("frame length {0} is out of bounds")]
    Length(usize),
    /// The slice is not exactly one frame.
    #[error("the frame is truncated or has trailing bytes")]
    Incomplete,
    /// Made by a version of the protocol that this node does not speak.
    #[error("frame version {0} is unknown")]
    Version(u8),
    /// A kind that this stream does not carry.
    #[error("frame kind {0:#04x} is unknown")]
    Kind(u8),
    /// The body does not follow the layout of its kind.
    #[error("the frame's body is malformed: {0}")]
    Body(&'static str),
}

/// Returns the length of the frame at the start of `bytes`, header included, or `None` if the length field is
/// incomplete.
///
/// # Errors
/// The length is too small for a header or exceeds `frame_len_max`. The check precedes any allocation. The
/// connection is unusable afterwards.
pub fn peek(bytes: &[u8], frame_len_max: usize) -> Result<Option<usize>, FrameError> {
    let Some((length, _)) = bytes.split_first_chunk::<LENGTH_LEN>() else { return Ok(None) };
    let len = (u32::from_be_bytes(*length) as usize).saturating_add(LENGTH_LEN);
    if len < HEADER_LEN || frame_len_max < len {
        return Err(FrameError::Length(len));
    }
    Ok(Some(len))
}

/// Splits exactly one frame into kind and body.
pub(super) fn open(frame: &[u8], frame_len_max: usize) -> Result<(u8, &[u8]), FrameError> {
    if peek(frame, frame_len_max)? != Some(frame.len()) {
        return Err(FrameError::Incomplete);
    }
    match frame[LENGTH_LEN..HEADER_LEN] {
        [FRAME_VERSION, kind] => Ok((kind, &frame[HEADER_LEN..])),
        [version, _] => Err(FrameError::Version(version)),
        _ => Err(FrameError::Incomplete),
    }
}

/// Appends one frame whose body `write` appends. On an error `out` is as before.
pub(super) fn append(
    out: &mut Vec<u8>,
    kind: u8,
    frame_len_max: usize,
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), FrameError>,
) -> Result<(), FrameError> {
    let start = out.len();
    out.extend_from_slice(&[0, 0, 0, 0, FRAME_VERSION, kind]);
    let written = write(out).and_then(|()| {
        let len = out.len() - start;
        let body = u32::try_from(len - LENGTH_LEN).map_err(|_| FrameError::Length(len))?;
        if frame_len_max < len {
            return Err(FrameError::Length(len));
        }
        out[start..start + LENGTH_LEN].copy_from_slice(&body.to_be_bytes());
        Ok(())
    });
    if written.is_err() {
        out.truncate(start);
    }
    written
}

/// Appends a control frame with a postcard body.
pub(super) fn put(out: &mut Vec<u8>, kind: u8, body: &impl Serialize) -> Result<(), FrameError> {
    append(out, kind, CONTROL_FRAME_LEN_MAX, |out| write(out, body))
}

/// Appends a value in postcard's encoding.
pub(super) fn write(out: &mut Vec<u8>, value: &impl Serialize) -> Result<(), FrameError> {
    postcard::to_io(value, out).map_err(|_| FrameError::Body("not encodable"))?;
    Ok(())
}

/// Reads a value that fills `body` exactly.
pub(super) fn get<'a, T: Deserialize<'a>>(body: &'a [u8]) -> Result<T, FrameError> {
    match postcard::take_from_bytes(body) {
        Ok((value, [])) => Ok(value),
        Ok(_) => Err(FrameError::Body("followed by something")),
        Err(_) => Err(FrameError::Body("malformed for its kind")),
    }
}

pub(super) fn client_id(text: &str) -> Result<ClientId, FrameError> {
    ClientId::parse(text, CLIENT_ID_BYTES_MAX).map_err(|_| FrameError::Body("client identifier"))
}
