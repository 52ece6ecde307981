//! The trace contexts that wait to become spans, and the counters of those spans.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;

use super::catalog::Catalog;

use crate::black_box::{Step, Tag};

/// Memory of the messages that wait for the exporter.
const WAITING_BYTES_MAX: usize = 8 << 20;

/// A message with a W3C `traceparent`, at its first step at this node.
#[derive(Clone, Debug)]
pub struct Traced {
    /// The time of the step.
    pub at: Instant,
    /// The message's name in the black box.
    pub tag: Tag,
    /// The step: accepted, received, delayed or a refusal.
    pub step: Step,
    /// The unchecked value of the User Property `traceparent`.
    pub parent: String,
    /// The value of `tracestate`; empty without one.
    pub state: String,
    /// The Topic Name.
    pub topic: String,
    /// The publisher's Client Identifier.
    pub publisher: Option<String>,
    /// The size of the payload.
    pub size: usize,
}

impl Traced {
    /// The memory that this takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let texts = [&self.parent, &self.state, &self.topic].into_iter().chain(&self.publisher);
        size_of::<Self>() + texts.map(String::len).sum::<usize>()
    }
}

/// The meeting point of the broker and the exporter of spans.
#[derive(Debug, Default)]
pub struct Spans {
    is_on: AtomicBool,
    /// The messages and their bytes.
    waiting: Mutex<(Vec<Traced>, usize)>,
    /// Spans that the collector has taken.
    pub exported: Counter,
    /// Spans that were lost: a queue was full, or the collector failed.
    pub dropped: Counter,
}

impl Spans {
    pub(super) fn new(catalog: &mut Catalog) -> Self {
        let spans = Self::default();
        catalog.register_handle(
            "spans_exported",
            "OpenTelemetry spans that the collector has accepted",
            spans.exported.clone(),
        );
        catalog.register_handle(
            "spans_dropped",
            "Spans lost to a full queue or a failed export",
            spans.dropped.clone(),
        );
        spans
    }

    /// Has the broker report traced messages from now on.
    pub fn turn_on(&self) {
        self.is_on.store(true, Ordering::Relaxed);
    }

    /// Whether an exporter runs.
    #[inline]
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Queues a message for the exporter.
    pub fn add(&self, message: Traced) {
        let (messages, bytes) = &mut *self.waiting.lock();
        if WAITING_BYTES_MAX < *bytes + message.bytes() {
            self.dropped.inc();
        } else {
            *bytes += message.bytes();
            messages.push(message);
        }
    }

    /// Takes the queued messages.
    #[must_use]
    pub fn take(&self) -> Vec<Traced> {
        std::mem::take(&mut *self.waiting.lock()).0
    }
}
