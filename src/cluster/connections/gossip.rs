//! Carries gossip datagrams over mutual TLS, on one connection for each destination.
//!
//! Like UDP, a connection may lose datagrams: gossip repeats itself. The acceptor confirms each one only so that the
//! dialer notices a dead path, which TCP would retry for minutes.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use flockmq_runtime::{debug, warn};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::Connections;
use super::renewal::Lease;
use crate::context::Context;
use crate::link::endpoint::{Connection, DialError};
use crate::link::handshake::{ConnectionKind, HandshakeError};
use crate::link::socket::Socket;
use crate::membership::gossip::seal::DATAGRAM_BYTES_MAX;
use crate::membership::gossip::tunnel::Tunnel;

/// Most destinations at a time: every peer, and as many seeds and former addresses.
const DESTINATIONS_MAX: usize = 2_048;
/// Datagrams that wait for one destination: two of the longest messages.
const WAITING_MAX: usize = 128;
/// A dialer closes a connection that it has not used for this long. An acceptor waits twice as long.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// Pause before the next dial. Short, because a node that starts waits for the answers to its gossip.
const PAUSE: Duration = Duration::from_millis(100);
/// Pause after a refused handshake, which costs both ends a signature.
const PAUSE_REFUSED: Duration = Duration::from_secs(1);
/// The acceptor's answer to each datagram.
const RECEIVED: u8 = 1;

/// Hands each outgoing datagram to the task of its destination, until the cluster stops.
pub(crate) async fn run_dialers(context: Arc<Context>, tunnel: Arc<Tunnel>) {
    let mut queues: BTreeMap<SocketAddr, mpsc::Sender<Vec<u8>>> = BTreeMap::new();
    while let Some((to, datagram)) = context.stop.run_until_cancelled(tunnel.outgoing.pop()).await {
        if queues.get(&to).is_none_or(mpsc::Sender::is_closed) {
            queues.retain(|_, queue| !queue.is_closed());
            if DESTINATIONS_MAX <= queues.len() {
                continue;
            }
            let (queue, waiting) = mpsc::channel(WAITING_MAX);
            queues.insert(to, queue);
            let own = Arc::clone(&context);
            context.tasks.spawn("mesh-gossip", async move {
                own.stop.run_until_cancelled(keep_dialing(&own, &to.to_string(), waiting)).await;
            });
        }
        _ = queues[&to].try_send(datagram);
    }
}

/// Dials whenever there is something to send. Returns when there has been nothing for long.
async fn keep_dialing(context: &Context, address: &str, mut waiting: mpsc::Receiver<Vec<u8>>) {
    while let Ok(Some(first)) = timeout(IDLE_MAX, waiting.recv()).await {
        let pause = match context.endpoint.dial(address, ConnectionKind::Gossip, None, Vec::new).await {
            Ok(Connection { opened, mut socket, proof }) => {
                let lease = Lease::new(&opened, proof);
                let patience = context.settings.dead_after.max(context.settings.handshake_max());
                let error = tokio::select! {
                    Err(error) = send(&mut socket, first, &mut waiting, patience) => error.to_string(),
                    error = lease.hold_dialed(context, address) => error.to_string(),
                };
                debug!(address, error, "gossip connection closed");
                PAUSE
            }
            Err(DialError::Handshake(error)) if !matches!(error, HandshakeError::Io(_)) => {
                if let Some(reason) = error.reason() {
                    context.count_rejected(reason);
                }
                if context.may_warn() {
                    warn!(address, %error, "no gossip connection");
                }
                PAUSE_REFUSED
            }
            Err(error) => {
                debug!(address, %error, "no gossip connection");
                PAUSE
            }
        };
        // Outdated datagrams must not crowd out the next ones.
        while waiting.try_recv().is_ok() {}
        sleep(pause).await;
    }
}

/// Sends what waits, and then waits until it is confirmed.
async fn send(
    socket: &mut Socket,
    first: Vec<u8>,
    waiting: &mut mpsc::Receiver<Vec<u8>>,
    patience: Duration,
) -> io::Result<Infallible> {
    let mut batch = vec![first];
    loop {
        let mut bytes = Vec::new();
        for datagram in &batch {
            // Gossip makes none longer than `DATAGRAM_BYTES_MAX`.
            bytes.extend_from_slice(&(datagram.len() as u16).to_be_bytes());
            bytes.extend_from_slice(datagram);
        }
        let exchange = async {
            socket.write_all(&bytes).await?;
            socket.flush().await?;
            socket.read_exact(&mut [0; WAITING_MAX][..batch.len()]).await
        };
        timeout(patience, exchange).await??;
        batch.clear();
        tokio::select! {
            received = timeout(IDLE_MAX, waiting.recv_many(&mut batch, WAITING_MAX)) => {
                if received? == 0 {
                    return Err(io::ErrorKind::BrokenPipe.into());
                }
            }
            // Nothing is due, so this is the end of the connection.
            _ = socket.read_u8() => return Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

/// Runs a gossip connection that a peer dialed, to its end.
pub(super) async fn run_accepted(connections: &Connections, from: SocketAddr, connection: Connection) {
    // The handshake admits this kind of connection only inside TLS.
    let Connections { context, tunnel: Some(tunnel), proofs, .. } = connections else { return };
    let Connection { opened, mut socket, proof } = connection;
    let lease = Lease::new(&opened, proof);
    let error = tokio::select! {
        Err(error) = receive(context, &mut socket, from, tunnel) => error.to_string(),
        error = lease.hold_accepted(context, proofs) => error.to_string(),
    };
    debug!(%from, error, "inbound gossip connection closed");
}

async fn receive(
    context: &Context,
    socket: &mut Socket,
    from: SocketAddr,
    tunnel: &Tunnel,
) -> io::Result<Infallible> {
    loop {
        let one = async {
            let len = usize::from(socket.read_u16().await?);
            if DATAGRAM_BYTES_MAX < len {
                context.count_rejected("gossip_size");
                return Err(io::ErrorKind::InvalidData.into());
            }
            let mut datagram = vec![0; len];
            socket.read_exact(&mut datagram).await?;
            tunnel.incoming.push(from, datagram);
            socket.write_u8(RECEIVED).await?;
            socket.flush().await
        };
        timeout(2 * IDLE_MAX, one).await??;
    }
}
