//! Deliberate bugs, to show that the simulation and fault tests would find real ones of their kind.
//!
//! Without the feature `seeded-bugs` none is ever active, and the compiler removes the checks.

#[cfg(feature = "seeded-bugs")]
use std::sync::atomic::{AtomicU8, Ordering};

/// A bug that can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bug {
    /// Now and then a piece of a peer's route log is noted as applied, and is not.
    DroppedDelta,
    /// A piece of a peer's route log is applied although the one before it is missing.
    GapIgnored,
    /// Frames that a peer resends after a reconnect are not deduplicated.
    NoDeduplication,
    /// Frames in flight when a connection broke are not resent.
    NoResend,
    /// A SUBACK does not wait for peers to acknowledge the route.
    EarlySuback,
    /// The routes of a peer that came back stay masked.
    MaskKept,
    /// A forgotten incarnation is admitted again.
    FloorIgnored,
    /// A node that leaves does not wait until its peers have everything.
    HurriedLeave,
    /// Retained messages that differ from a peer's are not asked for.
    RetainedUnasked,
    /// A session moves without the QoS 2 messages of its client that wait for their PUBREL.
    ReleasesForgotten,
    /// Messages that arrive for a session during its takeover are lost.
    TailLost,
    /// Every claim for a session wins, even one older than the current connection.
    OldClaimWins,
    /// Duplicate sessions of one client are not merged.
    SessionsKept,
    /// A retained tombstone does not suppress an older message.
    DeletionIgnored,
    /// A message is acknowledged before it is synced to disk.
    SyncSkipped,
    /// A truncated store is accepted as complete.
    DamageIgnored,
    /// A client's queue is sent in reverse order.
    QueueReversed,
    /// The old connection stays open when its client connects to another node.
    ConnectionKept,
    /// A client's Will is not replicated.
    WillUntold,
    /// Queues ignore their limits.
    QueueUnbounded,
    /// A connection is taken over before the packets that have arrived on it are handled.
    LastPacketsForgotten,
    /// A client is let in at another node before all peers have received what it had published.
    EarlyWelcome,
    /// An acknowledgement does not wait for the standbys.
    EarlyAck,
    /// The entries of one event reach the standbys in separate batches.
    TornEvent,
    /// A standby adopts without asking whether another has more of the log.
    StaleAdopter,
    /// The standbys do not learn that a message has been delivered.
    StaleReplica,
    /// An adoption leaves out the messages that the standby has on its disk.
    SpilledCopyLost,
    /// An adopter confirms the redirected messages of shared subscriptions, and gives them to no member.
    ShareNotRedirected,
    /// A retained message is acknowledged before a second node has it.
    RetainedUncopied,
    /// A retained PUBLISH that has waited out a pause in its socket gets a fresh stamp.
    StaleRetainedWins,
    /// An owner releases batches that no other node has confirmed, and nobody seals it.
    LoneRelease,
    /// A sealed owner keeps the sessions that clients have used elsewhere.
    MovedSessionKept,
    /// Moves of sessions and publishers do not wait for a silent peer or its adoption.
    AbsentPeerSkipped,
    /// A starting node does not wait for the peers of its last run.
    LoneStart,
    /// Standbys are chosen without regard to zones.
    ZoneIgnored,
    /// A client is let in before its claim is committed.
    EarlyClaim,
    /// A node is declared out while its lease runs.
    LeaseIgnored,
    /// A voter that has lost its log votes under its old Raft id.
    ForgetfulVoter,
    /// The position of a stream's reader is not stored when it advances.
    StreamPositionStale,
    /// Readers get a stream's messages before the disk and the standbys have their positions.
    StreamReadEarly,
    /// A persistent session gets its SUBACK after `cluster.suback_timeout`, although a peer lacks the route.
    SubackTimesOut,
    /// A connection stays open after another node has published its Will.
    WillOutlived,
    /// A node that is cut off publishes the Wills of its peers at once.
    MinorityWills,
    /// A node without a majority keeps serving, whatever `cluster.minority_wait` says.
    MinorityServes,
    /// A PUBLISH does not wait for the routes of its connection's earlier SUBSCRIBE.
    RequestOvertakes,
    /// Retained messages for a new subscription use the whole outbox.
    ReplayFillsOutbox,
    /// A node that was declared down keeps the subscribers that have missed messages.
    GapUnreported,
    /// A publisher stays connected although other nodes have missed its messages.
    PublisherKept,
    /// Messages flow again after a partition, before the connections with a gap are closed.
    GapOvertaken,
    /// After a pause, a node reads the old connection of a client that has moved.
    MovedClientRead,
    /// Subscribers are not told of retained messages that a repair changes.
    RetainedUncorrected,
    /// A client's return to another node cancels a Will without a delay.
    WillCancelled,
    /// A session stays at its owner although it has expired at its adopter.
    ExpiredResumed,
    /// A starved Raft leader goes on sending heartbeats while all leases run out.
    StarvedLeaderStays,
    /// A Raft candidate with a shorter log keeps the voter with the longer one from winning.
    ShorterLogBlocks,
    /// The replicas of a published Will are revoked before the peers have received it.
    WillRevokedEarly,
    /// A Will that two nodes have published is delivered twice.
    WillRepeated,
    /// A moved session's queue is released although its old node is back and still owes the tail.
    TailNotAwaited,
    /// A new session stays although the CONNACK that announces it was discarded.
    NewSessionUnannounced,
    /// A Raft leader that receives nothing goes on sending heartbeats while all leases run out.
    DeafLeaderStays,
    /// Clean sessions never get the messages that a failover has passed on, but get the later ones.
    RelayedMessagesSkipped,
    /// The holders cancel a Will at the end of a short cut, although its owner has published it only on its own side.
    MissedWillCancelled,
    /// The last packets of a connection are published although subscribers have missed the earlier ones.
    LastPacketsCrossGap,
    /// A node that was cut off publishes its peers' Wills as soon as the first of them respond again.
    FirstResponsesTrusted,
    /// A deletion on a topic without a message makes the topic's pending correction void.
    CorrectionBuried,
    /// A holder keeps a Will instead of giving it to the node that claims its client.
    WillNotHandedOver,
    /// A claimant leaves a Will to an owner to which it has no link.
    UnlinkedOwnerTrusted,
    /// Another user's Clean Start discards a session's late messages.
    TailWithoutUser,
    /// A correction does not wait for a writer that has just been declared down.
    CorrectionOvertakes,
    /// A standby confirms a batch that it has not synced, although acknowledgements wait for both disks.
    ConfirmedUnsynced,
    /// A node that starts ignores the files of its replicas.
    ReplicaNotRestored,
    /// A replica that was synced in the background counts as complete.
    RestoredReplicaTrusted,
    /// Messages are spooled for a node that has failed over, once its adopter has restarted.
    RedirectForgotten,
    /// The peers take a backdated Will on a new topic for a message that has been deleted.
    LateWillDeleted,
    /// A persistent subscriber stays connected although it has missed a Will at QoS 0.
    Qos0WillUnnoted,
    /// A node whose cut heals between two verdicts reports a gap to a healthy peer.
    MinorityForgotten,
    /// Messages flow to a returning peer before it has acknowledged the report of its gap.
    GapAckNotAwaited,
    /// A clean member of a group stays connected although it has missed messages.
    MemberKept,
    /// A failover from a replica's file leaves its Wills to holders, which have lost them.
    StoredWillsDropped,
    /// A node that has failed over keeps its vote.
    FailedVoterKept,
    /// A node whose port refuses dials is failed over without a fence.
    RefusalTrusted,
    /// A node whose sessions have failed over forgets which messages of a crashed peer it has already taken.
    WatermarksCleared,
    /// A standby that is stopping deletes the file of its replica, although the owner may have no other.
    RetiredFileDeleted,
    /// The Will of a client's next connection replaces the replica of one that some peer has not received.
    EarlierWillReplaced,
    /// The DISCONNECT of a client's next connection revokes the replica of a Will that some peer has not received.
    EarlierWillRevoked,
    /// A holder does not learn that the client of a published Will has connected again without one.
    EarlierWillUndated,
    /// A holder agrees to the publication of a Will that the owner has revoked.
    RevocationForgotten,
}

