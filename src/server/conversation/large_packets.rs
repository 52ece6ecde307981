//! Pauses a client whose large packet does not fit into the node's [free memory](flockmq_runtime::headroom).
//!
//! Nothing is reserved for an announced length, or a few slow uploads would hold up the others for hours. Instead any number
//! of packets are read while memory is ample, and only a few when it is not. So uploads cannot fill the memory with their
//! first halves.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::codec::ReasonCode;
use flockmq_runtime::headroom::{Copies, Headroom, RETRY_PAUSE};
use flockmq_runtime::metrics::{DropReason, ReasonLabel};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::{Conversation, End};

/// The packets that are read while memory is not ample. With two, one upload on a slow line holds up nobody.
const SCARCE_UPLOADS_MAX: usize = 2;
/// The time for which a finished packet waits for the most memory that it may take. The node's other large messages get done
/// meanwhile.
const SETTLING_TIME: Duration = Duration::from_secs(3);
/// The longest pause, after which the connection is closed.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The state of a packet that has found the node short of memory.
#[derive(Default)]
pub(super) struct MemoryWait {
    /// One of the [`scarce_uploads`].
    permit: Option<OwnedSemaphorePermit>,
    /// The first of the attempts that have failed in a row.
    paused_at: Option<Instant>,
}

/// The permits to read a large packet while memory is not ample.
pub(crate) fn scarce_uploads() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(SCARCE_UPLOADS_MAX))
}

/// Whether a large packet must wait, of which `arrived` bytes have been read. The client is then paused.
#[cold]
pub(super) fn must_wait(
    conversation: &mut Conversation,
    now: Instant,
    packet_len: usize,
    arrived: usize,
) -> Result<bool, End> {
    let may_go_on = match packet_len.saturating_sub(arrived) {
        _ if conversation.takes_all => true,
        0 => claim_memory(conversation, now, packet_len),
        rest => may_read_more(conversation, packet_len, rest),
    };
    if !may_go_on {
        return pause(conversation, now, packet_len).map(|()| true);
    }
    if packet_len <= arrived {
        conversation.memory_wait = None;
    } else if let Some(wait) = &mut conversation.memory_wait {
        wait.paused_at = None;
    }
    Ok(false)
}

fn may_read_more(conversation: &mut Conversation, packet_len: usize, rest: usize) -> bool {
    let fits = |factor| Headroom::shared().has(packet_len.saturating_mul(factor).saturating_add(rest));
    if fits(Copies::AMPLE) {
        return true;
    }
    if !fits(conversation.shared.broker.backpressure().copies().least) {
        return false;
    }
    let wait = conversation.memory_wait.get_or_insert_default();
    if wait.permit.is_none() {
        wait.permit = Arc::clone(&conversation.shared.scarce_uploads).try_acquire_owned().ok();
    }
    wait.permit.is_some()
}

/// Claims the memory for the copies of a finished packet.
fn claim_memory(conversation: &Conversation, now: Instant, packet_len: usize) -> bool {
    let Copies { least, most, claimed } = conversation.shared.broker.backpressure().copies();
    let paused_at = conversation.memory_wait.as_ref().and_then(|wait| wait.paused_at);
    let needed = if paused_at.is_some_and(|at| at + SETTLING_TIME <= now) { least } else { most };
    Headroom::shared().claim(packet_len.saturating_mul(needed), packet_len.saturating_mul(claimed))
}

fn pause(conversation: &mut Conversation, now: Instant, packet_len: usize) -> Result<(), End> {
    let wait = conversation.memory_wait.get_or_insert_default();
    if wait.paused_at.is_none() {
        conversation.shared.metrics.throttled.get_or_create(&ReasonLabel { reason: "memory" }).inc();
    }
    if now < *wait.paused_at.get_or_insert(now) + PAUSE_MAX {
        conversation.hold_for(now, RETRY_PAUSE);
        return Ok(());
    }
    conversation.shared.metrics.dropped(DropReason::PacketTooLarge).inc();
    if let Some(attached) = conversation.attached() {
        let detail = format_args!("the node has no memory for a packet of {packet_len} bytes");
        let clients = conversation.shared.broker.clients();
        clients.refuse_because(&attached.client, attached.generation, ReasonCode::QuotaExceeded, &detail);
    }
    // The other waiting packets need this memory before the connection has ended.
    conversation.tail = Vec::new();
    conversation.memory_wait = None;
    Err(End::Ours)
}
