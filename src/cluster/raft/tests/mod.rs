//! Tables and laws of Raft mode's state machines, over a perfect log.

mod files;
mod frames;
mod group;
mod replicas;

use super::command::{Batch, ClientKey, Command, Proposal};
use super::table::Table;
use crate::node_id::NodeId;

fn node(number: u8) -> NodeId {
    NodeId::new(number.into())
}

fn key(number: u8) -> ClientKey {
    ClientKey([number; 16])
}

fn join(has_disk: bool) -> Command {
    Command::Join { raft_id: 7, has_disk, name: "n".to_owned() }
}

/// Applies the next batch of a node's first incarnation, in term 1.
fn commit(table: &mut Table, from: u8, commands: Vec<Command>) {
    let number = table.head.applied + 1;
    let batch = Batch { node: node(from), life: 1, number, commands };
    table.apply(number, 1, Some(&Proposal::Batches(vec![batch])), &mut Vec::new());
}
