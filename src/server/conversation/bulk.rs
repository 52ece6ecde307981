//! Lets one connection at a time subscribe or unsubscribe in bulk.
//!
//! A packet with thousands of filters takes milliseconds. If thousands of tasks had such work at once, the runtime
//! would get to heartbeats and to other clients only after seconds.

use std::pin::pin;
use std::sync::Arc;

use flockmq_broker::{Duty, Wire as _};
use flockmq_mqtt::codec::PacketType;
use flockmq_runtime::net::clock;
use tokio::sync::SemaphorePermit;

use super::{Conversation, End, Input, Shared, Wants};

/// Bytes of SUBSCRIBE and UNSUBSCRIBE packets in one read that are handled without waiting for the turn.
const PROMPT_BYTES_MAX: usize = 1_024;

/// A connection's claim on [`Shared::bulk_turn`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum BulkTurn {
    Unneeded,
    Wanted,
    Held,
}

/// Whether this packet has to wait for the turn. `filter_bytes` adds up the packets of one read.
#[inline]
pub(super) fn needs_turn(conversation: &mut Conversation, frame: &[u8], filter_bytes: &mut usize) -> bool {
    let packet_type = frame.first().and_then(|first| PacketType::from_u8(first >> 4));
    if !matches!(packet_type, Some(PacketType::Subscribe | PacketType::Unsubscribe)) {
        return false;
    }
    *filter_bytes += frame.len();
    let is_exempt = conversation.bulk_turn == BulkTurn::Held
        || conversation.takes_all
        || conversation.attached().is_none();
    if is_exempt || *filter_bytes <= PROMPT_BYTES_MAX {
        return false;
    }
    (conversation.bulk_turn, conversation.has_backlog) = (BulkTurn::Wanted, true);
    true
}

/// Handles one burst of the backlog when it is this connection's turn, unless the connection is to end first.
pub(super) async fn take_turn(conversation: &mut Conversation) -> Result<(), End> {
    conversation.bulk_turn = BulkTurn::Unneeded;
    let shared = Arc::clone(&conversation.shared);
    let Some(_turn) = await_turn(conversation, &shared).await else { return Ok(()) };
    conversation.await_thaw().await?;
    conversation.bulk_turn = BulkTurn::Held;
    let handled = conversation.in_burst(Conversation::on_backlog);
    conversation.bulk_turn = BulkTurn::Unneeded;
    // The runtime looks at its sockets and timers before the next connection gets the turn.
    tokio::task::yield_now().await;
    handled
}

/// Waits for the turn. Messages to the client flow meanwhile.
async fn await_turn<'a>(conversation: &mut Conversation, shared: &'a Shared) -> Option<SemaphorePermit<'a>> {
    let (attached, connection) = (conversation.attached()?, &conversation.connection);
    let (client, generation) = (&attached.client, attached.generation);
    let mut acquiring = pin!(shared.bulk_turn.acquire());
    // The client is not read, so its silence says nothing.
    connection.set_unread(true);
    loop {
        let turn = shared.broker.on_turn(clock::now(), client, generation);
        client.settle(generation);
        let duty = client.duty(generation);
        let wants = Wants::of(duty, turn).filter(|_| duty != Duty::TakeLastPackets)?;
        let input = tokio::select! {
            biased;
            permit = &mut acquiring => return permit.ok(),
            input = connection.next(Wants { bytes: false, ..wants }) => input,
        };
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
