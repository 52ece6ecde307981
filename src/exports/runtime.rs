//! The public modules that come from the crates `flockmq-runtime` and `flockmq-spans`.

/// The settings of the black box.
pub mod black_box {
    #[doc(inline)]
    pub use flockmq_runtime::black_box::Settings;
    #[doc(hidden)]
    pub use flockmq_runtime::black_box::{
        BlackBox, Entry, Event, Follower, Position, Sought, Step, Steps, Summary, Tag, TagError,
    };

    #[doc(hidden)]
    pub mod records {
        pub use flockmq_runtime::black_box::records::{
            CopyRecord, FoundMessage, LinkLoss, MessageRecord, NodeRecords, Renaming, Selection, TimedStep,
        };
    }

    #[doc(hidden)]
    pub mod verdict {
        pub use flockmq_runtime::black_box::verdict::{
            CopyCounts, CopyState, CopyStep, MessageVerdict, NodeState, NodeVerdict, SubscriberVerdict,
            Trails,
        };
    }
}

#[doc(hidden)]
pub mod incidents {
    pub use flockmq_runtime::incidents::{
        Change, Fingerprint, Incidents, Journal, JournalEntry, Kind, Trouble, Who, remedy,
    };
}

/// The log.
pub mod logs {
    #[doc(hidden)]
    pub use flockmq_runtime::logs::LINES_DROPPED;

    /// The rotation of the log file.
    pub mod file {
        #[doc(inline)]
        pub use flockmq_runtime::logs::file::Rotation;
        #[doc(hidden)]
        pub use flockmq_runtime::logs::file::{LogFile, of_process};
    }

    #[doc(hidden)]
    pub mod levels {
        pub use flockmq_runtime::logs::levels::{
            LEVELS, Levels, MODULES, Module, Override, level, module, of_process,
        };
    }
}

#[doc(hidden)]
pub mod metrics {
    pub use flockmq_runtime::metrics::{
        Account, Arrival, BacklogMetrics, CertificateLabels, CopiesMetrics, DROP_REASONS, Departure,
        DropReason, FromLabel, Fullness, KindLabel, Ledger, Level, Metrics, PageReport, PeerLabel, Place,
        RaftMetrics, ReasonLabel, ServerLabel, Spans, StateLabel, TlsMetrics, Traced,
    };
}

#[doc(hidden)]
pub mod net {
    pub use flockmq_runtime::net::{
        BACKLOG, TcpListener, TcpStream, TlsStream, UdpSocket, dial_tls, listen, listen_in,
    };

    pub mod ask {
        pub use flockmq_runtime::net::ask::{
            Access, Answer, AskError, Method, StatusCode, ask, ask_with, encode, encode_segment, send,
        };
    }

    pub mod backoff {
        pub use flockmq_runtime::net::backoff::Backoff;
    }

    pub mod clock {
        #[cfg(feature = "simulation")]
        pub use flockmq_runtime::net::clock::skip_ms;
        pub use flockmq_runtime::net::clock::{both, both_us, now, since_boot, unix_ms, unix_us};
    }

    pub mod descriptors {
        pub use flockmq_runtime::net::descriptors::for_clients;
    }

    pub mod mesh {
        pub use flockmq_runtime::net::mesh::{TcpListener, TcpStream, UdpSocket, shows_nobody};
    }

    pub mod names {
        pub use flockmq_runtime::net::names::{connect, look_up, look_up_all};
    }

    pub mod places {
        pub use flockmq_runtime::net::places::{Newcomer, Place, Places, PutOut, Source};
    }

    pub mod turns {
        pub use flockmq_runtime::net::turns::{begin, on_sleep};
    }
}

#[doc(hidden)]
pub mod tasks {
    pub use flockmq_runtime::tasks::{Tasks, spawn_for_library};
}

/// The settings of TLS.
pub mod tls {
    #[doc(inline)]
    pub use flockmq_runtime::tls::{
        Certificates, ClientCertSettings, KeyPairSettings, MinVersion, Settings, UserNameField,
    };
    #[doc(hidden)]
    pub use flockmq_runtime::tls::{
        Concern, FileError, Loaded, NodeConfig, Watcher, client_config, explain_to_node, provider, user_name,
    };

    #[doc(hidden)]
    pub mod demo {
        pub use flockmq_runtime::tls::demo::{Authority, Error, Issued};
    }
}

/// Traces of messages.
pub mod trace {
    #[doc(hidden)]
    pub use flockmq_runtime::trace::{Progress, RUNNING_MAX, Target, TooMany, Trace, TraceStep, Tracer};

    #[doc(hidden)]
    pub mod merge {
        pub use flockmq_runtime::trace::merge::{Offset, Page, merge};
    }

    /// The settings of the export to OpenTelemetry.
    pub mod spans {
        #[doc(hidden)]
        pub use flockmq_spans::Exporter;
        #[doc(inline)]
        pub use flockmq_spans::Settings;
    }
}

#[cfg(feature = "simulation")]
#[doc(hidden)]
pub mod simulated {
    pub use flockmq_runtime::simulated::{Fate, Node, UdpSocket};
}
