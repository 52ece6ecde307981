//! Frames of questions: what one node asks another one in place of its HTTP interface, and the answer in pieces.

use super::{Answer, RemoteQuery};
use crate::cluster::frame::feature_bits::FEATURE_SESSIONS;
use crate::cluster::frame::{
    CONTROL_FRAME_LEN_MAX, ControlFrame, FrameError, Kinds, PIECE_BYTES_MAX, append, get, write,
};

/// The kinds of these frames.
pub(super) const KINDS: &[Kinds] = &[Kinds::control(ASK..=ANSWER, "question").needing(FEATURE_SESSIONS)];

/// Bytes of a question's path: a node takes no longer request line over HTTP either.
const PATH_BYTES_MAX: usize = 16 << 10;

const ASK: u8 = 0x3c;
const ANSWER: u8 = 0x3d;

/// What nodes say to each other for people who ask one of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryFrame {
    /// The sender wants to know something of the receiver.
    Ask {
        /// Of the sender.
        number: u64,
        /// What.
        query: RemoteQuery,
    },
    /// A piece of the answer; the pieces come in their order.
    Answer {
        /// Of the receiver.
        number: u64,
        /// As in HTTP, the same in each piece.
        status: u16,
        /// Nothing follows.
        is_last: bool,
        /// At most [`PIECE_BYTES_MAX`].
        bytes: Vec<u8>,
    },
}

impl ControlFrame for QueryFrame {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match self {
            Self::Ask { number, query } => {
                let RemoteQuery { removes, may_change, path } = query;
                if PATH_BYTES_MAX < path.len() {
                    return Err(FrameError::Body("too long a path"));
                }
                append(out, ASK, CONTROL_FRAME_LEN_MAX, |out| {
                    write(out, &(number, removes, may_change, path.as_str()))
                })
            }
            Self::Answer { number, status, is_last, bytes } => {
                append(out, ANSWER, CONTROL_FRAME_LEN_MAX, |out| {
                    write(out, &(number, status, is_last))?;
                    out.extend_from_slice(bytes);
                    Ok(())
                })
            }
        }
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        match kind {
            ASK => {
                let (number, removes, may_change, path) = get::<(u64, bool, bool, &str)>(body)?;
                if PATH_BYTES_MAX < path.len() {
                    return Err(FrameError::Body("too long a path"));
                }
                Ok(Self::Ask { number, query: RemoteQuery { removes, may_change, path: path.to_owned() } })
            }
            ANSWER => {
                let ((number, status, is_last), bytes) =
                    postcard::take_from_bytes(body).map_err(|_| FrameError::Body("not what its kind has"))?;
                if PIECE_BYTES_MAX < bytes.len() {
                    return Err(FrameError::Body("too long a piece"));
                }
                Ok(Self::Answer { number, status, is_last, bytes: bytes.to_vec() })
            }
            _ => Err(FrameError::Kind(kind)),
        }
    }
}

impl QueryFrame {
    /// An answer in frames of bounded length; one at least.
    pub fn pieces(number: u64, answer: Answer) -> impl Iterator<Item = Self> {
        let Answer { status, body } = answer;
        let mut begin = Some(0);
        std::iter::from_fn(move || {
            let rest = &body[begin?..];
            let bytes = rest[..rest.len().min(PIECE_BYTES_MAX)].to_vec();
            let is_last = bytes.len() == rest.len();
            begin = begin.filter(|_| !is_last).map(|begin| begin + bytes.len());
            Some(Self::Answer { number, status, is_last, bytes })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(len: usize, expected: &[(usize, bool)]) {
        let body: Vec<u8> = (0..len).map(|n| n as u8).collect();
        let (mut pieces, mut joined) = (Vec::new(), Vec::new());
        for frame in QueryFrame::pieces(7, Answer { status: 200, body: body.clone() }) {
            let mut encoded = Vec::new();
            frame.encode(&mut encoded).unwrap();
            let QueryFrame::Answer { number: 7, status: 200, is_last, bytes } = frame else {
                panic!("{frame:?}")
            };
            pieces.push((bytes.len(), is_last));
            joined.extend(bytes);
        }
        assert_eq!((pieces.as_slice(), joined), (expected, body));
    }

    #[test]
    fn an_answer_has_as_many_pieces_as_it_needs() {
        check(0, &[(0, true)]);
        check(1, &[(1, true)]);
        check(PIECE_BYTES_MAX, &[(PIECE_BYTES_MAX, true)]);
        check(PIECE_BYTES_MAX + 1, &[(PIECE_BYTES_MAX, false), (1, true)]);
    }
}
