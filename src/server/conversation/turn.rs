//! Lets a few connections at a time publish, and one subscribe in bulk or publish a huge message.
//!
//! A burst of messages, or a packet with thousands of filters, takes milliseconds. If thousands of tasks had such work
//! at once, the runtime would get to heartbeats, links and other clients only after seconds. A bridge's condition can take
//! half a second for a huge message, so a few of those would have the same effect.

use std::pin::pin;
use std::sync::Arc;
use std::time::Instant;

use flockmq_broker::{Burst, Duty, Wire as _};
use flockmq_mqtt::codec::PacketType;
use flockmq_runtime::net::{clock, turns};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{Conversation, End, Input, SCRATCH, Stage, Wants};

/// Bytes of SUBSCRIBE and UNSUBSCRIBE packets in one read that are handled without waiting for the turn.
const PROMPT_BYTES_MAX: usize = 1_024;
/// The largest other packet that is handled without waiting for the turn.
const PROMPT_PACKET_BYTES_MAX: usize = 1 << 20;
/// The publishers that each worker thread serves between two turns of any other task.
const PUBLISHERS_PER_WORKER: usize = 16;

/// The permits to read from a publisher. A connection keeps one until it has yielded and flushed.
pub(crate) fn publish_turns(workers: usize) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(PUBLISHERS_PER_WORKER * workers))
}

/// Whether this event needs one of the [`publish_turns`]. A mere subscriber needs none, since it only finishes work.
#[inline]
pub(super) fn needs_publish_turn(conversation: &Conversation, input: &Input, is_working: bool) -> bool {
    match input {
        Input::Readable => conversation.has_published,
        Input::Idle => {
            is_working && conversation.bulk_turn != BulkTurn::Wanted && conversation.attached().is_some()
        }
        Input::Writable | Input::Woken => false,
    }
}

/// Charges this event to the [event budget](crate::event_budget), and returns whether it has to wait for that instead.
/// Publishers take turns and are not charged.
#[inline]
pub(super) fn exceeds_budget(conversation: &Conversation, input: &Input) -> bool {
    let is_light = match input {
        Input::Readable => !conversation.has_published,
        Input::Writable | Input::Woken => true,
        Input::Idle => false,
    };
    is_light && conversation.attached().is_some() && !conversation.shared.event_budget.try_take()
}

/// Returns `None` if the connection has to do something else first.
pub(super) async fn await_publish_turn(conversation: &mut Conversation) -> Option<OwnedSemaphorePermit> {
    let acquiring = Arc::clone(&conversation.shared.publish_turns).acquire_owned();
    await_turn(conversation, acquiring).await?.ok()
}

/// Reads and handles the available bytes. The returned flag says whether to yield before flushing, so
/// that output from the thread's other connections to the same clients is batched. Yielding before a
/// large flush also lets another thread poll the network.
pub(super) fn read_burst(this: &mut Conversation, now: Instant) -> (Burst, Result<(), End>, bool) {
    let (is_shared, mut burst) = (turns::begin(), Burst::default());
    if let Err(end) = this.follow_reload() {
        return (burst, Err(end), false);
    }
    this.set_being_read(true);
    let read = SCRATCH.with_borrow_mut(|scratch| this.read_all(now, scratch, &mut burst));
    this.set_being_read(false);
    this.has_published |= burst.has_received();
    if let Stage::Attached(it) = &this.stage {
        let needs_responses = || burst.has_received() || it.client.has_queued();
        this.shared.tasks.batching().on_read(now, &mut this.reads, needs_responses);
    }
    // An acknowledgement in a batch has no output to share.
    let is_shared = is_shared && (burst.has_received() || !this.shared.tasks.batching().is_on(now));
    let may_wait = read.is_ok() && this.held_until().is_none();
    let must_wait = may_wait && (is_shared || this.has_backlog || burst.is_large());
    (burst, read, must_wait)
}

/// A connection's claim on [`crate::Shared::bulk_turn`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BulkTurn {
    Unneeded,
    Wanted,
    Held,
}

/// Whether this packet has to wait for the turn. `filter_bytes` adds up the packets of one read.
#[inline]
pub(super) fn needs_bulk_turn(
    conversation: &mut Conversation,
    frame: &[u8],
    filter_bytes: &mut usize,
) -> bool {
    let packet_type = frame.first().and_then(|first| PacketType::from_u8(first >> 4));
    let is_bulk = if matches!(packet_type, Some(PacketType::Subscribe | PacketType::Unsubscribe)) {
        *filter_bytes += frame.len();
        PROMPT_BYTES_MAX < *filter_bytes
    } else {
        PROMPT_PACKET_BYTES_MAX < frame.len()
    };
    if !is_bulk {
        return false;
    }
    let is_exempt = conversation.bulk_turn == BulkTurn::Held
        || conversation.takes_all
        || conversation.attached().is_none();
    if is_exempt {
        return false;
    }
    (conversation.bulk_turn, conversation.has_backlog) = (BulkTurn::Wanted, true);
    true
}

/// Handles one burst of the backlog when it is this connection's turn, unless the connection is to end first.
pub(super) async fn take_turn(conversation: &mut Conversation) -> Result<(), End> {
    conversation.bulk_turn = BulkTurn::Unneeded;
    let shared = Arc::clone(&conversation.shared);
    let Some(Ok(_turn)) = await_turn(conversation, shared.bulk_turn.acquire()).await else { return Ok(()) };
    conversation.await_thaw().await?;
    conversation.bulk_turn = BulkTurn::Held;
    let handled = conversation.in_burst(Conversation::on_backlog);
    conversation.bulk_turn = BulkTurn::Unneeded;
    // The runtime looks at its sockets and timers before the next connection gets the turn.
    tokio::task::yield_now().await;
    handled
}

/// Waits for the turn. Messages to the client flow meanwhile.
async fn await_turn<T>(conversation: &mut Conversation, acquiring: impl Future<Output = T>) -> Option<T> {
    let (attached, connection) = (conversation.attached()?, &conversation.connection);
    let (client, generation) = (&attached.client, attached.generation);
    let (shared, mut acquiring) = (&conversation.shared, pin!(acquiring));
    // The client is not read, so its silence says nothing.
    connection.set_unread(true);
    loop {
        let turn =
            shared.broker.needs_turn(client) && shared.broker.on_turn(clock::now(), client, generation);
        client.settle(generation);
        let duty = client.duty(generation);
        let wants = Wants::of(duty, turn).filter(|_| duty != Duty::TakeLastPackets)?;
        let input = tokio::select! {
            biased;
            permit = &mut acquiring => return Some(permit),
            input = connection.next(Wants { bytes: false, ..wants }) => input,
        };
        if exceeds_budget(conversation, &input) {
            shared.event_budget.wait().await;
        }
        shared.broker.await_thaw(Some(client)).await.then_some(())?;
        match input {
            Input::Writable => shared.broker.on_writable(clock::now(), client, generation),
            Input::Idle => tokio::task::yield_now().await,
            Input::Woken if connection.is_overdue() => {
                connection.wake(); // The caller's loop handles the timeout.
                return None;
            }
            Input::Woken | Input::Readable => {}
        }
    }
}
