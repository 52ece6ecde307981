//! The handshake of a mesh connection: preambles, then Noise with the cluster's key, then one proof record.
//!
//! `docs/internals/protocol.md`, "Link handshake", specifies every byte. A party without the secret learns at
//! most a version range, and no names, ids or routes.

mod versions;

use std::io;
use std::net::SocketAddr;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use snow::{Builder, HandshakeState};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

pub(crate) use self::versions::Versions;
use super::channel::{Cipher, Opener, Sealer, Secrets, acceptor_channel, dialer_channel};
use crate::frame::feature_bits::FEATURE_AES;
use crate::node_id::NodeId;

/// The longest node name on the wire; a longer one is cut.
pub(crate) const NAME_BYTES_MAX: usize = 128;

const MAGIC: [u8; 4] = *b"FLKM";
/// The first bytes of a TLS connection: a handshake record, and the major version.
const TLS_HANDSHAKE: [u8; 2] = [22, 3];
const PREAMBLE_BYTES: usize = 16;
/// The kind of an invitation in a preamble, which then has the invitation's id in place of the cluster hash.
const INVITATION: u8 = 5;
const NOISE: &str = "Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s";
/// Room for a Noise handshake message: 32 bytes of key, 16 of tag, and the hello.
const MESSAGE_BYTES_MAX: usize = 512;
/// The longest opening that the dialer's first record may carry.
const OPENING_BYTES_MAX: usize = 64;
/// Overhead of a record: length and tag.
const RECORD_OVERHEAD_BYTES: usize = 18;

/// The kind of stream that a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StreamKind {
    /// Route changes, pings, pulls, and their answers.
    Control = 1,
    /// Publishes and their acknowledgements.
    Data = 2,
}

/// The purpose of a connection, as its preamble names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionKind {
    /// One of the two streams of a link.
    Stream(StreamKind),
    /// Proves new credentials for a connection that is open.
    Renewal,
    /// Carries gossip datagrams, inside TLS only.
    Gossip,
    /// Fetches the settings for a new node, with the key of a token.
    Invitation,
    /// Asks a sealed node to settle with its adopter.
    Settlement,
    /// Asks a node to carry a connection to one of its peers.
    Tunnel,
}

impl From<StreamKind> for ConnectionKind {
    fn from(kind: StreamKind) -> Self {
        Self::Stream(kind)
    }
}

/// The hash of a handshake. Only the two ends of one connection have the same.
pub(crate) type Transcript = [u8; 32];

/// The identity and features of one end of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    pub(crate) node: NodeId,
    pub(crate) incarnation: u64,
    pub(crate) name: String,
    /// Optional abilities, one bit each; see [`super::release`].
    pub(crate) features: u64,
    /// The incarnation that last wrote the data directory from which this one started; 0 if there was none,
    /// and in earlier releases.
    pub(crate) data_of: u64,
    /// The connection's two ports as this end sees them, if it offers to skip encryption; otherwise 0, as in
    /// earlier releases. See [`Credentials::on`].
    pub(crate) plain_ports: u32,
}

/// The hello on the wire. Newer versions append fields; readers ignore what follows the ones they know.
#[derive(Serialize, Deserialize)]
struct WireHello<'a> {
    node: [u8; 16],
    incarnation: u64,
    name: &'a str,
    features: u64,
}

/// One end's inputs to the handshake.
#[derive(Clone)]
pub(crate) struct Credentials {
    pub(crate) cluster_hash: [u8; 8],
    pub(crate) key: [u8; 32],
    /// Further keys, which the acceptor tries if `key` does not open the first message.
    pub(crate) accepted_keys: Vec<[u8; 32]>,
    pub(crate) versions: Versions,
    pub(crate) hello: Hello,
    /// Whether the cluster has a secret.
    pub(crate) has_secret: bool,
    /// Whether TLS encrypts the connection already. `key` is then exported from it, and records are skipped.
    pub(crate) is_in_tls: bool,
}

