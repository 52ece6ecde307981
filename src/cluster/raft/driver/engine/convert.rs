//! Conversions between the library's values and those of links and files.

use openraft::vote::leader_id_adv::LeaderId;
use openraft::{EntryPayload, LogId, StoredMembership};

use crate::raft::command::{Proposal, RaftId};
use crate::raft::log::{Entry, Member, Payload, Position, Roster, SnapshotHead, Vote};

type Leader = LeaderId<u64, RaftId>;
type Membership = openraft::Membership<RaftId, Member>;
type LogEntry = openraft::Entry<Leader, EntryPayload<Proposal, Membership>>;
type SnapshotMeta = openraft::SnapshotMeta<Leader, Membership>;

impl From<LogId<Leader>> for Position {
    fn from(LogId { leader_id, index }: LogId<Leader>) -> Self {
        Self { term: leader_id.term, leader: leader_id.node_id, index }
    }
}

impl From<Position> for LogId<Leader> {
    fn from(Position { term, leader, index }: Position) -> Self {
        Self::new(LeaderId { term, node_id: leader }, index)
    }
}

impl From<openraft::Vote<Leader>> for Vote {
    fn from(vote: openraft::Vote<Leader>) -> Self {
        Self { term: vote.leader_id.term, candidate: vote.leader_id.node_id, is_won: vote.committed }
    }
}

impl From<Vote> for openraft::Vote<Leader> {
    fn from(Vote { term, candidate, is_won }: Vote) -> Self {
        if is_won { Self::new_committed(term, candidate) } else { Self::new(term, candidate) }
    }
}

pub(super) fn roster(membership: &Membership) -> Roster {
    let members = membership.nodes().map(|(id, member)| (*id, member.clone())).collect();
    Roster { voters: membership.get_joint_config().clone(), members }
}

pub(super) fn membership(Roster { voters, mut members }: Roster) -> Membership {
    // Every voter that a leader writes is a member. A roster that says otherwise must still keep its quorum.
    for voter in voters.iter().flatten() {
        members.entry(*voter).or_default();
    }
    Membership::new(voters, members).expect("every voter is a member now")
}

impl From<LogEntry> for Entry {
    fn from(entry: LogEntry) -> Self {
        let payload = match entry.payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(proposal) => Payload::Proposal(proposal),
            EntryPayload::Membership(membership) => Payload::Roster(roster(&membership)),
        };
        Self { position: entry.log_id.into(), payload }
    }
}

impl From<Entry> for LogEntry {
    fn from(entry: Entry) -> Self {
        let payload = match entry.payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Proposal(proposal) => EntryPayload::Normal(proposal),
            Payload::Roster(roster) => EntryPayload::Membership(membership(roster)),
        };
        Self { log_id: entry.position.into(), payload }
    }
}

impl From<&SnapshotMeta> for SnapshotHead {
    fn from(meta: &SnapshotMeta) -> Self {
        Self {
            last: meta.last_log_id.map(Into::into),
            roster_at: meta.last_membership.log_id().map(Into::into),
            roster: roster(meta.last_membership.membership()),
        }
    }
}

impl From<SnapshotHead> for SnapshotMeta {
    fn from(SnapshotHead { last, roster_at, roster }: SnapshotHead) -> Self {
        Self {
            last_log_id: last.map(Into::into),
            last_membership: StoredMembership::new(roster_at.map(Into::into), membership(roster)),
        }
    }
}
