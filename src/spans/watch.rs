//! Turns the steps of traced messages into spans. Each span is a child of the message's `traceparent`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use flockmq_runtime::black_box::{Entry, Event, Follower, Step, Tag};
use flockmq_runtime::metrics::{Metrics, Traced};
use flockmq_runtime::trace::shortened;
use opentelemetry::trace::{SpanContext, SpanId, SpanKind, Status, TraceFlags, TraceId};
use opentelemetry::{InstrumentationScope, KeyValue};
use opentelemetry_sdk::trace::{SpanData, SpanEvents, SpanLinks};

/// Time for which a message's later steps get spans.
const WATCH_TIME: Duration = Duration::from_secs(10 * 60);
/// Memory of the watched messages. The oldest give way.
const WATCHED_BYTES_MAX: usize = 32 << 20;
/// Spans of one round.
const SPANS_MAX: usize = 20_000;

/// The messages whose steps become spans.
pub(super) struct Watch {
    follower: Follower,
    messages: Watched,
}

struct Watched {
    metrics: Arc<Metrics>,
    sample_percent: u8,
    by_tag: BTreeMap<Tag, Arc<Message>>,
    /// The keys of `by_tag`, oldest first, with the time and the bytes of each.
    order: VecDeque<(Tag, Instant, usize)>,
    bytes: usize,
    spans: Vec<SpanData>,
}

struct Message {
    traced: Traced,
    parent: SpanContext,
    at_us: u64,
}

impl Watch {
    pub(super) fn new(metrics: &Arc<Metrics>, sample_percent: u8) -> Self {
        let follower = metrics.black_box.follow();
        metrics.spans.turn_on();
        let (metrics, by_tag, order) = (Arc::clone(metrics), BTreeMap::new(), VecDeque::new());
        Self {
            follower,
            messages: Watched { metrics, sample_percent, by_tag, order, bytes: 0, spans: Vec::new() },
        }
    }

    /// The spans that have ended since the last call.
    pub(super) fn collect(&mut self, now: Instant) -> Vec<SpanData> {
        // The follower fixes its entries before the first visit. Their messages have been reported by then.
        let mut is_first = true;
        let is_whole = self.follower.read(|entry| {
            if std::mem::take(&mut is_first) {
                self.messages.take_reported();
            }
            self.messages.on_entry(&entry);
        });
        if !is_whole && !self.messages.by_tag.is_empty() {
            // The number of lost spans is unknown.
            self.messages.metrics.spans.dropped.inc();
        }
        self.messages.take_reported();
        self.messages.forget_old(now);
        std::mem::take(&mut self.messages.spans)
    }
}

impl Watched {
    fn take_reported(&mut self) {
        for traced in self.metrics.spans.take() {
            let Some(parent) = context(&traced.parent, &traced.state) else { continue };
            // The last seven bytes of a trace id are random. All nodes choose the same traces by them.
            let lot = u128::from_be_bytes(parent.trace_id().to_bytes()) % (1 << 56) % 100;
            if !parent.is_sampled() || u128::from(self.sample_percent) <= lot {
                continue;
            }
            let message =
                Arc::new(Message { at_us: self.metrics.black_box.unix_us(traced.at), traced, parent });
            let Traced { tag, step, publisher, .. } = &message.traced;
            let name = if *step == Step::Received { "receive" } else { "publish" };
            let publisher =
                publisher.as_deref().map(|it| KeyValue::new("messaging.client.id", shortened(it)));
            self.add_span(message.span(name, SpanKind::Consumer, *step, message.at_us, publisher));
            self.watch(*tag, &message);
        }
    }

    fn watch(&mut self, tag: Tag, message: &Arc<Message>) {
        if self.by_tag.insert(tag, Arc::clone(message)).is_none() {
            let bytes = size_of::<Message>() + message.traced.bytes();
            self.order.push_back((tag, message.traced.at, bytes));
            self.bytes += bytes;
        }
    }

    fn on_entry(&mut self, entry: &Entry<'_>) {
        let Some(message) = self.by_tag.get(&entry.tag).cloned() else { return };
        let (name, step, receiver) = match entry.event {
            Event::Peer { peer, step }
                if step.is_drop() || matches!(step, Step::Forwarded | Step::Spooled) =>
            {
                ("forward", step, KeyValue::new("flockmq.peer.id", format!("{peer:032x}")))
            }
            Event::Client { client, step }
                if step.is_drop()
                    || matches!(step, Step::Acknowledged | Step::Rejected | Step::SentAtMostOnce) =>
            {
                ("deliver", step, KeyValue::new("messaging.client.id", shortened(client)))
            }
            Event::Renamed { to } if !self.by_tag.contains_key(&to) => return self.watch(to, &message),
            _ => return,
        };
        self.add_span(message.span(name, SpanKind::Producer, step, entry.at_us, Some(receiver)));
    }

