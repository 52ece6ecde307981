//! Reads the queue of a session by position, from memory and from the disk.

use flockmq_mqtt::session::{Page, Queued};
use tokio::sync::oneshot;

use crate::clients::Client;
use crate::context::Context;

/// A run of a queue.
pub(super) struct Run {
    /// The messages in the order of their positions, without those that have gone or cannot be read.
    pub(super) copies: Vec<(u64, Queued)>,
    /// The position behind which the next run begins.
    pub(super) through: u64,
    /// Whether the queue ends with this run.
    pub(super) is_last: bool,
}

/// Reads the wanted ones among about `bytes_max` of the unsent messages behind a position. Returns `None` if the node
/// stops.
pub(super) async fn read(
    context: &Context,
    client: &Client,
    after: u64,
    bytes_max: usize,
    is_wanted: impl Fn(u64) -> bool,
) -> Option<Run> {
    let (page, number) = {
        let _transaction = context.transaction();
        client.with_state(|state| {
            (state.session.unsent_page(after, bytes_max), state.stored().map(|(_, number)| number))
        })
    };
    let Page { here: mut copies, mut on_disk, bytes, through } = page;
    copies.retain(|(place, _)| is_wanted(*place));
    on_disk.retain(|place| is_wanted(*place));
    if !on_disk.is_empty() {
        let (tell, told) = oneshot::channel();
        context.disk()?.read(number?, on_disk, move |read| _ = tell.send(read));
        copies.extend(told.await.ok()?.into_iter().filter_map(|(place, copy)| Some((place, copy.ok()?))));
    }
    Some(Run { copies, through, is_last: bytes < bytes_max })
}
