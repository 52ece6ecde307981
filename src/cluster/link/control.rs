//! The control stream: route changes, pings and pulls from its dialer; acknowledgements, pongs and what was
//! pulled from the other end.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Notify;
use tokio::time::{sleep_until, timeout};

use super::features::{Abilities, needed_by};
use super::handshake::{
    FEATURE_BANS, FEATURE_FETCH, FEATURE_FORGOTTEN, FEATURE_GROUPS, FEATURE_PAST, FEATURE_RESUME,
    FEATURE_RETAINED, FEATURE_SESSIONS, Hello,
};
use super::snapshot::{Outgoing, Step};
use super::stream::{Reader, Writer};
use super::{HANDSHAKE_MAX, Link, LinkError, PULLS_MAX, Pull};
use crate::cluster::frame::{
    Assembly, CONTROL_FRAME_LEN_MAX, Control, GroupStates, SnapshotFrames, SnapshotResume, decode_control,
    peek,
};
use crate::cluster::mesh::Mesh;
use crate::cluster::node_id::NodeId;
use crate::cluster::retained::{Answer, FetchAnswer};
use crate::cluster::routes::{Digest, Snapshot, Tail};
use crate::log_position::LogPosition;
use crate::net::clock::now;

/// Changes in one delta at most.
const CHANGES_MAX: usize = 4_096;
/// The digest of the retained messages goes along with the first of so many pings.
const PINGS_PER_DIGEST: u64 = 4;

/// Runs a control connection that this node dialed to a peer with these features, to its end.
pub(super) async fn run_dialed(
    mesh: &Arc<Mesh>,
    link: &Arc<Link>,
    features: u64,
    reader: &mut Reader<impl AsyncRead + Unpin>,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> LinkError {
    let Greeting { own, have, resume } = match timeout(HANDSHAKE_MAX, greet(mesh, reader, writer)).await {
        Err(_) => return LinkError::Silent,
        Ok(Err(error)) => return error,
        Ok(Ok(greeting)) => greeting,
    };
    mesh.on_link_up(link.peer, own);
    let moves_sessions = mesh.settings.sessions && features & FEATURE_SESSIONS != 0;
    let _courier = moves_sessions.then(|| OpenCourier::new(mesh, link, Abilities::of(features)));
    if moves_sessions {
        mesh.on_session_link(link.peer, true);
    }
    let push = Push::new(mesh, link, have, resume);
    mesh.on_route_ack(link.peer, push.position);
    tokio::select! {
        Err(error) = read_answers(mesh, link, reader) => error,
        Err(error) = write_dialed(mesh, link, push, features, writer) => error,
    }
}

/// As long as it lives, sessions can be moved to the peer.
struct OpenCourier<'a> {
    mesh: &'a Mesh,
    link: &'a Link,
}

impl<'a> OpenCourier<'a> {
    fn new(mesh: &'a Mesh, link: &'a Link, abilities: Abilities) -> Self {
        link.courier.open(abilities.records);
        mesh.on_courier_open(link.peer, abilities);
        Self { mesh, link }
    }
}

impl Drop for OpenCourier<'_> {
    fn drop(&mut self) {
        self.link.courier.close();
        self.mesh.on_courier_closed(self.link.peer);
    }
}

/// What the other end has.
struct Greeting {
    /// The digest of its own routes.
    own: Digest,
    /// What it has of this node's.
    have: Option<Digest>,
    /// A part of a snapshot of them, which is to go on.
    resume: Option<SnapshotResume>,
}

