//! The form of a snapshot while it is collected, sent, received or loaded: blocks of routes, each the size of one
//! frame. A route has no allocation of its own, so millions of them take little memory and are freed in a moment.

use flockmq_mqtt::topic::{FilterList, ShareName};

use super::key::{RouteRef, Snapshot};
use super::owner::DELTA_BYTES_MAX;
use super::position::Digest;
use crate::node_id::NodeId;

/// All routes of one owner at one position.
#[derive(Debug)]
pub(crate) struct PackedSnapshot {
    pub(crate) owner: NodeId,
    pub(crate) digest: Digest,
    /// None of the blocks is empty.
    pub(crate) blocks: Vec<Block>,
}

/// The routes of one chunk.
#[derive(Debug, Default)]
pub(crate) struct Block {
    filters: FilterList,
    durable: Vec<bool>,
    /// The share groups, each with the index of its route.
    shares: Vec<(usize, ShareName)>,
    encoded_len_max: usize,
}

impl PackedSnapshot {
    /// Starts a snapshot that will have this digest once all its routes are added.
    pub(crate) fn new(owner: NodeId, digest: Digest) -> Self {
        Self { owner, digest, blocks: Vec::new() }
    }

    pub(crate) fn push(&mut self, route: RouteRef<'_>) {
        match self.blocks.last_mut() {
            Some(block) if block.encoded_len_max + route.encoded_len_max() <= DELTA_BYTES_MAX => {
                block.push(route)
            }
            _ => {
                let mut block = Block::default();
                block.push(route);
                self.blocks.push(block);
            }
        }
    }

    /// Allocates every route, all in one call.
    pub(crate) fn unpack(&self) -> Snapshot {
        let keys = self.blocks.iter().flat_map(Block::routes).map(RouteRef::to_key).collect();
        Snapshot { owner: self.owner, position: self.digest.position, keys }
    }
}

impl Block {
    pub(crate) fn routes(&self) -> impl Iterator<Item = RouteRef<'_>> {
        let mut shares = self.shares.iter().peekable();
        self.filters.iter().zip(&self.durable).enumerate().map(move |(index, (filter, &durable))| {
            let share = shares.next_if(|(at, _)| *at == index).map(|(_, share)| share);
            RouteRef { filter, share, durable }
        })
    }

    fn push(&mut self, route: RouteRef<'_>) {
        if let Some(share) = route.share {
            self.shares.push((self.durable.len(), share.clone()));
        }
        self.filters.push(route.filter);
        self.durable.push(route.durable);
        self.encoded_len_max += route.encoded_len_max();
    }
}
