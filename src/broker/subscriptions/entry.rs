//! The index's value for one filter. Most filters have one plain subscriber, which needs no allocation.

use std::mem;

use super::groups::Groups;
use super::{Leaf, Subscriber, Subscribers};

#[derive(Default)]
pub(super) enum Entry {
    /// A filter without subscribers, which does not stay in the index.
    #[default]
    Empty,
    Sole(Subscriber),
    Leaf(Box<Leaf>),
}

const _: () = assert!(size_of::<Entry>() == size_of::<Subscriber>());

impl Entry {
    /// Changes the subscribers, and stores them in the smallest form.
    pub(super) fn change<T>(&mut self, change: impl FnOnce(&mut Leaf) -> T) -> T {
        let mut leaf = match mem::take(self) {
            Self::Empty => Box::default(),
            Self::Sole(subscriber) => Box::new(leaf_of(subscriber)),
            Self::Leaf(leaf) => leaf,
        };
        let result = change(&mut leaf);
        let is_plain = leaf.exclusive.is_none() && leaf.groups.is_none();
        *self = match &mut leaf.subscribers {
            Subscribers::Few(few) if is_plain && few.len() <= 1 => few.pop().map_or(Self::Empty, Self::Sole),
            _ => Self::Leaf(leaf),
        };
        result
    }

    /// Reads the subscribers in their general form. This allocates, so it is not for the path of a message.
    pub(super) fn read<T>(&self, read: impl FnOnce(&Leaf) -> T) -> T {
        match self {
            Self::Empty => read(&Leaf::default()),
            Self::Sole(subscriber) => read(&leaf_of(subscriber.clone())),
            Self::Leaf(leaf) => read(leaf),
        }
    }

    /// Visits the subscribers as [`Leaf::for_each`] does.
    pub(super) fn for_each(&self, mut act: impl FnMut(&Subscriber)) {
        match self {
            Self::Empty => {}
            Self::Sole(subscriber) => act(subscriber),
            Self::Leaf(leaf) => leaf.for_each(act),
        }
    }

    pub(super) fn has_exclusive(&self) -> bool {
        matches!(self, Self::Leaf(leaf) if leaf.exclusive.is_some())
    }

    pub(super) fn groups(&self) -> Option<&Groups> {
        match self {
            Self::Empty | Self::Sole(_) => None,
            Self::Leaf(leaf) => leaf.groups.as_deref(),
        }
    }
}

fn leaf_of(subscriber: Subscriber) -> Leaf {
    let mut leaf = Leaf::default();
    leaf.subscribe(subscriber);
    leaf
}
