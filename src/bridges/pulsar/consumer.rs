//! Reads messages from Pulsar through a subscription of the type `Failover`.
//!
//! Each partition belongs to one worker and has a consumer of its own, because the library's consumer of several
//! partitions hides their errors.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use flockmq_runtime::net::clock;
use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use pulsar::consumer::{InitialPosition, Message};
use pulsar::proto::MessageIdData;
use pulsar::{Consumer, ConsumerOptions, SubType};

use super::{Client, ClientTasks, unusable};
use crate::connector::{Received, Source};
use crate::rules::StartPosition;
use crate::settings::BridgeSettings;
use crate::streams::{self, CHECK_INTERVAL, POLL_WAIT};

/// Most messages that wait in the library for each partition. As many again may be on their way.
const PREFETCH_MAX: u16 = 250;
/// Most prefetched messages after a failure that may be due to a slow link, where responses wait behind them.
const SLOW_PREFETCH_MAX: u16 = 20;
/// The start of 2025, from which priorities count down for 68 years.
const PRIORITY_EPOCH_S: u64 = 1_735_689_600;

pub(super) struct PulsarSource {
    client: Client,
    partitions: Vec<Partition>,
    partition_counts: BTreeMap<String, usize>,
    next_check: Instant,
    timeout: Duration,
}

struct Partition {
    /// The topic as `source` spells it.
    source: String,
    name: String,
    consumer: Consumer<Vec<u8>, ClientTasks>,
    /// The entries whose messages have all been returned.
    unacknowledged: Vec<MessageIdData>,
    /// The time of its latest message, or of the latest proof that Pulsar knows the consumer.
    heard_at: Instant,
}

impl Partition {
    /// Proves that a quiet consumer still exists. The library can miss the end of its connection, and then waits forever.
    async fn check(&mut self, timeout: Duration) -> Result<(), String> {
        if self.heard_at + CHECK_INTERVAL <= clock::now() {
            let asked = tokio::time::timeout(timeout, self.consumer.get_last_message_id()).await;
            let silent = |_| format!("the consumer of {} gets no response", self.name);
            asked.map_err(silent)?.map_err(|error| unusable(&self.name, &error))?;
            self.heard_at = clock::now();
        }
        Ok(())
    }
}

impl PulsarSource {
    pub(super) async fn open(
        client: Client,
        settings: &BridgeSettings,
        group: &str,
        worker: u16,
        timeout: Duration,
    ) -> Result<Self, String> {
        let prefetch = if settings.timeout < timeout { SLOW_PREFETCH_MAX } else { PREFETCH_MAX };
        let prefetch = u32::from(settings.inflight_max.min(prefetch));
        let (mut subscribing, mut partition_counts) = (Vec::new(), BTreeMap::new());
        for (rank, (source, start)) in streams::sources(settings).into_iter().enumerate() {
            let names = client.partitions(&source).await?;
            partition_counts.insert(source.clone(), names.len());
            let options = ConsumerOptions::default()
                .with_priority_level(priority(clock::unix_ms() / 1_000))
                .with_receiver_queue_size(prefetch)
                .with_initial_position(match start {
                    StartPosition::Latest => InitialPosition::Latest,
                    StartPosition::Earliest => InitialPosition::Earliest,
                });
            for (index, name) in names.into_iter().enumerate() {
                if (rank + index) % usize::from(settings.workers) != usize::from(worker) {
                    continue;
                }
                let builder = client
                    .pulsar
                    .consumer()
                    .with_topic(&name)
                    .with_subscription(group)
                    .with_subscription_type(SubType::Failover)
                    .with_consumer_name(format!("flockmq-{}-{worker}", settings.name))
                    .with_batch_size(prefetch)
                    .with_options(options.clone());
                let source = source.clone();
                subscribing.push(async move {
                    let consumer =
                        builder.build::<Vec<u8>>().await.map_err(|error| unusable(&name, &error))?;
                    Ok::<_, String>(Partition {
                        source,
                        name,
                        consumer,
                        unacknowledged: Vec::new(),
                        heard_at: clock::now(),
                    })
                });
            }
        }
        let partitions = try_join_all(subscribing).await?;
        Ok(Self { client, partitions, partition_counts, next_check: clock::now() + CHECK_INTERVAL, timeout })
    }

