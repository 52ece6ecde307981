//! The data stream: publishes from its dialer, cumulative acknowledgements from the other end.
//!
//! The dialer's outbox numbers the publishes; the opening of a connection says which number comes first, and
//! from there both ends count. The other end remembers the last number that it took, skips what it has, and
//! so nothing is lost or taken twice when a connection breaks and its successor starts a little earlier.

use std::convert::Infallible;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tracing::error;

use super::handshake::{FEATURE_ENTRUST, Hello};
use super::stream::{Reader, Writer};
use super::{Link, LinkError};
use crate::cluster::depot::PeerQueue;
use crate::cluster::frame::{
    DATA_FRAME_LEN_MAX, Data, Entrust, EntrustShared, Kept, Order, Publish, Retain, RetainMoved,
    SettledOrders, decode_data, encode_data_ack, peek,
};
use crate::cluster::mesh::{Mesh, is_fetch};
use crate::cluster::retained::Arrival;
use crate::cluster::{Inbound, InboundBurst};
use crate::log_position::LogPosition;
use crate::message::{MessageId, Receipt};
use crate::net::clock::now;
use crate::seeded_bugs::{self, Bug};
use crate::topic::SubscriptionFilter;

const OPENING_BYTES: usize = 16;
/// How often a node with a full disk looks whether the peer can send again what had to wait.
const FULL_DISK_PAUSE: Duration = Duration::from_millis(500);
/// How often a node whose disk is slower than its peers looks whether it may read on.
const SLOW_DISK_PAUSE: Duration = Duration::from_millis(5);

/// What a dialed data connection says first: the numbering of the outbox, and the number of the first frame.
pub(super) fn opening(link: &Link) -> Vec<u8> {
    if seeded_bugs::has(Bug::NoResend) {
        link.outbox.with(|buffer| buffer.clear());
    }
    let first = link.outbox.with(|buffer| buffer.rewind());
    let mut opening = Vec::with_capacity(OPENING_BYTES);
    opening.extend_from_slice(&link.numbering.to_be_bytes());
    opening.extend_from_slice(&first.to_be_bytes());
    opening
}