/// All bugs with their names.
pub const BUGS: [(Bug, &str); 87] = [
    (Bug::DroppedDelta, "dropped_delta"),
    (Bug::GapIgnored, "gap_ignored"),
    (Bug::NoDeduplication, "no_deduplication"),
    (Bug::NoResend, "no_resend"),
    (Bug::EarlySuback, "early_suback"),
    (Bug::MaskKept, "mask_kept"),
    (Bug::FloorIgnored, "floor_ignored"),
    (Bug::HurriedLeave, "hurried_leave"),
    (Bug::RetainedUnasked, "retained_unasked"),
    (Bug::ReleasesForgotten, "releases_forgotten"),
    (Bug::TailLost, "tail_lost"),
    (Bug::OldClaimWins, "old_claim_wins"),
    (Bug::SessionsKept, "sessions_kept"),
    (Bug::DeletionIgnored, "deletion_ignored"),
    (Bug::SyncSkipped, "sync_skipped"),
    (Bug::DamageIgnored, "damage_ignored"),
    (Bug::QueueReversed, "queue_reversed"),
    (Bug::ConnectionKept, "connection_kept"),
    (Bug::WillUntold, "will_untold"),
    (Bug::QueueUnbounded, "queue_unbounded"),
    (Bug::LastPacketsForgotten, "last_packets_forgotten"),
    (Bug::EarlyWelcome, "early_welcome"),
    (Bug::EarlyAck, "early_ack"),
    (Bug::TornEvent, "torn_event"),
    (Bug::StaleAdopter, "stale_adopter"),
    (Bug::StaleReplica, "stale_replica"),
    (Bug::SpilledCopyLost, "spilled_copy_lost"),
    (Bug::ShareNotRedirected, "share_not_redirected"),
    (Bug::RetainedUncopied, "retained_uncopied"),
    (Bug::StaleRetainedWins, "stale_retained_wins"),
    (Bug::LoneRelease, "lone_release"),
    (Bug::MovedSessionKept, "moved_session_kept"),
    (Bug::AbsentPeerSkipped, "absent_peer_skipped"),
    (Bug::LoneStart, "lone_start"),
    (Bug::ZoneIgnored, "zone_ignored"),
    (Bug::EarlyClaim, "early_claim"),
    (Bug::LeaseIgnored, "lease_ignored"),
    (Bug::ForgetfulVoter, "forgetful_voter"),
    (Bug::StreamPositionStale, "stream_position_stale"),
    (Bug::StreamReadEarly, "stream_read_early"),
    (Bug::SubackTimesOut, "suback_times_out"),
    (Bug::WillOutlived, "will_outlived"),
    (Bug::MinorityWills, "minority_wills"),
    (Bug::MinorityServes, "minority_serves"),
    (Bug::RequestOvertakes, "request_overtakes"),
    (Bug::ReplayFillsOutbox, "replay_fills_outbox"),
    (Bug::GapUnreported, "gap_unreported"),
    (Bug::PublisherKept, "publisher_kept"),
    (Bug::GapOvertaken, "gap_overtaken"),
    (Bug::MovedClientRead, "moved_client_read"),
    (Bug::RetainedUncorrected, "retained_uncorrected"),
    (Bug::WillCancelled, "will_cancelled"),
    (Bug::ExpiredResumed, "expired_resumed"),
    (Bug::StarvedLeaderStays, "starved_leader_stays"),
    (Bug::ShorterLogBlocks, "shorter_log_blocks"),
    (Bug::WillRevokedEarly, "will_revoked_early"),
    (Bug::WillRepeated, "will_repeated"),
    (Bug::TailNotAwaited, "tail_not_awaited"),
    (Bug::NewSessionUnannounced, "new_session_unannounced"),
    (Bug::DeafLeaderStays, "deaf_leader_stays"),
    (Bug::RelayedMessagesSkipped, "relayed_messages_skipped"),
    (Bug::MissedWillCancelled, "missed_will_cancelled"),
    (Bug::LastPacketsCrossGap, "last_packets_cross_gap"),
    (Bug::FirstResponsesTrusted, "first_responses_trusted"),
    (Bug::CorrectionBuried, "correction_buried"),
    (Bug::WillNotHandedOver, "will_not_handed_over"),
    (Bug::UnlinkedOwnerTrusted, "unlinked_owner_trusted"),
    (Bug::TailWithoutUser, "tail_without_user"),
    (Bug::CorrectionOvertakes, "correction_overtakes"),
    (Bug::ConfirmedUnsynced, "confirmed_unsynced"),
    (Bug::ReplicaNotRestored, "replica_not_restored"),
    (Bug::RestoredReplicaTrusted, "restored_replica_trusted"),
    (Bug::RedirectForgotten, "redirect_forgotten"),
    (Bug::LateWillDeleted, "late_will_deleted"),
    (Bug::Qos0WillUnnoted, "qos0_will_unnoted"),
    (Bug::MinorityForgotten, "minority_forgotten"),
    (Bug::GapAckNotAwaited, "gap_ack_not_awaited"),
    (Bug::MemberKept, "member_kept"),
    (Bug::StoredWillsDropped, "stored_wills_dropped"),
    (Bug::FailedVoterKept, "failed_voter_kept"),
    (Bug::RefusalTrusted, "refusal_trusted"),
    (Bug::WatermarksCleared, "watermarks_cleared"),
    (Bug::RetiredFileDeleted, "retired_file_deleted"),
    (Bug::EarlierWillReplaced, "earlier_will_replaced"),
    (Bug::EarlierWillRevoked, "earlier_will_revoked"),
    (Bug::EarlierWillUndated, "earlier_will_undated"),
    (Bug::RevocationForgotten, "revocation_forgotten"),
];

