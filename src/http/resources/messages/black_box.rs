//! The black box over HTTP: one node's records, and the verdicts that are joined from the records of all nodes.

use std::collections::{BTreeMap, BTreeSet};

use flockmq_api::messages::{GetMessage, ListMessages, MessageList, ReadBlackBox, RecordingNode};
use flockmq_api::{ApiError, ErrorCode, Targets, Unreachable};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_mqtt::topic::{TopicFilter, TopicRef};
use flockmq_runtime::black_box::records::{FoundMessage, NodeRecords, Selection};
use flockmq_runtime::black_box::verdict::{MessageVerdict, Trails};
use flockmq_runtime::black_box::{Position, Sought, Summary, Tag};

use crate::executor::context::Context;
use crate::executor::targets::TargetNodes;
use crate::state::State;

const LIMIT_DEFAULT: usize = 20;
/// The ids in one query to a peer, whose path has at most 16 KiB.
const IDS_AT_ONCE: usize = 500;
/// The longest chain of renamings that is followed. Each redispatch of a shared delivery adds one.
const ROUNDS_MAX: usize = 16;
/// The most ids of one answer, with those of renamings.
const IDS_MAX: usize = 20_000;

pub(super) async fn list_messages(context: Context, request: ListMessages) -> Result<MessageList, ApiError> {
    let ListMessages { topic, publisher, payload, subscriber, client, limit, after } = request;
    let request =
        ReadBlackBox { topic, publisher, payload, subscriber, limit, after, ..ReadBlackBox::default() };
    let search = RecordSearch::of(&context, &request)?;
    let mut cluster_records = ClusterRecords::new(&context)?;
    cluster_records
        .ask(&request, read_own(&context, Some(search.clone()), Selection::default()).await?)
        .await;
    let mut found: Vec<FoundMessage> =
        cluster_records.nodes.iter().flat_map(|node| &node.found).copied().collect();
    let has_more = cluster_records.nodes.iter().any(|node| search.limit <= node.found.len());
    found.sort_cold_by(|a, b| b.cmp(a));
    let mut tags = BTreeSet::new();
    found.retain(|it| tags.insert(it.id));
    let has_more = has_more || search.limit < found.len();
    found.truncate(search.limit);

    // The position of a message is that of its newest record, for which the subscriber's copies are needed.
    let client = search.subscriber.as_deref().or(client.as_deref());
    cluster_records.gather(found.iter().map(|it| it.id).collect(), client).await?;
    let names = node_names(&context);
    let trails = Trails::new(&cluster_records.nodes, &names);
    let was_listed = |tag| {
        let newest = trails.positions(tag, search.subscriber.as_deref()).pop_last();
        newest.zip(search.after).is_some_and(|(newest, after)| after <= newest)
    };
    let mut listed = BTreeSet::new();
    let new = found.iter().filter(|it| !was_listed(it.id) && listed.insert(trails.first_tag(it.id)));
    let mut messages: Vec<MessageVerdict> = new.filter_map(|it| trails.verdict(it.id)).collect();
    messages.sort_cold_by(|a, b| b.at_ms.unwrap_or(0.0).total_cmp(&a.at_ms.unwrap_or(0.0)));
    let next = found.last().filter(|_| has_more).map(|last| format!("{}-{}", last.at_us, last.id));
    Ok(cluster_records.into_list(messages, next))
}

pub(super) async fn show_message(context: Context, request: GetMessage) -> Result<MessageList, ApiError> {
    let tag: Tag = request.id.parse().map_err(ApiError::bad_request)?;
    let mut cluster_records = ClusterRecords::new(&context)?;
    cluster_records.gather(BTreeSet::from([tag]), request.client.as_deref()).await?;
    let Some(verdict) = Trails::new(&cluster_records.nodes, &node_names(&context)).verdict(tag) else {
        let error = format!("no responding node has a record of message {tag}: it may be too old");
        return Err(ApiError::new(ErrorCode::NotFound, error));
    };
    Ok(cluster_records.into_list(vec![verdict], None))
}

pub(super) async fn read_black_box(context: Context, request: ReadBlackBox) -> Result<NodeRecords, ApiError> {
    if !TargetNodes::select(&context, &request.targets)?.includes_self {
        return Err(ApiError::new(ErrorCode::WrongNode, "a node reads only its own black box"));
    }
    let search = RecordSearch::of(&context, &request)?;
    let tags = request.ids.iter().flat_map(|ids| ids.split(',')).map(str::parse);
    let selection = Selection {
        tags: tags.collect::<Result<_, _>>().map_err(ApiError::bad_request)?,
        client: request.client,
        with_payloads: context.is_operator(),
    };
    let search = selection.tags.is_empty().then_some(search);
    read_own(&context, search, selection).await
}

/// The names of all known nodes by id.
fn node_names(state: &State) -> BTreeMap<String, String> {
    let nodes = state.cluster.iter().flat_map(|cluster| cluster.admin().status().nodes);
    nodes.map(|node| (node.id.to_string(), node.name)).collect()
}

/// The conditions of a search.
#[derive(Clone)]
struct RecordSearch {
    topic: Option<TopicFilter>,
    publisher: Option<String>,
    payload: Option<String>,
    subscriber: Option<String>,
    limit: usize,
    after: Option<Position>,
}

