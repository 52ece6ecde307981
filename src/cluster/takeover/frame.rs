//! Session takeover frames: requests, the session in chunks, and the transfer of ownership.

use flockmq_mqtt::session::{ClientId, Mountpoint};
use serde::{Deserialize, Serialize};

pub use super::applicant::Applicant;
use crate::frame::feature_bits::FEATURE_SESSIONS;
use crate::frame::{
    CLIENT_ID_BYTES_MAX, CONTROL_FRAME_LEN_MAX, ControlFrame, FrameError, Kinds, PIECE_BYTES_MAX, append,
    client_id, get, put, write,
};
use crate::node_id::NodeId;
use crate::stamp::Stamp;

/// Feature bit: session requests state the user, and the node refuses to hand over another user's session.
const FEATURE_OWNERS: u64 = 1 << 17;
/// Feature bit: the node reads [`SessionFrame::Lacking`].
pub(super) const FEATURE_LACKING: u64 = 1 << 20;
/// Feature bit: session requests state the client's mountpoint too.
const FEATURE_TENANTS: u64 = 1 << 24;
/// Feature bit: with standbys, the node's claims wait beyond `cluster.session_timeout` for a peer that it hears.
/// The node also reads the anchor of a tail.
pub(super) const FEATURE_PATIENCE: u64 = 1 << 31;
/// Feature bit: a [`SessionFrame::Held`] that answers a request is followed by [`SessionFrame::Newer`], which has the
/// request's number. Without that, an announcement can be taken for the answer.
pub(super) const FEATURE_NUMBERED_ANSWERS: u64 = 1 << 36;

/// The kinds of these frames.
pub(super) const KINDS: &[Kinds] = &[
    Kinds::control(REQ..=FENCED, "session").needing(FEATURE_SESSIONS).announced_by(FEATURE_NUMBERED_ANSWERS),
    Kinds::control(OFFER..=MOVED, "session").needing(FEATURE_SESSIONS),
    Kinds::control(REQ_BY..=NOT_THEIRS, "session")
        .needing(FEATURE_SESSIONS)
        .announced_by(FEATURE_OWNERS | FEATURE_TENANTS),
    Kinds::control(LACKING..=LACKING, "session")
        .needing(FEATURE_SESSIONS)
        .announced_by(FEATURE_LACKING | FEATURE_PATIENCE),
];

/// Maximum encoded size of one session list, excluding its last entry.
const LIST_BYTES_MAX: usize = 64 * 1_024;
const _: () = assert!(LIST_BYTES_MAX + 2 * CLIENT_ID_BYTES_MAX < CONTROL_FRAME_LEN_MAX);

const REQ: u8 = 0x10;
const UNKNOWN: u8 = 0x11;
const NEWER: u8 = 0x12;
const BEGIN: u8 = 0x13;
const PIECE: u8 = 0x14;
const END: u8 = 0x15;
const DONE: u8 = 0x16;
const CLOSED: u8 = 0x17;
const REFUSE: u8 = 0x18;
const HELD: u8 = 0x19;
const FENCE: u8 = 0x1a;
const FENCED: u8 = 0x1b;
const OFFER: u8 = 0x28;
const MOVED: u8 = 0x29;
const REQ_BY: u8 = 0x2a;
const NOT_THEIRS: u8 = 0x2b;
const LACKING: u8 = 0x2d;

