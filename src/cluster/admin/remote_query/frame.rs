//! Remote query frames: an HTTP API request sent over the link, and its answer in chunks.

use super::{Answer, QueryMethod, RemoteQuery};
use crate::frame::feature_bits::FEATURE_SESSIONS;
use crate::frame::{
    CONTROL_FRAME_LEN_MAX, ControlFrame, FrameError, Kinds, PIECE_BYTES_MAX, append, get, put, write,
};

/// The kinds of these frames.
pub(super) const KINDS: &[Kinds] = &[
    Kinds::control(ASK..=ANSWER, "question").needing(FEATURE_SESSIONS),
    Kinds::control(POST..=POST, "question").needing(FEATURE_SESSIONS).announced_by(FEATURE_POST),
];

/// Feature bit: remote queries with a body (frame kind 0x3f).
pub(super) const FEATURE_POST: u64 = 1 << 22;

/// Maximum length of a query's path, equal to the limit for an HTTP request line.
pub(super) const PATH_BYTES_MAX: usize = 16 << 10;
/// Maximum length of a query's body, equal to the limit for an HTTP request.
pub(super) const BODY_BYTES_MAX: usize = 64 << 10;

const ASK: u8 = 0x3c;
const ANSWER: u8 = 0x3d;
const POST: u8 = 0x3f;

/// A frame of a remote query, which a node makes on behalf of an API user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryFrame {
    /// A query for the receiver.
    Ask {
        /// The sender's query number.
        number: u64,
        /// The query.
        query: RemoteQuery,
    },
    /// A chunk of the answer. Chunks arrive in order.
    Answer {
        /// The receiver's query number.
        number: u64,
        /// The HTTP status code, repeated in each chunk.
        status: u16,
        /// Whether this is the last chunk.
        is_last: bool,
        /// At most [`PIECE_BYTES_MAX`].
        bytes: Vec<u8>,
    },
}

impl ControlFrame for QueryFrame {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match self {
            Self::Ask { number, query } => {
                query.check().map_err(FrameError::Body)?;
                let RemoteQuery { method, may_change, path } = query;
                let QueryMethod::Post(body) = method else {
                    let removes = *method == QueryMethod::Delete;
                    return put(out, ASK, &(number, removes, may_change, path.as_str()));
                };
                append(out, POST, CONTROL_FRAME_LEN_MAX, |out| {
                    write(out, &(number, may_change, path.as_str()))?;
                    out.extend_from_slice(body);
                    Ok(())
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

    fn is_query(&self) -> bool {
        true
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        match kind {
            ASK => {
                let (number, removes, may_change, path) = get::<(u64, bool, bool, &str)>(body)?;
                let method = if removes { QueryMethod::Delete } else { QueryMethod::Get };
                Self::checked(number, RemoteQuery { method, may_change, path: path.to_owned() })
            }
            POST => {
                let ((number, may_change, path), body) = postcard::take_from_bytes::<(u64, bool, &str)>(body)
                    .map_err(|_| FrameError::Body("malformed for its kind"))?;
                let method = QueryMethod::Post(body.to_vec());
                Self::checked(number, RemoteQuery { method, may_change, path: path.to_owned() })
            }
            ANSWER => {
                let ((number, status, is_last), bytes) = postcard::take_from_bytes(body)
                    .map_err(|_| FrameError::Body("malformed for its kind"))?;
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
    fn checked(number: u64, query: RemoteQuery) -> Result<Self, FrameError> {
        query.check().map_err(FrameError::Body)?;
        Ok(Self::Ask { number, query })
    }

    /// Splits an answer into one or more frames of bounded length.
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
    fn remote_query_answer_is_split_into_chunks() {
        check(0, &[(0, true)]);
        check(1, &[(1, true)]);
        check(PIECE_BYTES_MAX, &[(PIECE_BYTES_MAX, true)]);
        check(PIECE_BYTES_MAX + 1, &[(PIECE_BYTES_MAX, false), (1, true)]);
    }
}
