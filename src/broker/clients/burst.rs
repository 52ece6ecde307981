//! A batch of work, whose clients and links are flushed once at its end.

use std::sync::Arc;

use flockmq_cluster as cluster;
use flockmq_mqtt::codec::Qos;
use smallvec::SmallVec;

use super::client::Client;
use super::queue_metrics::add_by_qos;
use crate::context::Context;

/// The work budget of one burst. Bounds how long one client can delay the others, and how many of a
/// subscriber's copies are batched into one write.
const WORK_MAX: usize = 32 << 10;

/// Bytes of a packet that count as one unit of work.
const BYTES_PER_WORK: usize = 64;

/// A flush of so many clients takes about a tenth of a millisecond.
const CLIENTS_AT_ONCE: usize = 16;

/// The clients and links touched by a batch of messages; each is flushed once at the end. A burst must end
/// when its work budget is spent.
#[derive(Default)]
pub struct Burst {
    clients: SmallVec<[Arc<Client>; 2]>,
    links: cluster::Touched,
    /// Work done, in units of about 0.1 microseconds.
    work: usize,
    /// Messages that clients have published at each QoS, and the bytes of their payloads: counted for the node at the end.
    received: ([u32; 3], u64),
}

impl Burst {
    /// The links that it touches.
    pub(crate) fn links(&mut self) -> &mut cluster::Touched {
        &mut self.links
    }

    /// Charges the work of processing a packet of this size.
    #[inline]
    pub fn on_taken(&mut self, bytes: usize) {
        self.spend(1 + bytes / BYTES_PER_WORK);
    }

    /// Charges the work of the packets that followed the first of a run.
    pub(crate) fn on_run(&mut self, (packets, bytes): (usize, usize)) {
        self.spend(packets + bytes / BYTES_PER_WORK);
    }

    /// The number of further messages with so many subscriptions each that the budget allows.
    pub(crate) fn messages_left(&self, subscriptions: usize) -> usize {
        WORK_MAX.saturating_sub(self.work) / (1 + subscriptions)
    }

    /// Whether it is time to flush, and to let others work.
    #[inline]
    #[must_use]
    pub fn is_spent(&self) -> bool {
        self.work >= WORK_MAX
    }

    /// Whether the flush will take long enough that other connections should run first.
    #[must_use]
    pub fn is_large(&self) -> bool {
        CLIENTS_AT_ONCE < self.clients.len() || self.is_spent()
    }

    /// Whether a client has published since the last flush.
    #[doc(hidden)]
    #[must_use]
    pub fn has_received(&self) -> bool {
        self.received.0 != [0; 3]
    }

    /// A client has published messages with so many bytes of payload.
    pub(crate) fn on_received(&mut self, qos: Qos, messages: usize, payload_bytes: usize) {
        self.received.0[qos as usize] += messages as u32;
        self.received.1 += payload_bytes as u64;
    }

    /// Charges work: one unit per copy made or subscription examined.
    pub(crate) fn spend(&mut self, work: usize) {
        self.work = self.work.saturating_add(work);
    }

    /// Schedules the client for the flush at the end of the burst.
    pub(crate) fn touch(&mut self, client: &Arc<Client>) {
        self.clients.push(Arc::clone(client));
    }

    /// Counts the received messages, then writes each touched client and link once.
    pub(crate) fn flush(&mut self, context: &Context) {
        let [zero, one, two] = self.received.0;
        if let all @ 1.. = zero + one + two {
            let (messages, payload_bytes) = self.received;
            self.received = ([0; 3], 0);
            context.count_received(all.into(), payload_bytes);
            add_by_qos(&context.metrics.traffic.received, messages);
        }
        for client in self.clients.drain(..) {
            client.flush();
        }
        if let Some(cluster) = &context.cluster {
            cluster.forwarding().flush(&mut self.links);
        }
    }
}
