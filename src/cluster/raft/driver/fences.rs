//! A former owner's answers to the node that has claimed its client.

use std::time::Instant;

use flockmq_runtime::net::clock::now;
use parking_lot::Mutex;

use super::member::Member;
use super::peers::Reply;
use crate::raft::command::ClientKey;
use crate::raft::frame::{Answer, Whereabouts};

/// Most questions that wait for this node's log, or for its own claims.
const WAITING_MAX: usize = 1 << 14;

struct Fence {
    client: ClientKey,
    index: u64,
    epoch: u64,
    until: Instant,
    reply: Reply,
}

#[derive(Default)]
pub(super) struct Fences {
    waiting: Mutex<Vec<Fence>>,
}

impl Fences {
    pub(super) fn on_question(
        &self,
        member: &Member,
        client: ClientKey,
        index: u64,
        epoch: u64,
        reply: Reply,
    ) {
        let until = now() + member.parts.settings().claim_timeout;
        if let Some(fence) = answer(member, Fence { client, index, epoch, until, reply }) {
            let mut waiting = self.waiting.lock();
            if WAITING_MAX <= waiting.len() {
                return (fence.reply)(Answer::Refused);
            }
            waiting.push(fence);
            // The reason to wait may have ended since the look.
            member.replicated.has_advanced.notify_one();
        }
    }

    pub(super) async fn run(&self, member: &Member) {
        loop {
            member.replicated.has_advanced.notified().await;
            let (now, mut fences) = (now(), std::mem::take(&mut *self.waiting.lock()));
            fences.retain(|fence| now < fence.until);
            let left: Vec<Fence> = fences.into_iter().filter_map(|fence| answer(member, fence)).collect();
            self.waiting.lock().extend(left);
        }
    }
}

/// Returns the question if it has to wait.
fn answer(member: &Member, fence: Fence) -> Option<Fence> {
    let (before, client) = {
        let replica = member.replicated.replica.lock();
        let is_settled = replica.since().is_some_and(|since| since <= replica.watermark);
        let Some(before) = replica.fence(fence.client, fence.index, fence.epoch).filter(|_| is_settled)
        else {
            return Some(fence);
        };
        (before, replica.claims.clients.get(&fence.client).cloned())
    };
    let presence = client.and_then(|client| member.parts.presence(&client));
    (fence.reply)(Answer::Fence(Whereabouts {
        is_connected: presence.is_some_and(|it| it.is_connected),
        has_persistent_session: presence.is_some_and(|it| it.is_persistent),
        before,
        stamp: member.parts.context.stamp(),
    }));
    None
}
