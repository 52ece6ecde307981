//! Session registry frames: register sessions with a client's registry nodes, and look them up.

use flockmq_mqtt::session::ClientId;

use crate::frame::feature_bits::FEATURE_SESSIONS;
use crate::frame::{CONTROL_FRAME_LEN_MAX, ControlFrame, FrameError, Kinds, append, client_id, get, write};
use crate::node_id::NodeId;
use crate::stamp::Stamp;
use crate::takeover::frame::in_chunks;

/// The kinds of these frames.
pub(super) const KINDS: &[Kinds] = &[Kinds::control(VIEW..=KNOWN, "directory").needing(FEATURE_SESSIONS)];

/// Maximum number of nodes in an answer. Only a fault can produce more owners of one session.
const OWNERS_MAX: usize = 1_024;

const VIEW: u8 = 0x30;
const RECORDS: u8 = 0x31;
const GONE: u8 = 0x32;
const SEEN: u8 = 0x33;
const WHERE: u8 = 0x34;
const KNOWN: u8 = 0x35;

/// A session registry frame. `number` is the sender's current registration round, which supersedes all
/// records from lower rounds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistryFrame {
    /// Completes a round: the receiver has been sent all of its records for this view.
    View {
        /// The sender's registration round.
        number: u64,
        /// The hash of the view's nodes. 0 invalidates the records until the sender completes a new round.
        view: u64,
    },
    /// The sender has, or claims, these sessions.
    Records {
        /// The sender's registration round.
        number: u64,
        /// The client and epoch of each session.
        sessions: Vec<(ClientId, Stamp)>,
    },
    /// The sender no longer has a session.
    Gone {
        /// The sender's registration round.
        number: u64,
        /// The session's client.
        client: ClientId,
        /// The session's epoch. A record with a higher epoch is kept.
        epoch: Stamp,
    },
    /// Acknowledges the receiver's view.
    Seen {
        /// The receiver's registration round.
        number: u64,
    },
    /// Lookup: the sender claims a session and asks which other nodes have or claim it.
    Where {
        /// The sender's registration round.
        number: u64,
        /// The sender's claim.
        request: u64,
        /// The session's client.
        client: ClientId,
        /// The epoch of the claim.
        epoch: Stamp,
    },
    /// The answer to a lookup.
    Known {
        /// The receiver's request number.
        request: u64,
        /// Whether the list is complete. If not, all nodes must be asked.
        is_all: bool,
        /// The nodes that have or claim the session.
        owners: Vec<NodeId>,
    },
}

impl ControlFrame for RegistryFrame {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        let put = |out: &mut Vec<u8>, kind, body: &mut dyn FnMut(&mut Vec<u8>) -> Result<(), FrameError>| {
            append(out, kind, CONTROL_FRAME_LEN_MAX, body)
        };
        match self {
            Self::View { number, view } => put(out, VIEW, &mut |out| write(out, &(number, view))),
            Self::Records { number, sessions } => {
                let sessions: Vec<(&str, Stamp)> =
                    sessions.iter().map(|(client, epoch)| (client.as_str(), *epoch)).collect();
                put(out, RECORDS, &mut |out| write(out, &(number, &sessions)))
            }
            Self::Gone { number, client, epoch } => {
                put(out, GONE, &mut |out| write(out, &(number, client.as_str(), epoch)))
            }
            Self::Seen { number } => put(out, SEEN, &mut |out| write(out, number)),
            Self::Where { number, request, client, epoch } => {
                put(out, WHERE, &mut |out| write(out, &(number, request, client.as_str(), epoch)))
            }
            Self::Known { request, is_all, owners } => {
                put(out, KNOWN, &mut |out| write(out, &(request, is_all, owners)))
            }
        }
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        Ok(match kind {
            VIEW => {
                let (number, view) = get(body)?;
                Self::View { number, view }
            }
            RECORDS => {
                let (number, sessions) = get::<(u64, Vec<(&str, Stamp)>)>(body)?;
                let sessions = sessions.into_iter().map(|(client, epoch)| Ok((client_id(client)?, epoch)));
                Self::Records { number, sessions: sessions.collect::<Result<_, FrameError>>()? }
            }
            GONE => {
                let (number, client, epoch) = get::<(u64, &str, Stamp)>(body)?;
                Self::Gone { number, client: client_id(client)?, epoch }
            }
            SEEN => Self::Seen { number: get(body)? },
            WHERE => {
                let (number, request, client, epoch) = get::<(u64, u64, &str, Stamp)>(body)?;
                Self::Where { number, request, client: client_id(client)?, epoch }
            }
            KNOWN => {
                let (request, is_all, owners) = get::<(u64, bool, Vec<NodeId>)>(body)?;
                if OWNERS_MAX < owners.len() {
                    return Err(FrameError::Body("too many owners"));
                }
                Self::Known { request, is_all, owners }
            }
            _ => return Err(FrameError::Kind(kind)),
        })
    }
}

impl RegistryFrame {
    /// The frames of one registration round: the records in bounded chunks, then the view.
    pub fn telling(
        number: u64,
        view: u64,
        sessions: impl IntoIterator<Item = (ClientId, Stamp)>,
    ) -> impl Iterator<Item = Self> {
        let records = in_chunks(sessions).map(move |sessions| Self::Records { number, sessions });
        records.chain([Self::View { number, view }])
    }
}
