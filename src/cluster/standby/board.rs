//! The record of adopted nodes, which travels by gossip: a node reads it before it opens any link, to learn whether
//! the sessions on its disk are still its own.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_mqtt::sorting::SortCold as _;
use serde::{Deserialize, Serialize};

use crate::node_id::NodeId;

/// The most that fits into one value of gossip, beside the settled incarnation and the [`ReplicaSize`].
const BYTES_MAX: usize = 750;
/// Most owners that are named as pending.
const PENDING_MAX: usize = 8;
/// Most records that are kept beside those in gossip.
const DISPLACED_MAX: usize = 1_024;

/// A completed adoption of a node that has a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Adopted {
    /// The adopted node.
    pub owner: NodeId,
    /// Its incarnation, and the last batch of its log that the adopter had.
    pub position: LogPosition,
    /// The highest position of a spooled message in that log. The record of a partial replica uses it otherwise.
    pub spooled_through: LogPosition,
    /// The time of the adoption, in seconds since 1970. The oldest records are forgotten first.
    pub unix_seconds: u64,
}

impl Adopted {
    /// The record for a replica that lacked queued messages. No coverage begins at its batch 0, so the owner keeps its
    /// sessions and spools. Earlier releases relay only these fields, so `spooled_through` carries a revision and the serial
    /// number up to which the adopter has the delayed messages: 0 once it has given them back.
    pub(super) fn partial(owner: NodeId, log: LogPosition, delayed_through: u64, unix_seconds: u64) -> Self {
        let revision = log.seq.saturating_mul(2) | u64::from(delayed_through == 0);
        let spooled_through = LogPosition { incarnation: revision, seq: delayed_through };
        Self { owner, position: LogPosition { seq: 0, ..log }, spooled_through, unix_seconds }
    }

    /// The last delayed message of this incarnation that the adopter of a partial replica has.
    pub(super) fn delayed_through(&self, life: u64) -> Option<u64> {
        (self.position == LogPosition { incarnation: life, seq: 0 }).then_some(self.spooled_through.seq)
    }

    /// The last spooled message that the adopter passes on in the owner's place; `None` if the owner keeps its spools.
    pub(super) fn passed_on_through(&self) -> Option<LogPosition> {
        (self.position.seq != 0).then_some(self.spooled_through)
    }

    /// The order of the records of one owner: by incarnation, then by the adopted batch.
    fn revision(&self) -> (u64, u64) {
        let LogPosition { incarnation, seq } = self.position;
        (
            incarnation,
            if seq == 0 { self.spooled_through.incarnation } else { seq.saturating_mul(2).saturating_add(2) },
        )
    }

    /// Whether this adoption is of a later incarnation, or of a replica that had this batch, whole or not.
    pub(super) fn supersedes(&self, position: LogPosition) -> bool {
        let seq =
            if self.position.seq == 0 { self.spooled_through.incarnation / 2 } else { self.position.seq };
        position <= LogPosition { seq, ..self.position }
    }

    /// Whether the adopted replica had at least this position of the same incarnation.
    pub(super) fn covers(&self, from: LogPosition) -> bool {
        self.position.incarnation == from.incarnation && from <= self.position
    }
}

/// The sessions that a node keeps as a standby, in steps of 100,000. One byte at the end of its board, omitted if 0.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReplicaSize(u8);

impl ReplicaSize {
    const STEP_SESSIONS: i64 = 100_000;
    /// About twice the time in which a slow core adopts one step.
    const STEP_TIME: Duration = Duration::from_secs(5);

    pub(super) fn of(sessions: i64) -> Self {
        Self(u8::try_from(sessions / Self::STEP_SESSIONS).unwrap_or(u8::MAX))
    }

    /// Reads the size from a peer's board, with or without a settled incarnation.
    pub(super) fn decode(bytes: &[u8]) -> Self {
        let rest = postcard::take_from_bytes::<Board>(bytes).map(|(_, rest)| rest).unwrap_or_default();
        Self(rest.get(size_of::<u64>()..).unwrap_or(rest).first().copied().unwrap_or_default())
    }

