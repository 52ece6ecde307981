//! Optional protocol features, each announced by one bit in a node's hello. Sans-io.

use super::channel::Cipher;
use super::handshake::Versions;
use crate::frame::feature_bits::{
    FEATURE_AES, FEATURE_COPIED, FEATURE_DIRECTORY, FEATURE_DISK, FEATURE_DRAIN, FEATURE_FETCH,
    FEATURE_QUESTIONS, FEATURE_RAFT, FEATURE_SESSIONS, FEATURE_VOTERS, FEATURE_WILLS, FEATURES,
};
use crate::settings::{Consistency, Settings};

/// The protocol versions and features that a release announces in the handshake.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Release {
    pub(crate) versions: Versions,
    /// The mask of the feature bits that the release knows.
    pub(crate) features: u64,
}

impl Release {
    /// The current release.
    pub(crate) const THIS: Self = Self { versions: Versions::OURS, features: u64::MAX };
}

/// The bits of [`FEATURES`] that this node's settings and processor allow.
pub(crate) fn features_wanted(settings: &Settings) -> u64 {
    // Features that use the session sender require session support.
    let without_sessions =
        !(FEATURE_SESSIONS | FEATURE_DRAIN | FEATURE_DIRECTORY | FEATURE_WILLS | FEATURE_QUESTIONS);
    let sessions = if settings.sessions { u64::MAX } else { without_sessions };
    let fetch = if settings.retained_fetch { u64::MAX } else { !FEATURE_FETCH };
    let disk = if settings.keeps_sessions { u64::MAX } else { !FEATURE_DISK };
    let aes = if Cipher::has_fast_aes() { u64::MAX } else { !FEATURE_AES };
    let copied = if 1 < settings.copies { u64::MAX } else { !FEATURE_COPIED };
    let raft = if settings.consistency == Consistency::Raft { u64::MAX } else { !FEATURE_RAFT };
    let voters = if settings.minority_wait.is_zero() { !FEATURE_VOTERS } else { u64::MAX };
    FEATURES & voters & raft & copied & sessions & fetch & disk & aes
}