impl RecordSearch {
    fn of(state: &State, request: &ReadBlackBox) -> Result<Self, ApiError> {
        let ReadBlackBox { publisher, payload, subscriber, .. } = request.clone();
        if let Some(payload) = &payload {
            let kept = state.metrics.black_box.payload_bytes();
            if kept < payload.len() {
                let error =
                    format!("payload: only the first {kept} bytes are recorded (black_box.payload_bytes)");
                return Err(ApiError::bad_request(error));
            }
        }
        let topic = request.topic.as_deref().map(TopicFilter::parse).transpose();
        let topic = topic.map_err(|error| ApiError::bad_request(format!("topic: {error}")))?;
        if subscriber.is_some() && (topic.is_some() || publisher.is_some() || payload.is_some()) {
            return Err(ApiError::bad_request(
                "subscriber cannot be combined with topic, publisher or payload; use client with those",
            ));
        }
        let limit = request.limit.map_or(LIMIT_DEFAULT, |limit| limit.0);
        let position = |text: &str| {
            let position = text.split_once('-').and_then(|(at, tag)| at.parse().ok().zip(tag.parse().ok()));
            position.ok_or_else(|| ApiError::bad_request("after must be the next value of an earlier page"))
        };
        let after = request.after.as_deref().map(position).transpose()?;
        Ok(Self { topic, publisher, payload, subscriber, limit, after })
    }

    fn matches(&self, summary: &Summary<'_>) -> bool {
        let matches = |filter: &TopicFilter| {
            filter.as_str() == summary.topic
                || filter.has_wildcards() && TopicRef::parse(summary.topic).is_ok_and(|it| filter.matches(it))
        };
        self.publisher.as_deref().is_none_or(|publisher| summary.publisher == Some(publisher))
            && self.payload.as_ref().is_none_or(|prefix| summary.payload.starts_with(prefix.as_bytes()))
            && self.topic.as_ref().is_none_or(matches)
    }
}

/// Searches this node's ring, or reads the selected records.
async fn read_own(
    state: &State,
    search: Option<RecordSearch>,
    selection: Selection,
) -> Result<NodeRecords, ApiError> {
    let black_box = state.metrics.black_box.clone();
    let (node, node_id) = (state.identity.name.clone(), state.identity.id.to_string());
    let read = move || {
        let mut records = NodeRecords { node, node_id, ..NodeRecords::default() };
        if let Some(search) = search {
            let matches = |summary: &Summary<'_>| search.matches(summary);
            let sought = search.subscriber.as_deref().map_or(Sought::Messages(&matches), Sought::ForClient);
            let found = black_box.search(&sought, search.after, search.limit).into_iter();
            records.found = found.map(|(at_us, id)| FoundMessage { at_us, id }).collect();
        } else {
            records.read(&black_box, &selection);
        }
        // Read last: the ring may have moved on meanwhile.
        records.since_us = black_box.since_us();
        records
    };
    state.readers.read(read).await
}

/// The records that all nodes have sent for one request.
struct ClusterRecords {
    context: Context,
    targets: TargetNodes,
    nodes: Vec<NodeRecords>,
    unreachable: Vec<Unreachable>,
}

impl ClusterRecords {
    fn new(context: &Context) -> Result<Self, ApiError> {
        let targets = TargetNodes::select(context, &Targets::default())?;
        Ok(Self { context: context.clone(), targets, nodes: Vec::new(), unreachable: Vec::new() })
    }

    /// Adds this node's records and the peers' answers to a query. A peer that fails once is not asked again, and its
    /// earlier answers are dropped, since a part of a node's records could mislead.
    async fn ask(&mut self, request: &ReadBlackBox, own: NodeRecords) {
        let mut gathered = self.targets.ask_peers(request).await;
        let unreachable = gathered.unreachable();
        let answers: Vec<NodeRecords> = [own].into_iter().chain(gathered.take_replies()).collect();
        self.nodes.retain(|known| answers.iter().any(|answer| answer.node_id == known.node_id));
        for answer in answers {
            match self.nodes.iter_mut().find(|known| known.node_id == answer.node_id) {
                Some(known) => known.append(answer),
                None => self.nodes.push(answer),
            }
        }
        self.targets.leave_out(&unreachable);
        self.unreachable = unreachable;
    }

    /// Fetches the records of these messages under all their tags.
    async fn gather(&mut self, mut wanted: BTreeSet<Tag>, client: Option<&str>) -> Result<(), ApiError> {
        let mut asked = BTreeSet::new();
        for _ in 0..ROUNDS_MAX {
            for tags in Vec::from_iter(wanted.iter().copied()).chunks(IDS_AT_ONCE) {
                let selection = Selection {
                    tags: tags.iter().copied().collect(),
                    client: client.map(str::to_owned),
                    with_payloads: self.context.is_operator(),
                };
                let ids: Vec<String> = tags.iter().map(Tag::to_string).collect();
                let own = read_own(&self.context, None, selection).await?;
                let request = ReadBlackBox {
                    ids: Some(ids.join(",")),
                    client: client.map(str::to_owned),
                    ..ReadBlackBox::default()
                };
                self.ask(&request, own).await;
            }
            asked.append(&mut wanted);
            let renamings = self.nodes.iter().flat_map(|node| &node.renamings);
            wanted.extend(renamings.flat_map(|it| [it.from, it.to]).filter(|tag| !asked.contains(tag)));
            if wanted.is_empty() || IDS_MAX < asked.len() + wanted.len() {
                break;
            }
        }
        self.nodes.iter_mut().for_each(|node| node.truncated |= !wanted.is_empty());
        Ok(())
    }

    fn into_list(self, messages: Vec<MessageVerdict>, next: Option<String>) -> MessageList {
        let recorder = |NodeRecords { node, node_id, since_us, .. }| RecordingNode {
            node,
            node_id,
            enabled: since_us.is_some(),
            since_ms: since_us.map(|since| since as f64 / 1_000.0),
        };
        let (id, name) = (self.context.identity.id, self.context.identity.name.clone());
        let recorders = self.nodes.into_iter().map(recorder).collect();
        MessageList { id, name, messages, next, recorders, unreachable: self.unreachable }
    }
}