    fn add_span(&mut self, span: SpanData) {
        if self.spans.len() < SPANS_MAX {
            self.spans.push(span);
        } else {
            self.metrics.spans.dropped.inc();
        }
    }

    fn forget_old(&mut self, now: Instant) {
        while let Some(&(tag, at, bytes)) = self.order.front()
            && (at + WATCH_TIME < now || WATCHED_BYTES_MAX < self.bytes)
        {
            self.order.pop_front();
            self.by_tag.remove(&tag);
            self.bytes -= bytes;
        }
    }
}

impl Message {
    /// A span from the message's arrival at this node to a step.
    fn span(
        &self,
        name: &'static str,
        kind: SpanKind,
        step: Step,
        end_us: u64,
        party: Option<KeyValue>,
    ) -> SpanData {
        let Self { traced, parent, at_us } = self;
        let attributes = [
            KeyValue::new("messaging.system", "mqtt"),
            KeyValue::new("messaging.operation.name", name),
            KeyValue::new("messaging.destination.name", shortened(&traced.topic)),
            KeyValue::new("messaging.message.id", traced.tag.to_string()),
            KeyValue::new("messaging.message.body.size", traced.size as i64),
            KeyValue::new("flockmq.step", step.name()),
        ];
        let (id, state) = (SpanId::from(rand::random::<u64>().max(1)), parent.trace_state().clone());
        SpanData {
            span_context: SpanContext::new(parent.trace_id(), id, TraceFlags::SAMPLED, false, state),
            parent_span_id: parent.span_id(),
            parent_span_is_remote: true,
            span_kind: kind,
            name: name.into(),
            start_time: UNIX_EPOCH + Duration::from_micros(*at_us),
            end_time: UNIX_EPOCH + Duration::from_micros(end_us.max(*at_us)),
            attributes: attributes.into_iter().chain(party).collect(),
            dropped_attributes_count: 0,
            events: SpanEvents::default(),
            links: SpanLinks::default(),
            status: if step.is_drop() { Status::error(step.text()) } else { Status::Unset },
            instrumentation_scope: InstrumentationScope::builder("flockmq").build(),
        }
    }
}

/// Reads a `traceparent` and its `tracestate` (W3C Trace Context, 3.2 and 3.3).
fn context(parent: &str, state: &str) -> Option<SpanContext> {
    let mut parts = parent.split('-');
    let mut number = |digits: usize| {
        let is_hex = |part: &&str| {
            part.len() == digits && part.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'))
        };
        u128::from_str_radix(parts.next().filter(is_hex)?, 16).ok()
    };
    let (version, trace, span, flags) = (number(2)?, number(32)?, number(16)?, number(2)?);
    // A later version may add fields.
    if version == 0xff || (version == 0 && parts.next().is_some()) {
        return None;
    }
    let (flags, state) = (TraceFlags::new(flags as u8), state.parse().unwrap_or_default());
    Some(SpanContext::new(TraceId::from(trace), SpanId::from(span as u64), flags, true, state))
        .filter(SpanContext::is_valid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_traceparent_is_a_context() {
        let (trace, span) = ("0123456789abcdef0123456789abcdef", "00000000000000a1");
        let is_sampled = |text: String| context(&text, "not a state").map(|it| it.is_sampled());
        assert_eq!(is_sampled(format!("00-{trace}-{span}-01")), Some(true));
        assert_eq!(is_sampled(format!("00-{trace}-{span}-02")), Some(false));
        assert_eq!(is_sampled(format!("01-{trace}-{span}-01-more")), Some(true));
        for wrong in [
            String::new(),
            format!("00-{trace}-{span}"),
            format!("00-{trace}-{span}-01-more"),
            format!("ff-{trace}-{span}-01"),
            format!("00-{:032}-{span}-01", 0),
            format!("00-{trace}-{:016}-01", 0),
            format!("00-{}-{span}-01", trace.to_uppercase()),
        ] {
            assert_eq!(is_sampled(wrong.clone()), None, "{wrong}");
        }
    }
}
