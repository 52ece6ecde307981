//! Frames of the directory: who has which session, told to those who look after the client, and asked of them.

use crate::cluster::frame::feature_bits::FEATURE_SESSIONS;
use crate::cluster::frame::{
    CONTROL_FRAME_LEN_MAX, ControlFrame, FrameError, Kinds, append, client_id, get, write,
};
use crate::cluster::node_id::NodeId;
use crate::cluster::stamp::Stamp;
use crate::cluster::takeover::frame::in_chunks;
use crate::session::ClientId;

/// The kinds of these frames.
pub(super) const KINDS: &[Kinds] = &[Kinds::control(VIEW..=KNOWN, "directory").needing(FEATURE_SESSIONS)];

/// Nodes that an answer names at most. More cannot have a client's session but by a fault.
const OWNERS_MAX: usize = 1_024;

const VIEW: u8 = 0x30;
const RECORDS: u8 = 0x31;
const GONE: u8 = 0x32;
const SEEN: u8 = 0x33;
const WHERE: u8 = 0x34;
const KNOWN: u8 = 0x35;

/// What nodes say to each other about where sessions are. `number` is that of the sender's present telling: each one
/// takes the place of all that was told under lower numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistryFrame {
    /// The receiver was told everything that concerns it among these nodes.
    View {
        /// Of the sender.
        number: u64,
        /// The hash of the nodes; 0: the sender is about to tell anew, and nothing holds until then.
        view: u64,
    },
    /// The sender has, or claims, these sessions.
    Records {
        /// Of the sender.
        number: u64,
        /// Whose, and under which epoch.
        sessions: Vec<(ClientId, Stamp)>,
    },
    /// The sender has a session no more.
    Gone {
        /// Of the sender.
        number: u64,
        /// Whose.
        client: ClientId,
        /// The epoch that it had; a record of a higher one stays.
        epoch: Stamp,
    },
    /// The sender knows in which view the receiver is.
    Seen {
        /// Of the receiver.
        number: u64,
    },
    /// The sender claims a session: who else has it, or claims it?
    Where {
        /// Of the sender.
        number: u64,
        /// The sender's claim.
        request: u64,
        /// Whose session.
        client: ClientId,
        /// The epoch of the claim.
        epoch: Stamp,
    },
    /// The answer.
    Known {
        /// Of the receiver.
        request: u64,
        /// Nobody else can have it. Else everybody has to be asked.
        is_all: bool,
        /// Who has it, or claims it.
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
    /// All that is told under one number, in frames of bounded length: the records, and then the view.
    pub fn telling(
        number: u64,
        view: u64,
        sessions: impl IntoIterator<Item = (ClientId, Stamp)>,
    ) -> impl Iterator<Item = Self> {
        let records = in_chunks(sessions).map(move |sessions| Self::Records { number, sessions });
        records.chain([Self::View { number, view }])
    }
}
