//! The opening of a mesh connection: preambles, then Noise with the cluster's key, then one proof record.
//!
//! `docs/internals/protocol.md`, "Link handshake", has it byte by byte. Whoever does not hold the secret gets at
//! most a version range for an answer, and learns from it neither names nor ids nor routes.

mod versions;

use std::io;
use std::net::SocketAddr;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use snow::{Builder, HandshakeState};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

use super::channel::{Cipher, Opener, Sealer, Secrets, acceptor_channel, dialer_channel};
use crate::cluster::frame::feature_bits::FEATURE_AES;
use crate::cluster::node_id::NodeId;

pub(in crate::cluster) use self::versions::Versions;

/// The longest node name on the wire; a longer one is cut.
pub(in crate::cluster) const NAME_BYTES_MAX: usize = 128;

const MAGIC: [u8; 4] = *b"FLKM";
const PREAMBLE_BYTES: usize = 16;
const NOISE: &str = "Noise_NNpsk0_25519_ChaChaPoly_BLAKE2s";
/// Room for a Noise handshake message: 32 bytes of key, 16 of tag, and the hello.
const MESSAGE_BYTES_MAX: usize = 512;
/// The longest opening that the dialer's first record may carry.
const OPENING_BYTES_MAX: usize = 64;
/// What the record around it adds: length and tag.
const RECORD_OVERHEAD_BYTES: usize = 18;

/// What a connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum StreamKind {
    /// Route changes, pings, pulls, and their answers.
    Control = 1,
    /// Publishes and their acknowledgements.
    Data = 2,
}

/// Who is at one end of a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::cluster) struct Hello {
    pub(in crate::cluster) node: NodeId,
    pub(in crate::cluster) incarnation: u64,
    pub(in crate::cluster) name: String,
    /// Optional abilities, one bit each; see [`super::release`].
    pub(in crate::cluster) features: u64,
    /// The life that had written the data directory with which this one began; 0 when there was none, and in earlier releases.
    pub(in crate::cluster) data_of: u64,
    /// The ports of the connection as this end sees them, when it would do without a cipher there; 0 when it would not, and
    /// in earlier releases. See [`Credentials::on`].
    pub(in crate::cluster) plain_ports: u32,
}

/// The hello on the wire. Newer versions append fields; readers ignore what follows the ones they know.
#[derive(Serialize, Deserialize)]
struct WireHello<'a> {
    node: [u8; 16],
    incarnation: u64,
    name: &'a str,
    features: u64,
}

/// What both ends of a handshake bring.
#[derive(Clone)]
pub(in crate::cluster) struct Credentials {
    pub(in crate::cluster) cluster_hash: [u8; 8],
    pub(in crate::cluster) key: [u8; 32],
    pub(in crate::cluster) versions: Versions,
    pub(in crate::cluster) hello: Hello,
    /// Whether the cluster has a secret.
    pub(in crate::cluster) has_secret: bool,
}

impl Credentials {
    /// The same for one connection. Without a secret, one between two addresses of loopback may do without a cipher: who could
    /// listen there can read the memory of both processes as well. Something that passes a connection on makes two of one, which
    /// may lead to another machine. Then the two ends see different ports.
    pub(in crate::cluster) fn on(&self, dialer: SocketAddr, acceptor: SocketAddr) -> Self {
        let is_local = [dialer, acceptor].iter().all(|end| end.ip().to_canonical().is_loopback());
        let mut own = self.clone();
        if is_local && !self.has_secret {
            own.hello.plain_ports = u32::from(dialer.port()) << 16 | u32::from(acceptor.port());
        }
        own
    }
}

/// A connection whose ends have proven themselves to each other.
pub(in crate::cluster) struct Opened {
    pub(in crate::cluster) kind: StreamKind,
    /// The protocol version that both ends speak on it.
    pub(in crate::cluster) version: u8,
    pub(in crate::cluster) peer: Hello,
    /// What the dialer said first; its meaning is the stream's.
    pub(in crate::cluster) opening: Vec<u8>,
    pub(in crate::cluster) sealer: Sealer,
    pub(in crate::cluster) opener: Opener,
}

