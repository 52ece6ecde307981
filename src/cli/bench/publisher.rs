//! One client that publishes as fast as its window and its rate allow.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use flockmq_mqtt::codec::{Packet, PacketId, PubRel, Publish, Qos, ReasonCode};
use flockmq_runtime::net::clock::now;
use tokio::sync::Notify;

use super::latencies::Latencies;
use super::mark::Mark;
use super::pacer::Schedule;
use super::wire::Wire;
use crate::cli::client::{Client, ClientError};

/// After this long without an arrival, missing messages are presumed lost and the publisher continues.
const STALL_MAX: Duration = Duration::from_millis(500);
/// The time allowed for waking a publisher. Any further delay of a due message counts as latency, so that a broker
/// cannot improve its figures by blocking the publishers.
const WAKE_MAX: Duration = Duration::from_millis(1);

/// The number of delivered copies of one publisher's messages. Subscribers increment it and the publisher
/// waits on it.
#[derive(Debug, Default)]
pub(super) struct Arrived {
    copies: AtomicU64,
    changed: Notify,
}

impl Arrived {
    pub(super) fn add(&self, copies: u64) {
        self.copies.fetch_add(copies, Ordering::Relaxed);
        self.changed.notify_one();
    }

    pub(super) fn copies(&self) -> u64 {
        self.copies.load(Ordering::Relaxed)
    }
}

/// A publisher's workload.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) number: u32,
    pub(super) topics: Topics,
    pub(super) qos: Qos,
    pub(super) retain: bool,
    /// Payload size in bytes; 0 deletes a retained message.
    pub(super) size: usize,
    /// Copies of each message that subscribers of this bench get.
    pub(super) copies: u64,
    /// Most messages in flight: unacknowledged or not yet delivered.
    pub(super) window: u64,
    /// Set if there is a rate.
    pub(super) schedule: Option<Schedule>,
    pub(super) messages_max: u64,
    pub(super) begun: Instant,
    pub(super) until: Instant,
    pub(super) patience: Duration,
}

/// The in-flight window of a batch.
const BATCH_WINDOW: u64 = 1_000;
/// Time limit of a batch; effectively unlimited.
const BATCH_MAX: Duration = Duration::from_secs(24 * 3_600);

impl Plan {
    /// A fixed number of QoS 1 messages, sent as fast as the broker acknowledges them.
    pub(super) fn batch(topics: Topics, messages: u64, size: usize, patience: Duration) -> Self {
        let begun = now();
        Self {
            number: 0,
            topics,
            qos: Qos::AtLeastOnce,
            retain: false,
            size,
            copies: 0,
            window: BATCH_WINDOW,
            schedule: None,
            messages_max: messages,
            begun,
            until: begun + BATCH_MAX,
            patience,
        }
    }
}

/// The topics that a publisher uses.
#[derive(Clone, Debug)]
pub(super) enum Topics {
    One(String),
    /// Round-robin over this many topics under the prefix.
    Below(String, u64),
    /// Like `Below`, but each topic's messages are numbered separately, as if it had its own publisher.
    Apart(String, u64),
}

impl Topics {
    fn write(&self, number: u64, topic: &mut String) {
        topic.clear();
        match self {
            Self::One(name) => topic.push_str(name),
            Self::Below(name, count) | Self::Apart(name, count) => {
                topic.push_str(name);
                topic.push('/');
                topic.push_str(&(number % count).to_string());
            }
        }
    }
}

/// Totals over all publishers of a benchmark.
#[derive(Debug, Default)]
pub(super) struct Published {
    sent: AtomicU64,
    refused: AtomicU64,
    /// Time from each PUBLISH to its final acknowledgement.
    pub(super) latencies: Latencies,
}

impl Published {
    pub(super) fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Messages acknowledged with an error Reason Code.
    pub(super) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }
}

/// Publishes until time is up or all messages are sent, and waits for the acknowledgements. Returns the open
/// connection.
pub(super) async fn publish(
    client: Client,
    plan: Plan,
    arrived: Arc<Arrived>,
    published: Arc<Published>,
) -> Result<Wire, ClientError> {
    let window = plan.window.min(client.receive_maximum().into());
    let mut publisher = Publisher {
        wire: Wire::new(client),
        payload: vec![0; plan.size],
        topic: String::new(),
        next_id: PacketId::MIN,
        unacknowledged: BTreeMap::new(),
        micros: Vec::new(),
        heard_at: plan.begun,
        sent: 0,
        lost: 0,
        plan: Plan { window, ..plan },
    };
    publisher.run(&arrived, &published).await?;
    Ok(publisher.wire)
}

struct Publisher {
    wire: Wire,
    plan: Plan,
    payload: Vec<u8>,
    topic: String,
    next_id: PacketId,
    /// Send time of each unacknowledged message.
    unacknowledged: BTreeMap<PacketId, Instant>,
    /// Latencies of the acknowledgements just read, in microseconds.
    micros: Vec<u64>,
    /// Time of the last acknowledgement, or of the first send after everything was acknowledged.
    heard_at: Instant,
    sent: u64,
    /// Messages that are not waited for any more.
    lost: u64,
}

