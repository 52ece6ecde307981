//! The settings of a cluster, and the identity of a node.

#[doc(hidden)]
pub use flockmq_cluster::compat::{
    Answerer, Belief, Beliefs, Bequest, Elsewhere, Entrusted, Keeper, Mark, Order, Position, Question, Roll,
    Tried, View, Wish, Yielded,
};
#[doc(hidden)]
pub use flockmq_cluster::{
    AccessEdit, AccessEntry, AccessRegistry, Answer, Applicant, Arrival, Arrived, BANNED_BYTES_MAX, Ban,
    Bans, Claim, Claimant, Claimed, Cluster, Concern, Confirmation, Context, CopiesStatus, Demand,
    FORGOTTEN_ADVICE, FillStep, Filler, ForgetError, GroupSnapshot, GroupState, Hop, HopRoute, Identity,
    Inbound, InboundBurst, JoinError, Keyring, LAST_PACKETS_WAIT_MAX, Lease, Members, MoveId, NodeLoad,
    NodeName, NodeStatus, NotInstalled, OutOfDate, OwnedRoute, PeerState, Presence, PublishRun, Purpose,
    QueryHandler, QueryMethod, REASON_BYTES_MAX, RaftClaim, RaftDirectory, RaftDisk, RaftDriver, RaftError,
    RaftFile, RaftHost, RaftNode, RaftOperator, RaftStatus, Reach, Rejections, RemoteGroup, RemoteQuery,
    RetainedStore, RouteCursor, RouteKey, RouteListing, RoutePage, RouteView, RouteViews, SecretError,
    Sessions, SharedDelivery, SpoolStore, SpooledMessage, Spread, Stamp, StampClock, StandbyHost,
    StandbyStatus, StartError, Status, TableFull, TakeoverReply, TakeoverRequest, Takers, Touched,
    Unavailable, Verdict, WillReplica, adopted_epoch,
};
#[doc(inline)]
pub use flockmq_cluster::{
    Compression, Consistency, HealthSettings, Isolated, NodeId, RaftSettings, Renewal, Secret, Settings,
    SubackMode,
};

#[doc(hidden)]
pub mod access {
    pub use flockmq_cluster::access::{AccessEntry, TableFull};

    pub mod driver {
        pub use flockmq_cluster::access::driver::{AccessDriver, AccessEdit, AccessRegistry, Confirmation};
    }

    pub mod frame {
        pub use flockmq_cluster::access::frame::AccessFrame;
    }
}

#[doc(hidden)]
pub mod admin {
    pub use flockmq_cluster::admin::{Admin, RouteInspector};

    pub mod remote_query {
        pub use flockmq_cluster::admin::remote_query::{Answer, QueryHandler, QueryMethod, RemoteQuery};

        pub mod driver {
            pub use flockmq_cluster::admin::remote_query::driver::QueryDriver;
        }

        pub mod frame {
            pub use flockmq_cluster::admin::remote_query::frame::QueryFrame;
        }
    }
}

#[doc(hidden)]
pub mod bans {
    pub use flockmq_cluster::bans::{BANNED_BYTES_MAX, Ban, Bans, REASON_BYTES_MAX};

    pub mod driver {
        pub use flockmq_cluster::bans::driver::BanDriver;
    }

    pub mod frame {
        pub use flockmq_cluster::bans::frame::BanFrame;
    }
}

#[doc(hidden)]
#[deprecated(since = "0.2.0", note = "use `cluster::takeover::session_registry`")]
pub mod directory {
    pub use flockmq_cluster::compat::Directory;
    pub use flockmq_cluster::takeover::session_registry::{Action, Fallback, Located, Start};
}

#[doc(hidden)]
pub mod forwarding {

    pub mod driver {
        pub use flockmq_cluster::forwarding::driver::ForwardingDriver;
    }

    pub mod frame {
        pub use flockmq_cluster::forwarding::frame::{
            Entrust, EntrustShared, ForwardData, Kept, encode_data_ack,
        };
    }

    pub mod queue {

        pub mod spool {
            pub use flockmq_cluster::forwarding::queue::spool::{Purpose, SpooledMessage};
        }
    }
}

