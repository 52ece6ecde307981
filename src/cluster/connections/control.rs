//! The control stream. The dialer sends route changes, pings and pulls; the acceptor answers with
//! acknowledgements, pongs and the pulled routes.

use std::convert::Infallible;
use std::sync::Arc;

use flockmq_mqtt::log_position::LogPosition;
use flockmq_runtime::net::clock::now;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio::time::{sleep_until, timeout};

use super::Connections;
use crate::context::DiskPacing;
use crate::frame::feature_bits::FEATURE_SESSIONS;
use crate::frame::heartbeat::Heartbeat;
use crate::frame::{CONTROL_FRAME_LEN_MAX, ControlFrame, FrameError, Kinds, heartbeat, open, peek};
use crate::link::handshake::{Hello, StreamKind};
use crate::link::stream::{Reader, Writer};
use crate::link::{Link, LinkError};
use crate::membership::driver::announcer::Announcer;
use crate::membership::frame::MemberFrame;
use crate::routing;
use crate::routing::driver::stream::{Push, RouteReceiver, RouteResponder, on_route_answer};
use crate::routing::frame::RouteFrame;
use crate::routing::snapshot::SnapshotResume;
use crate::routing::table::{Digest, PackedSnapshot};

/// A task that has handled this many routes, or written this many bytes, lets the others run.
const BULK_ROUTES_MIN: usize = 256;
const BULK_BYTES_MIN: usize = 16 * 1_024;
/// Frames of features that a connection handles before other tasks run. After a failover, every peer asks the adopter for
/// thousands of sessions at once.
const BULK_FRAMES_MIN: usize = 64;

/// Runs a control connection that this node dialed to a peer with these features, to its end.
pub(super) async fn run_dialed(
    connections: &Connections,
    link: &Arc<Link>,
    peer: &Hello,
    reader: &mut Reader<impl AsyncRead + Unpin>,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> LinkError {
    let limit = connections.context.settings.handshake_max();
    let Greeting { own, have, resume } = match timeout(limit, greet(connections, reader, writer)).await {
        Err(_) => return LinkError::Silent,
        Ok(Err(error)) => return error,
        Ok(Ok(greeting)) => greeting,
    };
    connections.on_link_up(link.peer, own);
    let moves_sessions = connections.context.settings.sessions && peer.features & FEATURE_SESSIONS != 0;
    let _session_sender = moves_sessions.then(|| OpenSessionSender::new(connections, link));

    let push = Push::new(&connections.routing, link, have, resume);
    connections.routing.on_route_ack(link.peer, push.position());
    tokio::select! {
        Err(error) = read_answers(connections, link, reader) => error,
        Err(error) = write_dialed(connections, link, push, peer, writer) => error,
    }
}

/// Guard that keeps the session sender open, so sessions can be transferred to the peer.
struct OpenSessionSender<'a> {
    connections: &'a Connections,
    link: &'a Link,
}

impl<'a> OpenSessionSender<'a> {
    fn new(connections: &'a Connections, link: &'a Link) -> Self {
        link.session_sender.open();
        connections.features.iter().for_each(|feature| feature.on_sessions_open(link.peer));
        Self { connections, link }
    }
}

impl Drop for OpenSessionSender<'_> {
    fn drop(&mut self) {
        self.link.session_sender.close();
        self.connections.features.iter().for_each(|feature| feature.on_sessions_closed(self.link.peer));
    }
}

/// The route state that the acceptor reports in its greeting.
struct Greeting {
    /// The digest of the peer's own routes.
    own: Digest,
    /// The digest of the peer's replica of this node's routes.
    have: Option<Digest>,
    /// The resume point of a partly received snapshot of this node's routes.
    resume: Option<SnapshotResume>,
}