/// Runs a data connection that this node dialed, to its end.
pub(super) async fn run_dialed(
    mesh: &Arc<Mesh>,
    link: &Arc<Link>,
    reader: &mut Reader<impl AsyncRead + Unpin>,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> LinkError {
    if !link.knows_entrusting() {
        mesh.on_kept(link, Kept { taken: LogPosition::default(), kept: LogPosition::default() }, true);
    }
    tokio::select! {
        Err(error) = read_acks(mesh, link, reader) => error,
        Err(error) = write_publishes(mesh, link, writer) => error,
    }
}

async fn write_publishes(
    mesh: &Mesh,
    link: &Link,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> Result<Infallible, LinkError> {
    loop {
        let chunk = link.outbox.with(|buffer| buffer.take());
        if let Some(chunk) = &chunk {
            writer.send(chunk).await?;
        }
        if link.outbox.with(|buffer| buffer.is_cut()) {
            return Err(LinkError::Cut);
        }
        // After each chunk: there may be no end of publishes.
        let has_answered = mesh.go_on_entrusting(link)
            | mesh.tell_settled(link)
            | mesh.answer_fetches(link)
            | mesh.answer_retained(link);
        match (chunk, has_answered) {
            (Some(_), false) => {}
            (_, true) => tokio::task::yield_now().await, // Others have their turn in between.
            (None, false) => link.outbox.woken().await,
        }
    }
}

async fn read_acks(
    mesh: &Arc<Mesh>,
    link: &Link,
    reader: &mut Reader<impl AsyncRead + Unpin>,
) -> Result<Infallible, LinkError> {
    let mut is_greeted = false;
    loop {
        while let Some(len) = complete_frame(reader)? {
            let through = match decode_data(&reader.bytes()[..len])? {
                Data::Ack(through) => through,
                Data::Kept(kept) => {
                    reader.consume(len);
                    mesh.on_kept(link, kept, !std::mem::replace(&mut is_greeted, true));
                    continue;
                }
                _ => return Err(LinkError::Misplaced("publish")),
            };
            reader.consume(len);
            let gone = link.outbox.with(|buffer| buffer.on_ack(through).map(|()| buffer.gone()))?;
            link.arrived.reach(gone);
            mesh.look_at_awaited_publishes();
            link.outbox.congestion.on_sign();
            mesh.relieve(link);
            if link.is_answering() || link.desk().has_news() || link.depot.is_behind() {
                link.outbox.wake(); // There may be room for more of it.
            }
        }
        let (waiting_for, first_bytes) =
            link.outbox.with(|buffer| (buffer.awaits_ack().then(|| buffer.gone()), buffer.first_bytes()));
        // The connection may be stuck while the control stream is not; what waits is then better off on a new one.
        let patience = mesh.patience(first_bytes);
        tokio::select! {
            filled = reader.fill() => {
                filled?;
                mesh.on_sign(link.peer);
            }
            () = tokio::time::sleep(patience) => {
                let still = link.outbox.with(|buffer| buffer.awaits_ack().then(|| buffer.gone()));
                // Nothing is sent before the peer has said how far it has got.
                let is_ungreeted = link.knows_entrusting() && !is_greeted;
                if is_ungreeted || still.is_some() && still == waiting_for {
                    return Err(LinkError::Silent);
                }
            }
        }
    }
}

/// Runs a data connection that the peer dialed, to its end.
pub(super) async fn run_accepted(
    mesh: &Arc<Mesh>,
    link: &Arc<Link>,
    peer: &Hello,
    opening: &[u8],
    reader: &mut Reader<impl AsyncRead + Unpin>,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> LinkError {
    let Some((numbering, first)) = parse_opening(opening) else { return LinkError::Misplaced("opening") };
    let Some(inbound) = mesh.inbound.get() else { return LinkError::Silent };
    let mut received = link.take_received(numbering).await;
    // What is before the first was taken, or dropped over there.
    link.set_taken(numbering, received.through.max(first - 1));
    let is_told = peer.features & FEATURE_ENTRUST != 0;
    let intake = Intake {
        mesh,
        link,
        numbering,
        inbound: inbound.as_ref(),
        from: peer,
        through: &mut received.through,
        number: first - 1,
        burst: None,
        has_entrusted: false,
        messages: 0,
        has_refused: false,
    };
    let (taken, wake) = (Progress::default(), Notify::new());
    tokio::select! {
        Err(error) = read_publishes(intake, &taken, &wake, reader) => error,
        Err(error) = write_acks(&taken, &wake, is_told.then_some(&*link.depot), writer) => error,
    }
}

fn parse_opening(opening: &[u8]) -> Option<(u64, u64)> {
    let (numbering, first) = opening.split_first_chunk::<8>()?;
    let first = u64::from_be_bytes(first.try_into().ok()?);
    (0 < first).then(|| (u64::from_be_bytes(*numbering), first))
}

/// What a connection has brought.
#[derive(Default)]
struct Progress {
    /// The number of the last frame that was taken.
    through: AtomicU64,
    /// A long frame is on its way, and the other end is to hear that this one lives.
    is_arriving: AtomicBool,
}

async fn read_publishes(
    mut intake: Intake<'_>,
    taken: &Progress,
    wake: &Notify,
    reader: &mut Reader<impl AsyncRead + Unpin>,
) -> Result<Infallible, LinkError> {
    let pause = intake.mesh.settings.heartbeat_interval;
    let mut said_at = now();
    loop {
        let before = intake.number;
        while let Some(len) = complete_frame(reader)? {
            match decode_data(&reader.bytes()[..len])? {
                Data::Publish(publish) => intake.take(&publish),
                Data::Retain(retain) => intake.take_retain(&retain),
                Data::RetainDone(ask) => intake.take_retain_done(ask),
                Data::Order(order) => intake.take_order(&order),
                Data::Settled(settled) => intake.take_settled(&settled),
                Data::RetainMoved(moved) => intake.take_moved(&moved),
                Data::Entrust(entrust) => intake.take_entrusted(&entrust),
                Data::EntrustShared(entrust) => intake.take_entrusted_to_group(&entrust),
                Data::Ack(_) | Data::Kept(_) => return Err(LinkError::Misplaced("acknowledgement")),
            }
            reader.consume(len);
        }
        if before < intake.number {
            intake.end_burst();
            intake.link.set_taken(intake.numbering, intake.number.max(*intake.through));
            intake.mesh.look_at_fences();
            taken.through.store(intake.number, Ordering::Release);
            wake.notify_one();
            said_at = now();
        } else if !reader.bytes().is_empty() && said_at + pause <= now() {
            taken.say_arriving(wake);
            said_at = now();
            intake.mesh.on_arriving(said_at, intake.from.node);
        }
        let is_behind = intake.inbound.is_behind();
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
            () = tokio::time::sleep(FULL_DISK_PAUSE), if intake.has_refused => {
                if !intake.mesh.is_disk_full() {
                    return Err(LinkError::Refused);
                }
                continue;
            }
        }
        intake.mesh.on_sign(intake.from.node);
    }
}

async fn write_acks(
    taken: &Progress,
    wake: &Notify,
    depot: Option<&PeerQueue>,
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
        // First of all, too: the other end begins from there.
        if let Some(depot) = depot {
            let (taken, kept) = depot.standing();
            if told != Some(kept) {
                told = Some(kept);
                Kept { taken, kept }.encode(&mut out);
            }
        }
        if !out.is_empty() {
            writer.send(&out).await?;
        }
        let more_is_kept = async {
            match depot {
                Some(depot) => depot.bell.notified().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = wake.notified() => {}
            () = more_is_kept => {}
        }
    }
}

/// The length of the frame that was read completely.
fn complete_frame(reader: &Reader<impl AsyncRead + Unpin>) -> Result<Option<usize>, LinkError> {
    let bytes = reader.bytes();
    Ok(peek(bytes, DATA_FRAME_LEN_MAX)?.filter(|len| *len <= bytes.len()))
}

/// Hands publishes up, each once.
struct Intake<'a> {
    mesh: &'a Mesh,
    link: &'a Link,
    numbering: u64,
    inbound: &'a dyn Inbound,
    from: &'a Hello,
    /// The last number that was taken on any connection.
    through: &'a mut u64,
    /// The last number on this one.
    number: u64,
    /// What the present read brings, and when that was.
    burst: Option<(Instant, Box<dyn InboundBurst + 'a>)>,
    /// Whether that has something which this node has to keep.
    has_entrusted: bool,
    /// The messages among it that were not counted yet.
    messages: u64,
    /// Something had to stay with the peer because this node's disk is full. It comes again on the next connection.
    has_refused: bool,
}

impl Progress {
    /// Lets the other end hear that this one lives, though there is nothing to acknowledge.
    fn say_arriving(&self, wake: &Notify) {
        self.is_arriving.store(true, Ordering::Release);
        wake.notify_one();
    }
}

impl Intake<'_> {
    /// Counts one frame. False when it was taken before.
    fn counts(&mut self) -> bool {
        self.number += 1;
        if self.number <= *self.through && !seeded_bugs::has(Bug::NoDeduplication) {
            return false;
        }
        *self.through = self.number;
        true
    }

    fn id(&self, seq: u64) -> MessageId {
        MessageId { node: self.from.node.as_u128(), incarnation: self.from.incarnation, seq }
    }

    fn take(&mut self, publish: &Publish<'_>) {
        if !self.counts() {
            return;
        }
        self.messages += 1;
        let (id, from) = (self.id(publish.seq), self.from.node);
        self.hand_over(|now, burst| burst.on_publish(now, from, id, &publish.publication(now)));
    }

    fn take_retain(&mut self, retain: &Retain<'_>) {
        if !self.counts() {
            return;
        }
        let arrival = match retain.ask {
            None => {
                self.messages += 1;
                Arrival::Live
            }
            Some(ask) if is_fetch(ask) => Arrival::Fetched(ask),
            Some(ask) => {
                self.mesh.on_retain_progress(ask);
                Arrival::Repair
            }
        };
        let (id, from) = (self.id(retain.publish.seq), self.from.node);
        let is_kept = self.mesh.observe(from, retain.stamp);
        self.hand_over(|now, burst| {
            let publication = retain.publish.publication(now);
            match arrival {
                Arrival::Live if !is_kept => burst.on_publish(now, from, id, &publication),
                _ if !is_kept => {}
                arrival => burst.on_retain(now, from, id, arrival, retain.stamp, &publication),
            }
        });
    }

    /// Whether a message that this node has to keep is to be taken: each once, whatever happened to either node.
    fn takes(&mut self, mark: LogPosition, before: LogPosition) -> bool {
        if !self.counts() {
            return false;
        }
        self.has_refused |= self.mesh.is_disk_full();
        if self.has_refused {
            return false;
        }
        if !self.link.depot.takes(mark, before) && !seeded_bugs::has(Bug::NoDeduplication) {
            return false; // What was taken before may still be on its way to the disk.
        }
        self.has_entrusted = true;
        self.messages += 1;
        true
    }

    fn take_entrusted_to_group(&mut self, entrust: &EntrustShared<'_>) {
        let EntrustShared { mark, before, share, filter, publish } = entrust;
        if !self.takes(*mark, *before) {
            return;
        }
        let from = self.from.node;
        let id = MessageId { node: from.as_u128(), incarnation: mark.incarnation, seq: publish.seq };
        let share = Arc::new(SubscriptionFilter::new(Some(share.clone()), filter.clone()));
        self.hand_over(|now, burst| {
            burst.on_spooled(from, *mark, false);
            burst.on_spooled_for_group(now, id, &share, &publish.publication(now));
        });
    }

    fn take_entrusted(&mut self, entrust: &Entrust<'_>) {
        let Entrust { mark, before, is_late, stamp, publish } = entrust;
        if !self.takes(*mark, *before) {
            return;
        }
        let from = self.from.node;
        let id = MessageId { node: from.as_u128(), incarnation: mark.incarnation, seq: publish.seq };
        let stamp = stamp.filter(|stamp| self.mesh.observe(from, *stamp));
        self.hand_over(|now, burst| {
            burst.on_spooled(from, *mark, *is_late);
            match stamp {
                Some(stamp) => {
                    burst.on_retain(now, from, id, Arrival::Live, stamp, &publish.publication(now));
                }
                None => burst.on_publish(now, from, id, &publish.publication(now)),
            }
        });
    }

    fn take_retain_done(&mut self, ask: u64) {
        if !self.counts() {
            return;
        }
        if is_fetch(ask) {
            let (inbound, from) = (self.inbound, self.from.node);
            self.guard(|| inbound.on_fetched(now(), from, Some(ask)));
        } else {
            self.mesh.on_retain_done(ask);
        }
    }

    fn take_order(&mut self, order: &Order<'_>) {
        if !self.counts() {
            return;
        }
        self.messages += 1;
        let desk = self.link.desk();
        desk.on_shared_delivery(order.number);
        let receipt = Receipt::new(desk, order.number);
        let share = Arc::new(SubscriptionFilter::new(Some(order.share.clone()), order.filter.clone()));
        let (id, least) = (self.id(order.publish.seq), order.least);
        self.hand_over(|now, burst| {
            burst.on_shared_delivery(now, id, &share, least, receipt, &order.publish.publication(now));
        });
    }

    fn take_settled(&mut self, settled: &SettledOrders) {
        if self.counts() {
            self.mesh.on_settled(self.from.node, settled);
        }
    }

    fn take_moved(&mut self, moved: &RetainMoved<'_>) {
        if !self.counts() || !self.mesh.observe(self.from.node, moved.stamp) {
            return;
        }
        let inbound = self.inbound;
        self.guard(|| inbound.on_retain_moved(moved.topic, moved.stamp));
    }

    fn hand_over(&mut self, act: impl FnOnce(Instant, &mut dyn InboundBurst)) {
        let inbound = self.inbound;
        let (now, mut burst) = self.burst.take().unwrap_or_else(|| (now(), inbound.burst()));
        self.guard(|| act(now, &mut *burst));
        self.burst = Some((now, burst));
    }

    fn end_burst(&mut self) {
        // Before the burst writes to clients, so that nobody who has got one finds it missing in a figure.
        self.count_messages();
        let burst = self.burst.take();
        let ticket = burst.as_ref().map_or(0, |(_, burst)| burst.ticket());
        self.guard(|| drop(burst));
        if std::mem::take(&mut self.has_entrusted) {
            self.mesh.await_kept(&self.link.depot, ticket);
        }
    }

    fn count_messages(&mut self) {
        self.mesh.metrics.messages_from_peers.inc_by(std::mem::take(&mut self.messages));
    }

    /// A panic up there must not make the peer send the same message again and again.
    fn guard(&self, act: impl FnOnce()) {
        if catch_unwind(AssertUnwindSafe(act)).is_err() {
            error!(peer = %self.from.node.short(), "taking a message from a peer panicked");
            self.mesh.count_rejected("mesh_panic");
        }
    }
}

/// A frame that is malformed ends the connection in the middle of a burst.
impl Drop for Intake<'_> {
    fn drop(&mut self) {
        self.count_messages();
    }
}
