//! Shared subscription frames: member load on the control stream; shared deliveries and their outcomes on the
//! data stream.

use flockmq_mqtt::message::{DeliveryOutcome, Room};
use flockmq_mqtt::topic::{ShareName, SubscriptionFilter, TopicFilter};
use serde::{Deserialize, Serialize};

use super::GroupState;
use crate::frame::publish::{BodyReader, Publish, decode_publish, group_len, push_group};
use crate::frame::{ControlFrame, DATA_FRAME_LEN_MAX, FrameError, Kinds, append, get, put};

/// The kinds of these frames.
pub(super) const KINDS: &[Kinds] = &[
    Kinds::control(GROUP_STATES..=GROUP_STATES, "states of groups"),
    Kinds::control(GROUP_STATES_QOS..=GROUP_STATES_QOS, "states of groups").announced_by(FEATURE_GROUP_QOS),
    Kinds::data(ORDER..=SETTLED),
];

/// Feature bit: the node takes group states that say whether a member has QoS 2.
pub(super) const FEATURE_GROUP_QOS: u64 = 1 << 33;

const GROUP_STATES: u8 = 0x22;
const GROUP_STATES_QOS: u8 = 0x82;

/// The control frame of shared subscriptions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SharedFrame {
    /// The load of the sender's shared subscription members.
    GroupStates(GroupStates),
}

impl ControlFrame for SharedFrame {
    fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match self {
            Self::GroupStates(told) if told.states.iter().any(|(_, state)| state.is_repeatable) => {
                let groups = told.states.iter().filter(|(share, _)| share.share().is_some());
                let flags: Vec<bool> = groups.map(|(_, state)| state.is_repeatable).collect();
                put(out, GROUP_STATES_QOS, &(WireGroupStates::from(told), flags))
            }
            Self::GroupStates(states) => put(out, GROUP_STATES, &WireGroupStates::from(states)),
        }
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Self, FrameError> {
        Ok(match kind {
            GROUP_STATES => Self::GroupStates(get::<WireGroupStates<'_>>(body)?.into_states()?),
            GROUP_STATES_QOS => {
                let (wire, flags) = get::<(WireGroupStates<'_>, Vec<bool>)>(body)?;
                let mut told = wire.into_states()?;
                if flags.len() != told.states.len() {
                    return Err(FrameError::Body("not one flag for each group"));
                }
                told.states.iter_mut().zip(flags).for_each(|((_, state), flag)| state.is_repeatable = flag);
                Self::GroupStates(told)
            }
            _ => return Err(FrameError::Kind(kind)),
        })
    }
}

const ORDER: u8 = 0x45;
const SETTLED: u8 = 0x46;

/// A data frame about shared subscriptions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SharedData<'a> {
    /// A message for a member of a group.
    Order(Order<'a>),
    /// Outcomes of shared deliveries.
    Settled(SettledOrders),
}

impl<'a> SharedData<'a> {
    /// Reads the body of a frame, without copying.
    ///
    /// # Errors
    /// Any error is a protocol violation by the peer; the caller must close the link.
    pub fn decode(kind: u8, body: &'a [u8]) -> Result<Self, FrameError> {
        match kind {
            ORDER => decode_order(BodyReader::new(body)).map(Self::Order),
            SETTLED => decode_settled(BodyReader::new(body)).map(Self::Settled),
            _ => Err(FrameError::Kind(kind)),
        }
    }
}

/// Outcome byte of a completed shared delivery. Any other value is a refusal and encodes the best available
/// `Room`.
const SETTLED_DONE: u8 = 0xff;

/// Maximum number of delivery outcomes in one frame.
pub const SETTLED_MAX: usize = 4_096;
/// Maximum number of groups in one frame.
pub const STATES_MAX: usize = 4_096;

/// A shared delivery: a message for one of the receiver's members of a group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order<'a> {
    /// Assigned by the sender and repeated in the outcome.
    pub number: u64,
    /// The minimum availability that a member must have, or the delivery is refused. With [`Room::Full`] it
    /// is refused only if there are no members.
    pub least: Room,
    /// The share group.
    pub share: ShareName,
    /// Its Topic Filter.
    pub filter: TopicFilter,
    /// The message.
    pub publish: Publish<'a>,
}

/// The outcomes of shared deliveries that the receiver dispatched.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettledOrders {
    /// No further outcomes will be reported up to this number. Those deliveries count as lost, as if the
    /// sender had failed.
    pub lost: u64,
    /// By number; at most [`SETTLED_MAX`].
    pub settled: Vec<(u64, DeliveryOutcome)>,
}

