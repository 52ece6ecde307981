//! Turns the records of the black box into the steps of traces.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use super::step::shortened;
use super::{Target, Trace, TraceStep};
use crate::black_box::{BlackBox, Entry, Event, Follower, Step, Summary, Tag};

/// Records of one round: of the messages that a trace wants, and of all copies.
const MESSAGES_MAX: usize = 20_000;
const COPIES_MAX: usize = 500_000;
/// Bytes of the Client Identifiers of one round.
const NAMES_BYTES_MAX: usize = 16 << 20;
/// Messages whose later steps a trace recognizes.
const FOLLOWED_MAX: usize = 20_000;

/// The reader of the black box, shared by all traces.
pub(super) struct Records {
    follower: Follower,
    /// The records that were too young at the last round.
    young: Batch,
}

/// The records of one round, with times since `zero_us`.
#[derive(Default)]
pub(super) struct Batch {
    messages: Vec<Message>,
    /// The steps of all copies: only a later look at the tag tells whether a trace wants one.
    copies: Vec<CopyStep>,
    names: String,
    zero_us: u64,
    /// Whether records are missing.
    pub(super) has_gap: bool,
}

/// A step of a message itself.
struct Message {
    at_us: u64,
    tag: Tag,
    step: Step,
    topic: String,
    publisher: Option<String>,
    facts: String,
}

#[derive(Clone)]
struct CopyStep {
    at_us: u64,
    tag: Tag,
    subject: Subject,
}

#[derive(Clone)]
enum Subject {
    /// The place of the Client Identifier in `names`.
    Client(Step, Range<usize>),
    Peer(Step, u128),
    Renamed(Tag),
}

impl Records {
    pub(super) fn new(black_box: &BlackBox) -> Self {
        Self { follower: black_box.follow(), young: Batch::default() }
    }

    /// Returns the new records up to `settled_us`, in order.
    pub(super) fn read(&mut self, traces: &[Arc<Trace>], zero_us: u64, settled_us: u64) -> Batch {
        let mut batch = Batch { zero_us, ..std::mem::take(&mut self.young) };
        let is_whole = self.follower.read(|entry| batch.add(&entry, traces));
        batch.has_gap |= !is_whole;
        batch.messages.sort_by_key(|message| message.at_us);
        batch.copies.sort_by_key(|copy| copy.at_us);
        self.young.messages =
            batch.messages.split_off(batch.messages.partition_point(|it| it.at_us <= settled_us));
        // A step towards a peer may be dated before its message, and has to wait with it.
        let waiting: BTreeSet<Tag> = self.young.messages.iter().map(|message| message.tag).collect();
        for mut copy in batch.copies.extract_if(.., |it| settled_us < it.at_us || waiting.contains(&it.tag)) {
            if let Subject::Client(_, name) = &mut copy.subject {
                *name = append(&mut self.young.names, &batch.names[name.clone()]);
            }
            self.young.copies.push(copy);
        }
        batch
    }
}

fn append(names: &mut String, name: &str) -> Range<usize> {
    if !names.ends_with(name) {
        names.push_str(name);
    }
    names.len() - name.len()..names.len()
}

impl Batch {
    fn add(&mut self, entry: &Entry<'_>, traces: &[Arc<Trace>]) {
        let (at_us, tag) = (entry.at_us.saturating_sub(self.zero_us), entry.tag);
        let subject = match &entry.event {
            Event::Message { step, summary } => {
                if traces.iter().any(|trace| trace.target.wants(summary.publisher, Some(summary.topic))) {
                    match self.messages.len() < MESSAGES_MAX {
                        true => self.messages.push(Message::new(at_us, tag, *step, summary)),
                        false => self.has_gap = true,
                    }
                }
                return;
            }
            _ if COPIES_MAX <= self.copies.len() || NAMES_BYTES_MAX <= self.names.len() => {
                self.has_gap = true;
                return;
            }
            Event::Client { client, step } => Subject::Client(*step, append(&mut self.names, client)),
            Event::Peer { peer, step } => Subject::Peer(*step, *peer),
            Event::Renamed { to } => Subject::Renamed(*to),
        };
        self.copies.push(CopyStep { at_us, tag, subject });
    }

    fn client_of(&self, copy: &CopyStep) -> Option<&str> {
        match &copy.subject {
            Subject::Client(_, name) => Some(&self.names[name.clone()]),
            Subject::Peer(..) | Subject::Renamed(_) => None,
        }
    }
}