/// Exchanges route digests with the acceptor.
async fn greet(
    connections: &Connections,
    reader: &mut Reader<impl AsyncRead + Unpin>,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> Result<Greeting, LinkError> {
    let mut resume = None;
    send(writer, RouteFrame::Hello { own: connections.routing.own_digest() }).await?;
    let on_other = |kind, body: &[u8]| match MemberFrame::decode(kind, body) {
        // A peer that has forgotten this node sends this instead of the reply, then closes.
        Ok(MemberFrame::Forgotten(floors)) => {
            connections.membership.on_forgotten(&floors);
            Ok(())
        }
        Ok(_) | Err(FrameError::Kind(_)) => Err(connections.features.misplaced(StreamKind::Control, kind)),
        Err(error) => Err(error.into()),
    };
    loop {
        match next_frame(reader, on_other)? {
            Some(Incoming::Routes(RouteFrame::SnapshotResume(standing))) => resume = Some(standing),
            Some(Incoming::Routes(RouteFrame::HelloReply { own, have })) => {
                return Ok(Greeting { own, have, resume });
            }
            Some(other) => return Err(other.misplaced()),
            None => reader.fill().await?,
        }
    }
}

/// Reads the peer's answers on a connection that this node dialed.
async fn read_answers(
    connections: &Connections,
    link: &Link,
    reader: &mut Reader<impl AsyncRead + Unpin>,
) -> Result<Infallible, LinkError> {
    let mut assembly = None;
    loop {
        while let Some(frame) =
            next_frame(reader, |kind, _| Err(connections.features.misplaced(StreamKind::Control, kind)))?
        {
            match frame {
                Incoming::Heartbeat(Heartbeat::Pong(_)) => connections.membership.on_response(link.peer),
                Incoming::Heartbeat(_) => return Err(frame.misplaced()),
                Incoming::Routes(frame) => {
                    if is_bulk(&frame) {
                        tokio::task::yield_now().await;
                    }
                    if let Some(snapshot) = on_route_answer(&connections.routing, link, &mut assembly, frame)?
                    {
                        connections.routing.on_snapshot(snapshot).await;
                    }
                }
            }
        }
        fill(connections, link, reader).await?;
    }
}

async fn write_dialed(
    connections: &Connections,
    link: &Link,
    mut push: Push<'_>,
    peer: &Hello,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> Result<Infallible, LinkError> {
    let mut announcer = Announcer::new(&connections.membership, link);
    let mut features: Vec<_> =
        connections.features.iter().filter_map(|feature| feature.control_writer(link, peer)).collect();
    let mut out = Vec::new();
    let mut ping_at = now();
    let mut pings = 0;
    if let Some(frame) = announcer.opening(peer) {
        send(writer, frame).await?;
    }
    loop {
        out.clear();
        announcer.write_first(&mut out)?;
        push.encode_pulls(&mut out)?;
        let is_ping_due = ping_at <= now();
        if is_ping_due {
            pings += 1;
            Heartbeat::Ping(pings).encode(&mut out)?;
            ping_at = now() + connections.context.settings.heartbeat_interval;
        }
        for feature in &mut features {
            feature.write_before_routes(is_ping_due.then_some(pings), &mut out)?;
        }
        push.encode_next(&mut out)?;
        for feature in &mut features {
            feature.write(&mut out)?;
        }
        announcer.write_last(&mut out)?;
        if out.is_empty() && push.is_busy() {
            tokio::task::yield_now().await;
            continue;
        }
        if out.is_empty() {
            tokio::select! {
                () = link.control_woken() => {}
                () = sleep_until(ping_at.into()) => {}
            }
            continue;
        }
        writer.send(&out).await?;
        announcer.on_sent();
        if BULK_BYTES_MIN <= out.len() {
            tokio::task::yield_now().await;
        }
    }
}

/// Tells a node that it has been forgotten.
pub(super) async fn send_away(
    connections: &Connections,
    peer: &Hello,
    reader: &mut Reader<impl AsyncRead + Unpin>,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) {
    let told = async {
        // Closing a socket with unread data resets the connection and discards the written frame.
        reader.fill().await?;
        // The floor itself tells the node whether it was removed.
        let floor = connections.membership.with_peers(|peers| peers.forgotten().floor_of(peer.node));
        send(writer, MemberFrame::Forgotten(vec![(peer.node, floor.unwrap_or(peer.incarnation))])).await
    };
    // If this fails, the node still learns it through gossip.
    let _: Result<Result<(), LinkError>, _> =
        timeout(connections.context.settings.handshake_max(), told).await;
}

/// Runs a control connection dialed by this incarnation of the peer until it ends.
pub(super) async fn run_accepted(
    connections: &Connections,
    link: &Arc<Link>,
    peer: &Hello,
    reader: &mut Reader<impl AsyncRead + Unpin>,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> LinkError {
    let requests = Mutex::default();
    let mut routes = RouteReceiver::new(&connections.routing, link, &requests).await;
    let limit = connections.context.settings.handshake_max();
    let acked = match timeout(limit, greet_back(connections, &mut routes, reader, writer)).await {
        Err(_) => return LinkError::Silent,
        Ok(Err(error)) => return error,
        Ok(Ok(acked)) => acked,
    };
    let responder = RouteResponder::new(&routes, acked);
    let (pong, wake) = (Mutex::default(), Notify::new());
    tokio::select! {
        Err(error) = read_dialer(connections, link, &mut routes, peer, &pong, &wake, reader) => error,
        Err(error) = write_answers(responder, &pong, &wake, writer) => error,
    }
}

async fn greet_back(
    connections: &Connections,
    routes: &mut RouteReceiver<'_>,
    reader: &mut Reader<impl AsyncRead + Unpin>,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> Result<LogPosition, LinkError> {
    loop {
        match next_frame(reader, |kind, _| Err(connections.features.misplaced(StreamKind::Control, kind)))? {
            Some(Incoming::Routes(RouteFrame::Hello { own })) => {
                let (have, resume) = routes.on_greeting(own);
                if let Some(standing) = resume {
                    send(writer, RouteFrame::SnapshotResume(standing)).await?;
                }
                send(writer, RouteFrame::HelloReply { own: connections.routing.own_digest(), have }).await?;
                return Ok(have.map_or(LogPosition::NONE, |have| have.position));
            }
            Some(other) => return Err(other.misplaced()),
            None => reader.fill().await?,
        }
    }
}

/// Reads and dispatches the dialer's frames on an accepted connection.
async fn read_dialer(
    connections: &Connections,
    link: &Link,
    routes: &mut RouteReceiver<'_>,
    peer: &Hello,
    pong: &Mutex<Option<u64>>,
    wake: &Notify,
    reader: &mut Reader<impl AsyncRead + Unpin>,
) -> Result<Infallible, LinkError> {
    // Wait for the dialer's next frame, which shows that it has read the greeting. Until then, its answers to
    // resent session frames would be lost.
    if reader.bytes().is_empty() {
        fill(connections, link, reader).await?;
    }
    connections.features.iter().for_each(|feature| feature.on_control_accepted(link.peer));
    let on_other = |kind, body: &[u8]| {
        connections.features.owner(StreamKind::Control, kind)?.on_control(link, peer, kind, body)
    };
    let let_others_run = || {
        // The dialer's pings may wait behind many more frames.
        pong.lock().get_or_insert(0);
        wake.notify_one();
        tokio::task::yield_now()
    };
    let pacing = link.state::<DiskPacing>();
    loop {
        let (mut needs_answer, mut feature_frames) = (false, 0);
        while let Some(taken) = take_frame(reader, on_other)? {
            let Taken::Own(frame) = taken else {
                feature_frames = (feature_frames + 1) % BULK_FRAMES_MIN;
                if feature_frames == 0 {
                    let_others_run().await;
                }
                continue;
            };
            needs_answer = true;
            match frame {
                Incoming::Heartbeat(Heartbeat::Ping(number)) => *pong.lock() = Some(number),
                Incoming::Heartbeat(_) => return Err(frame.misplaced()),
                Incoming::Routes(frame) => {
                    if is_bulk(&frame) {
                        let_others_run().await;
                    }
                    if let Some(snapshot) = routes.on_frame(frame)? {
                        take(connections, snapshot, pong, wake).await;
                        routes.repeat_ack();
                    }
                }
            }
        }
        if let Some(memory_bytes) = pacing.take() {
            connections.context.await_disk_and_memory(memory_bytes).await;
            // The dialer's pings wait behind the unread frames.
            pong.lock().get_or_insert(0);
            needs_answer = true;
        }
        // The frames of features are answered on this node's own connection.
        if needs_answer {
            wake.notify_one();
        }
        fill(connections, link, reader).await?;
    }
}

fn is_bulk(frame: &RouteFrame) -> bool {
    match frame {
        RouteFrame::Delta(delta) => BULK_ROUTES_MIN <= delta.changes.len(),
        RouteFrame::SnapshotChunk(chunk) => BULK_ROUTES_MIN <= chunk.keys.len(),
        _ => false,
    }
}

/// Applies a snapshot. The dialer's pings are not read meanwhile, so this sends unsolicited pongs to keep the
/// link alive.
async fn take(connections: &Connections, snapshot: PackedSnapshot, pong: &Mutex<Option<u64>>, wake: &Notify) {
    let taking = connections.routing.on_snapshot(snapshot);
    tokio::pin!(taking);
    loop {
        tokio::select! {
            () = &mut taking => return,
            () = tokio::time::sleep(connections.context.settings.heartbeat_interval) => {
                pong.lock().get_or_insert(0);
                wake.notify_one();
            }
        }
    }
}

async fn write_answers(
    mut routes: RouteResponder<'_>,
    pong: &Mutex<Option<u64>>,
    wake: &Notify,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> Result<Infallible, LinkError> {
    let mut out = Vec::new();
    loop {
        out.clear();
        let number = pong.lock().take();
        if let Some(number) = number {
            Heartbeat::Pong(number).encode(&mut out)?;
        }
        routes.encode_next(&mut out)?;
        if !out.is_empty() {
            writer.send(&out).await?;
            if BULK_BYTES_MIN <= out.len() {
                tokio::task::yield_now().await;
            }
            continue;
        }
        if routes.is_busy() {
            tokio::task::yield_now().await;
            continue;
        }
        tokio::select! {
            () = wake.notified() => {}
            () = routes.woken() => {}
        }
    }
}

/// Takes the next complete frame out of what was read.
///
/// Frames other than heartbeats and routes go to `on_other` on the way.
fn next_frame(
    reader: &mut Reader<impl AsyncRead + Unpin>,
    on_other: impl Fn(u8, &[u8]) -> Result<(), LinkError>,
) -> Result<Option<Incoming>, LinkError> {
    loop {
        match take_frame(reader, &on_other)? {
            Some(Taken::Own(frame)) => return Ok(Some(frame)),
            Some(Taken::Other) => {}
            None => return Ok(None),
        }
    }
}

/// Like [`next_frame`], but also returns after a frame that has gone to `on_other`.
fn take_frame(
    reader: &mut Reader<impl AsyncRead + Unpin>,
    on_other: impl Fn(u8, &[u8]) -> Result<(), LinkError>,
) -> Result<Option<Taken>, LinkError> {
    let bytes = reader.bytes();
    let Some(len) = peek(bytes, CONTROL_FRAME_LEN_MAX)? else { return Ok(None) };
    let Some(frame) = bytes.get(..len) else { return Ok(None) };
    let (kind, body) = open(frame, CONTROL_FRAME_LEN_MAX)?;
    let taken = match Incoming::decode(kind, body)? {
        Some(frame) => Taken::Own(frame),
        None => on_other(kind, body).map(|()| Taken::Other)?,
    };
    reader.consume(len);
    Ok(Some(taken))
}

enum Taken {
    Own(Incoming),
    Other,
}

/// The frames that travel in both directions of a control connection.
enum Incoming {
    Heartbeat(Heartbeat),
    Routes(RouteFrame),
}

impl Incoming {
    /// Returns `None` for a frame of another kind.
    fn decode(kind: u8, body: &[u8]) -> Result<Option<Self>, FrameError> {
        let is_among = |all: &[Kinds]| all.iter().any(|kinds| kinds.range.contains(&kind));
        Ok(if is_among(heartbeat::KINDS) {
            Some(Self::Heartbeat(Heartbeat::decode(kind, body)?))
        } else if is_among(routing::frame::KINDS) {
            Some(Self::Routes(RouteFrame::decode(kind, body)?))
        } else {
            None
        })
    }

    fn misplaced(&self) -> LinkError {
        LinkError::Misplaced(match self {
            Self::Heartbeat(Heartbeat::Ping(_)) => "ping",
            Self::Heartbeat(Heartbeat::Pong(_)) => "pong",
            Self::Routes(frame) => frame.name(),
        })
    }
}

/// Reads more bytes. Both ends of a control stream send at every heartbeat, so silence is an error.
async fn fill(
    connections: &Connections,
    link: &Link,
    reader: &mut Reader<impl AsyncRead + Unpin>,
) -> Result<(), LinkError> {
    timeout(connections.context.settings.dead_after, reader.fill())
        .await
        .map_err(|_| LinkError::Silent)??;
    connections.on_read(link.peer)
}

async fn send(
    writer: &mut Writer<impl AsyncWrite + Unpin>,
    frame: impl ControlFrame,
) -> Result<(), LinkError> {
    let mut out = Vec::new();
    frame.encode(&mut out)?;
    Ok(writer.send(&out).await?)
}
