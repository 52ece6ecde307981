//! Prepares the long queues of a replica for its adoption.

use std::time::Duration;

use flockmq_mqtt::session_log::{Replica, StoredInFlight};
use flockmq_runtime::headroom::{Copies, Headroom};
use flockmq_runtime::warn;
use tokio::sync::oneshot;

use super::replicas::SPILL_STEP_BYTES;
use super::time_share::TimeShare;
use crate::context::Context;
use crate::standby::StandbyHost;
use crate::takeover::UNSTAGED_BYTES_MAX;

/// Longest wait for one read. A failing disk must not keep the other sessions from their clients.
const READ_MAX: Duration = Duration::from_secs(10);

/// Leaves the unsent messages of long queues on the disk, and those in flight in memory. A queue that is too large to be
/// installed in one step counts as long.
pub(super) async fn prepare(context: &Context, host: &dyn StandbyHost, replica: &mut Replica) {
    let Some(store) = context.queue_store() else { return };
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
    // The downloads that the owner was serving may have filled its memory, and this node has its own.
    let in_flight_bytes = replica.stored_in_flight_bytes();
    if 0 < in_flight_bytes && !Headroom::shared().has(in_flight_bytes.saturating_mul(Copies::STORED.most)) {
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