/// The environment variable that selects a bug in a separate process.
#[cfg(feature = "seeded-bugs")]
const VARIABLE: &str = "FLOCKMQ_SEEDED_BUG";

/// The value of [`CHOSEN`] before the first check.
#[cfg(feature = "seeded-bugs")]
const NOT_ASKED: u8 = u8::MAX;

/// The active bug's index plus one, or 0 for none.
#[cfg(feature = "seeded-bugs")]
static CHOSEN: AtomicU8 = AtomicU8::new(NOT_ASKED);

/// Activates a bug in this process.
#[cfg(feature = "seeded-bugs")]
pub fn put_in(bug: Bug) {
    CHOSEN.store(bug as u8 + 1, Ordering::Relaxed);
}

/// Whether the bug is active.
#[cfg(feature = "seeded-bugs")]
#[must_use]
pub fn has(bug: Bug) -> bool {
    let chosen = match CHOSEN.load(Ordering::Relaxed) {
        NOT_ASKED => chosen_by_environment(),
        chosen => chosen,
    };
    chosen == bug as u8 + 1
}

/// Selects the bug named in the environment; used if none was activated explicitly.
///
/// # Panics
///
/// If the name is unknown, since a test without its bug would prove nothing.
#[cfg(feature = "seeded-bugs")]
fn chosen_by_environment() -> u8 {
    let bug = std::env::var(VARIABLE).ok().map(|name| {
        let known = BUGS.iter().find(|(_, known)| *known == name);
        known.unwrap_or_else(|| panic!("{VARIABLE}: there is no bug {name:?}")).0
    });
    let chosen = bug.map_or(0, |bug| bug as u8 + 1);
    CHOSEN.store(chosen, Ordering::Relaxed);
    chosen
}

/// Whether the bug is active: never in this build.
#[cfg(not(feature = "seeded-bugs"))]
#[must_use]
pub const fn has(_bug: Bug) -> bool {
    false
}