/// The load of the sender's members in some groups.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStates {
    /// Whether this is the connection's first report, which voids all earlier ones.
    pub is_first: bool,
    /// One state per shared subscription, empty if the sender no longer has members. At most [`STATES_MAX`].
    pub states: Vec<(SubscriptionFilter, GroupState)>,
}

#[derive(Serialize, Deserialize)]
struct WireGroupStates<'a> {
    is_first: bool,
    #[serde(borrow)]
    states: Vec<WireGroupState<'a>>,
}

#[derive(Serialize, Deserialize)]
struct WireGroupState<'a> {
    share: &'a str,
    filter: &'a str,
    ready: u32,
    busy: u32,
    away: u32,
    full: u32,
    load: u64,
    since: u64,
}

impl<'a> From<&'a GroupStates> for WireGroupStates<'a> {
    fn from(told: &'a GroupStates) -> Self {
        let states = told.states.iter().filter_map(|(share, state)| {
            let GroupState { ready, busy, away, full, load, since, .. } = *state;
            let (share, filter) = (share.share()?.as_str(), share.filter.as_str());
            Some(WireGroupState { share, filter, ready, busy, away, full, load, since })
        });
        Self { is_first: told.is_first, states: states.collect() }
    }
}

impl WireGroupStates<'_> {
    fn into_states(self) -> Result<GroupStates, FrameError> {
        if STATES_MAX < self.states.len() {
            return Err(FrameError::Body("too many groups"));
        }
        let state = |wire: WireGroupState<'_>| {
            let WireGroupState { share, filter, ready, busy, away, full, load, since } = wire;
            let share = ShareName::parse(share).map_err(|_| FrameError::Body("share group"))?;
            let filter = TopicFilter::parse(filter).map_err(|_| FrameError::Body("topic filter"))?;
            let state = GroupState { ready, busy, away, full, load, since, is_repeatable: false };
            Ok((SubscriptionFilter::new(Some(share), filter), state))
        };
        let states = self.states.into_iter().map(state).collect::<Result<_, FrameError>>()?;
        Ok(GroupStates { is_first: self.is_first, states })
    }
}

impl Order<'_> {
    /// Bytes of the frame.
    #[must_use]
    pub fn encoded_len(&self) -> usize {
        self.head_len() + self.publish.encoded_len()
    }

    fn head_len(&self) -> usize {
        8 + 1 + group_len(&self.share, &self.filter)
    }

    /// Appends the frame in one go.
    ///
    /// # Errors
    /// As for [`Publish::encode`].
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        let mut head = Vec::with_capacity(self.head_len());
        head.extend_from_slice(&self.number.to_be_bytes());
        head.push(self.least as u8);
        push_group(&self.share, &self.filter, &mut head)?;
        self.publish.encode_as(ORDER, &head, out)
    }
}

impl SettledOrders {
    /// Appends the frame.
    ///
    /// # Errors
    /// There are more than [`SETTLED_MAX`] entries; `out` is then unchanged.
    pub fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        if SETTLED_MAX < self.settled.len() {
            return Err(FrameError::Body("too many orders"));
        }
        append(out, SETTLED, DATA_FRAME_LEN_MAX, |out| {
            out.extend_from_slice(&self.lost.to_be_bytes());
            for (number, settled) in &self.settled {
                out.extend_from_slice(&number.to_be_bytes());
                out.push(match settled {
                    DeliveryOutcome::Done => SETTLED_DONE,
                    DeliveryOutcome::Refused(best) => *best as u8,
                });
            }
            Ok(())
        })
    }
}

fn decode_order(mut reader: BodyReader<'_>) -> Result<Order<'_>, FrameError> {
    let number = reader.u64()?;
    let [least] = reader.array()?;
    let least = Room::from_u8(least).ok_or(FrameError::Body("room"))?;
    let (share, filter) = reader.group()?;
    Ok(Order { number, least, share, filter, publish: decode_publish(reader)? })
}

fn decode_settled(mut reader: BodyReader<'_>) -> Result<SettledOrders, FrameError> {
    let lost = reader.u64()?;
    let mut settled = Vec::new();
    while !reader.is_empty() {
        let number = reader.u64()?;
        let [how] = reader.array()?;
        let how = match how {
            SETTLED_DONE => DeliveryOutcome::Done,
            room => DeliveryOutcome::Refused(Room::from_u8(room).ok_or(FrameError::Body("room"))?),
        };
        settled.push((number, how));
        if SETTLED_MAX < settled.len() {
            return Err(FrameError::Body("too many orders"));
        }
    }
    Ok(SettledOrders { lost, settled })
}