    /// Takes the messages that have arrived, beginning with another partition each time.
    fn poll_batch(
        &mut self,
        context: &mut Context<'_>,
        count_max: usize,
    ) -> Poll<Result<Vec<Received>, String>> {
        let mut batch = Vec::new();
        for partition in &mut self.partitions {
            while batch.len() < count_max
                && let Poll::Ready(next) = partition.consumer.poll_next_unpin(context)
            {
                let next = next.ok_or_else(|| format!("the connection for {} was closed", partition.name))?;
                let message = next.map_err(|error| unusable(&partition.name, &error))?;
                let id = message.message_id();
                if ends_entry(id.batch_index, message.metadata().num_messages_in_batch) {
                    partition.unacknowledged.push(id.clone());
                }
                partition.heard_at = clock::now();
                batch.push(decode(&partition.source, message)?);
            }
        }
        if batch.is_empty() {
            return Poll::Pending;
        }
        self.partitions.rotate_left(1);
        Poll::Ready(Ok(batch))
    }
}

#[async_trait]
impl Source for PulsarSource {
    async fn receive(&mut self, count_max: usize) -> Result<Vec<Received>, String> {
        if self.next_check <= clock::now() {
            for (source, count) in &self.partition_counts {
                if self.client.partitions(source).await?.len() != *count {
                    return Err(format!("{source} has new partitions, so the worker resubscribes"));
                }
            }
            self.next_check = clock::now() + CHECK_INTERVAL;
        }
        let batch = poll_fn(|context| self.poll_batch(context, count_max));
        let batch = tokio::time::timeout(POLL_WAIT, batch).await.unwrap_or(Ok(Vec::new()))?;
        // The library answers only while it has room for messages, which it has after a batch that is not full.
        if batch.len() < count_max {
            try_join_all(self.partitions.iter_mut().map(|it| it.check(self.timeout))).await?;
        }
        Ok(batch)
    }

    /// Pulsar does not answer an acknowledgement. It sends the message again if one is lost.
    async fn commit(&mut self) -> Result<(), String> {
        for partition in &mut self.partitions {
            for id in std::mem::take(&mut partition.unacknowledged) {
                partition
                    .consumer
                    .ack_with_id(&partition.name, id)
                    .await
                    .map_err(|error| error.to_string())?;
            }
        }
        Ok(())
    }
}

/// Pulsar delivers to the consumer with the lowest number. That is the newest one here, so a successor does not wait
/// until Pulsar has noticed that the connection of a dead node is silent.
fn priority(unix_s: u64) -> i32 {
    i32::MAX - i32::try_from(unix_s.saturating_sub(PRIORITY_EPOCH_S)).unwrap_or(i32::MAX)
}

/// The library's acknowledgement of any message in a batch removes the whole batch, so only the last one gets it.
fn ends_entry(index: Option<i32>, batch_len: Option<i32>) -> bool {
    index.zip(batch_len).is_none_or(|(index, len)| len <= index.saturating_add(1))
}

fn decode(source: &str, message: Message<Vec<u8>>) -> Result<Received, String> {
    let (place, metadata) = (message.message_id(), message.metadata());
    let id =
        format!("{}:{}:{}:{}", message.topic, place.ledger_id, place.entry_id, place.batch_index().max(0));
    if 1 < metadata.num_chunks_from_msg() || !metadata.encryption_keys.is_empty() {
        return Err(format!("cannot read the message {id}, because it is chunked or encrypted"));
    }
    let unix_ms = metadata.event_time.filter(|time| 0 < *time).unwrap_or(metadata.publish_time);
    let key = message.key_bytes().unwrap_or_else(|_| message.key().map(String::into_bytes)).map(Bytes::from);
    let headers = message.payload.metadata.properties.into_iter().map(|it| (it.key, it.value)).collect();
    let content = streams::content(source, message.payload.data.into(), headers);
    Ok(Received { id, unix_ns: unix_ms.saturating_mul(1_000_000), key, content })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_is_acknowledged_only_with_its_last_message() {
        assert_eq!([0, 1, 2].map(|index| ends_entry(Some(index), Some(3))), [false, false, true]);
        assert!(ends_entry(Some(-1), None));
    }

    #[test]
    fn a_later_consumer_goes_first_and_no_priority_is_negative() {
        assert!(priority(2_500_000_001) < priority(2_500_000_000));
        assert_eq!([priority(0), priority(u64::MAX)], [i32::MAX, 0]);
    }
}
