//! The bits by which a node says in its hello what it is able to do.
//!
//! Sessions, fetch, disk and AES depend on a node's configuration or processor. The oldest release that a flock may hold knows
//! bits 0 to 14, and looks for them in the hellos of its peers: so they are announced even where nothing here reads them. Frames of
//! later bits go only to peers that have the bit. A new frame gets a new bit.

/// The feature bit of whoever understands the control frame `Forgotten`.
pub(in crate::cluster) const FEATURE_FORGOTTEN: u64 = 1;

/// The feature bit of whoever moves sessions: the frames of kind 0x10 to 0x1b.
pub(in crate::cluster) const FEATURE_SESSIONS: u64 = 1 << 1;

/// The feature bit of whoever takes part in the flock's retained messages: the frames of kind 0x20, 0x21, 0x43 and 0x44.
pub(in crate::cluster) const FEATURE_RETAINED: u64 = 1 << 2;

/// The feature bit of whoever reads in a session which messages its client has acknowledged, and which retained ones it has
/// not got yet.
pub(in crate::cluster) const FEATURE_RECORDS: u64 = 1 << 3;

/// The feature bit of whoever takes part in the directory of sessions: the frames of kind 0x30 to 0x35.
pub(in crate::cluster) const FEATURE_DIRECTORY: u64 = 1 << 4;

/// The feature bit of whoever holds Wills of other nodes' clients: the frames of kind 0x38 to 0x3b.
pub(in crate::cluster) const FEATURE_WILLS: u64 = 1 << 5;

/// The feature bit of whoever gives messages of shared subscriptions to members at other nodes: the frames of kind 0x22,
/// 0x45 and 0x46.
pub(in crate::cluster) const FEATURE_GROUPS: u64 = 1 << 6;

/// The feature bit of whoever takes over the sessions of a node that is drained: the frames of kind 0x28 and 0x29, and
/// delayed messages as publishes to their `$delayed/` topics.
pub(in crate::cluster) const FEATURE_DRAIN: u64 = 1 << 7;

/// The feature bit of whoever keeps only the retained messages that were published there, and asks the others for theirs:
/// the frames of kind 0x2c and 0x4c.
pub(in crate::cluster) const FEATURE_FETCH: u64 = 1 << 8;

/// The feature bit of whoever answers questions that people ask another node: the frames of kind 0x3c and 0x3d.
pub(in crate::cluster) const FEATURE_QUESTIONS: u64 = 1 << 9;

/// The feature bit of whoever says what it keeps for persistent sessions: the frames of kind 0x47 and 0x48.
pub(in crate::cluster) const FEATURE_ENTRUST: u64 = 1 << 10;

/// The feature bit of whoever has its persistent sessions on a disk, so that they return with it.
pub(in crate::cluster) const FEATURE_DISK: u64 = 1 << 11;

/// The feature bit of whoever takes part in the flock's bans: the frame of kind 0x3e.
pub(in crate::cluster) const FEATURE_BANS: u64 = 1 << 12;

/// The feature bit of whoever takes what waited for its members of shared subscriptions: the frame of kind 0x49.
pub(in crate::cluster) const FEATURE_GROUPS_KEPT: u64 = 1 << 13;

/// The feature bit of whoever goes on with a snapshot that was cut off: the frame of kind 0x0e.
pub(in crate::cluster) const FEATURE_RESUME: u64 = 1 << 14;

/// The feature bit of whoever says what it remembers of a peer's earlier lives: the frame of kind 0x0f.
pub(in crate::cluster) const FEATURE_PAST: u64 = 1 << 15;

/// The feature bit of whoever seals records with AES-256-GCM, which takes a processor with instructions for it.
pub(in crate::cluster) const FEATURE_AES: u64 = 1 << 16;

/// Hears who wants a session, and keeps those that belong to somebody else.
pub(in crate::cluster) const FEATURE_OWNERS: u64 = 1 << 17;

/// What this node is able to do beyond the first release of the protocol.
pub(in crate::cluster) const FEATURES: u64 = FEATURE_FORGOTTEN
    | FEATURE_SESSIONS
    | FEATURE_RETAINED
    | FEATURE_RECORDS
    | FEATURE_DIRECTORY
    | FEATURE_WILLS
    | FEATURE_GROUPS
    | FEATURE_DRAIN
    | FEATURE_FETCH
    | FEATURE_QUESTIONS
    | FEATURE_ENTRUST
    | FEATURE_DISK
    | FEATURE_BANS
    | FEATURE_GROUPS_KEPT
    | FEATURE_RESUME
    | FEATURE_PAST
    | FEATURE_AES
    | FEATURE_OWNERS;
