//! Frames about the incarnations of nodes: goodbyes, forgotten nodes, earlier incarnations, stored facts and votes.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::facts::Facts;
use super::forgotten::{FORGOTTEN_MAX, Floor};
use super::past::EarlierLife;
use super::peers::{CrashReport, PEERS_MAX, Zones};
use super::voters::Vote;
use crate::frame::feature_bits::FEATURE_VOTERS;
use crate::frame::{ControlFrame, FrameError, Kinds, get, put};

/// Feature bit: the node reports its record of a peer's earlier incarnations.
pub(super) const FEATURE_PAST: u64 = 1 << 15;

/// Feature bit: the node stores [`Facts`].
pub(crate) const FEATURE_FACTS: u64 = 1 << 42;

/// Feature bit: the node takes a [`CrashReport`].
pub(super) const FEATURE_CRASH_REPORTS: u64 = 1 << 45;

/// The kinds of these frames.
pub(super) const KINDS: &[Kinds] = &[
    Kinds::control(BYE..=BYE, "bye"),
    Kinds::control(FORGOTTEN..=FORGOTTEN, "forgotten nodes"),
    Kinds::control(EARLIER_LIFE..=EARLIER_LIFE, "earlier life").announced_by(FEATURE_PAST),
    Kinds::control(FACTS..=FACTS, "facts").announced_by(FEATURE_FACTS),
    Kinds::control(VOTE..=VOTE, "vote").needing(FEATURE_VOTERS),
    Kinds::control(CRASH_REPORT..=CRASH_REPORT, "crash report").announced_by(FEATURE_CRASH_REPORTS),
];

const BYE: u8 = 0x0c;
const FORGOTTEN: u8 = 0x0d;
const EARLIER_LIFE: u8 = 0x0f;
const FACTS: u8 = 0x91;
const VOTE: u8 = 0x92;
const CRASH_REPORT: u8 = 0x93;

/// A frame about the lives of nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MemberFrame {
    /// The dialer's record of the receiver's previous incarnation. Only for peers with the feature.
    EarlierLife(Option<EarlierLife>),
    /// The sender leaves the cluster for good or for a restart; its routes may be masked at once.
    Bye,
    /// Every node that the sender knows to be forgotten, with its last refused incarnation; at most 1,024
    /// nodes.
    Forgotten(Vec<Floor>),
    /// All failovers that the sender knows. Only for peers with the feature.
    #[doc(hidden)]
    Facts(Facts),
    /// The sender's part in the agreement on voters. Only for peers with the feature.
    #[doc(hidden)]
    Vote {
        /// The sender's settings.
        zones: Zones,
        /// Its stored vote.
        vote: Box<Vote>,
    },
    /// The peers that refuse the sender's dials and are silent. Only for peers with the feature.
    #[doc(hidden)]
    CrashReport(CrashReport),
}

impl ControlFrame for MemberFrame {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match self {
            Self::EarlierLife(life) => {
                let wire = life.map(|life| WireEarlierLife {
                    incarnation: life.incarnation,
                    absence_ms: u64::try_from(life.absence.as_millis()).unwrap_or(u64::MAX),
                    is_given_up: life.is_given_up,
                });
                put(out, EARLIER_LIFE, &wire)
            }
            Self::Bye => put(out, BYE, &()),
            Self::Forgotten(floors) => put(out, FORGOTTEN, floors),
            Self::Facts(facts) => put(out, FACTS, facts),
            Self::Vote { zones, vote } => put(out, VOTE, &(zones, vote)),
            Self::CrashReport(report) => put(out, CRASH_REPORT, report),
        }
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        Ok(match kind {
            EARLIER_LIFE => {
                Self::EarlierLife(get::<Option<WireEarlierLife>>(body)?.map(|wire| EarlierLife {
                    incarnation: wire.incarnation,
                    absence: Duration::from_millis(wire.absence_ms),
                    is_given_up: wire.is_given_up,
                }))
            }
            BYE => {
                get::<()>(body)?;
                Self::Bye
            }
            FORGOTTEN => {
                let floors = get::<Vec<Floor>>(body)?;
                if FORGOTTEN_MAX < floors.len() {
                    return Err(FrameError::Body("too many forgotten nodes"));
                }
                Self::Forgotten(floors)
            }
            FACTS => {
                let facts = get::<Facts>(body)?;
                if !facts.is_within_limits() {
                    return Err(FrameError::Body("too many facts"));
                }
                Self::Facts(facts)
            }
            VOTE => {
                let (zones, vote) = get::<(Zones, Box<Vote>)>(body)?;
                if !vote.is_within_limits() {
                    return Err(FrameError::Body("too many voters"));
                }
                Self::Vote { zones, vote }
            }
            CRASH_REPORT => {
                let report = get::<CrashReport>(body)?;
                if PEERS_MAX < report.len() {
                    return Err(FrameError::Body("too many crashed nodes"));
                }
                Self::CrashReport(report)
            }
            _ => return Err(FrameError::Kind(kind)),
        })
    }
}

#[derive(Serialize, Deserialize)]
struct WireEarlierLife {
    incarnation: u64,
    absence_ms: u64,
    is_given_up: bool,
}
