//! The part of streams in a SUBSCRIBE: it finds the readers that the packet asks for, and starts their tasks.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use flockmq_mqtt::codec::{ProtocolVersion, ReasonCode};
use flockmq_mqtt::session::Subscription;
use flockmq_mqtt::topic::{SubscriptionFilter, SubscriptionKind};
use flockmq_runtime::metrics::ReasonLabel;
use flockmq_runtime::net::clock;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::feed::spawn;
use super::index::Seek;
use super::offset::StreamOffset;
use super::reading::Reading;
use super::table::StreamTable;
use crate::clients::readers::{self, Cursor, ReaderKind, ReaderName};
use crate::clients::{Attached, Client, Generation};
use crate::context::Context;
use crate::subscribe::SubackTerms;
use crate::topics::TopicRules;

/// The longest time for which a SUBACK waits for the position of `latest`. Without it, the reader starts by time.
const ANCHOR_WAIT_MAX: Duration = Duration::from_secs(2);
/// Most SUBACKs that wait in this way.
const ANCHORING_MAX: usize = 10_000;

/// A reader that a SUBSCRIBE asks for, with the number of its filter in the packet.
pub(crate) struct WantedReader(usize, ReaderName, StreamOffset);

/// Gives new subscriptions their readers.
pub(crate) struct StreamSubscriber {
    context: Context,
    topics: Arc<TopicRules>,
    table: Arc<StreamTable>,
    anchoring: Arc<Semaphore>,
}

impl StreamSubscriber {
    pub(super) fn new(context: &Context, topics: &Arc<TopicRules>, table: &Arc<StreamTable>) -> Self {
        let anchoring = Arc::new(Semaphore::new(ANCHORING_MAX));
        Self { context: context.clone(), topics: Arc::clone(topics), table: Arc::clone(table), anchoring }
    }

    /// Brings the filters that name streams into their stored form, or refuses them. Returns the readers to add.
    pub(crate) fn resolve(
        &self,
        client: &Client,
        offset: Option<&str>,
        filters: &mut [Result<Subscription, ReasonCode>],
        terms: &mut SubackTerms<'_>,
    ) -> Vec<WantedReader> {
        // The offset is for ordinary filters only if the packet has no other use for it.
        let plain_offset = offset.filter(|_| !terms.asked.iter().any(|it| it.starts_with("$stream/")));
        let mut wanted = Vec::new();
        for (number, entry) in filters.iter_mut().enumerate() {
            let Ok(Subscription { filter, .. }) = entry else { continue };
            if ReaderName::of_subscription(filter).is_some() {
                *entry = Err(ReasonCode::NotAuthorized);
                continue;
            }
            match self.readers_of(client, filter, offset, plain_offset) {
                Ok((names, offset)) => {
                    wanted.extend(names.into_iter().map(|it| WantedReader(number, it, offset)))
                }
                Err((code, cause)) => {
                    self.context
                        .counters
                        .filters_refused
                        .get_or_create(&ReasonLabel { reason: "stream" })
                        .inc();
                    terms.cause.get_or_insert(cause);
                    *entry = Err(code);
                }
            }
        }
        wanted
    }

    fn readers_of(
        &self,
        client: &Client,
        filter: &mut SubscriptionFilter,
        offset: Option<&str>,
        plain_offset: Option<&str>,
    ) -> Result<(Vec<ReaderName>, StreamOffset), (ReasonCode, String)> {
        let parse = |text: Option<&str>| {
            let parsed = text.map(StreamOffset::parse).transpose();
            parsed.map_err(|error| {
                (ReasonCode::ImplementationSpecificError, format!("invalid stream-offset: {error}"))
            })
        };
        self.topics
            .streams
            .resolve(client, filter)
            .map_err(|cause| (ReasonCode::TopicFilterInvalid, cause))?;
        if let Some(name) = ReaderName::of_subscription(filter) {
            let can_choose = client.state.lock().session.version() == Some(ProtocolVersion::V5);
            let default = if can_choose { StreamOffset::Latest } else { StreamOffset::Earliest };
            return Ok((vec![name], parse(offset)?.unwrap_or(default)));
        }
        // On a node without streams the filter is an ordinary one, unless it names a stream that exists in the cluster.
        let exists =
            |name: &&str| self.table.is_configured_anywhere(name) || self.table.is_stored_anywhere(name);
        if let Some(name) = self.topics.streams.name_in(client, filter).filter(exists) {
            return Err((
                ReasonCode::TopicFilterInvalid,
                format!("this node's configuration lacks the stream {name:?}"),
            ));
        }
        let streams = self.table.all.load();
        if streams.is_empty() || filter.kind != SubscriptionKind::Plain || plain_offset == Some("latest") {
            return Ok((Vec::new(), StreamOffset::Latest));
        }
        let offset = parse(plain_offset)?;
        let kind = if offset.is_some() { ReaderKind::Since } else { ReaderKind::OnSubscribe };
        let names: Vec<ReaderName> = streams
            .iter()
            .filter(|it| {
                (offset.is_some() || it.settings.on_subscribe) && it.settings.source.overlaps(&filter.filter)
            })
            .filter_map(|it| ReaderName::new(kind, &it.settings.name, filter.filter.as_str()))
            .collect();
        if names.is_empty() && offset.is_some() {
            return Err((ReasonCode::TopicFilterInvalid, "no stream stores these topics".to_owned()));
        }
        Ok((names, offset.unwrap_or(StreamOffset::Earliest)))
    }

