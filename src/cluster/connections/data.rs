//! The data stream: publishes from the dialer, cumulative acknowledgements from the acceptor.
//!
//! The dialer's queue numbers the publishes. A connection's opening gives the first number, and both ends
//! count from there. The acceptor remembers the last number it received and skips duplicates, so nothing is
//! lost or processed twice when a new connection resends from a slightly earlier point.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use flockmq_mqtt::seeded_bugs::{self, Bug};
use flockmq_runtime::headroom::Arrival;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::tasks::Batching;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;

use super::Connections;
use crate::forwarding::driver::receive::take_run;
use crate::forwarding::frame::{ENTRUST, ForwardData, Kept, encode_data_ack};
use crate::forwarding::incoming::Incoming;
use crate::forwarding::queue::Queue;
use crate::frame::publish::PUBLISH;
use crate::frame::{DATA_FRAME_LEN_MAX, FrameError, open, peek};
use crate::intake::Intake;
use crate::link::handshake::{Hello, StreamKind};
use crate::link::stream::{Reader, Writer};
use crate::link::{Link, LinkError};

/// The pause between two checks of [`crate::feature::Feature::holds_back_data`].
const HOLD_PAUSE: Duration = Duration::from_millis(5);

const OPENING_BYTES: usize = 16;
/// Interval at which a node with a full disk checks whether the peer can resend the refused messages.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(500);
/// Interval at which a node whose disk is falling behind, or that is short of memory, checks whether it may resume reading.
const SLOW_DISK_PAUSE: Duration = Duration::from_millis(5);

/// Builds the opening of a dialed data connection: the link's numbering and the number of the first frame.
pub(super) fn opening(link: &Link) -> Vec<u8> {
    if seeded_bugs::has(Bug::NoResend) {
        link.queue.with(Queue::drop_volatile);
    }
    let first = link.queue.with(Queue::rewind);
    let mut opening = Vec::with_capacity(OPENING_BYTES);
    opening.extend_from_slice(&link.numbering().to_be_bytes());
    opening.extend_from_slice(&first.to_be_bytes());
    opening
}

