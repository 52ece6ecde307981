//! Carries the connections of a broken link through a third node.
//!
//! The dialer asks that node for a tunnel, and then runs the usual handshake with the peer inside it. So the third node passes
//! on only encrypted bytes, and nothing above the link knows the difference.

use std::time::Duration;

use flockmq_runtime::debug;
use flockmq_runtime::net::mesh::TcpStream;
use flockmq_runtime::net::names;
use rand::seq::IndexedRandom as _;
use tokio::io::AsyncWriteExt as _;
use tokio::time::{sleep, timeout};

use super::Connections;
use crate::frame::feature_bits::FEATURE_TUNNEL;
use crate::link::endpoint::{Connection, DialError};
use crate::link::handshake::{ConnectionKind, HandshakeError};
use crate::link::stream::{Reader, Writer};
use crate::membership::peers::PeerState;
use crate::node_id::NodeId;

/// The most tunnels that one node carries. A broken link takes four.
pub(super) const TUNNELS_MAX: usize = 256;
/// The pause between two attempts to reach the peer directly.
const PROBE_PAUSE: Duration = Duration::from_secs(2);
/// The third node's response once it has a connection to the peer. It closes instead if it gets none.
const CONNECTED: &[u8] = &[1];

/// Chooses a node to carry the link to a peer, and returns its ID and address. Returns `None` until the link has been broken
/// for long enough to raise its alarm.
pub(super) fn choose_carrier(connections: &Connections, peer: NodeId) -> Option<(NodeId, String)> {
    let mut carriers: Vec<(NodeId, String)> = connections.membership.with_peers(|peers| {
        let is_needed = peers.get(peer).is_some_and(|peer| peer.lacks_direct_link());
        let direct =
            peers.iter().filter(|(_, other)| other.state() == PeerState::Live && !other.is_tunnelled);
        direct
            .filter(|(id, _)| is_needed && *id != peer)
            .map(|(id, other)| (id, other.address.clone()))
            .collect()
    });
    carriers
        .retain(|(id, _)| connections.context.links.get(*id).is_some_and(|link| link.has(FEATURE_TUNNEL)));
    // Each attempt draws again, because a carrier may not reach the peer either.
    carriers.choose(&mut rand::rng()).cloned()
}

/// Whether this node carries a link, and its two ends are the only live peers.
pub(crate) fn is_only_carrier(connections: &Connections) -> bool {
    let live = connections
        .membership
        .with_peers(|peers| peers.iter().filter(|(_, peer)| peer.state() == PeerState::Live).count());
    connections.tunnels.available_permits() < TUNNELS_MAX && live == 2
}

/// Asks a carrier for a tunnel. Returns a stream whose other end is the peer's cluster port.
pub(super) async fn open(
    connections: &Connections,
    (carrier, address): &(NodeId, String),
    peer: NodeId,
) -> Result<TcpStream, DialError> {
    let opening = || peer.as_u128().to_be_bytes().to_vec();
    let Connection { opened, mut socket, .. } =
        connections.context.endpoint.dial(address, ConnectionKind::Tunnel, Some(*carrier), opening).await?;
    let mut reader = Reader::new(&mut socket, opened.opener);
    let response = async { while reader.bytes().is_empty() && reader.fill().await.is_ok() {} };
    let limit = connections.context.settings.handshake_max();
    timeout(limit, response).await.map_err(|_| DialError::Timeout(limit))?;
    if reader.bytes() != CONNECTED {
        return Err(DialError::Objection(
            "the node that was asked for a tunnel cannot reach the peer either",
        ));
    }
    // The peer sends nothing before the dialer's preamble, so the reader has taken no byte of the tunnel.
    Ok(socket.into_tcp())
}

/// Returns once the peer responds at its own address again.
pub(super) async fn await_direct_route(connections: &Connections, peer: NodeId, address: &str) {
    loop {
        sleep(PROBE_PAUSE).await;
        if connections.context.endpoint.ask(address).await.is_ok_and(|hello| hello.node == peer) {
            return;
        }
    }
}

/// Whether a failed dial may succeed by another route.
pub(super) fn is_network_error(error: &DialError) -> bool {
    matches!(
        error,
        DialError::Connect(_) | DialError::Timeout(_) | DialError::Handshake(HandshakeError::Io(_))
    )
}

/// Carries one tunnel until either end closes it.
pub(super) async fn carry(connections: &Connections, Connection { opened, mut socket, .. }: Connection) {
    let context = &connections.context;
    let Ok(_permit) = connections.tunnels.try_acquire() else { return context.count_rejected("mesh_busy") };
    let Ok(target) = <[u8; 16]>::try_from(opened.opening.as_slice()) else { return };
    let (dialer, target) = (opened.peer.node, NodeId::new(u128::from_be_bytes(target)));
    // The dialer names a member and never an address, so a tunnel leads nowhere but to this node's own peers.
    let address = connections.membership.with_peers(|peers| {
        let is_linked = |node| peers.get(node).is_some_and(|peer| peer.link_up);
        peers.get(target).filter(|_| is_linked(dialer) && is_linked(target)).map(|peer| peer.address.clone())
    });
    let links = [dialer, target].map(|node| context.links.get(node));
    let (Some(address), [Some(dialer_link), Some(target_link)]) = (address, links) else { return };
    let [dialer_life, target_life] = [&dialer_link, &target_link].map(|link| link.life());

    let connect = async {
        let onward = names::connect(&address, TcpStream::connect).await.ok()?;
        onward.set_nodelay(true).ok()?;
        Writer::new(&mut socket, opened.sealer).send(CONNECTED).await.ok()?;
        Some(onward)
    };
    let Ok(Some(onward)) = timeout(context.settings.handshake_max(), connect).await else { return };
    debug!(
        from = context.name_of(dialer),
        to = context.name_of(target),
        "carrying a connection of a broken link"
    );
    let (mut from_dialer, mut to_dialer) = socket.into_tcp().into_split();
    let (mut from_target, mut to_target) = onward.into_split();
    // An end that has vanished closes nothing, but this node then declares it down.
    tokio::select! {
        _ = tokio::io::copy(&mut from_dialer, &mut to_target) => {}
        _ = tokio::io::copy(&mut from_target, &mut to_dialer) => {}
        () = dialer_life.cancelled() => {}
        () = target_life.cancelled() => {}
    }
    _ = tokio::join!(to_dialer.shutdown(), to_target.shutdown()); // Either may be closed already.
}
