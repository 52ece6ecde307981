//! A frame of any feature, for the tests that concern all of them.

use crate::access::frame::AccessFrame;
use crate::admin::remote_query::frame::QueryFrame;
use crate::bans::frame::BanFrame;
use crate::continuity::frame::ContinuityFrame;
use crate::forwarding::frame::ForwardData;
use crate::frame::heartbeat::Heartbeat;
use crate::frame::{CONTROL_FRAME_LEN_MAX, ControlFrame, DATA_FRAME_LEN_MAX, FrameError, open};
use crate::membership::frame::MemberFrame;
use crate::retained::frame::{RetainedData, RetainedFrame};
use crate::routing::detour::frame::DetourFrame;
use crate::routing::frame::RouteFrame;
use crate::shared::frame::{SharedData, SharedFrame};
use crate::standby::frame::StandbyFrame;
use crate::takeover::frame::SessionFrame;
use crate::takeover::session_registry::frame::RegistryFrame;
use crate::wills::frame::{Cancelled, Handover, ReplicaFrame, WillFrame};

/// An enum of the frame types of one stream, and a function that reads whichever of them knows a frame's kind.
macro_rules! any_frame {
    ($name:ident $(<$life:lifetime>)?, $decode:ident, $len_max:expr, { $($variant:ident($frame:ty),)* }) => {
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub(super) enum $name $(<$life>)? {
            $($variant($frame),)*
        }

        pub(super) fn $decode $(<$life>)? (frame: & $($life)? [u8]) -> Result<$name $(<$life>)?, FrameError> {
            let (kind, body) = open(frame, $len_max)?;
            $(match <$frame>::decode(kind, body) {
                Err(FrameError::Kind(_)) => {}
                result => return result.map($name::$variant),
            })*
            Err(FrameError::Kind(kind))
        }
    };
}

any_frame!(Control, decode_control, CONTROL_FRAME_LEN_MAX, {
    Routes(RouteFrame),
    Heartbeat(Heartbeat),
    Member(MemberFrame),
    Retained(RetainedFrame),
    Shared(SharedFrame),
    Bans(BanFrame),
    Access(AccessFrame),
    Session(SessionFrame),
    Directory(RegistryFrame),
    Will(WillFrame),
    Handover(Handover),
    Cancelled(Cancelled),
    Presence(ReplicaFrame),
    Question(QueryFrame),
    Standby(StandbyFrame),
    Detour(DetourFrame),
    Continuity(ContinuityFrame),
});

any_frame!(Data<'a>, decode_data, DATA_FRAME_LEN_MAX, {
    Forward(ForwardData<'a>),
    Retained(RetainedData<'a>),
    Shared(SharedData<'a>),
});

impl Control {
    pub(super) fn encode(&self, out: &mut Vec<u8>) -> Result<(), FrameError> {
        match self {
            Self::Routes(frame) => frame.encode(out),
            Self::Heartbeat(frame) => frame.encode(out),
            Self::Member(frame) => frame.encode(out),
            Self::Retained(frame) => frame.encode(out),
            Self::Shared(frame) => frame.encode(out),
            Self::Bans(frame) => frame.encode(out),
            Self::Access(frame) => frame.encode(out),
            Self::Standby(frame) => frame.encode(out),
            Self::Session(frame) => frame.encode(out),
            Self::Directory(frame) => frame.encode(out),
            Self::Will(frame) => frame.encode(out),
            Self::Presence(frame) => frame.encode(out),
            Self::Detour(frame) => frame.encode(out),
            Self::Continuity(frame) => frame.encode(out),
            Self::Handover(frame) => frame.encode(out),
            Self::Cancelled(frame) => frame.encode(out),
            Self::Question(frame) => frame.encode(out),
        }
    }
}