    pub(super) fn append_to(self, mut board: Vec<u8>) -> Vec<u8> {
        board.extend((0 < self.0).then_some(self.0));
        board
    }

    /// The time that other nodes allow for the adoption of these sessions.
    pub(super) fn allowance(self) -> Duration {
        u32::from(self.0) * Self::STEP_TIME
    }
}

/// One node's knowledge of adoptions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Board {
    /// The incarnations that this node would adopt or is adopting.
    pub(super) pending: Vec<(NodeId, u64)>,
    /// The latest adoption of each node, newest first.
    adopted: Vec<Adopted>,
    /// The older records, for which gossip has room only while their owners start.
    #[serde(skip)]
    displaced: BTreeMap<NodeId, Adopted>,
}

impl Board {
    /// Reads a peer's board. A malformed one is empty.
    pub(super) fn decode(bytes: &[u8]) -> Self {
        postcard::take_from_bytes(bytes).map(|(board, _)| board).unwrap_or_default()
    }

    /// Reads the number that a node which has restarted appends to its board: no replica of its incarnations up to this
    /// one has anything acknowledged that is not elsewhere.
    pub(super) fn decode_settled(bytes: &[u8]) -> Option<u64> {
        let (_, rest): (Self, _) = postcard::take_from_bytes(bytes).ok()?;
        rest.first_chunk().copied().map(u64::from_be_bytes)
    }

    /// Like [`Board::encode`], with the number of [`Board::decode_settled`].
    pub(super) fn encode_settled(&self, pending: Vec<(NodeId, u64)>, settled: Option<u64>) -> Vec<u8> {
        let mut bytes = self.encode(pending);
        bytes.extend(settled.into_iter().flat_map(u64::to_be_bytes));
        bytes
    }

    /// Encodes the records for the store, followed by the running peers, the displaced records, all members and the roster.
    pub(super) fn encode_stored(
        &self,
        peers: &BTreeSet<NodeId>,
        members: &BTreeSet<NodeId>,
        roster: &[u8],
    ) -> Vec<u8> {
        let rest = (peers, Vec::from_iter(self.displaced.values()), members);
        [self.encode(Vec::new()), postcard::to_stdvec(&rest).unwrap_or_default(), roster.to_vec()].concat()
    }

    /// Reads all records of [`Board::encode_stored`]. The store of an earlier release has no displaced ones.
    pub(super) fn decode_stored(bytes: &[u8]) -> Self {
        let stored = postcard::from_bytes::<(Self, BTreeSet<NodeId>, Vec<Adopted>)>(bytes);
        let displaced = stored.into_iter().flat_map(|(_, _, displaced)| displaced).map(|it| (it.owner, it));
        Self { displaced: displaced.collect(), ..Self::decode(bytes) }
    }

    /// The records for gossip, beginning with those of the nodes that are starting.
    pub(super) fn with_first(&self, starting: &BTreeSet<NodeId>) -> Self {
        let others = self.adopted.iter().copied().filter(|it| !starting.contains(&it.owner));
        let adopted = starting.iter().filter_map(|owner| self.get(*owner)).chain(others).collect();
        Self { adopted, ..Self::default() }
    }

    /// Reads the peers of [`Board::encode_stored`]. The store of an earlier release has none.
    pub(super) fn decode_peers(bytes: &[u8]) -> BTreeSet<NodeId> {
        postcard::from_bytes::<(Self, BTreeSet<NodeId>)>(bytes).map(|(_, peers)| peers).unwrap_or_default()
    }

    /// Reads the members of [`Board::encode_stored`]. The store of an earlier release has only the running peers.
    pub(super) fn decode_members(bytes: &[u8]) -> BTreeSet<NodeId> {
        let stored = postcard::from_bytes::<(Self, BTreeSet<NodeId>, Vec<Adopted>, BTreeSet<NodeId>)>(bytes);
        stored.map_or_else(|_| Self::decode_peers(bytes), |(_, _, _, members)| members)
    }