impl Message {
    fn new(at_us: u64, tag: Tag, step: Step, summary: &Summary<'_>) -> Self {
        let Summary { topic, publisher, qos, retain, size, .. } = *summary;
        let facts = format!("qos={qos}{} bytes={size}", if retain { " retain" } else { "" });
        Self { at_us, tag, step, topic: topic.to_owned(), publisher: publisher.map(str::to_owned), facts }
    }

    fn to_step(&self) -> TraceStep {
        let step = describe(self.at_us, self.tag, self.step).of(self.publisher.as_deref(), Some(&self.topic));
        if self.step.is_drop() { step } else { TraceStep { detail: self.facts.clone(), ..step } }
    }
}

/// The messages that one trace follows.
#[derive(Default)]
pub(super) struct Followed {
    known: BTreeMap<Tag, Known>,
    /// The keys of `known`, oldest first.
    order: VecDeque<Tag>,
}

#[derive(Clone)]
struct Known {
    topic: String,
    /// The time at which the message came to this node.
    at_us: u64,
    /// Whether the trace wants all copies, or only those for its client.
    wants_all: bool,
}

impl Followed {
    /// The steps of a round that the trace wants.
    pub(super) fn steps(&mut self, target: &Target, batch: &Batch, black_box: &BlackBox) -> Vec<TraceStep> {
        let mut steps = Vec::new();
        for message in
            batch.messages.iter().filter(|it| target.wants(it.publisher.as_deref(), Some(&it.topic)))
        {
            self.add(
                message.tag,
                Known { topic: shortened(&message.topic), at_us: message.at_us, wants_all: true },
            );
            steps.push(message.to_step());
        }
        let is_for_client = |copy: &CopyStep| target.wants(batch.client_of(copy), None);
        let own = batch.copies.iter().filter(|copy| is_for_client(copy)).map(|copy| copy.tag);
        let unknown: BTreeSet<Tag> = own.filter(|tag| !self.known.contains_key(tag)).collect();
        if !unknown.is_empty() {
            black_box.read_tags(&unknown, |entry| {
                let Event::Message { step, summary } = &entry.event else { return };
                let message =
                    Message::new(entry.at_us.saturating_sub(batch.zero_us), entry.tag, *step, summary);
                self.add(
                    entry.tag,
                    Known { topic: shortened(summary.topic), at_us: message.at_us, wants_all: false },
                );
                steps.push(message.to_step());
            });
        }
        for copy in &batch.copies {
            let known = self.known.get(&copy.tag);
            if !known.is_some_and(|known| known.wants_all) && !is_for_client(copy) {
                continue;
            }
            let at_us = copy.at_us.max(known.map_or(0, |known| known.at_us));
            let topic = known.map(|known| known.topic.as_str());
            match copy.subject {
                Subject::Client(step, _) => {
                    steps.push(describe(at_us, copy.tag, step).of(batch.client_of(copy), topic))
                }
                Subject::Peer(step, peer) => {
                    let peer = Some(format!("{peer:032x}"));
                    steps.push(TraceStep { peer, ..describe(at_us, copy.tag, step).of(None, topic) });
                }
                Subject::Renamed(to) => {
                    let step = TraceStep::new("renamed", &format!("continues as {to}")).of(None, topic);
                    steps.push(TraceStep { time_us: at_us, message: Some(copy.tag.to_string()), ..step });
                    known.cloned().into_iter().for_each(|known| self.add(to, known));
                }
            }
        }
        steps
    }

    fn add(&mut self, tag: Tag, known: Known) {
        if self.known.contains_key(&tag) {
            return;
        }
        self.known.insert(tag, known);
        self.order.push_back(tag);
        if FOLLOWED_MAX < self.order.len()
            && let Some(oldest) = self.order.pop_front()
        {
            self.known.remove(&oldest);
        }
    }
}

fn describe(time_us: u64, tag: Tag, step: Step) -> TraceStep {
    let described = match step {
        _ if step.is_drop() => TraceStep::new("dropped", &format!("{}: {}", step.name(), step.text())),
        Step::SentAgain => TraceStep::new("sent", "resent after a reconnect"),
        Step::SentAtMostOnce => TraceStep::new("sent", "qos=0"),
        Step::Forwarded | Step::Queued | Step::Sent | Step::Acknowledged => TraceStep::new(step.name(), ""),
        _ => TraceStep::new(step.name(), step.text()),
    };
    TraceStep { time_us, message: Some(tag.to_string()), ..described }
}
