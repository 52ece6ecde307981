//! Frames of shared subscriptions: how members stand, on the control stream; orders and what became of them, on the data
//! stream.

use serde::{Deserialize, Serialize};

use super::FrameError;
use super::data::Publish;
use crate::cluster::groups::GroupState;
use crate::message::{DeliveryOutcome, Room};
use crate::topic::{ShareName, SubscriptionFilter, TopicFilter};

/// Orders in one frame that tells what became of them.
pub const SETTLED_MAX: usize = 4_096;
/// Groups in one frame.
pub const STATES_MAX: usize = 4_096;

/// A message for a member of a group that the receiver has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order<'a> {
    /// Named by the sender; repeated when it is settled.
    pub number: u64,
    /// It is refused when no member has a place as good as this. [`Room::Full`] is refused only without members.
    pub least: Room,
    /// The share group.
    pub share: ShareName,
    /// Its Topic Filter.
    pub filter: TopicFilter,
    /// The message.
    pub publish: Publish<'a>,
}

/// What became of the receiver's orders.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SettledOrders {
    /// Of those up to this number nothing more will be said: they are to be taken for lost with the sender.
    pub lost: u64,
    /// By number; at most [`SETTLED_MAX`].
    pub settled: Vec<(u64, DeliveryOutcome)>,
}

/// How the sender's members of some groups stand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStates {
    /// What was told on an earlier connection is void.
    pub is_first: bool,
    /// By shared subscription; without members where the sender has none any longer. At most [`STATES_MAX`].
    pub states: Vec<(SubscriptionFilter, GroupState)>,
}

#[derive(Serialize, Deserialize)]
pub(super) struct WireGroupStates<'a> {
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
            let GroupState { ready, busy, away, full, load, since } = *state;
            let (share, filter) = (share.share()?.as_str(), share.filter.as_str());
            Some(WireGroupState { share, filter, ready, busy, away, full, load, since })
        });
        Self { is_first: told.is_first, states: states.collect() }
    }
}

impl WireGroupStates<'_> {
    pub(super) fn into_states(self) -> Result<GroupStates, FrameError> {
        if STATES_MAX < self.states.len() {
            return Err(FrameError::Body("too many groups"));
        }
        let state = |wire: WireGroupState<'_>| {
            let WireGroupState { share, filter, ready, busy, away, full, load, since } = wire;
            let share = ShareName::parse(share).map_err(|_| FrameError::Body("share group"))?;
            let filter = TopicFilter::parse(filter).map_err(|_| FrameError::Body("topic filter"))?;
            let state = GroupState { ready, busy, away, full, load, since };
            Ok((SubscriptionFilter::new(Some(share), filter), state))
        };
        let states = self.states.into_iter().map(state).collect::<Result<_, FrameError>>()?;
        Ok(GroupStates { is_first: self.is_first, states })
    }
}