impl Credentials {
    /// Returns the credentials for one connection. Without a secret, a loopback connection may skip
    /// encryption: anyone able to capture it can also read both processes' memory. A local proxy could relay
    /// the traffic to another machine, but then the two ends see different ports and keep encrypting.
    pub(crate) fn on(&self, dialer: SocketAddr, acceptor: SocketAddr) -> Self {
        let is_local = [dialer, acceptor].iter().all(|end| end.ip().to_canonical().is_loopback());
        let mut own = self.clone();
        if is_local && !self.has_secret {
            own.hello.plain_ports = u32::from(dialer.port()) << 16 | u32::from(acceptor.port());
        }
        own
    }
}

/// A mutually authenticated connection.
pub(crate) struct Opened {
    pub(crate) kind: ConnectionKind,
    /// The key that the other end has proven.
    pub(super) key: [u8; 32],
    pub(crate) transcript: Transcript,
    /// The protocol version that both ends speak on it.
    pub(crate) version: u8,
    pub(crate) peer: Hello,
    /// The payload of the dialer's first record. Its meaning depends on the stream kind.
    pub(crate) opening: Vec<u8>,
    pub(crate) sealer: Sealer,
    pub(crate) opener: Opener,
}

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HandshakeError {
    /// The connection broke.
    #[error("the connection was lost: {0}")]
    Io(#[from] io::Error),
    /// The peer closed instead of answering the preamble.
    #[error(
        "the peer closed the connection: the cluster name differs, only the peer has [cluster.tls], or it is busy or \
         stopping"
    )]
    Refused,
    /// The peer closed instead of answering the first Noise message.
    #[error("the peer closed the connection during authentication: the cluster secret probably differs")]
    ProofRefused,
    /// The received bytes are not the mesh protocol.
    #[error("not a FlockMQ cluster connection")]
    Preamble,
    /// The TLS handshake failed, with the explanation.
    #[error("{0}")]
    Tls(String),
    /// The peer closed instead of answering the TLS handshake.
    #[error("the peer closed the connection: it has no [cluster.tls], or it is busy or stopping")]
    TlsRefused,
    /// The peer began a TLS handshake with a node that has no certificate.
    #[error(
        "the other end uses TLS, and this node has no [cluster.tls]: all nodes must use the same kind of \
         authentication"
    )]
    TlsUnwanted,
    /// No protocol version is common to both.
    #[error(
        "no common protocol version: this node speaks {ours}, the other end {theirs}; upgrade whichever is older"
    )]
    Version {
        /// This node's versions.
        ours: Versions,
        /// The peer's versions.
        theirs: Versions,
    },
    /// The peer belongs to a cluster of another name.
    #[error("the peer has a different cluster name")]
    Cluster,
    /// The peer does not hold the same secret, or somebody altered bytes on the way.
    #[error("the peer does not have the cluster secret")]
    Proof,
    /// The other end names an invitation that is not open.
    #[error("the invitation is used, expired or unknown")]
    Invitation,
    /// Authentication succeeded, but the hello is malformed.
    #[error("the peer's hello is malformed")]
    Hello,
    /// The connection leads back to this node.
    #[error("the address leads back to this node")]
    OwnNode,
    /// A different node of the cluster now has the address.
    #[error("another node responds at that address")]
    OtherNode,
}

impl HandshakeError {
    /// The metric label of the failure; `None` for an ordinary broken connection.
    pub(crate) fn reason(&self) -> Option<&'static str> {
        match self {
            Self::Io(_) | Self::Refused | Self::ProofRefused | Self::TlsRefused | Self::OtherNode => None,
            Self::Tls(_) | Self::TlsUnwanted => Some("mesh_tls"),
            Self::Preamble => Some("mesh_preamble"),
            Self::Version { .. } => Some("mesh_version"),
            Self::Cluster => Some("mesh_cluster"),
            Self::Proof => Some("mesh_proof"),
            Self::Invitation => Some("mesh_invitation"),
            Self::Hello => Some("mesh_hello"),
            Self::OwnNode => Some("mesh_self"),
        }
    }

    /// Whether the failure points at a configuration that an operator can correct.
    pub(crate) fn is_mendable(&self) -> bool {
        matches!(
            self,
            Self::Cluster
                | Self::Proof
                | Self::Invitation
                | Self::Version { .. }
                | Self::Tls(_)
                | Self::TlsUnwanted
        )
    }
}

