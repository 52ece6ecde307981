//! The exchange of entries with one peer.
//!
//! Each connection begins with the dialer's digests. A node sends entries once it has the peer's digests, and leaves
//! out the buckets in which both agree. The peer confirms a change when it is in force and stored there.

use std::collections::VecDeque;

use super::frame::{AccessFrame, ENTRIES_PER_FRAME_MAX, FRAME_BYTES};
use super::table::{BUCKETS, Table, bucket};

/// Most entries that are looked at for one frame.
const LOOKS_MAX: usize = 8_192;
/// Most confirmations that wait. A further one replaces the newest.
const DUE_MAX: usize = 64;

/// The state of the exchange with one incarnation of a peer.
pub(super) struct Peer {
    pub(super) incarnation: u64,
    /// The buckets that the peer had as this node had them after its change `compared_at`.
    agreed: [bool; BUCKETS],
    compared_at: u64,
    /// The last change of this node that the peer has confirmed.
    pub(super) confirmed: u64,
    /// Changes of the peer that wait for this node's confirmation, each with the own change that has to settle first.
    due: VecDeque<(u64, u64)>,
    /// The last change of the peer that has settled here.
    settled: Option<u64>,
    /// This node's last change at the moment when it first had the peer's whole table.
    pub(super) caught_up_at: Option<u64>,
    /// Whether this node has refused an entry of the peer's current connection.
    has_refused: bool,
}

/// The progress of one connection that this node dialed.
#[derive(Default)]
pub(super) struct Sending {
    has_greeted: bool,
    /// The last change that was looked at.
    cursor: u64,
    /// The last change that was announced as complete.
    completed: Option<u64>,
    /// The last confirmation that was sent.
    confirmed: Option<u64>,
}

impl Peer {
    pub(super) fn new(incarnation: u64) -> Self {
        Self {
            incarnation,
            agreed: [false; BUCKETS],
            compared_at: 0,
            confirmed: 0,
            due: VecDeque::new(),
            settled: None,
            caught_up_at: None,
            has_refused: false,
        }
    }

    /// Takes the digests that open a connection of the peer.
    pub(super) fn on_digests(&mut self, table: &Table, digests: &[(u8, u64)]) {
        let mut theirs = [0; BUCKETS];
        for (bucket, digest) in digests {
            theirs[usize::from(*bucket)] = *digest;
        }
        self.agreed = std::array::from_fn(|bucket| table.digests()[bucket] == theirs[bucket]);
        self.compared_at = table.last();
        // The peer sends all unconfirmed entries again.
        self.has_refused = false;
    }

    /// Notes a frame of entries, after they have been merged into the table.
    pub(super) fn on_entries(&mut self, table: &Table, complete: Option<u64>, has_taken_all: bool) {
        self.has_refused |= !has_taken_all;
        let Some(theirs) = complete else { return };
        self.caught_up_at.get_or_insert(table.last());
        if !self.has_refused {
            self.due.truncate(DUE_MAX - 1);
            self.due.push_back((theirs, table.last()));
        }
    }

    pub(super) fn on_confirmed(&mut self, table: &Table, number: u64) {
        self.confirmed = self.confirmed.max(number.min(table.last()));
    }
}

impl Sending {
    /// The frames that are due. `peer` is `None` until its digests have come. `settled` is the last change that is in
    /// force and stored on this node.
    pub(super) fn next(&mut self, table: &Table, peer: Option<&mut Peer>, settled: u64) -> Vec<AccessFrame> {
        let mut frames = Vec::new();
        if !std::mem::replace(&mut self.has_greeted, true) {
            let digests = (0..=u8::MAX).zip(*table.digests()).filter(|(_, digest)| *digest != 0);
            frames.push(AccessFrame::Digests(digests.collect()));
        }
        let Some(peer) = peer else { return frames };
        while let Some((theirs, _)) = peer.due.pop_front_if(|(_, own)| *own <= settled) {
            peer.settled = Some(theirs);
        }
        if self.confirmed != peer.settled {
            self.confirmed = peer.settled;
            frames.extend(peer.settled.map(AccessFrame::Confirmed));
        }
        if self.completed != Some(table.last()) {
            frames.push(self.next_entries(table, peer));
        }
        frames
    }

    fn next_entries(&mut self, table: &Table, peer: &Peer) -> AccessFrame {
        self.cursor = self.cursor.max(peer.confirmed);
        let (mut entries, mut bytes) = (Vec::new(), 0);
        for (number, entry) in table.since(self.cursor).take(LOOKS_MAX) {
            if entries.len() == ENTRIES_PER_FRAME_MAX || FRAME_BYTES <= bytes {
                break;
            }
            self.cursor = number;
            if peer.compared_at < number || !peer.agreed[bucket(&entry.key)] {
                bytes += entry.bytes();
                entries.push((**entry).clone());
            }
        }
        // An earlier number promises nothing: the entry of that change may have been replaced by a later one.
        self.completed = Some(self.cursor).filter(|cursor| *cursor == table.last());
        AccessFrame::Entries { entries, complete: self.completed }
    }
}
