//! The mesh listener: accepts, authenticates and runs the connections that peers dial.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use flockmq_runtime::net::clock::now;
use flockmq_runtime::net::mesh::{TcpListener, TcpStream};
use flockmq_runtime::net::places::{Newcomer, Place, Places, Source};
use flockmq_runtime::{debug, warn};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::renewal::Lease;
use super::{Connections, carrier, control, data, dial, gossip};
use crate::link::endpoint::Connection;
use crate::link::handshake::{ConnectionKind, Opened, StreamKind};
use crate::link::socket::Socket;
use crate::link::stream::{Reader, Writer};
use crate::link::{Link, LinkError};

/// Maximum number of concurrent unauthenticated connections. [`Places`] chooses which one to evict for a new
/// one, so a flood of idle connections cannot lock out a peer, even one with high latency.
const UNPROVEN_MAX: usize = 256;
/// Maximum number of remembered peer source addresses.
const PROVEN_MAX: usize = 1_024;
/// The pause after an error of the listener itself, such as too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Accepts until the cluster stops.
pub(crate) async fn run_listener(connections: Arc<Connections>, listener: TcpListener) {
    let places = Places::new(UNPROVEN_MAX);
    let proven = Arc::<Proven>::default();
    loop {
        let accepted = tokio::select! {
            accepted = listener.accept() => accepted,
            () = connections.context.stop.cancelled() => return,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                warn!(%error, "cannot accept cluster connections");
                sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let source = Source::of(from.ip());
        let newcomer = Newcomer { is_known: proven.has(source), ..Newcomer::from(from.ip()) };
        let put_out = CancellationToken::new();
        let taken = places.take(now(), newcomer, put_out.clone());
        if taken.as_ref().is_none_or(|(_, displaced)| displaced.is_some()) {
            connections.context.count_rejected("mesh_busy");
        }
        let Some((place, displaced)) = taken else { continue };
        displaced.inspect(CancellationToken::cancel);
        debug!(%from, "mesh connection");
        let stranger = Stranger { _place: place, put_out, source, proven: Arc::clone(&proven) };
        let connections = Arc::clone(&connections);
        connections.context.tasks.clone().spawn("mesh-accepted", async move {
            let stop = connections.context.stop.clone();
            tokio::select! {
                () = run(&connections, stream, from, stranger) => {}
                () = stop.cancelled() => {}
            }
        });
    }
}

/// Source addresses from which peers have authenticated. Their connections get priority.
#[derive(Default)]
struct Proven(Mutex<BTreeSet<Source>>);

impl Proven {
    fn note(&self, source: Source) {
        let mut sources = self.0.lock();
        if PROVEN_MAX <= sources.len() && !sources.contains(&source) {
            sources.pop_first();
        }
        sources.insert(source);
    }

    fn has(&self, source: Source) -> bool {
        self.0.lock().contains(&source)
    }
}

/// A connection that has not authenticated yet.
struct Stranger {
    _place: Place<CancellationToken>,
    /// Cancelled when the connection is evicted for another one.
    put_out: CancellationToken,
    source: Source,
    proven: Arc<Proven>,
}

async fn run(connections: &Connections, stream: TcpStream, from: SocketAddr, stranger: Stranger) {
    let proven = tokio::select! {
        proven = prove(connections, stream, from) => proven,
        () = stranger.put_out.cancelled() => None,
    };
    let Some(connection) = proven else { return };
    stranger.proven.note(stranger.source);
    drop(stranger);
    match connection.opened.kind {
        ConnectionKind::Stream(kind) => run_stream(connections, kind, connection).await,
        ConnectionKind::Renewal => connections.proofs.renew(&connections.context, connection).await,
        ConnectionKind::Gossip => gossip::run_accepted(connections, from, connection).await,
        ConnectionKind::Tunnel => carrier::carry(connections, connection).await,
        ConnectionKind::Settlement => {
            connections.membership.on_fenced_by(connection.opened.peer.node);
            let is_forgotten = connections
                .membership
                .refuses(connection.opened.peer.node, connection.opened.peer.incarnation);
            let mut connection = (!is_forgotten).then_some(connection);
            connections.features.iter().for_each(|feature| feature.on_settlement(&mut connection));
        }
        ConnectionKind::Invitation => {
            let (context, Connection { opened, socket, .. }) = (&connections.context, connection);
            if let Err(error) = context.endpoint.invitations.serve(opened, socket, from, &context.tasks).await
            {
                debug!(%from, %error, "an invited node did not receive its settings");
            }
        }
    }
}

async fn run_stream(connections: &Connections, kind: StreamKind, connection: Connection) {
    let Connection { opened, socket, proof } = connection;
    if connections.objection(&opened.peer).is_some() {
        return connections.context.count_rejected("mesh_consistency");
    }
    if !connections.on_hello(&opened.peer) {
        if connections.membership.refuses(opened.peer.node, opened.peer.incarnation) {
            connections.context.count_rejected("mesh_forgotten");
            if kind == StreamKind::Control {
                let (read_half, write_half) = tokio::io::split(socket);
                let mut reader = Reader::new(read_half, opened.opener);
                let mut writer = Writer::new(write_half, opened.sealer);
                control::send_away(connections, &opened.peer, &mut reader, &mut writer).await;
            }
        } else if !connections.membership.is_forgotten()
            && !connections
                .membership
                .with_peers(|it| it.is_sealed(opened.peer.node, opened.peer.incarnation))
        {
            connections.context.count_rejected("mesh_stale");
        }
        return;
    }
    let link = connections.context.links.get_or_create(opened.peer.node);
    link.agreed_on(opened.version);
    let (place, lease) = (link.take_place(kind), Lease::new(&opened, proof));
    let ended = async {
        match socket {
            Socket::Tcp(stream) => run_proven(connections, &link, kind, opened, stream.into_split()).await,
            tls => Box::pin(run_proven(connections, &link, kind, opened, tokio::io::split(tls))).await,
        }
    };
    let error = tokio::select! {
        biased;
        () = place.cancelled() => return,
        error = ended => error,
        error = lease.hold_accepted(&connections.context, &connections.proofs) => error,
    };
    let error = dial::report(connections, &error);
    debug!(peer = connections.context.name_of(link.peer), ?kind, %error, "inbound link closed");
}

/// Runs the handshake. On failure returns `None`; the reason is counted and logged, but not sent to the other
/// end.
async fn prove(connections: &Connections, stream: TcpStream, from: SocketAddr) -> Option<Connection> {
    match timeout(connections.context.settings.handshake_max(), connections.context.endpoint.accept(stream))
        .await
    {
        Ok(Ok(connection)) => Some(connection),
        Ok(Err(error)) => {
            // Errors that an operator can fix get a rate-limited warning.
            if error.is_mendable() && connections.context.may_warn() {
                warn!(%from, %error, "cluster connection refused");
            } else {
                debug!(%from, %error, "cluster connection refused");
            }
            if let Some(reason) = error.reason() {
                connections.context.count_rejected(reason);
            }
            None
        }
        Err(_) => {
            debug!(%from, "cluster connection too slow");
            connections.context.count_rejected("mesh_timeout");
            None
        }
    }
}

async fn run_proven(
    connections: &Connections,
    link: &Arc<Link>,
    kind: StreamKind,
    opened: Opened,
    (read_half, write_half): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
) -> LinkError {
    let Opened { peer, opening, sealer, opener, .. } = opened;
    let mut reader = Reader::new(read_half, opener);
    let mut writer = Writer::new(write_half, sealer);
    match kind {
        StreamKind::Control => {
            control::run_accepted(connections, link, &peer, &mut reader, &mut writer).await
        }
        StreamKind::Data => {
            data::run_accepted(connections, link, &peer, &opening, &mut reader, &mut writer).await
        }
    }
}