/// Hashes the cluster name for the preamble. The hash allows a helpful error without showing the name to an
/// eavesdropper.
pub(crate) fn cluster_hash(name: &str) -> [u8; 8] {
    let mut hasher = Sha256::new();
    hasher.update(b"flockmq mesh cluster name\0");
    hasher.update(name.as_bytes());
    let mut hash = [0; 8];
    hash.copy_from_slice(&hasher.finalize()[..8]);
    hash
}

/// Runs the dialer's handshake with `peer`, or with any node, and sends `opening` in the proof record. If a different node
/// answers, no proof is sent, because that node would replace its existing connection with this one.
///
/// # Errors
/// The handshake failed. The caller sets the deadline.
pub(crate) async fn dial(
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
    kind: impl Into<ConnectionKind>,
    own: &Credentials,
    peer: impl Into<Option<NodeId>>,
    opening: &[u8],
) -> Result<Opened, HandshakeError> {
    assert!(opening.len() <= OPENING_BYTES_MAX, "an opening of {} bytes", opening.len());
    let (kind, peer) = (kind.into(), peer.into());
    let (hello, version, mut noise) = meet(io, kind, own).await?;
    if is_own_link(kind, own, &hello) {
        return Err(HandshakeError::OwnNode);
    }
    if peer.is_some_and(|peer| peer != hello.node) {
        return Err(HandshakeError::OtherNode);
    }
    let (mut sealer, mut opener) = dialer_channel(&Secrets::of(&mut noise), cipher(&own.hello, &hello));
    let mut proof = Vec::with_capacity(RECORD_OVERHEAD_BYTES + opening.len());
    sealer.seal(opening, &mut proof);
    write(io, &proof).await?;
    if own.is_in_tls || is_plain(&own.hello, &hello) {
        sealer.go_plain();
        opener.go_plain();
    }
    let (key, transcript) = (own.key, transcript(&noise)?);
    Ok(Opened { kind, key, transcript, version, peer: hello, opening: opening.to_vec(), sealer, opener })
}

/// Identifies and authenticates the other end without sending the proof record, so the other end ignores the
/// connection. The other end may be this node, or another process with its id.
///
/// # Errors
/// The handshake failed. The caller sets the deadline.
pub(crate) async fn probe(
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
    own: &Credentials,
) -> Result<Hello, HandshakeError> {
    meet(io, StreamKind::Control.into(), own).await.map(|(peer, ..)| peer)
}

/// The dialer's part until the other end has proven itself.
async fn meet(
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
    kind: ConnectionKind,
    own: &Credentials,
) -> Result<(Hello, u8, HandshakeState), HandshakeError> {
    let sent = preamble(kind, own);
    write(io, &sent).await?;
    let mut received = [0; PREAMBLE_BYTES];
    io.read_exact(&mut received).await.map_err(|error| closed_as(error, HandshakeError::Refused))?;
    let (answered, version) = check_preamble(&received, own)?;
    if answered != kind {
        return Err(HandshakeError::Preamble);
    }

    let mut noise = noise(Side::Dialer, &own.key, &sent, &received)?;
    write_message(io, &mut noise, &own.hello).await?;
    let peer = match read_message(io).await {
        Err(HandshakeError::Io(error)) => return Err(closed_as(error, HandshakeError::ProofRefused)),
        message => open_message(&mut noise, &message?)?,
    };
    Ok((peer, version, noise))
}

