//! Frames of messages that the receiver has to keep for persistent sessions, and of how far it does.

use super::data::Publish;
use crate::cluster::stamp::Stamp;
use crate::log_position::LogPosition;
use crate::topic::{ShareName, TopicFilter};

/// A message that the receiver has to keep. Its node is the link's other end, its incarnation that of the mark.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entrust<'a> {
    /// Its place among those that the sender has for the receiver.
    pub mark: LogPosition,
    /// The place of the one before it; all zero when the receiver keeps all that were before it. One that has not taken that
    /// one does not take this one.
    pub before: LogPosition,
    /// It is for persistent sessions only: it was published while the receiver was away.
    pub is_late: bool,
    /// With which it was retained, if it was: then the receiver retains it as well.
    pub stamp: Option<Stamp>,
    /// The message.
    pub publish: Publish<'a>,
}

/// A message for one member of a shared subscription that the receiver has to keep: it was published while the receiver was
/// away, and nobody else had members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntrustShared<'a> {
    /// As in [`Entrust`].
    pub mark: LogPosition,
    /// As in [`Entrust`].
    pub before: LogPosition,
    /// The group.
    pub share: ShareName,
    /// What its members have subscribed to.
    pub filter: TopicFilter,
    /// The message.
    pub publish: Publish<'a>,
}

/// How far the sender has got with what the receiver has entrusted to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kept {
    /// It has taken everything up to here.
    pub taken: LogPosition,
    /// Up to here that outlives it, if anything does.
    pub kept: LogPosition,
}
