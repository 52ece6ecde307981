//! Conversions between the library's values and those of links and files.

use openraft::{CommittedLeaderId, EntryPayload, LogId, Membership, SnapshotMeta, StoredMembership};

use super::running::Types;
use crate::raft::command::RaftId;
use crate::raft::log::{Entry, Member, Payload, Position, Roster, SnapshotHead, Vote};

impl From<LogId<RaftId>> for Position {
    fn from(LogId { leader_id, index }: LogId<RaftId>) -> Self {
        Self { term: leader_id.term, leader: leader_id.node_id, index }
    }
}

impl From<Position> for LogId<RaftId> {
    fn from(Position { term, leader, index }: Position) -> Self {
        Self::new(CommittedLeaderId::new(term, leader), index)
    }
}

impl From<openraft::Vote<RaftId>> for Vote {
    fn from(vote: openraft::Vote<RaftId>) -> Self {
        Self { term: vote.leader_id.term, candidate: vote.leader_id.node_id, is_won: vote.committed }
    }
}

impl From<Vote> for openraft::Vote<RaftId> {
    fn from(Vote { term, candidate, is_won }: Vote) -> Self {
        if is_won { Self::new_committed(term, candidate) } else { Self::new(term, candidate) }
    }
}

pub(super) fn roster(membership: &Membership<RaftId, Member>) -> Roster {
    let members = membership.nodes().map(|(id, member)| (*id, member.clone())).collect();
    Roster { voters: membership.get_joint_config().clone(), members }
}

pub(super) fn membership(roster: Roster) -> Membership<RaftId, Member> {
    Membership::new(roster.voters, roster.members)
}

impl From<openraft::Entry<Types>> for Entry {
    fn from(entry: openraft::Entry<Types>) -> Self {
        let payload = match entry.payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(proposal) => Payload::Proposal(proposal),
            EntryPayload::Membership(membership) => Payload::Roster(roster(&membership)),
        };
        Self { position: entry.log_id.into(), payload }
    }
}

impl From<Entry> for openraft::Entry<Types> {
    fn from(entry: Entry) -> Self {
        let payload = match entry.payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Proposal(proposal) => EntryPayload::Normal(proposal),
            Payload::Roster(roster) => EntryPayload::Membership(membership(roster)),
        };
        Self { log_id: entry.position.into(), payload }
    }
}

impl From<&SnapshotMeta<RaftId, Member>> for SnapshotHead {
    fn from(meta: &SnapshotMeta<RaftId, Member>) -> Self {
        Self {
            last: meta.last_log_id.map(Into::into),
            roster_at: meta.last_membership.log_id().map(Into::into),
            roster: roster(meta.last_membership.membership()),
        }
    }
}

impl From<SnapshotHead> for SnapshotMeta<RaftId, Member> {
    fn from(SnapshotHead { last, roster_at, roster }: SnapshotHead) -> Self {
        Self {
            last_log_id: last.map(Into::into),
            last_membership: StoredMembership::new(roster_at.map(Into::into), membership(roster)),
            snapshot_id: last.map(|last| last.index.to_string()).unwrap_or_default(),
        }
    }
}
