//! The second step of a CONNECT: waits until this node can serve the client, and until the client's earlier connections
//! to this node have been handled. A client's messages thus keep their order across a reconnect.

use std::task::Poll;
use std::time::{Duration, Instant};

use flockmq_broker::{LAST_PACKETS_WAIT_MAX, LastPackets};
use flockmq_mqtt::codec::ReasonCode;
use flockmq_runtime::net::clock;
use tokio::sync::oneshot;

use super::attempt::{Attempt, Pending, Search, hold, join_connect_queue, within_connect_timeout};
use crate::connect_queue::Place;
use crate::conversation::{Conversation, End};
use crate::newcomers::QUICK_CHECKS;

/// Longest wait for an older connection's CONNECT to be read.
const OLDER_WAIT_MAX: Duration = Duration::from_millis(500);
/// Polling interval during that wait.
const OLDER_PAUSE: Duration = Duration::from_millis(1);

/// Returns the first event that must precede the search for the session, or `None` if it is this connection's turn.
pub(super) fn wait(
    conversation: &mut Conversation,
    attempt: &mut Attempt<'_>,
) -> Result<Option<Pending>, End> {
    // A connection that has begun its search has had its turn, and keeps it.
    if !matches!(attempt.search, Search::NotStarted) {
        return Ok(None);
    }
    let broker = &conversation.shared.broker;
    if broker.claims().lacks_lease() {
        let cause = broker.isolation_cause();
        return hold(conversation, cause).map(Some);
    }
    if broker.grants().must_ask_first(&attempt.negotiated) {
        return Ok(Some(Pending::Sources(None)));
    }
    attempt.may_claim = broker.claims().may_claim(&attempt.negotiated);
    let client = &attempt.negotiated.client_id;
    // A claim takes time, and later connections of the client must queue behind it. Without a claim, the queue matters
    // only if a connection of the client is in it already.
    if attempt.may_claim || conversation.shared.connect_queue.has(client) {
        join_connect_queue(conversation, client)?;
        let place = conversation.entrance.as_mut().and_then(|entrance| entrance.place.as_mut());
        if let Some(turn) = place.and_then(Place::take_turn) {
            return Ok(Some(Pending::EarlierConnect(turn)));
        }
    }
    let last_packets = conversation.shared.broker.clients().last_packets(client, attempt.awaited);
    Ok(last_packets.map(Pending::LastPackets))
}

/// Waits until the client's earlier connections have left the connect queue.
pub(super) async fn await_earlier_connect(
    conversation: &mut Conversation,
    turn: oneshot::Receiver<()>,
) -> Result<(), End> {
    // The sender is dropped, never used.
    within_connect_timeout(conversation, async { _ = turn.await }).await
}

/// Waits for the last packets of the client's current connection, for at most [`LAST_PACKETS_WAIT_MAX`].
pub(super) async fn await_last_packets(
    conversation: &mut Conversation,
    last_packets: &mut LastPackets,
) -> Result<(), End> {
    // On timeout the older connection is taken over anyway, and its remaining bytes are not read.
    let handled = async { _ = tokio::time::timeout(LAST_PACKETS_WAIT_MAX, last_packets.handled()).await };
    within_connect_timeout(conversation, handled).await
}

/// Waits for the next attempt of a held CONNECT. Returns another wait if it is too early for that attempt.
pub(super) async fn await_retry(
    conversation: &mut Conversation,
    at: Instant,
    cause: &'static str,
) -> Result<Option<Pending>, End> {
    let is_due = tokio::select! {
        biased;
        // A client that has left may be connected elsewhere by the time of the next attempt.
        () = conversation.connection.hung_up() => false,
        () = conversation.connection.overdue() => false,
        () = tokio::time::sleep_until(at.into()) => true,
    };
    if !is_due {
        return Err(conversation.refuse_connect(ReasonCode::ServerUnavailable, cause));
    }
    let broker = &conversation.shared.broker;
    broker.gatekeeper().check_not_stopping().map_err(|reason| conversation.refuse_connect(reason, ""))?;
    // The lease can return before the thaw.
    if cause == broker.isolation_cause() && broker.is_frozen() {
        return hold(conversation, cause).map(Some);
    }
    within_connect_timeout(conversation, std::future::ready(())).await?;
    Ok(None)
}

/// Records the size of a CONNECT that has not been handled yet. Returns whether it must stay in the buffer, because an
/// [older connection](crate::newcomers) may have an unread CONNECT of the same client.
pub(in crate::conversation) fn follows_older(
    conversation: &mut Conversation,
    client: &str,
    bytes: usize,
) -> bool {
    let Some(entrance) = &mut conversation.entrance else { return false };
    entrance.connect_bytes = bytes as u32; // At most `CONNECT_BYTES_MAX`.
    entrance.is_behind = entrance.newcomer.as_mut().is_some_and(|newcomer| newcomer.is_behind(client));
    entrance.is_behind
}

/// Waits until the CONNECT already received on an older connection has been handled, then handles this one.
pub(super) async fn let_older_go_first(conversation: &mut Conversation) -> Result<(), End> {
    let until = clock::now() + OLDER_WAIT_MAX;
    let mut retries = 0;
    while conversation.is_behind() {
        retries += 1;
        if retries <= QUICK_CHECKS {
            let_ready_tasks_run().await;
        } else {
            tokio::select! {
                () = tokio::time::sleep(OLDER_PAUSE) => {}
                () = conversation.connection.overdue() => return Err(conversation.on_overdue()),
            }
        }
        let Some(entrance) = &mut conversation.entrance else { break };
        entrance.is_behind = false;
        if until <= clock::now() {
            entrance.newcomer = None;
        }
        // Retries the CONNECT, which repeats the check.
        conversation.in_burst(Conversation::on_backlog)?;
    }
    Ok(())
}

/// Goes to the back of this thread's queue. Unlike `yield_now`, does not make the runtime poll the network.
async fn let_ready_tasks_run() {
    let mut has_yielded = false;
    std::future::poll_fn(|context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}
