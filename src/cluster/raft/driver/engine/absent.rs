//! The engine of a build without the cargo feature `raft`. It never starts, so no value of it exists.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;

use super::{Leader, Progress, StateMachine, Stored};
use crate::context::Context;
use crate::raft::command::{Proposal, RaftId};
use crate::raft::driver::disk::RaftDisk;
use crate::raft::driver::lease::Lease;
use crate::raft::driver::peers::Peers;
use crate::raft::frame::{Answer, Request};
use crate::raft::log::Member;
use crate::raft::roles::Change;

pub(in crate::raft::driver) enum Engine {}

impl Engine {
    pub(in crate::raft::driver) async fn start(
        _: &Arc<Context>,
        _: &Arc<Peers>,
        _: &Arc<Lease>,
        _: Option<Arc<dyn RaftDisk>>,
        _: Stored,
        _: Arc<dyn StateMachine>,
    ) -> io::Result<Self> {
        Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "this binary was built without the cargo feature `raft`",
        ))
    }

    pub(in crate::raft::driver) async fn stop(&self) {
        match *self {}
    }

    pub(in crate::raft::driver) fn failure(&self) -> Option<String> {
        match *self {}
    }

    pub(in crate::raft::driver) fn leader(&self) -> Option<Leader> {
        match *self {}
    }

    pub(in crate::raft::driver) fn progress(&self) -> Progress {
        match *self {}
    }

    pub(in crate::raft::driver) fn has_log(&self) -> bool {
        match *self {}
    }

    pub(in crate::raft::driver) fn log_bytes(&self) -> (usize, u64) {
        match *self {}
    }

    pub(in crate::raft::driver) fn backlog(&self) -> u64 {
        match *self {}
    }

    pub(in crate::raft::driver) async fn found(&self, _: BTreeMap<RaftId, Member>) -> bool {
        match *self {}
    }

    pub(in crate::raft::driver) async fn write(&self, _: Proposal) -> bool {
        match *self {}
    }

    pub(in crate::raft::driver) async fn confirm(&self) -> bool {
        match *self {}
    }

    pub(in crate::raft::driver) async fn change(&self, _: Change) -> bool {
        match *self {}
    }

    pub(in crate::raft::driver) async fn elect_if_due(&self, _: bool) {
        match *self {}
    }

    pub(in crate::raft::driver) async fn elect(&self) {
        match *self {}
    }

    pub(in crate::raft::driver) async fn take_snapshot(&self) {
        match *self {}
    }

    pub(in crate::raft::driver) async fn answer(&self, _: Request) -> Option<Answer> {
        match *self {}
    }
}
