//! The capacity of a client, or of a group's members, for one more message.

/// A client's capacity for one more message, ordered from worst to best.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Room {
    /// The message would be dropped.
    #[default]
    Full = 0,
    /// The message would be queued for an offline client.
    Away = 1,
    /// The message would be queued: the client is connected, but at its Receive Maximum or slow to read.
    Queue = 2,
    /// The message would be sent at once.
    Now = 3,
}

impl Room {
    /// All of them, from the best to the worst.
    pub const DOWNWARDS: [Self; 4] = [Self::Now, Self::Queue, Self::Away, Self::Full];

    /// The room of this number; `None` when there is none.
    #[must_use]
    pub fn from_u8(number: u8) -> Option<Self> {
        Self::DOWNWARDS.into_iter().find(|room| *room as u8 == number)
    }

    /// The next worse one; `None` below [`Room::Full`].
    #[must_use]
    pub fn below(self) -> Option<Self> {
        Self::DOWNWARDS.into_iter().find(|room| *room < self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rooms_have_numbers_and_an_order() {
        for room in Room::DOWNWARDS {
            assert_eq!(Room::from_u8(room as u8), Some(room));
        }
        assert_eq!(Room::from_u8(4), None);
        assert!(Room::DOWNWARDS.is_sorted_by(|a, b| a > b));
        assert_eq!(Room::Now.below(), Some(Room::Queue));
        assert_eq!(Room::Full.below(), None);
    }
}
