//! The bits by which a node says in its hello what it is able to do.
//!
//! Sessions, fetch, disk, copies, Raft and AES depend on a node's configuration or processor. The oldest release that a flock may hold knows
//! bits 0 to 14, and looks for them in the hellos of its peers: so they are announced even where nothing here reads them.
//!
//! The bit of a later frame stands beside that frame, in its feature's `KINDS`. docs/internals/protocol.md lists all bits.

/// Feature bit: the node understands the control frame `Forgotten`.
pub(crate) const FEATURE_FORGOTTEN: u64 = 1;

/// Feature bit: session takeover (frame kinds 0x10 to 0x1b).
pub(crate) const FEATURE_SESSIONS: u64 = 1 << 1;

/// Feature bit: replication of retained messages (frame kinds 0x20, 0x21, 0x43 and 0x44).
pub(crate) const FEATURE_RETAINED: u64 = 1 << 2;

/// Feature bit: the node understands the session records for acknowledged messages and for retained messages
/// not yet delivered.
pub(crate) const FEATURE_RECORDS: u64 = 1 << 3;

/// Feature bit: the session registry (frame kinds 0x30 to 0x35).
pub(crate) const FEATURE_DIRECTORY: u64 = 1 << 4;

/// Feature bit: Will replication (frame kinds 0x38 to 0x3b).
pub(crate) const FEATURE_WILLS: u64 = 1 << 5;

/// Feature bit: shared subscriptions across nodes (frame kinds 0x22, 0x45 and 0x46).
pub(crate) const FEATURE_GROUPS: u64 = 1 << 6;

/// Feature bit: the node takes over sessions from a draining node (frame kinds 0x28 and 0x29), and delayed
/// messages as publishes to their `$delayed/` topics.
pub(crate) const FEATURE_DRAIN: u64 = 1 << 7;

/// Feature bit: retained fetch mode, in which the node stores only locally published retained messages and
/// fetches the rest (frame kinds 0x2c and 0x4c).
pub(crate) const FEATURE_FETCH: u64 = 1 << 8;

/// Feature bit: remote queries (frame kinds 0x3c and 0x3d).
pub(crate) const FEATURE_QUESTIONS: u64 = 1 << 9;

/// Feature bit: spooled messages and their watermarks (frame kinds 0x47 and 0x48).
pub(crate) const FEATURE_ENTRUST: u64 = 1 << 10;

/// Feature bit: the node stores persistent sessions on disk, so they survive a restart.
pub(crate) const FEATURE_DISK: u64 = 1 << 11;

/// Feature bit: replication of bans (frame kind 0x3e).
pub(crate) const FEATURE_BANS: u64 = 1 << 12;

/// Feature bit: spooled messages for shared subscriptions (frame kind 0x49).
pub(crate) const FEATURE_GROUPS_KEPT: u64 = 1 << 13;

/// Feature bit: resumption of an interrupted snapshot (frame kind 0x0e).
pub(crate) const FEATURE_RESUME: u64 = 1 << 14;

/// Feature bit: AES-256-GCM records. Requires processor support.
pub(crate) const FEATURE_AES: u64 = 1 << 16;

/// Feature bit: the node has standbys, so its persistent sessions may outlive it.
pub(crate) const FEATURE_COPIED: u64 = 1 << 19;

/// Feature bit: the node runs in Raft mode (frame kinds 0x1c to 0x1f and 0x2e).
pub(crate) const FEATURE_RAFT: u64 = 1 << 21;

/// Feature bit: the node passes on a spooled message for which its members of a group have no room, and as an adopter
/// has a separate watermark for such messages.
pub(crate) const FEATURE_GROUPS_COPIED: u64 = 1 << 26;

/// Feature bit: the node enforces imported rules, any number of single rules, and foreign password hashes.
pub(crate) const FEATURE_IMPORTS: u64 = 1 << 34;

/// Feature bit: the node applies the cluster configuration, and takes orders to reload, restart and rebalance.
pub(crate) const FEATURE_OPERATIONS: u64 = 1 << 35;

/// Feature bit: the node knows `cluster.minority_wait`, and ignores the gossip heartbeat of a fenced peer.
pub(crate) const FEATURE_MINORITY_WAIT: u64 = 1 << 37;

/// Feature bit: the node carries the connections of a broken link between two of its peers.
pub(crate) const FEATURE_TUNNEL: u64 = 1 << 43;

/// Feature bit: the node has `cluster.minority_wait` set, and takes part in the agreement on voters (frame kind 0x92).
pub(crate) const FEATURE_VOTERS: u64 = 1 << 44;

/// The bits of this file.
pub(crate) const FEATURES: u64 = FEATURE_FORGOTTEN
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
    | FEATURE_AES
    | FEATURE_COPIED
    | FEATURE_GROUPS_COPIED
    | FEATURE_IMPORTS
    | FEATURE_OPERATIONS
    | FEATURE_MINORITY_WAIT
    | FEATURE_TUNNEL
    | FEATURE_VOTERS
    | FEATURE_RAFT;