    /// Adds the readers of the filters that are allowed and new. They must be there before the first live message.
    pub(crate) fn add_readers(
        &self,
        now: Instant,
        client: &Arc<Client>,
        mut wanted: Vec<WantedReader>,
        filters: &[Result<Subscription, ReasonCode>],
        terms: &mut SubackTerms<'_>,
    ) {
        if wanted.is_empty() {
            return;
        }
        let now_us = clock::unix_us();
        client.with_state(|state| {
            let (replays, session, _) = state.replaying();
            wanted.retain(|WantedReader(number, name, _)| {
                filters[*number].is_ok() && !session.has_subscription(&name.subscription)
            });
            for WantedReader(_, name, offset) in &wanted {
                replays.readers.add(name.clone(), Cursor::new(now_us, offset.since_us(now_us)));
            }
            readers::align(state, now);
        });
        wanted.retain(|WantedReader(.., offset)| *offset == StreamOffset::Latest);
        let Some(tasks) = self.table.tasks.get().filter(|_| !wanted.is_empty()).cloned() else { return };
        let Ok(permit) = Arc::clone(&self.anchoring).try_acquire_owned() else { return };
        let (context, table, client) = (self.context.clone(), Arc::clone(&self.table), Arc::clone(client));
        let anchoring = async move {
            let _permit = permit;
            for WantedReader(_, name, _) in &wanted {
                anchor(&context, &table, &client, name, now_us).await;
            }
        };
        terms.last_step = Some(Box::new(move |send_suback| {
            spawn(&tasks, "stream-anchor", async move {
                _ = timeout(ANCHOR_WAIT_MAX, anchoring).await;
                send_suback();
            });
        }));
    }

    /// Starts or wakes the tasks of a client's readers, after each input of its connection.
    #[inline]
    pub(crate) fn on_turn(&self, client: &Arc<Client>, generation: Generation) {
        if client.has_replays.load(Ordering::Relaxed) {
            self.run_readers(client, generation);
        }
    }

    fn run_readers(&self, client: &Arc<Client>, generation: Generation) {
        let Some(tasks) = self.table.tasks.get() else { return };
        let handles = {
            let mut state = client.state.lock();
            let is_current = state.generation == generation;
            state.replays.as_mut().filter(|_| is_current).map(|it| it.readers.on_turn())
        };
        for handle in handles.into_iter().flatten() {
            let attached = Attached { client: Arc::clone(client), generation };
            let reading =
                Reading { context: self.context.clone(), table: Arc::clone(&self.table), attached, handle };
            spawn(tasks, "stream-reader", reading.run());
        }
    }
}

/// Replaces the time of a reader that starts at `latest` with a position. The reader then gets every message after its
/// SUBACK, even from a node whose clock is behind.
async fn anchor(
    context: &Context,
    table: &StreamTable,
    client: &Client,
    name: &ReaderName,
    began_us: u64,
) -> Option<()> {
    let feed = &table.get(&name.stream)?.feed;
    let mut cursor = Cursor::new(began_us, 0);
    for extent in &feed.settled().await.runs {
        let seek = Seek { run: extent.run, position: extent.first, since_us: began_us };
        let position = if seek.is_behind(*extent) { extent.end } else { feed.read(seek).await?.extent.first };
        cursor.advance(extent.run, position);
    }
    let _transaction = context.transaction();
    client.with_state(|state| {
        let readers = &mut state.replays.as_mut()?.readers;
        readers.get_mut(&name.key).filter(|it| !it.is_open && it.cursor.began_us == began_us)?.cursor =
            cursor;
        readers.touch(&name.key);
        Some(())
    })
}