/// A session takeover frame. The requesting node assigns the request number, and the answers repeat it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionFrame {
    /// SESSION REQ: the sender wants to have the session of this client.
    Req {
        /// The request number, unique within the sender's incarnation.
        request: u64,
        /// The session's client.
        client: ClientId,
        /// Clean Start: discard the existing session.
        clean: bool,
        /// The sender already has a session for the client, with this epoch. An older session is to be merged
        /// into it.
        joins: bool,
        /// The epoch that the session gets on the sender.
        epoch: Stamp,
        /// The client's identity. Sent only to peers whose hello has the feature bit.
        by: Applicant,
    },
    /// The sender does not have the session.
    Unknown {
        /// The receiver's request number.
        request: u64,
    },
    /// The sender has or claims the session with a higher epoch.
    Newer {
        /// The receiver's request number.
        request: u64,
        /// The higher epoch.
        epoch: Stamp,
    },
    /// Starts a SESSION RESP or a session's tail.
    Begin {
        /// The receiver's request number.
        request: u64,
        /// The epoch of the session that is sent; `None` for a tail.
        epoch: Option<Stamp>,
    },
    /// A chunk of the session or of its tail, the messages collected since the snapshot.
    Piece {
        /// The receiver's request number.
        request: u64,
        /// See `session::Snapshot`.
        bytes: Vec<u8>,
    },
    /// Ends the session snapshot or, after `Done`, the tail.
    End {
        /// The receiver's request number.
        request: u64,
        /// Nothing more follows.
        is_last: bool,
    },
    /// The sender owns the session now, and every peer knows its routes.
    Done {
        /// The sender's request number.
        request: u64,
        /// The session's client.
        client: ClientId,
        /// The epoch under which the receiver had it.
        epoch: Stamp,
    },
    /// The sender has everything: the receiver may forget the request.
    Closed {
        /// The sender's request number.
        request: u64,
    },
    /// The sender does not want the session any more: the receiver keeps it.
    Refuse {
        /// The sender's request number.
        request: u64,
    },
    /// Sessions that the sender has, and their epochs.
    Held(Vec<(ClientId, Stamp)>),
    /// Flush marker: asks how many publishes the receiver has queued for the sender so far.
    Fence {
        /// The sender's marker number.
        number: u64,
    },
    /// The answer to a flush marker.
    Fenced {
        /// The receiver's marker number.
        number: u64,
        /// The numbering of the sender's data stream to the receiver.
        numbering: u64,
        /// The number of the last publish on it, sent or not.
        through: u64,
    },
    /// Sessions that the draining sender wants to hand over, with their epochs.
    Offer(Vec<(ClientId, Stamp)>),
    /// The session belongs to a different user. Answers only requests that state the client's identity.
    NotTheirs {
        /// The receiver's request number.
        request: u64,
    },
    /// The session still waits for the tail of an earlier move. Precedes the tail of this one.
    Lacking {
        /// The receiver's request number.
        request: u64,
    },
    /// Redirect: the draining sender has handed the session to another node. Replaces `Unknown`.
    Moved {
        /// The receiver's request number.
        request: u64,
        /// The node that has the session.
        to: NodeId,
    },
}

#[derive(Serialize, Deserialize)]
struct WireReq<'a> {
    request: u64,
    client: &'a str,
    clean: bool,
    joins: bool,
    epoch: Stamp,
}

impl WireReq<'_> {
    fn by(self, by: Applicant) -> Result<SessionFrame, FrameError> {
        let Self { request, client, clean, joins, epoch } = self;
        Ok(SessionFrame::Req { request, client: client_id(client)?, clean, joins, epoch, by })
    }
}

#[derive(Serialize, Deserialize)]
struct WireReqBy<'a> {
    #[serde(borrow)]
    req: WireReq<'a>,
    user: Option<&'a str>,
}

impl WireReqBy<'_> {
    fn login(&self) -> Applicant {
        self.user.map_or(Applicant::Anonymous, |user| Applicant::User(user.into()))
    }
}

/// The longer form of [`WireReqBy`], for a client with a mountpoint.
#[derive(Serialize, Deserialize)]
struct WireReqAt<'a> {
    #[serde(borrow)]
    by: WireReqBy<'a>,
    mountpoint: &'a str,
    is_user_stated: bool,
}

fn decode_req_by(body: &[u8]) -> Result<SessionFrame, FrameError> {
    let Ok(WireReqAt { by, mountpoint, is_user_stated }) = get(body) else {
        let by: WireReqBy<'_> = get(body)?;
        let login = by.login();
        return by.req.by(login);
    };
    let mountpoint = Mountpoint::parse(mountpoint).map_err(|_| FrameError::Body("mountpoint"))?;
    let login = if is_user_stated { by.login() } else { Applicant::Unsaid };
    by.req.by(login.at(Some(&mountpoint)))
}

impl SessionFrame {
    /// The frame in a form that the peer understands. `has` tells the peer's feature bits.
    pub(crate) fn downgraded(self, has: impl Fn(u64) -> bool) -> Self {
        match self {
            Self::Req { request, client, clean, joins, epoch, .. } if !has(FEATURE_OWNERS) => {
                Self::Req { request, client, clean, joins, epoch, by: Applicant::Unsaid }
            }
            Self::Req { request, client, clean, joins, epoch, by } if !has(FEATURE_TENANTS) => {
                Self::Req { request, client, clean, joins, epoch, by: by.login().clone() }
            }
            frame => frame,
        }
    }
}