#[doc(hidden)]
pub mod frame {
    pub use flockmq_cluster::compat::frame::{
        Assembly, AssemblyError, Control, Data, DirectoryFrame, Entrust, EntrustShared, FINGERPRINTS_MAX,
        FireStep, GroupStates, Kept, Order, PrivateFetch, PrivateSubscribe, Publish, QuestionFrame, Retain,
        RetainMoved, RetainedDigest, SETTLED_MAX, SNAPSHOT_KEYS_MAX, STATES_MAX, SessionFrame, SettledOrders,
        SnapshotBegin, SnapshotChunk, SnapshotFrames, SnapshotResume, WILL_BYTES_MAX, WillFrame,
        decode_control, decode_data, encode_data_ack, encode_retain_done,
    };
    pub use flockmq_cluster::frame::{
        CONTROL_FRAME_LEN_MAX, ControlFrame, DATA_FRAME_LEN_MAX, FRAME_VERSION, FrameError, HEADER_LEN,
        PIECE_BYTES_MAX, peek,
    };

    pub mod heartbeat {
        pub use flockmq_cluster::frame::heartbeat::Heartbeat;
    }

    pub mod publish {
        pub use flockmq_cluster::frame::publish::Publish;
    }
}

#[doc(hidden)]
#[deprecated(since = "0.2.0", note = "use `cluster::shared`")]
pub mod groups {
    pub use flockmq_cluster::GroupState;
    pub use flockmq_cluster::compat::{Elsewhere, Order, Orders, Roll, Tried, View};
    pub use flockmq_cluster::shared::{Ended, Lost, States};
}

#[doc(hidden)]
pub mod keyring {
    pub use flockmq_cluster::keyring::{Key, Keyring, Keys};
}

#[doc(hidden)]
pub mod membership {
    pub use flockmq_cluster::compat::membership::{
        ADDRESS_BYTES_MAX, Advertised, Gossip, GossipError, GossipSettings, JOINED_MAX, Member, Membership,
        NAME_BYTES_MAX, RECENT_BYTES_MAX, RECENT_MAX,
    };

    pub mod driver {
        pub use flockmq_cluster::membership::driver::MembershipDriver;
    }

    pub mod frame {
        pub use flockmq_cluster::membership::frame::MemberFrame;
    }

    pub mod gossip {
        pub use flockmq_cluster::membership::gossip::{
            ADDRESS_BYTES_MAX, Advertised, Gossip, GossipError, GossipSettings, JOINED_MAX, Member,
            Membership, NAME_BYTES_MAX, Namesake, RECENT_BYTES_MAX, RECENT_MAX,
        };

        pub mod seal {
            pub use flockmq_cluster::membership::gossip::seal::{
                DATAGRAM_BYTES_MAX, MESSAGE_BYTES_MAX, Opened, Opener, Refused, Sealer,
            };
        }

        pub mod tunnel {
            pub use flockmq_cluster::membership::gossip::tunnel::Tunnel;
        }
    }
}

#[doc(hidden)]
pub mod node_id {
    pub use flockmq_cluster::node_id::{NodeId, NodeIdError};
}

#[doc(hidden)]
pub mod retained {
    pub use flockmq_cluster::retained::{
        ABSENCE_MAX, Answer, Arrival, Ask, BUCKETS, Fetch, FetchAnswer, Found, Hashes, Lookup, Missing, News,
        NoRoom, Repair, Replica, RetainedStore, Room, bucket_of,
    };

    pub mod driver {
        pub use flockmq_cluster::retained::driver::RetainedDriver;
    }

    pub mod frame {
        pub use flockmq_cluster::retained::frame::{
            FINGERPRINTS_MAX, PrivateFetch, PrivateSubscribe, Retain, RetainMoved, RetainedData,
            RetainedDigest, RetainedFrame, encode_retain_done,
        };
    }
}

#[doc(hidden)]
#[deprecated(since = "0.2.0", note = "use `cluster::routing::table`")]
pub mod routes {
    pub use flockmq_cluster::RouteKey;
    pub use flockmq_cluster::compat::Position;
    pub use flockmq_cluster::routing::table::{
        Applied, Change, DELTA_BYTES_MAX, Delta, Digest, Holders, LOG_BYTES_MAX, Load, NODES_MAX, NodeIdx,
        NodeSet, RouteInfo, Routes, Scan, Scanned, Shared, Snapshot, Tail, Writer, add_hashes,
    };
}

#[doc(hidden)]
pub mod routing {

    pub mod driver {
        pub use flockmq_cluster::routing::driver::RoutingDriver;
    }

    pub mod frame {
        pub use flockmq_cluster::routing::frame::RouteFrame;
    }

    pub mod snapshot {
        pub use flockmq_cluster::routing::snapshot::{
            Assembly, AssemblyError, SNAPSHOT_KEYS_MAX, SnapshotBegin, SnapshotChunk, SnapshotFrames,
            SnapshotResume,
        };
    }

