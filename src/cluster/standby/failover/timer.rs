//! The timers of a failover.

use std::time::Duration;

use crate::settings::Settings;
use crate::takeover::awaited::WAIT_MAX;

/// A retry interval, a period or a timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FailoverTimer {
    /// Repeats a request that was not granted: a vote, a batch of messages, or the search for a replica.
    Retry,
    /// Repeats a request for which clients wait: a redirect, or the search for this node's adopter.
    FastRetry,
    /// Repeats a vote whose winner lacks a batch.
    BehindRetry,
    /// Repeats a call to a fenced node.
    CallRetry,
    /// Limits the wait for a node that is heard: for its vote, or for a restarted owner's word on its replica.
    Vote,
    /// Limits the wait for a silent adopter. The directions of a link, and different links, may return seconds apart.
    Reconnect,
    /// Limits the wait for a fence that a node does not confirm, and for spools that make no progress.
    GiveUp,
    /// Announces a long adoption. Well below the time for which an absence leaves a claim in doubt.
    Notice,
    /// Repeats the redirect of a stand-in, and reviews whether it is still needed.
    Review,
    /// Precedes the question to a rejoined owner about the sessions that it has not fetched.
    TakenBack,
    /// Keeps the record of an adoption after its owner has returned, restarted or been forgotten.
    Linger,
    /// Follows an adoption for as long as a claim may have missed its sessions.
    Fresh,
    /// Limits the rate at which adopted sessions spread to about 2,500 a second.
    Spread,
    /// Ends a contact: the peer may then have declared this node down.
    Contact,
    /// Reminds the adopter that this node is still fetching.
    Reminder,
    /// Ends a rejoin in which nothing is being fetched.
    Idle,
    /// Freezes this node after a pause, or without a majority. Its peers may soon declare it down.
    Freeze,
}

impl FailoverTimer {
    pub(crate) fn duration(self, settings: &Settings) -> Duration {
        match self {
            Self::FastRetry => Duration::from_millis(10),
            Self::CallRetry => Duration::from_millis(50),
            Self::Retry | Self::Spread => Duration::from_millis(100),
            Self::Reminder => Duration::from_millis(500),
            Self::BehindRetry | Self::Review => Duration::from_secs(1),
            Self::Notice => Duration::from_secs(3),
            Self::TakenBack => Duration::from_secs(5),
            Self::Fresh => Duration::from_secs(15),
            Self::Linger => Duration::from_secs(60),
            Self::GiveUp => WAIT_MAX,
            Self::Idle => settings.forward_timeout,
            Self::Vote => settings.session_timeout,
            Self::Contact => settings.dead_after * 3 / 4,
            Self::Freeze => settings.freeze_after(),
            Self::Reconnect => settings.dead_after + settings.session_timeout,
        }
    }
}
