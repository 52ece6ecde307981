//! Maintains one outgoing connection to a peer: dials, authenticates, runs, and retries with backoff.

use std::sync::Arc;
use std::time::Duration;

use flockmq_runtime::net::backoff::Backoff;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::net::mesh::shows_nobody;
use flockmq_runtime::{debug, info};
use tokio::io::{AsyncRead, AsyncWrite};

use super::renewal::Lease;
use super::{Connections, carrier, control, data};
use crate::link::endpoint::{Connection, DialError};
use crate::link::handshake::{Hello, Opened, StreamKind};
use crate::link::socket::Socket;
use crate::link::stream::{Reader, Writer};
use crate::link::{Link, LinkError};

const PAUSE_MIN: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Minimum duration of a connection that resets the backoff. A connection that the peer closes immediately,
/// because it refuses this node, counts as a failed attempt.
const SUCCESS_MIN: Duration = Duration::from_secs(1);

/// The way that a connection takes to the peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Route {
    Direct,
    /// Through a third node.
    Tunnel,
}

/// Runs until the link stops.
pub(super) async fn run(connections: Arc<Connections>, link: Arc<Link>, kind: StreamKind) {
    tokio::select! {
        () = keep_up(&connections, &link, kind) => {}
        () = link.stopped() => {}
    }
}

async fn keep_up(connections: &Connections, link: &Arc<Link>, kind: StreamKind) {
    let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX, rand::random());
    let mut address = link.watch_address();
    let mut last_error = String::new();
    let (mut was_wanted, mut control_lost_at) = (false, None);
    loop {
        let is_over = was_wanted && address.borrow_and_update().is_none();
        if kind == StreamKind::Data && is_over {
            // The peer has left and its connection has ended, so it will receive nothing more.
            connections.give_up_volatile(link.peer);
            connections.forwarding.on_life_over(link);
        }
        // The sender lives in the link itself, so it cannot be gone.
        let Ok(wanted) = address.wait_for(Option::is_some).await.map(|wanted| wanted.clone()) else { return };
        let Some(wanted) = wanted else { continue };
        address.mark_unchanged();
        was_wanted = true;
        let (dialed_at, mut is_nobody_there) = (now(), false);
        let error = match connect(connections, link, kind, &wanted).await {
            Ok((connection, route)) => {
                let began = now();
                if kind == StreamKind::Control {
                    link.on_control_made(began, control_lost_at);
                    connections
                        .membership
                        .change_peers(|peers, _| peers.set_tunnelled(link.peer, route == Route::Tunnel));
                }
                let error = run_connection(connections, link, kind, &wanted, route, connection).await;
                match kind {
                    StreamKind::Control => control_lost_at = Some(now()),
                    StreamKind::Data => link.queue.with(|queue| queue.on_closed()),
                }
                debug!(peer = connections.context.name_of(link.peer), ?kind, %error, "link closed");
                if SUCCESS_MIN <= now().saturating_duration_since(began) {
                    backoff.reset();
                    last_error.clear();
                }
                error
            }
            Err(error) => {
                is_nobody_there = matches!(&error, DialError::Connect(error) if shows_nobody(error));
                error.to_string()
            }
        };
        if kind == StreamKind::Control {
            connections.on_link_down(link.peer, error.clone(), is_nobody_there);
        }
        if error != last_error {
            info!(peer = connections.context.name_of(link.peer), address = %wanted, ?kind, %error, "no link");
            last_error = error;
        }
        let hurried = async {
            match kind {
                StreamKind::Control => link.hurried().await,
                StreamKind::Data => link.control_made_since(dialed_at).await,
            }
            tokio::time::sleep(PAUSE_MIN).await;
        };
        tokio::select! {
            () = tokio::time::sleep(backoff.next_pause()) => {}
            () = hurried => {}
            _ = address.changed() => backoff.reset(),
        }
    }
}

async fn connect(
    connections: &Connections,
    link: &Link,
    kind: StreamKind,
    address: &str,
) -> Result<(Connection, Route), DialError> {
    let opening = || match kind {
        StreamKind::Control => Vec::new(),
        StreamKind::Data => data::opening(link),
    };
    let endpoint = &connections.context.endpoint;
    let mut dialed = endpoint.dial(address, kind.into(), Some(link.peer), opening).await;
    let mut route = Route::Direct;
    if dialed.as_ref().is_err_and(carrier::is_network_error)
        && let Some(carrier) = carrier::choose_carrier(connections, link.peer)
    {
        match carrier::open(connections, &carrier, link.peer).await {
            Ok(stream) => {
                route = Route::Tunnel;
                dialed = endpoint.dial_over(stream, kind.into(), Some(link.peer), opening).await;
            }
            // The error of the direct dial is the one that an operator needs.
            Err(error) => debug!(carrier = connections.context.name_of(carrier.0), %error, "no tunnel"),
        }
    }
    let connection = dialed.inspect_err(|error| {
        if let DialError::Handshake(error) = error
            && let Some(reason) = error.reason()
        {
            connections.context.count_rejected(reason);
        }
    })?;
    if let Some(objection) = connections.objection(&connection.opened.peer) {
        return Err(DialError::Objection(objection));
    }
    if !connections.on_hello(&connection.opened.peer) {
        let Hello { node, incarnation, .. } = connection.opened.peer;
        if connections.membership.with_peers(|peers| peers.is_sealed(node, incarnation)) {
            return Err(DialError::Objection(
                "the peer's sessions have failed over, and it has not reconciled with \
                 their new owner",
            ));
        }
        return Err(DialError::OlderLife);
    }
    link.agreed_on(connection.opened.version);
    Ok((connection, route))
}

async fn run_connection(
    connections: &Connections,
    link: &Arc<Link>,
    kind: StreamKind,
    address: &str,
    route: Route,
    Connection { opened, socket, proof }: Connection,
) -> String {
    let (life, lease) = (link.life(), Lease::new(&opened, proof));
    let ended = async {
        match socket {
            Socket::Tcp(stream) => run_halves(connections, link, kind, opened, stream.into_split()).await,
            tls => Box::pin(run_halves(connections, link, kind, opened, tokio::io::split(tls))).await,
        }
    };
    let error = tokio::select! {
        biased;
        () = life.cancelled() => return "one of the two nodes stopped, restarted or was declared down".to_owned(),
        () = Box::pin(carrier::await_direct_route(connections, link.peer, address)), if route == Route::Tunnel => {
            return "the peer can be reached directly again".to_owned();
        }
        error = ended => error,
        error = lease.hold_dialed(&connections.context, address) => error,
    };
    report(connections, &error)
}

async fn run_halves(
    connections: &Connections,
    link: &Arc<Link>,
    kind: StreamKind,
    opened: Opened,
    (read_half, write_half): (impl AsyncRead + Unpin, impl AsyncWrite + Unpin),
) -> LinkError {
    let mut reader = Reader::new(read_half, opened.opener);
    let mut writer = Writer::new(write_half, opened.sealer);
    match kind {
        StreamKind::Control => {
            control::run_dialed(connections, link, &opened.peer, &mut reader, &mut writer).await
        }
        StreamKind::Data => data::run_dialed(connections, link, &mut reader, &mut writer).await,
    }
}

/// Counts the error if it is the peer's fault, and returns its text.
pub(super) fn report(connections: &Connections, error: &LinkError) -> String {
    if let Some(reason) = error.reason() {
        connections.context.count_rejected(reason);
    }
    error.to_string()
}
