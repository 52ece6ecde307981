//! A batch of work, whose clients and links are flushed once at its end.

use std::sync::Arc;

use super::client::Client;
use crate::broker::context::Context;
use crate::cluster;

/// The work of one burst. One client's packets are at most so much ahead of those of others, and a subscriber's
/// copies are written together as far as this goes.
const WORK_MAX: usize = 32 << 10;

/// Bytes of a packet that count as one unit of work.
const BYTES_PER_WORK: usize = 64;

/// A flush of so many clients takes about a tenth of a millisecond.
const CLIENTS_AT_ONCE: usize = 16;

/// Whom a run of messages has touched; each is flushed once at its end. It has to end when so much work is done
/// that others should get their turn.
#[derive(Default)]
pub struct Burst {
    clients: Vec<Arc<Client>>,
    links: cluster::Touched,
    /// What was done, in units of about a tenth of a microsecond.
    work: usize,
    /// Messages that clients have published, and the bytes of their payloads: counted for the node at the end.
    received: (u64, u64),
}

impl Burst {
    /// The links that it touches.
    pub(in crate::broker) fn links(&mut self) -> &mut cluster::Touched {
        &mut self.links
    }

    /// A packet of so many bytes was taken.
    pub fn on_taken(&mut self, bytes: usize) {
        self.spend(1 + bytes / BYTES_PER_WORK);
    }

    /// Whether it is time to flush, and to let others work.
    #[must_use]
    pub fn is_spent(&self) -> bool {
        self.work >= WORK_MAX
    }

    /// Whether flushing takes so long that others should have their turn before.
    #[must_use]
    pub fn is_large(&self) -> bool {
        CLIENTS_AT_ONCE < self.clients.len() || self.is_spent()
    }

    /// A client has published a message with so many bytes of payload.
    pub(in crate::broker) fn on_received(&mut self, payload_bytes: usize) {
        self.received.0 += 1;
        self.received.1 += payload_bytes as u64;
    }

    /// So many copies were made, or subscriptions looked at.
    pub(in crate::broker) fn spend(&mut self, work: usize) {
        self.work = self.work.saturating_add(work);
    }

    /// Sees to it that the client is flushed with the others.
    pub(in crate::broker) fn touch(&mut self, client: &Arc<Client>) {
        self.clients.push(Arc::clone(client));
    }

    /// Counts the received messages, then writes each touched client and link once.
    pub(in crate::broker) fn flush(&mut self, context: &Context) {
        let (messages, payload_bytes) = std::mem::take(&mut self.received);
        if 0 < messages {
            context.count_received(messages, payload_bytes);
        }
        for client in self.clients.drain(..) {
            client.flush();
        }
        if let Some(cluster) = &context.cluster {
            cluster.forwarding().flush(&mut self.links);
        }
    }
}
