//! Prepares the long queues of a replica for its adoption.

use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::session::QueueStore;
use flockmq_mqtt::session_log::{Replica, StoredInFlight};
use flockmq_runtime::headroom::{Copies, Headroom, RETRY_PAUSE, SMALL_BYTES_MAX};
use flockmq_runtime::warn;
use tokio::sync::oneshot;

use super::replicas::SPILL_STEP_BYTES;
use super::time_share::TimeShare;
use crate::context::Context;
use crate::standby::StandbyHost;
use crate::takeover::UNSTAGED_BYTES_MAX;

/// Longest wait for one read. A failing disk must not keep the other sessions from their clients.
const READ_MAX: Duration = Duration::from_secs(10);
/// Longest wait for the memory to write one queue. The write frees more than it takes in the end.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(1);

/// Leaves the unsent messages of long queues on the disk, and those in flight in memory. A queue that is too large to be
/// installed in one step counts as long.
pub(super) async fn prepare(context: &Context, host: &dyn StandbyHost, replica: &mut Replica) {
    let Some(store) = context.queue_store() else { return };
    // The downloads that the owner was serving may have filled its memory, and this node has its own.
    let bytes = replica.bytes() + replica.stored_in_flight_bytes();
    let is_short =
        UNSTAGED_BYTES_MAX < bytes && !Headroom::shared().has(bytes.saturating_mul(Copies::STORED.most));
    if is_short {
        spill_large_queues(&store, replica).await;
    }
    if UNSTAGED_BYTES_MAX < replica.bytes() && store.disk_state().has_room() {
        let large: Vec<_> = replica.queue_sizes().filter(|it| UNSTAGED_BYTES_MAX < it.memory).collect();
        // One message on the disk makes a queue long.
        large.into_iter().for_each(|it| _ = replica.spill(it.session, &store, 1));
    }
    let mut share = TimeShare::new(&context.settings);
    while store.disk_state().has_room() && 0 < replica.spill_long(&store, SPILL_STEP_BYTES) {
        context.await_disk().await;
        share.after_slice().await;
    }
    if is_short {
        replica.requeue_large();
    }
    let read = |StoredInFlight { session, queue, places }| {
        let (tell, told) = oneshot::channel();
        host.read_staged(queue, places, Box::new(move |copies| _ = tell.send(copies)));
        (session, told)
    };
    for (session, told) in replica.stored_in_flight().into_iter().map(read).collect::<Vec<_>>() {
        let Ok(Ok(copies)) = tokio::time::timeout(READ_MAX, told).await else {
            warn!(
                "the disk does not respond: unacknowledged messages of failed-over sessions will be sent as new ones"
            );
            return;
        };
        replica.on_read(session, copies);
    }
}

/// Writes the queues of middling size to the disk, a few at a time. Installing them all at once would take several times their
/// memory. Longer ones are spilled in steps anyway.
async fn spill_large_queues(store: &Arc<dyn QueueStore>, replica: &mut Replica) {
    let sizes = SMALL_BYTES_MAX..=UNSTAGED_BYTES_MAX;
    let queues: Vec<_> = replica.queue_sizes().filter(|queue| sizes.contains(&queue.memory)).collect();
    for queue in queues {
        let Copies { most, claimed, .. } = Copies::STORED;
        let has_memory = async {
            while !Headroom::shared().claim(queue.memory * most, queue.memory * claimed) {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        };
        _ = tokio::time::timeout(MEMORY_WAIT_MAX, has_memory).await;
        if !store.disk_state().has_room() {
            return;
        }
        replica.spill(queue.session, store, usize::MAX);
    }
}
