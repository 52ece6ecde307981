//! Subscribers that receive messages and record which arrived.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::codec::{Packet, PubAck, PubComp, PubRec, Qos, ReasonCode};
use flockmq_runtime::net::clock::now;
use tokio_util::sync::CancellationToken;

use super::latencies::Latencies;
use super::mark::{Mark, Seen};
use super::publisher::Arrived;
use super::wire::Wire;
use crate::cli::client::{Client, ClientError};

/// Polling interval while waiting for all messages.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);
/// The wait for missing messages at QoS 0, where losses are normal. Others may be waiting for a failover.
const QOS_0_QUIET_MAX: Duration = Duration::from_secs(3);

/// State shared by all subscribers of a benchmark.
#[derive(Debug)]
pub(super) struct Audience {
    /// The start of the benchmark, to which message timestamps are relative.
    begun: Instant,
    /// Delivery counts by publisher.
    pub(super) arrived: Vec<Arc<Arrived>>,
    /// End-to-end latencies.
    pub(super) latencies: Latencies,
    /// Stops all subscribers.
    pub(super) stop: CancellationToken,
}

impl Audience {
    pub(super) fn new(begun: Instant, publishers: usize) -> Arc<Self> {
        let arrived = std::iter::repeat_with(Arc::default).take(publishers).collect();
        Arc::new(Self { begun, arrived, latencies: Latencies::default(), stop: CancellationToken::new() })
    }

    /// Total messages received by all subscribers.
    pub(super) fn copies(&self) -> u64 {
        self.arrived.iter().map(|arrived| arrived.copies()).sum()
    }

    /// Waits until `expected` messages have arrived, or none has for `timeout`. The rest then counts as lost.
    pub(super) async fn wait_for(&self, expected: u64, qos: Qos, timeout: Duration) {
        let quiet_max = if qos == Qos::AtMostOnce { timeout.min(QOS_0_QUIET_MAX) } else { timeout };
        let (mut last, mut moved_at) = (self.copies(), now());
        while last < expected && now() < moved_at + quiet_max {
            tokio::time::sleep(LOOK_INTERVAL).await;
            if last != self.copies() {
                (last, moved_at) = (self.copies(), now());
            }
        }
    }
}

/// One subscriber's results.
#[derive(Debug, Default)]
pub(super) struct Received {
    pub(super) seen: Seen,
    /// Messages that are not from this bench.
    pub(super) strange: u64,
    pub(super) last_at: Option<Instant>,
    /// End-to-end latencies of the messages just read, in microseconds.
    micros: Vec<u64>,
}

/// Takes messages until it is told to stop.
pub(super) async fn subscribe(client: Client, audience: Arc<Audience>) -> Result<Received, ClientError> {
    let mut wire = Wire::new(client);
    let mut received = Received::default();
    while !audience.stop.is_cancelled() {
        received.take(&mut wire, &audience)?;
        wire.turn(audience.stop.cancelled()).await?;
    }
    Ok(received)
}

impl Received {
    /// Records and acknowledges the packets that were read.
    fn take(&mut self, wire: &mut Wire, audience: &Audience) -> Result<(), ClientError> {
        let time = now();
        let elapsed_us = (time - audience.begun).as_micros() as u64;
        // A running count for the most recent publisher, since one publisher's messages arrive in runs.
        let mut counted: (usize, u64) = (0, 0);
        let tell = |(publisher, copies): (usize, u64)| {
            if let Some(arrived) = audience.arrived.get(publisher).filter(|_| copies > 0) {
                arrived.add(copies);
            }
        };
        wire.take_packets(|packet, answers| {
            let publish = match packet {
                Packet::Publish(publish) => publish,
                Packet::PubRel(release) => {
                    return answers
                        .add(&Packet::PubComp(PubComp::new(release.packet_id, ReasonCode::Success)));
                }
                _ => return Ok(()),
            };
            match (publish.qos, publish.packet_id) {
                (Qos::AtLeastOnce, Some(id)) => {
                    answers.add(&Packet::PubAck(PubAck::new(id, ReasonCode::Success)))?;
                }
                (Qos::ExactlyOnce, Some(id)) => {
                    answers.add(&Packet::PubRec(PubRec::new(id, ReasonCode::Success)))?;
                }
                (_, _) => {}
            }
            let Some(mark) = Mark::read(publish.payload) else {
                self.strange += 1;
                return Ok(());
            };
            let is_new = self.seen.note(mark);
            self.micros.push(elapsed_us.saturating_sub(mark.sent_us));
            self.last_at = Some(time);
            if counted.0 != mark.publisher as usize {
                tell(std::mem::replace(&mut counted, (mark.publisher as usize, 0)));
            }
            counted.1 += u64::from(is_new);
            Ok(())
        })?;
        tell(counted);
        audience.latencies.add_micros(&mut self.micros);
        Ok(())
    }
}
