//! The frames that tell a node what it has missed while it was out of reach.

use flockmq_mqtt::session::{ClientId, Mountpoint};
use serde::{Deserialize, Serialize};

use crate::frame::{ControlFrame, FrameError, Kinds, client_id, get, put};
use crate::stamp::Stamp;
use crate::takeover::frame::Applicant;

/// Feature bit: the node sends and handles these frames.
pub(super) const FEATURE_CONTINUITY: u64 = 1 << 39;

/// The kinds of these frames.
pub(super) const KINDS: &[Kinds] = &[
    Kinds::control(GAP..=GAP_ACK, "continuity").announced_by(FEATURE_CONTINUITY),
    Kinds::control(GAP_SO_FAR..=GAP_SO_FAR, "continuity").announced_by(FEATURE_CONTINUITY),
];

const GAP: u8 = 0x87;
const CONNECTS_REQUEST: u8 = 0x88;
const CONNECTED: u8 = 0x89;
const CONNECTS_END: u8 = 0x8a;
const EXPIRED: u8 = 0x8b;
const GAP_ACK: u8 = 0x8c;
const GAP_SO_FAR: u8 = 0x8e;

/// Each new connection repeats these frames. Their numbers ascend within the sender's incarnation, so that the receiver can
/// ignore a repeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ContinuityFrame {
    /// The sender has dropped messages for the receiver's subscribers. Persistent subscriptions at QoS 1 and 2 have lost
    /// nothing unless `includes_persistent` is set. The receiver had fallen silent `outage_ms` before the report. Unless
    /// the report `is_final`, the gap can still grow, and another report follows.
    Gap { number: u64, includes_persistent: bool, outage_ms: u64, is_final: bool },
    /// Asks for the clients that have connected to the receiver while the sender was silent.
    ConnectsRequest { number: u64 },
    /// One of those clients.
    Connected(Connect),
    /// Ends the response to the request with this number.
    ConnectsEnd { number: u64 },
    /// A session of the receiver has failed over to the sender with this epoch, and has expired there.
    Expired { number: u64, client: ClientId, epoch: Stamp },
    /// The sender delivers nothing more to the subscribers that the report with this number affects.
    GapAck { number: u64 },
}

/// An accepted connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Connect {
    pub(crate) client: ClientId,
    pub(crate) epoch: Stamp,
    pub(crate) by: Applicant,
}

#[derive(Serialize, Deserialize)]
struct WireConnect<'a> {
    client: &'a str,
    epoch: Stamp,
    is_user_stated: bool,
    user: Option<&'a str>,
    mountpoint: Option<&'a str>,
}

impl ControlFrame for ContinuityFrame {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match self {
            Self::Gap { number, includes_persistent, outage_ms, is_final } => {
                let kind = if *is_final { GAP } else { GAP_SO_FAR };
                put(out, kind, &(number, includes_persistent, outage_ms))
            }
            Self::ConnectsRequest { number } => put(out, CONNECTS_REQUEST, number),
            Self::Connected(Connect { client, epoch, by }) => {
                let wire = WireConnect {
                    client: client.as_str(),
                    epoch: *epoch,
                    is_user_stated: *by.login() != Applicant::Unsaid,
                    user: by.user().map(|user| &**user),
                    mountpoint: by.mountpoint().map(Mountpoint::as_str),
                };
                put(out, CONNECTED, &wire)
            }
            Self::ConnectsEnd { number } => put(out, CONNECTS_END, number),
            Self::Expired { number, client, epoch } => put(out, EXPIRED, &(number, client.as_str(), epoch)),
            Self::GapAck { number } => put(out, GAP_ACK, number),
        }
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        match kind {
            GAP | GAP_SO_FAR => {
                let (number, includes_persistent, outage_ms) = get(body)?;
                Ok(Self::Gap { number, includes_persistent, outage_ms, is_final: kind == GAP })
            }
            CONNECTS_REQUEST => Ok(Self::ConnectsRequest { number: get(body)? }),
            CONNECTED => decode_connect(get(body)?).map(Self::Connected),
            CONNECTS_END => Ok(Self::ConnectsEnd { number: get(body)? }),
            EXPIRED => {
                let (number, client, epoch) = get::<(u64, &str, Stamp)>(body)?;
                Ok(Self::Expired { number, client: client_id(client)?, epoch })
            }
            GAP_ACK => Ok(Self::GapAck { number: get(body)? }),
            _ => Err(FrameError::Kind(kind)),
        }
    }
}

fn decode_connect(wire: WireConnect<'_>) -> Result<Connect, FrameError> {
    let login = match wire.user {
        Some(user) => Applicant::User(user.into()),
        None if wire.is_user_stated => Applicant::Anonymous,
        None => Applicant::Unsaid,
    };
    let mountpoint =
        wire.mountpoint.map(Mountpoint::parse).transpose().map_err(|_| FrameError::Body("mountpoint"))?;
    Ok(Connect { client: client_id(wire.client)?, epoch: wire.epoch, by: login.at(mountpoint.as_ref()) })
}