/// Why a handshake failed.
#[derive(Debug, thiserror::Error)]
pub(in crate::cluster) enum HandshakeError {
    /// The connection broke.
    #[error("the connection broke: {0}")]
    Io(#[from] io::Error),
    /// The peer closed instead of answering the preamble.
    #[error("the peer closed the connection: another cluster name, or it is busy or stopping")]
    Refused,
    /// The peer closed instead of answering the first Noise message.
    #[error("the peer closed the connection on our proof: probably another secret")]
    ProofRefused,
    /// What arrived is not this protocol.
    #[error("not a FlockMQ mesh connection")]
    Preamble,
    /// No protocol version is common to both.
    #[error(
        "no common protocol version: this node speaks {ours}, the other end {theirs}; update whichever is older"
    )]
    Version {
        /// What this node speaks.
        ours: Versions,
        /// What the peer speaks.
        theirs: Versions,
    },
    /// The peer belongs to a cluster of another name.
    #[error("the peer's cluster has another name")]
    Cluster,
    /// The peer does not hold the same secret, or somebody altered bytes on the way.
    #[error("the peer did not prove the cluster secret")]
    Proof,
    /// The proof is good, but the hello is not one.
    #[error("the peer's hello is malformed")]
    Hello,
    /// The connection leads back to this node.
    #[error("the address leads back to this node")]
    OwnNode,
    /// Somebody else of the cluster has the address now.
    #[error("another node answers there")]
    OtherNode,
}

impl HandshakeError {
    /// The word under which the failure is counted; `None` for an ordinary broken connection.
    pub(in crate::cluster) fn reason(&self) -> Option<&'static str> {
        match self {
            Self::Io(_) | Self::Refused | Self::ProofRefused | Self::OtherNode => None,
            Self::Preamble => Some("mesh_preamble"),
            Self::Version { .. } => Some("mesh_version"),
            Self::Cluster => Some("mesh_cluster"),
            Self::Proof => Some("mesh_proof"),
            Self::Hello => Some("mesh_hello"),
            Self::OwnNode => Some("mesh_self"),
        }
    }
}

/// What stands in the preamble for the cluster's name: enough for a helpful error, no name for a listener.
pub(in crate::cluster) fn cluster_hash(name: &str) -> [u8; 8] {
    let mut hasher = Sha256::new();
    hasher.update(b"flockmq mesh cluster name\0");
    hasher.update(name.as_bytes());
    let mut hash = [0; 8];
    hash.copy_from_slice(&hasher.finalize()[..8]);
    hash
}

/// Opens a connection to `peer` that this node dialed. `opening` is handed to the other end with the proof. Another node gets
/// none: it would take the connection for a new one, and end the one that it has.
///
/// # Errors
/// Says what kept the two ends from each other. The caller sets the deadline.
pub(in crate::cluster) async fn dial(
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
    kind: StreamKind,
    own: &Credentials,
    peer: NodeId,
    opening: &[u8],
) -> Result<Opened, HandshakeError> {
    assert!(opening.len() <= OPENING_BYTES_MAX, "an opening of {} bytes", opening.len());
    let (hello, version, mut noise) = meet(io, kind, own).await?;
    if hello.node == own.hello.node {
        return Err(HandshakeError::OwnNode);
    }
    if hello.node != peer {
        return Err(HandshakeError::OtherNode);
    }
    let (mut sealer, mut opener) = dialer_channel(&Secrets::of(&mut noise), cipher(&own.hello, &hello));
    let mut proof = Vec::with_capacity(RECORD_OVERHEAD_BYTES + opening.len());
    sealer.seal(opening, &mut proof);
    io.write_all(&proof).await?;
    if is_plain(&own.hello, &hello) {
        sealer.go_plain();
        opener.go_plain();
    }
    Ok(Opened { kind, version, peer: hello, opening: opening.to_vec(), sealer, opener })
}

/// Finds out who is at the other end and that it holds the secret, without proving the same to it: so it takes no notice. It may be
/// this node, or another process with its identity.
///
/// # Errors
/// Says what kept the two ends from each other. The caller sets the deadline.
pub(in crate::cluster) async fn probe(
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
    own: &Credentials,
) -> Result<Hello, HandshakeError> {
    meet(io, StreamKind::Control, own).await.map(|(peer, ..)| peer)
}

