//! The trait by which a feature meets the connections to peers, and the list that hands each frame to its owner.

use std::sync::Arc;
use std::time::Instant;

use super::frame::feature_bits::FEATURES;
use super::frame::{FrameError, Kinds};
use super::intake::Intake;
use super::link::endpoint::Connection;
use super::link::handshake::{Hello, StreamKind};
use super::link::{Link, LinkError};
use super::node_id::NodeId;

/// A part of the cluster with state, and mostly frames, of its own.
///
/// Connections call the features in the order of the list, with no lock held. No method waits. A feature keeps state for one peer
/// in [`Link::state`], and state for one connection in its [`ControlWriter`].
pub(super) trait Feature: Send + Sync {
    /// The frame kinds that this feature owns.
    fn kinds(&self) -> &'static [Kinds] {
        &[]
    }

    /// Takes one of its control frames, from a connection that the peer dialed. An error ends the connection.
    fn on_control(&self, _link: &Link, _from: &Hello, kind: u8, _body: &[u8]) -> Result<(), LinkError> {
        Err(FrameError::Kind(kind).into())
    }

    /// Makes the writer of its frames for a new control connection that this node dialed.
    fn control_writer<'a>(&'a self, _link: &'a Link, _peer: &Hello) -> Option<Box<dyn ControlWriter + 'a>> {
        None
    }

    /// Takes one of its data frames, which it has to count with [`Intake::counts`]. An error ends the connection.
    fn on_data(&self, _intake: &mut Intake<'_>, kind: u8, _body: &[u8]) -> Result<(), LinkError> {
        Err(FrameError::Kind(kind).into())
    }

    /// Whether a new data connection of the peer must not be read yet. It is asked again after a few milliseconds.
    fn holds_back_data(&self, _link: &Link) -> bool {
        false
    }

    /// Like [`Self::holds_back_data`], for the writing of a new data connection to the peer. The feature must end this
    /// hold by itself.
    fn holds_back_own_data(&self, _link: &Link) -> bool {
        false
    }

    /// Puts waiting data frames into the peer's queue, as far as there is room. Returns true to be called again soon.
    fn write_data(&self, _link: &Link) -> bool {
        false
    }

    /// Whether data frames wait for room in the peer's queue.
    fn has_data(&self, _link: &Link) -> bool {
        false
    }

    /// The reason for which an authenticated peer gets no link, if there is one.
    fn objection(&self, _peer: &Hello) -> Option<&'static str> {
        None
    }

    /// A peer has proven itself on a new connection of any kind.
    fn on_handshake(&self, _peer: NodeId) {}

    /// Takes the connection of a peer that has sealed this node, if this feature answers it.
    fn on_settlement(&self, _connection: &mut Option<Connection>) {}

    /// The control connection that this node dialed is up.
    fn on_control_up(&self, _peer: NodeId) {}

    /// The control connection that this node dials has ended, or could not be made.
    fn on_control_down(&self, _peer: NodeId) {}

    /// No process listens at the peer's address. Called before [`Feature::on_control_down`].
    fn on_nobody_there(&self, _peer: NodeId) {}

    /// The peer has begun to speak on a control connection that it dialed.
    fn on_control_accepted(&self, _peer: NodeId) {}

    /// Handles the opening of the session sender to a peer.
    fn on_sessions_open(&self, _peer: NodeId) {}

    /// Frames about sessions cannot be sent to a peer any more, and those that waited are lost.
    fn on_sessions_closed(&self, _peer: NodeId) {}

    /// Some peer has acknowledged data frames.
    fn on_data_acked(&self) {}

    /// Data frames of some peer have been handed to the broker.
    fn on_data_taken(&self) {}

    /// A long data frame of the peer is still arriving.
    fn on_data_arriving(&self, _now: Instant, _peer: NodeId) {}

    /// The unacknowledged frames in the peer's queue have been given up.
    fn on_data_lost(&self, _link: &Link) {}
}

/// Writes a feature's frames to one control connection. A turn follows each [`Link::wake_control`] and each heartbeat, and turns
/// repeat until nobody appends anything.
pub(super) trait ControlWriter: Send {
    /// Appends frames in front of this turn's route changes. `ping` is the number of the turn's heartbeat, if it has one.
    fn write_before_routes(&mut self, _ping: Option<u64>, _out: &mut Vec<u8>) -> Result<(), LinkError> {
        Ok(())
    }

    /// Appends frames behind this turn's route changes.
    fn write(&mut self, out: &mut Vec<u8>) -> Result<(), LinkError>;
}

/// All features in their order, and the owner of each frame kind.
pub(super) struct Features {
    list: Vec<Arc<dyn Feature>>,
    /// The owner's place in the list, by frame kind.
    owners: [Option<(usize, &'static Kinds)>; 256],
    /// The feature bits of this node's hello.
    announced: u64,
}

impl Features {
    /// `configured` are the bits that follow from the settings. The frames add theirs, if `release` has them.
    pub(super) fn new(list: Vec<Arc<dyn Feature>>, configured: u64, release: u64) -> Self {
        let mut owners = [None; 256];
        let (mut announced, mut taken) = (configured, FEATURES);
        for (at, feature) in list.iter().enumerate() {
            let bits = feature.kinds().iter().fold(0, |bits, kinds| bits | kinds.bit);
            assert!(taken & bits == 0, "feature bit {:#x} has two owners", taken & bits);
            taken |= bits;
            for kinds in feature.kinds() {
                if kinds.needs & !configured == 0 {
                    announced |= kinds.bit & release;
                }
                for kind in kinds.range.clone() {
                    let before = owners[usize::from(kind)].replace((at, kinds));
                    assert!(before.is_none(), "frame kind {kind:#04x} has two owners");
                }
            }
        }
        Self { list, owners, announced }
    }

    /// The feature bits of this node's hello.
    pub(super) fn announced(&self) -> u64 {
        self.announced
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &dyn Feature> {
        self.list.iter().map(Arc::as_ref)
    }

    /// The feature that takes frames of this kind on this stream.
    pub(super) fn owner(&self, stream: StreamKind, kind: u8) -> Result<&dyn Feature, LinkError> {
        let (at, kinds) = self.find(stream, kind)?;
        // Refuse frames of features that this node did not announce, as a release without them would.
        if (kinds.needs | kinds.bit) & !self.announced != 0 {
            return Err(LinkError::Misplaced(kinds.name));
        }
        Ok(&*self.list[at])
    }

    /// The error for a frame that has come where none of its kind is expected.
    pub(super) fn misplaced(&self, stream: StreamKind, kind: u8) -> LinkError {
        self.find(stream, kind).map_or_else(LinkError::from, |(_, kinds)| LinkError::Misplaced(kinds.name))
    }

    fn find(&self, stream: StreamKind, kind: u8) -> Result<(usize, &'static Kinds), FrameError> {
        let owner = self.owners[usize::from(kind)];
        owner.filter(|(_, kinds)| kinds.is_data == (stream == StreamKind::Data)).ok_or(FrameError::Kind(kind))
    }
}