/// Exchanges what each end has.
async fn greet(
    mesh: &Mesh,
    reader: &mut Reader<impl AsyncRead + Unpin>,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> Result<Greeting, LinkError> {
    let mut resume = None;
    send(writer, &Control::Hello { own: mesh.own_digest() }).await?;
    loop {
        match next_frame(mesh, reader)? {
            Some(Control::SnapshotResume(standing)) => resume = Some(standing),
            Some(Control::HelloReply { own, have }) => return Ok(Greeting { own, have, resume }),
            // In place of the reply, before it closes: it will not talk to this node any longer.
            Some(Control::Forgotten(floors)) => {
                mesh.on_forgotten(&floors);
            }
            Some(other) => return Err(LinkError::Misplaced(name(&other))),
            None => reader.fill().await?,
        }
    }
}

/// What the peer answers on a connection that this node dialed.
async fn read_answers(
    mesh: &Arc<Mesh>,
    link: &Link,
    reader: &mut Reader<impl AsyncRead + Unpin>,
) -> Result<Infallible, LinkError> {
    let mut assembly = None;
    loop {
        while let Some(frame) = next_frame(mesh, reader)? {
            match frame {
                Control::Ack(position) => {
                    link.cut_off.lock().take_if(|frames| frames.leads_to() <= position);
                    mesh.on_route_ack(link.peer, position);
                }
                Control::Pong(_) => {}
                Control::PullRefused { owner } => mesh.on_pull_refused(link.peer, owner),
                Control::Delta(delta) => mesh.on_delta(&delta),
                other => {
                    if let Some(snapshot) = on_snapshot_frame(mesh, &mut assembly, other)? {
                        mesh.on_snapshot(snapshot).await;
                    }
                }
            }
        }
        fill(mesh, link, reader).await?;
    }
}

/// Up to where the peer was told how members of groups stand.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Told {
    Nothing,
    Through(u64),
}

impl Told {
    /// Appends the next states, if there are any.
    fn encode_next(&mut self, mesh: &Mesh, out: &mut Vec<u8>) -> Result<(), LinkError> {
        let (is_first, told) = match *self {
            Self::Nothing => (true, 0),
            Self::Through(told) => (false, told),
        };
        let (states, told) = mesh.group_states_since(told);
        if is_first || !states.is_empty() {
            Control::GroupStates(GroupStates { is_first, states }).encode(out)?;
        }
        *self = Self::Through(told);
        Ok(())
    }
}

/// Where the dialer stands in telling the peer its own routes. The log itself is in the route table, so a
/// slow link costs no memory; when it falls behind what the log keeps, a snapshot follows.
struct Push<'a> {
    link: &'a Link,
    position: LogPosition,
    snapshot: Option<Outgoing>,
}

impl<'a> Push<'a> {
    /// Goes on from what the peer has, as far as it is a part of this node's log, or with what it has of a snapshot.
    fn new(mesh: &Mesh, link: &'a Link, have: Option<Digest>, resume: Option<SnapshotResume>) -> Self {
        let own = mesh.own_digest();
        let position = match have {
            // The same position with other contents is a bug somewhere: repair it with everything.
            Some(have) if have.position == own.position && have != own => LogPosition::NONE,
            Some(have) if have.position <= own.position => have.position,
            Some(_) | None => LogPosition::NONE,
        };
        // The log is the shorter way, where it leads there.
        let needs_all =
            |position| matches!(mesh.routes.read().tail(mesh.me(), position, 1), Tail::SnapshotNeeded);
        let goes_on = |frames: &mut SnapshotFrames| {
            needs_all(position) && resume.is_some_and(|standing| frames.resume(standing))
        };
        let cut_off = link.cut_off.lock().take();
        let snapshot =
            cut_off.and_then(|mut frames| goes_on(&mut frames).then_some(Outgoing::Frames(frames)));
        Self { link, position, snapshot }
    }

    /// For the next connection, as long as the peer does not say that it has it.
    fn keep_rest(&mut self) {
        if let Some(Outgoing::Frames(frames)) = self.snapshot.take() {
            *self.link.cut_off.lock() = Some(frames);
        }
    }

    /// Appends the next frames. Nothing means that the peer was sent everything, or that a snapshot is being made.
    fn encode_next(&mut self, mesh: &Mesh, out: &mut Vec<u8>) -> Result<(), LinkError> {
        if let Some(snapshot) = &mut self.snapshot {
            match snapshot.encode_next(mesh, out)? {
                Step::More => {}
                Step::Sent(position) => {
                    self.position = position;
                    self.keep_rest(); // The connection may break before all of it arrives.
                }
                Step::Gone => self.snapshot = None,
            }
            return Ok(());
        }
        let tail = mesh.routes.read().tail(mesh.me(), self.position, CHANGES_MAX);
        match tail {
            Tail::UpToDate => {}
            Tail::Delta(delta) => {
                self.position = delta.end();
                Control::Delta(delta).encode(out)?;
            }
            Tail::SnapshotNeeded => self.snapshot = Outgoing::new(mesh, mesh.me()),
        }
        Ok(())
    }
}

