//! The state machines of a failover, which docs/internals/failover.md draws. Sans-io: events, the time and a view of the
//! node go in, and actions come out.
//!
//! A driver performs the actions in order, and reports the result of each one that names an `on_*` method. With none
//! left, it calls `on_timeout` at the `deadline`. The assertions check this contract, never what a peer has sent.

pub(super) mod adoption;
pub(super) mod fencing;
pub(super) mod owner;
pub(super) mod rejoin;
pub(super) mod stand_in;
#[cfg(test)]
mod tests;
pub(super) mod timer;
pub(super) mod vote;

use super::frame::Answer;
use crate::node_id::NodeId;

/// The response of each node that was asked; `None` after a timeout or the loss of its link.
pub(super) type Responses = [(NodeId, Option<Answer>)];
