//! The waits that the drivers of a failover share.

use std::time::Instant;

use flockmq_runtime::net::clock::now;
use tokio::sync::oneshot;

use crate::context::Context;
use crate::standby::failover::timer::FailoverTimer;

/// Returns at once if the deadline has passed; the runtime's timer would round it up.
pub(super) async fn until(deadline: Instant) {
    if now() < deadline {
        tokio::time::sleep_until(deadline.into()).await;
    }
}

pub(super) async fn timer(context: &Context, timer: FailoverTimer) {
    until(now() + timer.duration(&context.settings)).await;
}

/// Waits for the writes of a ticket. Returns false if the node stops first.
pub(super) async fn written(context: &Context, ticket: Option<u64>) -> bool {
    let Some((inbound, ticket)) = context.inbound().zip(ticket) else { return true };
    let (tell, told) = oneshot::channel();
    inbound.when_written(ticket, Box::new(move || _ = tell.send(())));
    told.await.is_ok()
}
