//! One node's records of some messages, in the form in which they travel to the node that was asked.

use std::collections::{BTreeMap, BTreeSet};

use flockmq_mqtt::sorting::SortCold as _;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{BlackBox, Entry, Event, Step, Tag};

/// The copies in one answer are cut off beyond this size, of which each counts its client's name and
/// [`COPY_BYTES`].
const COPIES_BYTES_MAX: usize = 8 << 20;
/// The size of a copy with a few steps as JSON.
const COPY_BYTES: usize = 128;
/// The steps of one copy are cut off beyond this number. A retained message can be sent to a client any number of times.
const STEPS_MAX: usize = 256;

/// The records of some messages at one node.
#[derive(Clone, Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct NodeRecords {
    /// The node's name.
    pub node: String,
    /// The node's id.
    pub node_id: String,
    /// The time since which the node has all records, in microseconds since 1970; null if recording is off.
    pub since_us: Option<u64>,
    /// The results of a search, newest first.
    pub found: Vec<FoundMessage>,
    /// The steps of the messages themselves.
    pub messages: Vec<MessageRecord>,
    /// The steps of the deliveries for clients.
    pub clients: Vec<CopyRecord>,
    /// The steps of the deliveries for other nodes.
    pub peers: Vec<CopyRecord>,
    /// The additional IDs of the messages.
    pub renamings: Vec<Renaming>,
    /// The times at which unacknowledged messages for other nodes were given up.
    pub link_losses: Vec<LinkLoss>,
    /// Whether deliveries are left out because there are too many.
    pub truncated: bool,
}

/// A result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
pub struct FoundMessage {
    /// The time of the matching record, in microseconds since 1970.
    pub at_us: u64,
    /// The message.
    #[schema(value_type = String)]
    pub id: Tag,
}

/// A step of a message itself.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct MessageRecord {
    /// The message.
    #[schema(value_type = String)]
    pub id: Tag,
    /// The step.
    pub step: TimedStep,
    /// The Topic Name.
    pub topic: String,
    /// The publisher's Client Identifier.
    pub publisher: Option<String>,
    /// The publisher's QoS.
    pub qos: u8,
    /// The RETAIN flag.
    pub retain: bool,
    /// The size of the payload.
    pub size: u32,
    /// The first bytes of the payload as text; null for callers who may not see payloads.
    pub payload: Option<String>,
}

/// The steps of a message's deliveries for one client or one node.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct CopyRecord {
    /// The message.
    #[schema(value_type = String)]
    pub id: Tag,
    /// The Client Identifier or the node's id.
    pub to: String,
    /// The steps in order.
    pub steps: Vec<TimedStep>,
}

/// A step and its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TimedStep {
    /// The name of the step.
    #[schema(value_type = String)]
    pub step: Step,
    /// Microseconds since 1970.
    pub at_us: u64,
}

/// An additional ID of a message.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
pub struct Renaming {
    /// The earlier id.
    #[schema(value_type = String)]
    pub from: Tag,
    /// The later id.
    #[schema(value_type = String)]
    pub to: Tag,
}

/// The end of the unacknowledged messages on one link.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct LinkLoss {
    /// The id of the other node.
    pub peer: String,
    /// Microseconds since 1970.
    pub at_us: u64,
}

/// The choice of records.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// The messages.
    pub tags: BTreeSet<Tag>,
    /// The only client whose copies are wanted.
    pub client: Option<String>,
    /// Whether the caller may see payloads.
    pub with_payloads: bool,
}

type Copies = BTreeMap<Tag, BTreeMap<String, Vec<TimedStep>>>;

impl NodeRecords {
    /// Adds the records that are selected.
    pub fn read(&mut self, black_box: &BlackBox, selection: &Selection) {
        let (mut clients, mut peers) = (Copies::new(), Copies::new());
        let mut bytes = 0;
        black_box.read_tags(&selection.tags, |Entry { at_us, tag: id, event }| match event {
            Event::Message { step, summary } => self.messages.push(MessageRecord {
                id,
                step: TimedStep { step, at_us },
                topic: summary.topic.to_owned(),
                publisher: summary.publisher.map(str::to_owned),
                qos: summary.qos,
                retain: summary.retain,
                size: summary.size,
                payload: selection
                    .with_payloads
                    .then(|| String::from_utf8_lossy(summary.payload).into_owned()),
            }),
            Event::Client { client, .. } if selection.client.as_ref().is_some_and(|it| it != client) => {}
            Event::Client { client, step } => {
                // A copy is left out whole: a part of its steps would give a wrong state.
                let copies = clients.entry(id).or_default();
                if !copies.contains_key(client) && bytes < COPIES_BYTES_MAX {
                    bytes += COPY_BYTES + client.len();
                    copies.insert(client.to_owned(), Vec::new());
                }
                match copies.get_mut(client) {
                    Some(steps) => steps.push(TimedStep { step, at_us }),
                    None => self.truncated = true,
                }
            }
            Event::Peer { peer, step } => {
                peers
                    .entry(id)
                    .or_default()
                    .entry(node_id(peer))
                    .or_default()
                    .push(TimedStep { step, at_us });
            }
            Event::Renamed { to } => self.renamings.push(Renaming { from: id, to }),
        });
        self.clients.extend(in_order(clients));
        self.peers.extend(in_order(peers));
        let losses = black_box.link_losses().into_iter();
        self.link_losses = losses.map(|(peer, at_us)| LinkLoss { peer: node_id(peer), at_us }).collect();
    }

    /// Adds a later answer of the same node, about other messages.
    pub fn append(&mut self, mut later: Self) {
        self.since_us = self.since_us.zip(later.since_us).map(|(own, later)| own.max(later));
        self.messages.append(&mut later.messages);
        self.clients.append(&mut later.clients);
        self.peers.append(&mut later.peers);
        self.renamings.append(&mut later.renamings);
        self.link_losses = later.link_losses;
        self.truncated |= later.truncated;
    }
}

fn node_id(peer: u128) -> String {
    format!("{peer:032x}")
}

fn in_order(copies: Copies) -> impl Iterator<Item = CopyRecord> {
    copies.into_iter().flat_map(|(id, copies)| {
        copies.into_iter().map(move |(to, mut steps)| {
            steps.sort_cold_by_key(|step| step.at_us);
            steps.drain(..steps.len().saturating_sub(STEPS_MAX));
            CopyRecord { id, to, steps }
        })
    })
}