/// Maps a close by the peer to its meaning at this stage of the handshake.
fn closed_as(error: io::Error, meaning: HandshakeError) -> HandshakeError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => meaning,
        _ => HandshakeError::Io(error),
    }
}

/// Runs the acceptor's handshake. `invited` returns the credentials of an open invitation, which take the place of
/// `own` for a connection of that kind and for no other.
///
/// The first Noise message alone proves nothing, since it may be a replay. The peer is trusted only after the
/// proof record that follows the answer.
///
/// # Errors
/// The handshake failed. The caller sets the deadline.
#[cfg(test)]
pub(crate) async fn accept(
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
    own: &Credentials,
    invited: impl FnOnce(u64) -> Option<Credentials>,
) -> Result<Opened, HandshakeError> {
    accept_once_started(io, own, invited, std::future::ready(())).await
}

/// Runs the acceptor's side. Only gossip is answered before `started` is ready.
pub(crate) async fn accept_once_started(
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
    own: &Credentials,
    invited: impl FnOnce(u64) -> Option<Credentials>,
    started: impl Future<Output = ()>,
) -> Result<Opened, HandshakeError> {
    let mut received = [0; PREAMBLE_BYTES];
    io.read_exact(&mut received).await?;
    if !matches!(check_preamble(&received, own), Ok((ConnectionKind::Gossip, _))) {
        started.await;
    }
    let of_invitation = match received {
        [_, _, _, _, _, _, INVITATION, _, id @ ..] if received.starts_with(&MAGIC) => {
            Some(invited(u64::from_be_bytes(id)).ok_or(HandshakeError::Invitation)?)
        }
        _ => None,
    };
    let own = of_invitation.as_ref().unwrap_or(own);
    let (kind, version) = match check_preamble(&received, own) {
        Ok(agreed) => agreed,
        Err(error) => {
            // Answer only a version mismatch, so a node of another release can report it.
            if matches!(error, HandshakeError::Version { .. }) {
                write(io, &preamble(StreamKind::Control, own)).await?;
            }
            return Err(error);
        }
    };
    let sent = preamble(kind, own);
    write(io, &sent).await?;

    let message = read_message(io).await?;
    let open_with = |key: [u8; 32]| {
        let mut noise = noise(Side::Acceptor, &key, &received, &sent)?;
        open_message(&mut noise, &message).map(|peer| (key, noise, peer))
    };
    let mut attempts = std::iter::once(own.key).chain(own.accepted_keys.iter().copied()).map(open_with);
    let opened = attempts.find(|opened| !matches!(opened, Err(HandshakeError::Proof)));
    let (key, mut noise, peer) = opened.unwrap_or(Err(HandshakeError::Proof))?;
    write_message(io, &mut noise, &own.hello).await?;
    let (mut sealer, mut opener) = acceptor_channel(&Secrets::of(&mut noise), cipher(&own.hello, &peer));
    if is_own_link(kind, own, &peer) {
        // This node dialed itself, or its handshake was replayed.
        return Err(HandshakeError::OwnNode);
    }
    let opening = read_proof(io, &mut opener).await?;
    if own.is_in_tls || is_plain(&own.hello, &peer) {
        sealer.go_plain();
        opener.go_plain();
    }
    Ok(Opened { kind, key, transcript: transcript(&noise)?, version, peer, opening, sealer, opener })
}

/// Whether a link would lead back to this node. Gossip may: a node is often among its own seeds.
fn is_own_link(kind: ConnectionKind, own: &Credentials, peer: &Hello) -> bool {
    matches!(kind, ConnectionKind::Stream(_)) && peer.node == own.hello.node
}

async fn write(io: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    io.write_all(bytes).await?;
    io.flush().await
}

fn transcript(noise: &HandshakeState) -> Result<Transcript, HandshakeError> {
    noise.get_handshake_hash().try_into().map_err(|_| HandshakeError::Proof)
}

