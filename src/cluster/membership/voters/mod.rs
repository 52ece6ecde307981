//! The nodes that count towards the majority of `cluster.minority_wait`, and their agreement on changes. Sans-io.
//!
//! A node that has failed may still run on the other side of a partition. If each node decided by itself when to stop
//! counting it, both sides could end up with a majority. So the voters are a record that only a majority of them changes.

mod agreement;
#[cfg(test)]
mod model;
mod record;

pub(crate) use self::agreement::{Agreement, Vote};
pub(crate) use self::record::{Presence, VOTERS_MAX, Voter, VoterRecord, is_majority};
