//! Pauses a client whose large packet does not fit into the node's [free memory](flockmq_runtime::headroom).
//!
//! Nothing is reserved for an announced length, or a slow upload would hold up the others for hours. Instead a packet is
//! read only while its rest and its copies would fit. So the upload that was read last can always finish, and several
//! cannot fill the memory with their first halves.

use std::time::{Duration, Instant};

use flockmq_mqtt::codec::ReasonCode;
use flockmq_runtime::headroom::{Headroom, RETRY_PAUSE};
use flockmq_runtime::metrics::{DropReason, ReasonLabel};
use parking_lot::Mutex;

use super::{Conversation, End};

/// The free memory with which any number of packets are read at once, as a multiple of a packet's size. Unfinished packets
/// must leave room for the finished ones, for those of peers and for the store. With less, only the packet that has waited
/// longest is read.
const AMPLE_PER_BYTE: usize = 16;
/// The time for which a finished packet waits for the most memory that it may take. The node's other large messages get done
/// meanwhile.
const SETTLING_TIME: Duration = Duration::from_secs(3);
/// The time for which a packet goes first. An upload on a slow line must then let the others pass.
const TURN_TIME: Duration = Duration::from_secs(3);
/// The longest pause, after which the connection is closed.
const PAUSE_MAX: Duration = Duration::from_secs(30);

/// The state of a packet that has found the node short of memory.
pub(super) struct MemoryWait {
    /// The packet's place among the waiting ones.
    since: Instant,
    /// The end of its turn, once that has begun.
    turn_ends_at: Option<Instant>,
    /// The start of the current pause.
    paused_at: Option<Instant>,
    /// The time of the next attempt.
    pub(super) retry_at: Option<Instant>,
}

/// The packet that has waited longest, of all connections.
#[derive(Default)]
pub(crate) struct LongestWait(Mutex<Option<Seen>>);

struct Seen {
    since: Instant,
    last_attempt: Instant,
}

impl LongestWait {
    /// Whether no packet has waited for longer than `since`. One that makes no more attempts loses its place.
    fn is_mine(&self, now: Instant, since: Instant) -> bool {
        let mut longest = self.0.lock();
        let is_older = |other: &Seen| other.since < since && now < other.last_attempt + 5 * RETRY_PAUSE;
        if longest.as_ref().is_some_and(is_older) {
            return false;
        }
        *longest = Some(Seen { since, last_attempt: now });
        true
    }
}

impl Conversation {
    /// Whether a large packet must wait, of which `arrived` bytes have been read. The client is then paused.
    #[cold]
    pub(super) fn must_wait_for_memory(
        &mut self,
        now: Instant,
        packet_len: usize,
        arrived: usize,
    ) -> Result<bool, End> {
        let rest = packet_len.saturating_sub(arrived);
        if !self.takes_all && !self.has_memory(now, packet_len, rest) {
            return self.pause_for_memory(now, packet_len).map(|()| true);
        }
        if let Some(wait) = &mut self.memory_wait {
            let paused = wait.paused_at.take().map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
            self.shared.metrics.throttled_seconds.inc_by(paused.as_secs_f64());
            if *wait.turn_ends_at.get_or_insert(now + TURN_TIME) <= now {
                wait.since = now;
                wait.turn_ends_at = None;
            }
        }
        if rest == 0 {
            self.memory_wait = None;
        }
        Ok(false)
    }

    fn has_memory(&mut self, now: Instant, packet_len: usize, rest: usize) -> bool {
        let headroom = Headroom::shared();
        let times = |factor| packet_len.saturating_mul(factor);
        let (least, most) = self.shared.broker.backpressure().memory_per_byte();
        // The claim is a little more than the most, so that a small node takes nothing else meanwhile.
        let take = |factor| match rest {
            0 => headroom.claim(times(factor), times(most + 2)),
            _ => headroom.has(times(factor).saturating_add(rest)),
        };
        if take(if rest == 0 { most } else { AMPLE_PER_BYTE }) {
            return true;
        }
        let &mut MemoryWait { since, paused_at, .. } = self.memory_wait(now);
        let has_settled = paused_at.is_some_and(|at| at + SETTLING_TIME <= now);
        self.shared.longest_memory_wait.is_mine(now, since) && (0 < rest || has_settled) && take(least)
    }

    fn memory_wait(&mut self, now: Instant) -> &mut MemoryWait {
        let new = || Box::new(MemoryWait { since: now, turn_ends_at: None, paused_at: None, retry_at: None });
        self.memory_wait.get_or_insert_with(new)
    }

    fn pause_for_memory(&mut self, now: Instant, packet_len: usize) -> Result<(), End> {
        if self.memory_wait(now).paused_at.is_none() {
            self.shared.metrics.throttled.get_or_create(&ReasonLabel { reason: "memory" }).inc();
        }
        let wait = self.memory_wait(now);
        if now < *wait.paused_at.get_or_insert(now) + PAUSE_MAX {
            wait.retry_at = Some(now + RETRY_PAUSE);
            // The client is not read, so the pause does not count as idle.
            self.connection.on_heard(self.shared.ms(now));
            return Ok(());
        }
        self.shared.metrics.dropped(DropReason::PacketTooLarge).inc();
        if let Some(attached) = self.attached() {
            let detail = format_args!("the node has no memory for a packet of {packet_len} bytes");
            let clients = self.shared.broker.clients();
            clients.refuse_because(&attached.client, attached.generation, ReasonCode::QuotaExceeded, &detail);
        }
        // The other waiting packets need this memory before the connection has ended.
        self.tail = Vec::new();
        Err(End::Ours)
    }
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock;

    use super::*;

    #[test]
    fn the_oldest_packet_goes_first_while_it_makes_attempts() {
        let longest = LongestWait::default();
        let old = clock::now();
        let young = old + RETRY_PAUSE;
        assert!(longest.is_mine(young, young));
        assert!(longest.is_mine(young, old));
        assert!(!longest.is_mine(young + RETRY_PAUSE, young));
        assert!(longest.is_mine(young + 5 * RETRY_PAUSE, young));
    }
}