/// Reads the dialer's first record. Successful decryption authenticates the dialer.
async fn read_proof(
    io: &mut (impl AsyncRead + Unpin),
    opener: &mut Opener,
) -> Result<Vec<u8>, HandshakeError> {
    let mut record = [0; RECORD_OVERHEAD_BYTES + OPENING_BYTES_MAX];
    let (length, rest) = record.split_at_mut(2);
    io.read_exact(length).await?;
    let sealed_len = usize::from(u16::from_be_bytes([length[0], length[1]]));
    io.read_exact(rest.get_mut(..sealed_len).ok_or(HandshakeError::Proof)?).await?;
    let mut opening = Vec::new();
    let record = &record[..2 + sealed_len];
    let taken = opener.open(record, &mut opening).map_err(|_| HandshakeError::Proof)?;
    if taken == record.len() { Ok(opening) } else { Err(HandshakeError::Proof) }
}

fn preamble(kind: impl Into<ConnectionKind>, own: &Credentials) -> [u8; PREAMBLE_BYTES] {
    let mut bytes = [0; PREAMBLE_BYTES];
    bytes[..4].copy_from_slice(&MAGIC);
    bytes[4] = own.versions.min;
    bytes[5] = own.versions.max;
    bytes[6] = match kind.into() {
        ConnectionKind::Stream(kind) => kind as u8,
        ConnectionKind::Renewal => 3,
        ConnectionKind::Gossip => 4,
        ConnectionKind::Invitation => INVITATION,
        ConnectionKind::Settlement => 6,
        ConnectionKind::Tunnel => 7,
    };
    bytes[8..].copy_from_slice(&own.cluster_hash);
    bytes
}