/// The dialer's part until the other end has proven itself.
async fn meet(
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
    kind: StreamKind,
    own: &Credentials,
) -> Result<(Hello, u8, HandshakeState), HandshakeError> {
    let sent = preamble(kind, own);
    io.write_all(&sent).await?;
    let mut received = [0; PREAMBLE_BYTES];
    io.read_exact(&mut received).await.map_err(|error| closed_as(error, HandshakeError::Refused))?;
    let (answered, version) = check_preamble(&received, own)?;
    if answered != kind {
        return Err(HandshakeError::Preamble);
    }

    let mut noise = noise(Side::Dialer, &own.key, &sent, &received)?;
    write_message(io, &mut noise, &own.hello).await?;
    let peer = match read_message(io, &mut noise).await {
        Err(HandshakeError::Io(error)) => return Err(closed_as(error, HandshakeError::ProofRefused)),
        other => other?,
    };
    Ok((peer, version, noise))
}

/// A peer that closed says something by where it did.
fn closed_as(error: io::Error, meaning: HandshakeError) -> HandshakeError {
    match error.kind() {
        io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe => meaning,
        _ => HandshakeError::Io(error),
    }
}

/// Opens a connection that this node accepted.
///
/// The first Noise message alone proves nothing, since it may be a recording; the record that follows
/// the answer does, and nothing about the peer is believed before it.
///
/// # Errors
/// Says what kept the two ends from each other. The caller sets the deadline.
pub(in crate::cluster) async fn accept(
    io: &mut (impl AsyncRead + AsyncWrite + Unpin),
    own: &Credentials,
) -> Result<Opened, HandshakeError> {
    let mut received = [0; PREAMBLE_BYTES];
    io.read_exact(&mut received).await?;
    let (kind, version) = match check_preamble(&received, own) {
        Ok(agreed) => agreed,
        Err(error) => {
            // A node of a neighbouring release may know what it is missing; nobody else gets a byte.
            if matches!(error, HandshakeError::Version { .. }) {
                io.write_all(&preamble(StreamKind::Control, own)).await?;
            }
            return Err(error);
        }
    };
    let sent = preamble(kind, own);
    io.write_all(&sent).await?;

    let mut noise = noise(Side::Acceptor, &own.key, &received, &sent)?;
    let peer = read_message(io, &mut noise).await?;
    write_message(io, &mut noise, &own.hello).await?;
    let (mut sealer, mut opener) = acceptor_channel(&Secrets::of(&mut noise), cipher(&own.hello, &peer));
    if peer.node == own.hello.node {
        // The dialing side is this node too, or a recording was played back.
        return Err(HandshakeError::OwnNode);
    }
    let opening = read_proof(io, &mut opener).await?;
    if is_plain(&own.hello, &peer) {
        sealer.go_plain();
        opener.go_plain();
    }
    Ok(Opened { kind, version, peer, opening, sealer, opener })
}

/// The dialer's first record: that it opens is the proof.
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

fn preamble(kind: StreamKind, own: &Credentials) -> [u8; PREAMBLE_BYTES] {
    let mut bytes = [0; PREAMBLE_BYTES];
    bytes[..4].copy_from_slice(&MAGIC);
    bytes[4] = own.versions.min;
    bytes[5] = own.versions.max;
    bytes[6] = kind as u8;
    bytes[8..].copy_from_slice(&own.cluster_hash);
    bytes
}

/// The kind of stream and the version to speak on it, when the other end is of this cluster and shares one.
fn check_preamble(
    bytes: &[u8; PREAMBLE_BYTES],
    own: &Credentials,
) -> Result<(StreamKind, u8), HandshakeError> {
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
        1 => Ok((StreamKind::Control, version)),
        2 => Ok((StreamKind::Data, version)),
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

/// What follows the fields that are known here is of a newer version.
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
    io.write_all(&message[..2 + len]).await?;
    Ok(())
}

async fn read_message(
    io: &mut (impl AsyncRead + Unpin),
    noise: &mut HandshakeState,
) -> Result<Hello, HandshakeError> {
    let mut message = [0; MESSAGE_BYTES_MAX];
    let len = usize::from(io.read_u16().await?);
    let message = message.get_mut(..len).ok_or(HandshakeError::Proof)?;
    io.read_exact(message).await?;
    let mut payload = [0; MESSAGE_BYTES_MAX];
    let len = noise.read_message(message, &mut payload).map_err(|_| HandshakeError::Proof)?;
    decode_hello(&payload[..len])
}

/// The cipher that both ends know and are quick with.
fn cipher(own: &Hello, peer: &Hello) -> Cipher {
    if own.features & peer.features & FEATURE_AES != 0 { Cipher::Aes } else { Cipher::ChaCha }
}

/// Whether both ends do without a cipher behind the proof, on what both see as the same connection.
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