impl Drop for Push<'_> {
    fn drop(&mut self) {
        self.keep_rest();
    }
}

async fn write_dialed(
    mesh: &Arc<Mesh>,
    link: &Link,
    mut push: Push<'_>,
    features: u64,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> Result<Infallible, LinkError> {
    let knows_forgotten = features & FEATURE_FORGOTTEN != 0;
    let knows_retained = features & FEATURE_RETAINED != 0;
    let mut out = Vec::new();
    let mut ping_at = now();
    let mut pings = 0;
    let mut said_bye = false;
    let mut told_forgotten = 0;
    let mut told_bans = (features & FEATURE_BANS != 0).then_some(0);
    let mut told_groups = (features & FEATURE_GROUPS != 0).then_some(Told::Nothing);
    let mut is_digest_due = false;
    if features & FEATURE_PAST != 0 {
        send(writer, &Control::EarlierLife(mesh.earlier_life(link.peer))).await?;
    }
    loop {
        out.clear();
        if knows_forgotten && told_forgotten != mesh.forgotten_version() {
            let (version, floors) = mesh.forgotten();
            Control::Forgotten(floors).encode(&mut out)?;
            told_forgotten = version;
        }
        for Pull { owner, since } in link.take_pulls() {
            Control::Pull { owner, since }.encode(&mut out)?;
        }
        if ping_at <= now() {
            pings += 1;
            Control::Ping(pings).encode(&mut out)?;
            ping_at = now() + mesh.settings.heartbeat_interval;
            is_digest_due |= knows_retained && pings % PINGS_PER_DIGEST == 1;
        }
        if is_digest_due && mesh.knows_its_past() {
            is_digest_due = false;
            if let Some(digest) = mesh.retained_digest() {
                Control::RetainedDigest(digest).encode(&mut out)?;
            }
        }
        if let Some(ask) = link.take_ask()
            && let Some(ask) = mesh.private_subscribe(&ask)
        {
            Control::PrivateSubscribe(ask).encode(&mut out)?;
        }
        push.encode_next(mesh, &mut out)?;
        if let Some(told) = &mut told_bans {
            let (bans, through) = mesh.bans_since(*told);
            if !bans.is_empty() {
                Control::Bans(bans).encode(&mut out)?;
            }
            *told = through;
        }
        if let Some(told) = &mut told_groups {
            told.encode_next(mesh, &mut out)?;
        }
        // Behind the route of the subscription: what is retained there from then on comes as it is published.
        for ask in link.take_fetches() {
            if features & FEATURE_FETCH != 0 {
                Control::PrivateFetch(ask).encode(&mut out)?;
            }
        }
        let frames = link.courier.encode_next(now(), &mut out)?;
        mesh.metrics.session_frames.inc_by(frames);
        mesh.read_missing(link);
        if mesh.is_leaving() && !said_bye {
            said_bye = true;
            Control::Bye.encode(&mut out)?;
        }
        if out.is_empty() && push.snapshot.is_some() {
            tokio::task::yield_now().await;
            continue;
        }
        if out.is_empty() {
            tokio::select! {
                () = link.control_wake.notified() => {}
                () = sleep_until(ping_at.into()) => {}
            }
            continue;
        }
        writer.send(&out).await?;
        if said_bye {
            link.said_bye();
        }
    }
}

/// Tells a node that was forgotten so, if it is able to hear it.
pub(super) async fn send_away(
    peer: &Hello,
    reader: &mut Reader<impl AsyncRead + Unpin>,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) {
    if peer.features & FEATURE_FORGOTTEN == 0 {
        return;
    }
    let told = async {
        // Closing with something unread would take back what was written.
        reader.fill().await?;
        send(writer, &Control::Forgotten(vec![(peer.node, peer.incarnation)])).await
    };
    // When it fails, gossip still says it.
    let _: Result<Result<(), LinkError>, _> = timeout(HANDSHAKE_MAX, told).await;
}

/// What an accepted control connection has yet to answer.
#[derive(Default)]
struct Answers {
    pong: Option<u64>,
    /// Acknowledge even when the position is the one that was acknowledged before.
    repeat_ack: bool,
    pulls: VecDeque<Pull>,
}

/// Runs a control connection that the peer dialed in this life, to its end.
pub(super) async fn run_accepted(
    mesh: &Arc<Mesh>,
    link: &Arc<Link>,
    peer: &Hello,
    reader: &mut Reader<impl AsyncRead + Unpin>,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> LinkError {
    // The connection before may have to let go of it.
    let mut partial = Arc::clone(&link.partial).lock_owned().await;
    partial.take_if(|_| peer.features & FEATURE_RESUME == 0);
    let acked = match timeout(HANDSHAKE_MAX, greet_back(mesh, link, &mut partial, reader, writer)).await {
        Err(_) => return LinkError::Silent,
        Ok(Err(error)) => return error,
        Ok(Ok(acked)) => acked,
    };
    let (answers, wake) = (Mutex::default(), Notify::new());
    tokio::select! {
        Err(error) = read_dialer(mesh, link, &mut partial, peer.incarnation, &answers, &wake, reader) => error,
        Err(error) = write_answers(mesh, link, acked, &answers, &wake, writer) => error,
    }
}

async fn greet_back(
    mesh: &Arc<Mesh>,
    link: &Link,
    partial: &mut Option<Assembly>,
    reader: &mut Reader<impl AsyncRead + Unpin>,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> Result<LogPosition, LinkError> {
    loop {
        match next_frame(mesh, reader)? {
            Some(Control::Hello { own }) => {
                mesh.on_claim(link.peer, own);
                let have = mesh.routes.read().digest(link.peer);
                // It may have come another way.
                partial.take_if(|part| {
                    have.is_some_and(|have| part.standing().digest.position <= have.position)
                });
                if let Some(assembly) = partial {
                    send(writer, &Control::SnapshotResume(assembly.standing())).await?;
                }
                send(writer, &Control::HelloReply { own: mesh.own_digest(), have }).await?;
                return Ok(have.map_or(LogPosition::NONE, |have| have.position));
            }
            Some(other) => return Err(LinkError::Misplaced(name(&other))),
            None => reader.fill().await?,
        }
    }
}

/// What the dialer of an accepted connection has to say.
async fn read_dialer(
    mesh: &Arc<Mesh>,
    link: &Link,
    partial: &mut Option<Assembly>,
    incarnation: u64,
    answers: &Mutex<Answers>,
    wake: &Notify,
    reader: &mut Reader<impl AsyncRead + Unpin>,
) -> Result<Infallible, LinkError> {
    // Only when the dialer speaks has it read the greeting: its answers to what is said again now would be lost before.
    if reader.bytes().is_empty() {
        fill(mesh, link, reader).await?;
    }
    mesh.on_session_link(link.peer, false);
    loop {
        while let Some(frame) = next_frame(mesh, reader)? {
            match frame {
                Control::Delta(delta) if delta.owner == link.peer => {
                    *partial = None; // The dialer does without the rest.
                    mesh.on_delta(&delta);
                    answers.lock().repeat_ack = true;
                }
                Control::EarlierLife(life) => mesh.on_earlier_life(link.peer, life),
                Control::Ping(number) => answers.lock().pong = Some(number),
                Control::Pull { owner, since } => {
                    let mut answers = answers.lock();
                    if PULLS_MAX <= answers.pulls.len() {
                        return Err(LinkError::Misplaced("pull"));
                    }
                    answers.pulls.push_back(Pull { owner, since });
                }
                Control::Bye => mesh.on_bye(link.peer, incarnation),
                Control::Forgotten(floors) => {
                    mesh.on_forgotten(&floors);
                }
                Control::Session(frame) => mesh.on_session_frame(link.peer, frame),
                Control::Directory(frame) => mesh.on_directory_frame(link.peer, frame),
                Control::GroupStates(states) => mesh.on_group_states(link.peer, states),
                Control::Will(frame) => mesh.on_will_frame(link.peer, frame),
                Control::Question(frame) => mesh.on_question_frame(link.peer, frame),
                Control::Bans(bans) => mesh.on_bans(link.peer, bans),
                Control::RetainedDigest(digest) => mesh.on_retained_digest(link.peer, &digest),
                Control::PrivateSubscribe(ask) => link.start_answer(match mesh.settings.retained_fetch {
                    false => Answer::new(ask.id, ask.buckets),
                    true => Answer::of_deletions(ask.id, ask.buckets),
                }),
                Control::PrivateFetch(ask) => link.start_fetch_answer(FetchAnswer::new(ask.id, ask.filter)),
                Control::SnapshotBegin(begin) if begin.owner != link.peer => {
                    return Err(LinkError::Misplaced("snapshot"));
                }
                other => {
                    if let Some(snapshot) = on_snapshot_frame(mesh, partial, other)? {
                        take(mesh, snapshot, answers, wake).await;
                    }
                    answers.lock().repeat_ack |= partial.is_none();
                }
            }
        }
        wake.notify_one();
        fill(mesh, link, reader).await?;
    }
}

/// Takes a table and tells the dialer meanwhile that this end lives, since its pings are not read.
async fn take(mesh: &Mesh, snapshot: Snapshot, answers: &Mutex<Answers>, wake: &Notify) {
    let taking = mesh.on_snapshot(snapshot);
    tokio::pin!(taking);
    loop {
        tokio::select! {
            () = &mut taking => return,
            () = tokio::time::sleep(mesh.settings.heartbeat_interval) => {
                answers.lock().pong.get_or_insert(0);
                wake.notify_one();
            }
        }
    }
}

async fn write_answers(
    mesh: &Arc<Mesh>,
    link: &Link,
    mut acked: LogPosition,
    answers: &Mutex<Answers>,
    wake: &Notify,
    writer: &mut Writer<impl AsyncWrite + Unpin>,
) -> Result<Infallible, LinkError> {
    let mut out = Vec::new();
    let mut snapshot: Option<(NodeId, Outgoing)> = None;
    loop {
        out.clear();
        let (pong, repeat_ack, pull) = {
            let mut answers = answers.lock();
            let pull = if snapshot.is_none() { answers.pulls.pop_front() } else { None };
            (answers.pong.take(), std::mem::take(&mut answers.repeat_ack), pull)
        };
        if let Some(number) = pong {
            Control::Pong(number).encode(&mut out)?;
        }
        // The routes may have come another way too, so the table says what there is to acknowledge.
        let position = mesh.routes.read().position(link.peer).unwrap_or(LogPosition::NONE);
        if position != acked || repeat_ack {
            acked = position;
            Control::Ack(position).encode(&mut out)?;
        }
        if let Some(pull) = pull {
            if pull.owner == mesh.me() {
                mesh.on_told(link.peer);
            }
            snapshot = answer_pull(mesh, pull, &mut out)?;
        }
        if let Some((owner, frames)) = &mut snapshot {
            match frames.encode_next(mesh, &mut out)? {
                Step::More => {}
                Step::Sent(_) => snapshot = None,
                Step::Gone => {
                    Control::PullRefused { owner: *owner }.encode(&mut out)?;
                    snapshot = None;
                }
            }
        }
        if !out.is_empty() {
            writer.send(&out).await?;
            continue;
        }
        if snapshot.is_some() {
            tokio::task::yield_now().await;
            continue;
        }
        tokio::select! {
            () = wake.notified() => {}
            () = link.answer_wake.notified() => {}
        }
    }
}

/// Appends the answer, or returns the snapshot that is the answer, and whose.
fn answer_pull(mesh: &Mesh, pull: Pull, out: &mut Vec<u8>) -> Result<Option<(NodeId, Outgoing)>, LinkError> {
    let Pull { owner, since } = pull;
    let tail = match since {
        Some(since) => mesh.routes.read().tail(owner, since, CHANGES_MAX),
        None => Tail::SnapshotNeeded,
    };
    let snapshot = match tail {
        Tail::UpToDate => None,
        Tail::Delta(delta) => {
            Control::Delta(delta).encode(out)?;
            return Ok(None);
        }
        Tail::SnapshotNeeded => Outgoing::new(mesh, owner),
    };
    if snapshot.is_none() {
        Control::PullRefused { owner }.encode(out)?;
    }
    Ok(snapshot.map(|snapshot| (owner, snapshot)))
}

/// Takes the next complete frame out of what was read.
fn next_frame(
    mesh: &Mesh,
    reader: &mut Reader<impl AsyncRead + Unpin>,
) -> Result<Option<Control>, LinkError> {
    let bytes = reader.bytes();
    let Some(len) = peek(bytes, CONTROL_FRAME_LEN_MAX)? else { return Ok(None) };
    let Some(frame) = bytes.get(..len) else { return Ok(None) };
    let frame = decode_control(frame)?;
    // Whoever is sent what it did not say that it knows would be, as another release, at a loss.
    if needed_by(&frame) & !mesh.credentials.hello.features != 0 {
        return Err(LinkError::Misplaced(name(&frame)));
    }
    reader.consume(len);
    Ok(Some(frame))
}

/// Reads more. Both ends of a control stream hear of each other at every heartbeat, so silence is a fault.
async fn fill(
    mesh: &Mesh,
    link: &Link,
    reader: &mut Reader<impl AsyncRead + Unpin>,
) -> Result<(), LinkError> {
    timeout(mesh.settings.dead_after, reader.fill()).await.map_err(|_| LinkError::Silent)??;
    mesh.on_sign(link.peer);
    Ok(())
}

/// Takes one frame of a snapshot; the last one gives the whole.
fn on_snapshot_frame(
    mesh: &Mesh,
    assembly: &mut Option<Assembly>,
    frame: Control,
) -> Result<Option<Snapshot>, LinkError> {
    match frame {
        Control::SnapshotBegin(begin) => *assembly = Some(Assembly::new(begin)?),
        Control::SnapshotChunk(chunk) => {
            let current = assembly.as_mut().ok_or(LinkError::Misplaced("snapshot chunk"))?;
            let owner = current.owner();
            // Of no more use, on another connection neither.
            current.on_chunk(chunk).inspect_err(|_| *assembly = None)?;
            mesh.on_pull_progress(owner);
        }
        Control::SnapshotEnd { owner } => {
            let whole = assembly.take().ok_or(LinkError::Misplaced("snapshot end"))?;
            return Ok(Some(whole.on_end(owner)?));
        }
        other => return Err(LinkError::Misplaced(name(&other))),
    }
    Ok(None)
}

async fn send(writer: &mut Writer<impl AsyncWrite + Unpin>, frame: &Control) -> Result<(), LinkError> {
    let mut out = Vec::new();
    frame.encode(&mut out)?;
    Ok(writer.send(&out).await?)
}

fn name(frame: &Control) -> &'static str {
    match frame {
        Control::Hello { .. } => "hello",
        Control::HelloReply { .. } => "hello reply",
        Control::Delta(_) => "delta",
        Control::Ack(_) => "acknowledgement",
        Control::SnapshotBegin(_)
        | Control::SnapshotChunk(_)
        | Control::SnapshotEnd { .. }
        | Control::SnapshotResume(_) => "snapshot",
        Control::EarlierLife(_) => "earlier life",
        Control::Ping(_) => "ping",
        Control::Pong(_) => "pong",
        Control::Pull { .. } => "pull",
        Control::PullRefused { .. } => "pull refusal",
        Control::Bye => "bye",
        Control::Forgotten(_) => "forgotten nodes",
        Control::Session(_) => "session",
        Control::Directory(_) => "directory",
        Control::Will(_) => "Will",
        Control::Question(_) => "question",
        Control::Bans(_) => "bans",
        Control::RetainedDigest(_) => "digest of retained messages",
        Control::PrivateSubscribe(_) => "private subscribe",
        Control::GroupStates(_) => "states of groups",
        Control::PrivateFetch(_) => "private fetch",
    }
}