/// The kind of connection and the version to speak on it, when the other end is of this cluster and shares one.
fn check_preamble(
    bytes: &[u8; PREAMBLE_BYTES],
    own: &Credentials,
) -> Result<(ConnectionKind, u8), HandshakeError> {
    if bytes.starts_with(&TLS_HANDSHAKE) {
        return Err(HandshakeError::TlsUnwanted);
    }
    if bytes[..4] != MAGIC {
        return Err(HandshakeError::Preamble);
    }
    if bytes[8..] != own.cluster_hash {
        return Err(HandshakeError::Cluster);
    }
    let theirs = Versions { min: bytes[4], max: bytes[5] };
    let Some(version) = own.versions.common(theirs) else {
        return Err(HandshakeError::Version { ours: own.versions, theirs });
    };
    match bytes[6] {
        1 => Ok((StreamKind::Control.into(), version)),
        2 => Ok((StreamKind::Data.into(), version)),
        3 => Ok((ConnectionKind::Renewal, version)),
        4 if own.is_in_tls => Ok((ConnectionKind::Gossip, version)),
        INVITATION => Ok((ConnectionKind::Invitation, version)),
        6 => Ok((ConnectionKind::Settlement, version)),
        7 => Ok((ConnectionKind::Tunnel, version)),
        _ => Err(HandshakeError::Preamble),
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Side {
    Dialer,
    Acceptor,
}

/// A Noise state bound to the key and to both preambles, so that nobody in between can change a version.
fn noise(
    side: Side,
    key: &[u8; 32],
    dialer_preamble: &[u8; PREAMBLE_BYTES],
    acceptor_preamble: &[u8; PREAMBLE_BYTES],
) -> Result<HandshakeState, HandshakeError> {
    let mut prologue = [0; 2 * PREAMBLE_BYTES];
    prologue[..PREAMBLE_BYTES].copy_from_slice(dialer_preamble);
    prologue[PREAMBLE_BYTES..].copy_from_slice(acceptor_preamble);
    let params = NOISE.parse().map_err(|_| HandshakeError::Proof)?;
    Builder::new(params)
        .psk(0, key)
        .and_then(|builder| builder.prologue(&prologue))
        .and_then(|builder| match side {
            Side::Dialer => builder.build_initiator(),
            Side::Acceptor => builder.build_responder(),
        })
        .map_err(|_| HandshakeError::Proof)
}

fn encode_hello(hello: &Hello) -> Result<Vec<u8>, HandshakeError> {
    let wire = WireHello {
        node: hello.node.as_u128().to_be_bytes(),
        incarnation: hello.incarnation,
        name: cut(&hello.name, NAME_BYTES_MAX),
        features: hello.features,
    };
    let later = match (hello.data_of, hello.plain_ports) {
        (0, 0) => postcard::to_stdvec(&()),
        (data_of, 0) => postcard::to_stdvec(&data_of),
        later => postcard::to_stdvec(&later),
    };
    match (postcard::to_stdvec(&wire), later) {
        (Ok(first), Ok(later)) => Ok([first, later].concat()),
        _ => Err(HandshakeError::Hello),
    }
}

/// Decodes a hello, ignoring trailing fields added by newer versions.
fn decode_hello(payload: &[u8]) -> Result<Hello, HandshakeError> {
    let (wire, rest) =
        postcard::take_from_bytes::<WireHello<'_>>(payload).map_err(|_| HandshakeError::Hello)?;
    let (data_of, rest) = decode_later(rest)?;
    let (plain_ports, _) = decode_later(rest)?;
    if wire.name.len() > NAME_BYTES_MAX {
        return Err(HandshakeError::Hello);
    }
    Ok(Hello {
        node: NodeId::new(u128::from_be_bytes(wire.node)),
        incarnation: wire.incarnation,
        name: wire.name.to_owned(),
        features: wire.features,
        data_of,
        plain_ports,
    })
}

/// A number that earlier releases leave out.
fn decode_later<T: DeserializeOwned + Default>(bytes: &[u8]) -> Result<(T, &[u8]), HandshakeError> {
    match bytes {
        [] => Ok((T::default(), bytes)),
        bytes => postcard::take_from_bytes(bytes).map_err(|_| HandshakeError::Hello),
    }
}

async fn write_message(
    io: &mut (impl AsyncWrite + Unpin),
    noise: &mut HandshakeState,
    hello: &Hello,
) -> Result<(), HandshakeError> {
    let payload = encode_hello(hello)?;
    let mut message = [0; 2 + MESSAGE_BYTES_MAX];
    let len = noise.write_message(&payload, &mut message[2..]).map_err(|_| HandshakeError::Proof)?;
    message[..2].copy_from_slice(&u16::try_from(len).map_err(|_| HandshakeError::Hello)?.to_be_bytes());
    write(io, &message[..2 + len]).await?;
    Ok(())
}

async fn read_message(io: &mut (impl AsyncRead + Unpin)) -> Result<Vec<u8>, HandshakeError> {
    let len = usize::from(io.read_u16().await?);
    if MESSAGE_BYTES_MAX < len {
        return Err(HandshakeError::Proof);
    }
    let mut message = vec![0; len];
    io.read_exact(&mut message).await?;
    Ok(message)
}

fn open_message(noise: &mut HandshakeState, message: &[u8]) -> Result<Hello, HandshakeError> {
    let mut payload = [0; MESSAGE_BYTES_MAX];
    let len = noise.read_message(message, &mut payload).map_err(|_| HandshakeError::Proof)?;
    decode_hello(&payload[..len])
}

/// Chooses AES if both ends have hardware support, otherwise ChaCha20.
fn cipher(own: &Hello, peer: &Hello) -> Cipher {
    if own.features & peer.features & FEATURE_AES != 0 { Cipher::Aes } else { Cipher::ChaCha }
}

/// Whether to skip encryption after the proof: both ends offer it and see the same ports.
fn is_plain(own: &Hello, peer: &Hello) -> bool {
    own.plain_ports != 0 && own.plain_ports == peer.plain_ports
}

/// The longest start of `text` that has at most `bytes_max` bytes.
fn cut(text: &str, bytes_max: usize) -> &str {
    let mut end = text.len().min(bytes_max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    &text[..end]
}

#[cfg(test)]
mod tests;