impl Publisher {
    async fn run(&mut self, arrived: &Arrived, published: &Published) -> Result<(), ClientError> {
        let (mut copies, mut moved_at, mut over_at) = (0, now(), None);
        loop {
            let time = now();
            if copies != arrived.copies() {
                (copies, moved_at) = (arrived.copies(), time);
            }
            let is_over = self.plan.until <= time || self.plan.messages_max <= self.sent;
            let before = self.sent;
            while !is_over && self.may_send(time, copies) {
                self.add(time)?;
            }
            published.sent.fetch_add(self.sent - before, Ordering::Relaxed);
            self.wire.write()?;
            let is_over = is_over || self.plan.messages_max <= self.sent;
            if is_over && self.unacknowledged.is_empty() && self.wire.is_written() {
                return Ok(());
            }
            if !self.unacknowledged.is_empty() && self.heard_at + self.plan.patience < time {
                return Err(ClientError::Silent("acknowledgement", self.plan.patience));
            }
            if is_over && *over_at.get_or_insert(time) + self.plan.patience < time && !self.wire.is_written()
            {
                return Err(ClientError::Silent("room for the last messages", self.plan.patience));
            }
            let goes_on = !is_over && self.may_send(time, copies);
            let (notify, look_at) = match &self.plan.schedule {
                Some(schedule) if !is_over && time < schedule.due(self.sent) => {
                    (&*schedule.on_due, self.plan.until.min(time + self.plan.patience))
                }
                _ => (&arrived.changed, time + STALL_MAX / 4),
            };
            let wake = async {
                if goes_on {
                    return tokio::task::yield_now().await;
                }
                tokio::select! {
                    () = notify.notified() => {}
                    () = tokio::time::sleep_until(look_at.into()) => {}
                }
            };
            self.wire.turn(wake).await?;
            self.take_acknowledgements(published)?;
            let missing = self.sent.saturating_sub(arrived.copies() / self.plan.copies.max(1));
            self.lost = if moved_at + STALL_MAX < now() { missing } else { self.lost.min(missing) };
        }
    }

    fn may_send(&self, time: Instant, copies: u64) -> bool {
        let is_due = self.due().is_none_or(|due| due <= time);
        let has_arrived = match self.plan.copies {
            0 => true,
            each => self.sent < copies / each + self.lost + self.plan.window,
        };
        let unacknowledged = self.unacknowledged.len() as u64;
        is_due
            && has_arrived
            && unacknowledged < self.plan.window
            && self.wire.has_room()
            && self.sent < self.plan.messages_max
    }

    /// When the next message is to be sent, if there is a rate.
    fn due(&self) -> Option<Instant> {
        self.plan.schedule.as_ref().map(|schedule| schedule.due(self.sent))
    }

    fn add(&mut self, time: Instant) -> Result<(), ClientError> {
        let number = self.sent;
        let sent_at = self.due().map_or(time, |due| time.min(due + WAKE_MAX));
        if Mark::BYTES <= self.payload.len() {
            let sent_us = (sent_at - self.plan.begun).as_micros() as u64;
            let (publisher, number) = match &self.plan.topics {
                Topics::Apart(_, count) => ((number % count) as u32, number / count),
                _ => (self.plan.number, number),
            };
            Mark { publisher, number, sent_us }.write(&mut self.payload);
        }
        self.plan.topics.write(number, &mut self.topic);
        let mut publish = Publish::new(&self.topic, &self.payload);
        publish.qos = self.plan.qos;
        publish.retain = self.plan.retain;
        if publish.qos != Qos::AtMostOnce {
            while self.unacknowledged.contains_key(&self.next_id) {
                self.next_id = self.next_id.next();
            }
            publish.packet_id = Some(self.next_id);
            if self.unacknowledged.is_empty() {
                self.heard_at = time;
            }
            self.unacknowledged.insert(self.next_id, sent_at);
            self.next_id = self.next_id.next();
        }
        self.wire.add(&Packet::Publish(publish))?;
        self.sent += 1;
        Ok(())
    }

    fn take_acknowledgements(&mut self, published: &Published) -> Result<(), ClientError> {
        let Self { wire, unacknowledged, micros, heard_at, .. } = self;
        let mut time = None;
        let mut finish = |id, reason: ReasonCode| {
            if let Some(sent_at) = unacknowledged.remove(&id) {
                *heard_at = *time.get_or_insert_with(now);
                micros.push((*heard_at - sent_at).as_micros() as u64);
                published.refused.fetch_add(u64::from(reason.is_error()), Ordering::Relaxed);
            }
        };
        wire.take_packets(|packet, answers| {
            match packet {
                Packet::PubAck(ack) => finish(ack.packet_id, ack.reason),
                Packet::PubComp(ack) => finish(ack.packet_id, ack.reason),
                Packet::PubRec(ack) if ack.reason.is_error() => finish(ack.packet_id, ack.reason),
                Packet::PubRec(ack) => {
                    answers.add(&Packet::PubRel(PubRel::new(ack.packet_id, ReasonCode::Success)))?;
                }
                _ => {}
            }
            Ok(())
        })?;
        published.latencies.add_micros(micros);
        Ok(())
    }
}