impl ControlFrame for SessionFrame {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match self {
            Self::Req { request, client, clean, joins, epoch, by } => {
                let (request, clean, joins, epoch) = (*request, *clean, *joins, *epoch);
                let req = WireReq { request, client: client.as_str(), clean, joins, epoch };
                match by {
                    Applicant::Unsaid => put(out, REQ, &req),
                    Applicant::Anonymous => put(out, REQ_BY, &WireReqBy { req, user: None }),
                    Applicant::User(user) => put(out, REQ_BY, &WireReqBy { req, user: Some(&**user) }),
                    Applicant::Tenant(mountpoint, login) => {
                        let by = WireReqBy { req, user: login.user().map(|user| &**user) };
                        let is_user_stated = **login != Applicant::Unsaid;
                        put(out, REQ_BY, &WireReqAt { by, mountpoint: mountpoint.as_str(), is_user_stated })
                    }
                }
            }
            Self::NotTheirs { request } => put(out, NOT_THEIRS, request),
            Self::Lacking { request } => put(out, LACKING, request),
            Self::Unknown { request } => put(out, UNKNOWN, request),
            Self::Newer { request, epoch } => put(out, NEWER, &(request, epoch)),
            Self::Begin { request, epoch } => put(out, BEGIN, &(request, epoch)),
            Self::Piece { request, bytes } => append(out, PIECE, CONTROL_FRAME_LEN_MAX, |out| {
                write(out, request)?;
                out.extend_from_slice(bytes);
                Ok(())
            }),
            Self::End { request, is_last } => put(out, END, &(request, is_last)),
            Self::Done { request, client, epoch } => put(out, DONE, &(request, client.as_str(), epoch)),
            Self::Closed { request } => put(out, CLOSED, request),
            Self::Refuse { request } => put(out, REFUSE, request),
            Self::Held(sessions) => put(out, HELD, &wire_list(sessions)),
            Self::Fence { number } => put(out, FENCE, number),
            Self::Fenced { number, numbering, through } => put(out, FENCED, &(number, numbering, through)),
            Self::Offer(sessions) => put(out, OFFER, &wire_list(sessions)),
            Self::Moved { request, to } => put(out, MOVED, &(request, to)),
        }
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        Ok(match kind {
            REQ => get::<WireReq<'_>>(body)?.by(Applicant::Unsaid)?,
            REQ_BY => decode_req_by(body)?,
            LACKING => Self::Lacking { request: get(body)? },
            NOT_THEIRS => Self::NotTheirs { request: get(body)? },
            UNKNOWN => Self::Unknown { request: get(body)? },
            NEWER => {
                let (request, epoch) = get(body)?;
                Self::Newer { request, epoch }
            }
            BEGIN => {
                let (request, epoch) = get(body)?;
                Self::Begin { request, epoch }
            }
            PIECE => {
                let (request, bytes) = postcard::take_from_bytes(body)
                    .map_err(|_| FrameError::Body("malformed for its kind"))?;
                if PIECE_BYTES_MAX < bytes.len() {
                    return Err(FrameError::Body("too long a piece"));
                }
                Self::Piece { request, bytes: bytes.to_vec() }
            }
            END => {
                let (request, is_last) = get(body)?;
                Self::End { request, is_last }
            }
            DONE => {
                let (request, client, epoch) = get::<(u64, &str, Stamp)>(body)?;
                Self::Done { request, client: client_id(client)?, epoch }
            }
            CLOSED => Self::Closed { request: get(body)? },
            REFUSE => Self::Refuse { request: get(body)? },
            HELD => Self::Held(list(body)?),
            FENCE => Self::Fence { number: get(body)? },
            FENCED => {
                let (number, numbering, through) = get(body)?;
                Self::Fenced { number, numbering, through }
            }
            OFFER => Self::Offer(list(body)?),
            MOVED => {
                let (request, to) = get(body)?;
                Self::Moved { request, to }
            }
            _ => return Err(FrameError::Kind(kind)),
        })
    }
}

impl SessionFrame {
    /// The list of sessions in frames of bounded length.
    pub fn held(sessions: impl IntoIterator<Item = (ClientId, Stamp)>) -> impl Iterator<Item = Self> {
        in_chunks(sessions).map(Self::Held)
    }

    /// Splits a list of sessions into offer frames of bounded length.
    pub fn offers(sessions: impl IntoIterator<Item = (ClientId, Stamp)>) -> impl Iterator<Item = Self> {
        in_chunks(sessions).map(Self::Offer)
    }
}

fn wire_list(sessions: &[(ClientId, Stamp)]) -> Vec<(&str, Stamp)> {
    sessions.iter().map(|(client, epoch)| (client.as_str(), *epoch)).collect()
}

fn list(body: &[u8]) -> Result<Vec<(ClientId, Stamp)>, FrameError> {
    let sessions = get::<Vec<(&str, Stamp)>>(body)?.into_iter();
    sessions.map(|(client, epoch)| Ok((client_id(client)?, epoch))).collect()
}

/// A list of sessions in parts that fit into frames.
pub(super) fn in_chunks(
    sessions: impl IntoIterator<Item = (ClientId, Stamp)>,
) -> impl Iterator<Item = Vec<(ClientId, Stamp)>> {
    let mut sessions = sessions.into_iter();
    std::iter::from_fn(move || {
        let (mut chunk, mut bytes) = (Vec::new(), 0);
        while bytes < LIST_BYTES_MAX {
            let Some((client, epoch)) = sessions.next() else { break };
            // 32 bytes cover the epoch and the length prefix.
            bytes += client.as_str().len() + 32;
            chunk.push((client, epoch));
        }
        (!chunk.is_empty()).then_some(chunk)
    })
}