/// Runs a data connection that this node dialed, to its end.
pub(super) async fn run_dialed(
    connections: &Connections,
    link: &Arc<Link>,
    reader: &mut Reader<impl AsyncRead + Unpin>,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> LinkError {
    tokio::select! {
        Err(error) = read_acks(connections, link, reader) => error,
        Err(error) = write_publishes(connections, link, writer) => error,
        // An idle connection would notice the same outage only after a timeout, with messages waiting in it.
        () = link.control_replaced_since(now()) => LinkError::Outdated,
    }
}

async fn write_publishes(
    connections: &Connections,
    link: &Link,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> Result<Infallible, LinkError> {
    // This wait has no limit of its own: a starved peer would get the data before the report of its gap.
    while connections.features.iter().any(|feature| feature.holds_back_own_data(link)) {
        tokio::time::sleep(HOLD_PAUSE).await;
    }
    loop {
        let batch = connections.forwarding.take(link)?;
        if let Some(batch) = &batch {
            writer.send(batch).await?;
        }
        // Run these after each batch, so a steady stream of publishes cannot starve them.
        let has_answered =
            connections.features.iter().fold(false, |any, feature| feature.write_data(link) | any);
        match (batch, has_answered) {
            (Some(_), false) => {}
            (_, true) => tokio::task::yield_now().await, // Let other tasks run.
            (None, false) => link.queue.woken().await,
        }
    }
}

async fn read_acks(
    connections: &Connections,
    link: &Link,
    reader: &mut Reader<impl AsyncRead + Unpin>,
) -> Result<Infallible, LinkError> {
    loop {
        while let Some(len) = complete_frame(reader)? {
            let (kind, body) = open(&reader.bytes()[..len], DATA_FRAME_LEN_MAX)?;
            match ForwardData::decode(kind, body) {
                Ok(ForwardData::Ack(through)) => connections.forwarding.on_ack(link, through)?,
                Ok(ForwardData::Kept(kept)) => connections.forwarding.on_kept(link, kept)?,
                Ok(_) | Err(FrameError::Kind(_)) => {
                    return Err(connections.features.misplaced(StreamKind::Data, kind));
                }
                Err(error) => return Err(error.into()),
            }
            reader.consume(len);
            connections.features.iter().for_each(|feature| feature.on_data_acked());
            if connections.features.iter().any(|feature| feature.has_data(link)) {
                link.queue.wake(); // The queue may have room for more data.
            }
        }
        let (waiting_for, first_bytes) = link.queue.read(|queue| (queue.awaited(), queue.first_bytes()));
        // The data connection can stall while the control stream works. Reconnect in that case.
        let patience = connections.forwarding.patience(first_bytes);
        tokio::select! {
            filled = reader.fill() => {
                filled?;
                connections.on_read(link.peer)?;
            }
            () = tokio::time::sleep(patience) => {
                let (is_greeted, still) = link.queue.read(|queue| (queue.is_connected(), queue.awaited()));
                // No new entry is sent before the peer has reported its watermarks.
                if !is_greeted || still.is_some() && still == waiting_for {
                    return Err(LinkError::Silent);
                }
            }
        }
    }
}

/// Runs a data connection that the peer dialed, to its end.
pub(super) async fn run_accepted(
    connections: &Connections,
    link: &Arc<Link>,
    peer: &Hello,
    opening: &[u8],
    reader: &mut Reader<impl AsyncRead + Unpin>,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> LinkError {
    let Some((numbering, first)) = parse_opening(opening) else { return LinkError::Misplaced("opening") };
    let Some(inbound) = connections.context.inbound() else { return LinkError::Silent };
    wait_while_held(connections, link).await;
    let mut received = link.take_received(numbering).await;
    // Frames before `first` were already received here or dropped by the sender.
    link.set_taken(numbering, received.through.max(first - 1));
    let intake =
        Intake::new(&connections.context, link, inbound.as_ref(), peer, &mut received.through, first);
    let (taken, wake) = (Progress::default(), Notify::new());
    let batching = connections.context.tasks.batching();
    tokio::select! {
        Err(error) = read_publishes(connections, intake, numbering, &taken, &wake, reader) => error,
        Err(error) = write_acks(batching, &taken, &wake, &link.queue.incoming, peer, writer) => error,
    }
}

async fn wait_while_held(connections: &Connections, link: &Link) {
    // The limit keeps the link's timeout from ending the connection, if only the control stream is broken.
    let deadline = now() + connections.context.settings.dead_after / 2;
    while now() < deadline && connections.features.iter().any(|feature| feature.holds_back_data(link)) {
        tokio::time::sleep(HOLD_PAUSE).await;
    }
}

fn parse_opening(opening: &[u8]) -> Option<(u64, u64)> {
    let (numbering, first) = opening.split_first_chunk::<8>()?;
    let first = u64::from_be_bytes(first.try_into().ok()?);
    (0 < first).then(|| (u64::from_be_bytes(*numbering), first))
}

/// The receive progress of a connection.
#[derive(Default)]
struct Progress {
    /// The number of the last frame that was taken.
    through: AtomicU64,
    /// A long frame is still arriving, and the sender needs a sign of life.
    is_arriving: AtomicBool,
}

async fn read_publishes(
    connections: &Connections,
    mut intake: Intake<'_>,
    numbering: u64,
    taken: &Progress,
    wake: &Notify,
    reader: &mut Reader<impl AsyncRead + Unpin>,
) -> Result<Infallible, LinkError> {
    let pause = connections.context.settings.heartbeat_interval;
    let mut said_at = now();
    let mut next_frame = NextFrame::default();
    loop {
        let before = intake.number();
        while let Some(len) = complete_frame(reader)? {
            let (frame, rest) = reader.bytes().split_at(len);
            let (kind, body) = open(frame, DATA_FRAME_LEN_MAX)?;
            let followers_len = if matches!(kind, PUBLISH | ENTRUST) {
                take_run(&mut intake, &ForwardData::decode(kind, body)?, frame, rest)?
            } else {
                connections.features.owner(StreamKind::Data, kind)?.on_data(&mut intake, kind, body)?;
                0
            };
            reader.consume(len + followers_len);
            next_frame = NextFrame::default();
        }
        if before < intake.number() {
            intake.end_burst();
            intake.link.set_taken(numbering, intake.through());
            connections.features.iter().for_each(|feature| feature.on_data_taken());
            taken.through.store(intake.number(), Ordering::Release);
            wake.notify_one();
            said_at = now();
        } else if !reader.bytes().is_empty() && said_at + pause <= now() {
            taken.say_arriving(wake);
            said_at = now();
            connections
                .features
                .iter()
                .for_each(|feature| feature.on_data_arriving(said_at, intake.from.node));
        }
        let is_behind = intake.inbound.is_behind() || next_frame.must_wait(reader.bytes())?;
        tokio::select! {
            filled = reader.fill(), if !is_behind => {
                filled?;
            }
            () = tokio::time::sleep(SLOW_DISK_PAUSE), if is_behind => {
                if said_at + pause <= now() {
                    taken.say_arriving(wake);
                    said_at = now();
                }
                continue;
            }
            () = tokio::time::sleep(FULL_DISK_PAUSE), if intake.has_refused() => {
                if !intake.is_disk_full() {
                    return Err(LinkError::Refused);
                }
                continue;
            }
        }
        connections.on_read(intake.from.node)?;
    }
}

/// The wait of an unfinished frame for [free memory](flockmq_runtime::headroom).
#[derive(Default)]
struct NextFrame {
    arrival: Arrival,
    has_room: bool,
}

impl NextFrame {
    /// Whether the rest of the frame that begins with these bytes must stay in the socket.
    fn must_wait(&mut self, begun: &[u8]) -> Result<bool, LinkError> {
        if !self.has_room
            && let Some(len) = peek(begun, DATA_FRAME_LEN_MAX)?
        {
            self.has_room = self.arrival.claim(len);
        }
        Ok(self.arrival.is_waiting())
    }
}

async fn write_acks(
    batching: &Batching,
    taken: &Progress,
    wake: &Notify,
    incoming: &Incoming,
    peer: &Hello,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> Result<Infallible, LinkError> {
    let (mut acked, mut told) = (0, None);
    let mut out = Vec::new();
    loop {
        out.clear();
        let through = taken.through.load(Ordering::Acquire);
        if acked < through || taken.is_arriving.swap(false, Ordering::AcqRel) {
            acked = through;
            encode_data_ack(through, &mut out);
        }
        // Also sent at the start of the connection: the sender resumes its spool from these watermarks.
        let (taken, kept) = incoming.watermarks_for(peer.incarnation);
        if told != Some(kept) {
            told = Some(kept);
            Kept { taken, kept }.encode(&mut out);
        }
        if !out.is_empty() {
            writer.send(&out).await?;
        }

        tokio::select! {
            () = wake.notified() => {
                // A report of stored messages takes the acknowledgement along.
                if let Some(interval) = batching.commit_interval() {
                    _ = tokio::time::timeout(interval, incoming.bell.notified()).await;
                }
            }
            () = incoming.bell.notified() => {}
        }
    }
}

/// The length of the frame that was read completely.
fn complete_frame(reader: &Reader<impl AsyncRead + Unpin>) -> Result<Option<usize>, LinkError> {
    let bytes = reader.bytes();
    Ok(peek(bytes, DATA_FRAME_LEN_MAX)?.filter(|len| *len <= bytes.len()))
}

impl Progress {
    /// Sends a sign of life although there is nothing new to acknowledge.
    fn say_arriving(&self, wake: &Notify) {
        self.is_arriving.store(true, Ordering::Release);
        wake.notify_one();
    }
}