    /// The bytes of the roster in [`Board::encode_stored`]. The store of an earlier release has none.
    pub(super) fn stored_roster(bytes: &[u8]) -> &[u8] {
        type BeforeRoster = (Board, BTreeSet<NodeId>, Vec<Adopted>, BTreeSet<NodeId>);
        postcard::take_from_bytes::<BeforeRoster>(bytes).map(|(_, roster)| roster).unwrap_or_default()
    }

    /// Encodes the records, with these owners as pending.
    pub(super) fn encode(&self, mut pending: Vec<(NodeId, u64)>) -> Vec<u8> {
        pending.truncate(PENDING_MAX);
        let mut board = Self { pending, adopted: self.adopted.clone(), ..Self::default() };
        loop {
            let bytes = postcard::to_stdvec(&board).unwrap_or_default();
            if bytes.len() <= BYTES_MAX || board.adopted.pop().is_none() {
                return bytes;
            }
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.adopted.is_empty()
    }

    pub(super) fn get(&self, owner: NodeId) -> Option<Adopted> {
        self.adopted.iter().find(|it| it.owner == owner).or(self.displaced.get(&owner)).copied()
    }

    pub(super) fn remove(&mut self, owner: NodeId) -> Option<Adopted> {
        self.adopted.extract_if(.., |it| it.owner == owner).last().or(self.displaced.remove(&owner))
    }

    /// Takes the records that are later than the known ones. Returns true if anything has changed.
    pub(super) fn merge(&mut self, other: &Self) -> bool {
        other
            .adopted
            .iter()
            .chain(other.displaced.values())
            .fold(false, |is_changed, adopted| self.add(*adopted) | is_changed)
    }

    /// Returns true if the record is new, and recent enough to be kept.
    pub(super) fn add(&mut self, adopted: Adopted) -> bool {
        if self.get(adopted.owner).is_some_and(|known| adopted.revision() <= known.revision()) {
            return false;
        }
        self.remove(adopted.owner);
        self.adopted.push(adopted);
        self.adopted.sort_cold_by_key(|it| std::cmp::Reverse((it.unix_seconds, it.owner)));
        let fitting = Self::decode(&self.encode(Vec::new())).adopted.len();
        self.displaced.extend(self.adopted.drain(fitting..).map(|it| (it.owner, it)));
        while DISPLACED_MAX < self.displaced.len()
            && let Some(oldest) = self.displaced.values().copied().min_by_key(|it| it.unix_seconds)
        {
            self.displaced.remove(&oldest.owner);
        }
        self.get(adopted.owner).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adopted(owner: u128, seq: u64, unix_seconds: u64) -> Adopted {
        let position = LogPosition { incarnation: 1_800_000_000_000, seq };
        Adopted { owner: NodeId::new(u128::MAX - owner), position, spooled_through: position, unix_seconds }
    }

    #[test]
    fn board_keeps_the_latest_adoption_of_each_node() {
        let mut board = Board::default();
        assert!(
            board.add(adopted(1, 5, 10)) && !board.add(adopted(1, 5, 11)) && !board.add(adopted(1, 4, 12))
        );
        assert!(board.add(adopted(1, 6, 9)));
        let mut other = Board::default();
        assert!(other.merge(&board) && !other.merge(&board));
        assert_eq!(other.get(adopted(1, 0, 0).owner), Some(adopted(1, 6, 9)));
        assert_eq!(Board::decode(b"\xff"), Board::default());
    }

    #[test]
    fn partial_adoption_claims_delayed_messages_until_it_gives_them_back() {
        let (mut board, Adopted { owner, position, .. }) = (Board::default(), adopted(1, 5, 0));
        let mut claim_after = |seq, through| {
            board.add(Adopted::partial(owner, LogPosition { seq, ..position }, through, 10));
            let record = board.get(owner).unwrap();
            assert!(
                !record.covers(LogPosition { seq: 1, ..position }) && record.delayed_through(7).is_none()
            );
            record.delayed_through(position.incarnation).unwrap()
        };
        assert_eq!(
            [(5, 3), (5, 0), (5, 3), (6, 4)].map(|(seq, through)| claim_after(seq, through)),
            [3, 0, 0, 4]
        );
        assert!(board.add(adopted(1, 6, 10)), "a whole replica of the same length wins");
    }

    #[test]
    fn settled_incarnation_follows_the_board() {
        let mut board = Board::default();
        board.add(adopted(1, 5, 10));
        for settled in [None, Some(0), Some(u64::MAX)] {
            let bytes = board.encode_settled(Vec::new(), settled);
            assert_eq!((Board::decode(&bytes), Board::decode_settled(&bytes)), (board.clone(), settled));
        }
    }

    #[test]
    fn replica_size_follows_the_board_and_hides_no_settled_incarnation() {
        for settled in [None, Some(0), Some(u64::MAX)] {
            for (sessions, seconds) in [(99_999, 0), (2_000_000, 100), (i64::MAX, 1_275)] {
                let bytes =
                    ReplicaSize::of(sessions).append_to(Board::default().encode_settled(Vec::new(), settled));
                assert_eq!(Board::decode_settled(&bytes), settled);
                assert_eq!(ReplicaSize::decode(&bytes).allowance().as_secs(), seconds);
            }
        }
    }

    #[test]
    fn running_peers_follow_the_stored_board_and_an_older_store_has_none() {
        let (mut board, peers) = (Board::default(), BTreeSet::from([1, 2].map(NodeId::new)));
        board.add(adopted(1, 5, 10));
        let members = [7, 8, 9].map(NodeId::new).into();
        let bytes = board.encode_stored(&peers, &members, &[]);
        assert_eq!(Board::decode_members(&bytes), members);
        let released = postcard::to_stdvec(&(&board, &peers, Vec::<Adopted>::new())).unwrap();
        assert_eq!(Board::decode_members(&released), peers);
        assert_eq!((Board::decode(&bytes), Board::decode_peers(&bytes)), (board.clone(), peers));
        assert!(
            Board::decode_peers(&board.encode(Vec::new())).is_empty() && Board::decode_peers(&[]).is_empty()
        );
    }

    #[test]
    fn full_board_forgets_the_oldest_and_fits_into_gossip() {
        let mut board = Board::default();
        (0..100).for_each(|owner| assert!(board.add(adopted(owner, 1 << 30, 1_800_000_000 + owner as u64))));
        assert!(!board.add(adopted(0, 1 << 30, 1_800_000_000)), "a forgotten record is no news");
        assert!(board.get(adopted(88, 0, 0).owner).is_some());
        let pending = vec![(NodeId::new(u128::MAX), u64::MAX); 20];
        let bytes = board.encode(pending);
        assert!(bytes.len() <= BYTES_MAX);
        assert!(Board::decode(&bytes).get(adopted(99, 0, 0).owner).is_some());
    }

    #[test]
    fn displaced_record_outlasts_a_restart_and_reaches_its_starting_owner() {
        let (mut board, oldest) = (Board::default(), adopted(0, 5, 0));
        (0..100).for_each(|owner| assert!(board.add(adopted(owner, 5, owner as u64))));
        let mut restarted = Board::default();
        restarted.merge(&Board::decode_stored(&board.encode_stored(&BTreeSet::new(), &BTreeSet::new(), &[])));
        let gossip = |starting| Board::decode(&restarted.with_first(&starting).encode(Vec::new()));
        let mut owners = gossip(BTreeSet::new());
        assert_eq!(owners.get(oldest.owner), None);
        owners.merge(&gossip(BTreeSet::from([oldest.owner])));
        assert_eq!(owners.get(oldest.owner), Some(oldest));
        assert_eq!(Board::decode_stored(&board.encode(Vec::new())).adopted, board.adopted, "an older store");

        (100..1_200).for_each(|owner| assert!(board.add(adopted(owner, 5, owner as u64))));
        assert!(board.displaced.len() == DISPLACED_MAX && !board.add(oldest));
    }
}
