//! The public modules that come from the crate `flockmq-mqtt`.

/// The values of MQTT that settings name.
pub mod codec {
    #[doc(inline)]
    pub use flockmq_mqtt::codec::Qos;
    #[doc(hidden)]
    pub use flockmq_mqtt::codec::{
        AsReceived, Auth, ConnAck, ConnAckProperties, Connect, ConnectProperties, DecodeError, Disconnect,
        EncodeError, FrameHeader, Outgoing, Packet, PacketId, PacketType, PayloadFormat, PropertyId,
        ProtocolVersion, PubAck, PubComp, PubRec, PubRel, Publish, PublishProperties, REMAINING_LENGTH_MAX,
        ReasonCode, RetainHandling, Run, Sequel, SubAck, Subscribe, SubscribeFilter, SubscribeOptions,
        UnsubAck, Unsubscribe, UserProperties, Will, WillProperties, connect_version, decode, peek, peek_in,
    };

    #[doc(hidden)]
    pub mod pingreq {
        pub use flockmq_mqtt::codec::pingreq::{PINGREQ, encode};
    }

    #[doc(hidden)]
    pub mod pingresp {
        pub use flockmq_mqtt::codec::pingresp::{PINGRESP, encode};
    }
}

#[doc(hidden)]
pub mod hashing {
    pub use flockmq_mqtt::hashing::{HashMap, HashMapExt, HashSet, RandomState};
}

#[doc(hidden)]
pub mod log_position {
    pub use flockmq_mqtt::log_position::LogPosition;
}

#[doc(hidden)]
pub mod message {
    pub use flockmq_mqtt::compat::{Pledge, Settled};
    pub use flockmq_mqtt::message::{
        Body, DeliveryOutcome, DurabilityWait, Expired, Keep, Message, MessageId, Outline, Publication, Qos,
        ReadAhead, Reading, Receipt, Room, Settle, Step, Steps, StoredMessage, Tag, Wanted, next_wanted,
        stays_in_memory,
    };
}

#[doc(hidden)]
pub mod seeded_bugs {
    #[cfg(feature = "seeded-bugs")]
    pub use flockmq_mqtt::seeded_bugs::put_in;
    pub use flockmq_mqtt::seeded_bugs::{BUGS, Bug, has};
}

/// The limits of one session.
pub mod session {
    #[doc(hidden)]
    pub use flockmq_mqtt::session::{
        Absent, Ahead, Anchor, Backlog, Change, ClientId, ClientIdError, Closing, Contents, Copies, Delivery,
        Expiry, Farewell, History, Incoming, Joined, MountpointError, Negotiated, Outbox, Outlook,
        Outstanding, Overview, Packets, Page, Place, QueueRoom, Queued, ReadCopy, Remains, Request, Returned,
        Room, Session, Slices, Snapshot, SnapshotError, Subscription, Tally, Traffic, Wait, Will,
        queued_bytes,
    };
    #[doc(inline)]
    pub use flockmq_mqtt::session::{Mountpoint, Settings};
}

#[doc(hidden)]
pub mod session_log {
    pub use flockmq_mqtt::session_log::{
        Away, Contents, Entry, Head, Later, Log, MalformedBatch, Replica, Restated, SessionCopy, Spooled,
        Stamp, encode,
    };
}

#[doc(hidden)]
pub mod topic {
    pub use flockmq_mqtt::topic::{
        DELAY_PREFIX, FilterError, FilterIndex, FilterTemplate, FilterTemplateError, LEVELS_MAX, Mismatch,
        NameError, REWRITES_MAX, Rewrite, RewriteAction, RewriteError, RewriteRefusal, Rewrites, Rewriting,
        ShareName, Step, SubscriptionFilter, SubscriptionKind, TOPIC_BYTES_MAX, TemplateError, TopicFilter,
        TopicIndex, TopicName, TopicRef, Unfilled, Walk, Whose, split_delay,
    };
}

#[doc(hidden)]
pub mod visible {
    pub use flockmq_mqtt::visible::{quoted, visible};
}