    pub mod sync {
        pub use flockmq_cluster::routing::sync::{Action, AntiEntropy, Settings};
    }

    pub mod table {
        pub use flockmq_cluster::routing::table::{
            Applied, Change, DELTA_BYTES_MAX, Delta, Digest, Holders, LOG_BYTES_MAX, Load, NODES_MAX,
            NodeIdx, NodeSet, RouteInfo, RouteKey, Routes, Scan, Scanned, Shared, Snapshot, Tail, Writer,
            add_hashes,
        };
    }
}

#[doc(hidden)]
#[deprecated(since = "0.2.0", note = "use `cluster::membership::gossip::seal`")]
pub mod seal {
    pub use flockmq_cluster::keyring::Key;
    pub use flockmq_cluster::membership::gossip::seal::{
        DATAGRAM_BYTES_MAX, MESSAGE_BYTES_MAX, Opened, Opener, Refused, Sealer,
    };
}

#[doc(hidden)]
pub mod shared {
    pub use flockmq_cluster::shared::{
        Ended, GroupSnapshot, GroupState, Lost, NodeLoad, Rejections, RemoteGroup, SharedDeliveries,
        SharedDelivery, States,
    };

    pub mod driver {
        pub use flockmq_cluster::shared::driver::SharedDriver;
    }

    pub mod frame {
        pub use flockmq_cluster::shared::frame::{
            GroupStates, Order, SETTLED_MAX, STATES_MAX, SettledOrders, SharedData, SharedFrame,
        };
    }
}

#[doc(hidden)]
#[deprecated(since = "0.2.0", note = "use `cluster::forwarding::queue::spool`")]
pub mod spool {
    pub use flockmq_cluster::Purpose;
    pub use flockmq_cluster::compat::{Entrusted, Mark};
}

#[doc(hidden)]
pub mod stamp {
    pub use flockmq_cluster::stamp::{AHEAD_MAX, Stamp, StampClock, TooFarAhead};
}

#[doc(hidden)]
pub mod standby {
    pub use flockmq_cluster::standby::{
        CopiesStatus, FillStep, Filler, StandbyHost, StandbyStatus, adopted_epoch,
    };

    pub mod board {
        pub use flockmq_cluster::standby::board::Adopted;
    }

    pub mod driver {
        pub use flockmq_cluster::standby::driver::{StandbyDriver, Verdict};
    }

    pub mod frame {
        pub use flockmq_cluster::standby::frame::{
            Answer, Piece, Progress, Question, Redirect, Shortage, StandbyFrame, Tail,
        };
    }
}

#[doc(hidden)]
#[deprecated(since = "0.2.0", note = "use `cluster::routing::sync`")]
pub mod sync {
    pub use flockmq_cluster::routing::sync::{Action, AntiEntropy, Settings};
}

#[doc(hidden)]
pub mod takeover {
    pub use flockmq_cluster::compat::{Wish, Yielded};
    pub use flockmq_cluster::takeover::{
        Action, Arrived, Claimed, Demand, Failure, MoveId, OLD_MIN, Older, Search, Takeover, TakeoverReply,
        TakeoverRequest, Ticket,
    };

    pub mod driver {
        pub use flockmq_cluster::takeover::driver::{Claim, TakeoverDriver};
    }

    pub mod frame {
        pub use flockmq_cluster::takeover::frame::{Applicant, SessionFrame};
    }

    pub mod publishers {

        pub mod driver {
            pub use flockmq_cluster::takeover::publishers::driver::PublishOrder;
        }
    }

    pub mod session_registry {
        pub use flockmq_cluster::takeover::session_registry::{
            Action, Fallback, Located, SessionRegistry, Start,
        };

        pub mod driver {
            pub use flockmq_cluster::takeover::session_registry::driver::RegistryDriver;
        }

        pub mod frame {
            pub use flockmq_cluster::takeover::session_registry::frame::RegistryFrame;
        }
    }
}

#[doc(hidden)]
pub mod wills {
    pub use flockmq_cluster::compat::{Bequest, Fate};
    pub use flockmq_cluster::wills::{Action, WILL_BYTES_MAX, WillOutcome, WillReplica, Wills};

    pub mod driver {
        pub use flockmq_cluster::wills::driver::WillDriver;
    }

    pub mod frame {
        pub use flockmq_cluster::wills::frame::{PublishVote, WILL_BYTES_MAX, WillFrame};
    }
}
