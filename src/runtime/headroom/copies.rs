//! The memory that the copies of a large message take, as multiples of its size.
//!
//! A client's new message needs more than one from a peer, and that needs more than one from the disk. So a node finishes its
//! work before it takes more.

/// The copies of one kind of message.
#[derive(Clone, Copy, Debug)]
pub struct Copies {
    /// The free memory that the message needs once the node's other large messages have had time to get done.
    pub least: usize,
    /// The free memory that it needs at once.
    pub most: usize,
    /// The memory that it claims. This may exceed its need, so that a small node starts nothing else meanwhile.
    pub claimed: usize,
}

impl Copies {
    /// A client's message on a single node without a store.
    pub const IN_MEMORY: Self = Self { least: 1, most: 1, claimed: 3 };
    /// A client's message on a single node with a store. The store has a copy in its batch and in its memtable, and two
    /// while it writes a table.
    pub const STORED: Self = Self { least: 5, most: 5, claimed: 7 };
    /// A client's message in a cluster or with bridges. The most is for one that is retained, replicated and bridged.
    pub const DISTRIBUTED: Self = Self { least: 5, most: 10, claimed: 12 };
    /// A message from a peer or from a bridge. It may have to be stored.
    pub(super) const ARRIVING: Self = Self { least: 4, most: 6, claimed: 6 };
    /// A message that is read from the disk, perhaps for a bridge.
    pub(super) const READ: Self = Self { least: 3, most: 3, claimed: 6 };

    /// The free memory with which any number of clients may upload. Unfinished packets must leave room for the finished
    /// ones, for those of peers and for the store.
    pub const AMPLE: usize = 16;
    /// The frame of a peer's message and one copy. This is enough for a message that has blocked its link for long.
    pub(super) const BARE: usize = 2;
}
