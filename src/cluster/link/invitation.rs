//! Invitations: tokens with which a new node fetches its settings from the cluster port, once.
//!
//! The connection is the link handshake with a key from the token in place of the cluster's key, so each end proves
//! that it has the token. It never becomes a link. `docs/internals/protocol.md`, "Invitation", has the bytes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use flockmq_runtime::info;
use flockmq_runtime::net::clock::now;
use flockmq_runtime::net::mesh::TcpStream;
use flockmq_runtime::net::names;
use flockmq_runtime::tasks::Tasks;
use parking_lot::Mutex;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::handshake::{self, ConnectionKind, Credentials, HandshakeError, Hello, Opened, Versions};
use super::socket::Socket;
use super::stream::{Reader, StreamError, Writer};
use crate::keyring::Key;
use crate::node_id::NodeId;

/// Most invitations of one node that are neither used nor expired.
const OPEN_MAX: usize = 256;
const MESSAGE_BYTES_MAX: usize = 1 << 30;
/// Time for reaching the inviting node, and for all that follows the handshake.
const CONNECT_MAX: Duration = Duration::from_secs(10);
const EXCHANGE_MAX: Duration = Duration::from_secs(120);

const NOT_OPEN: &str = "the invitation is used, expired or mistyped, or the inviting node has restarted since: \
     `flockmq invite` creates a new one";

/// The public id and the secret of one invitation.
#[derive(Clone, Copy)]
pub struct InvitationToken {
    id: u64,
    secret: u128,
}

impl InvitationToken {
    /// Reads the output of [`InvitationToken::expose`].
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (id, secret) =
            text.split_once('.').filter(|(id, secret)| id.len() == 16 && secret.len() == 32)?;
        Some(Self { id: u64::from_str_radix(id, 16).ok()?, secret: u128::from_str_radix(secret, 16).ok()? })
    }

    /// The part that may be logged: 16 hex digits.
    #[must_use]
    pub fn id(&self) -> String {
        format!("{:016x}", self.id)
    }

    /// The whole token, for the operator.
    #[must_use]
    pub fn expose(&self) -> String {
        format!("{}.{:032x}", self.id(), self.secret)
    }

    fn key(&self) -> [u8; 32] {
        *Key::derive(&self.id(), &self.secret.to_be_bytes(), "invitation").bytes()
    }

    /// The inputs of both ends to the handshake. The hello is empty, and so offers no unencrypted records.
    fn credentials(&self) -> Credentials {
        let (node, name) = (NodeId::new(0), String::new());
        Credentials {
            cluster_hash: self.id.to_be_bytes(),
            key: self.key(),
            accepted_keys: Vec::new(),
            versions: Versions::OURS,
            hello: Hello { node, incarnation: 0, name, features: 0, data_of: 0, plain_ports: 0 },
            has_secret: true,
            is_in_tls: false,
        }
    }
}

/// The two messages to an invited node. This crate does not interpret them.
pub struct InvitationOffer {
    /// The part without secrets, by which the new node checks that it can start. Reading it leaves the token valid.
    pub outline: Vec<u8>,
    /// The part that is sent only once.
    pub contents: Vec<u8>,
}

/// Makes the offer at the moment when an invitation is used.
pub trait InvitationSource: Send + Sync + 'static {
    /// Collects the offer. It may block.
    ///
    /// # Errors
    /// A sentence for the operator of the new node.
    fn offer(&self) -> Result<InvitationOffer, String>;
}

/// The open invitations of this node. They are in memory only.
#[derive(Default)]
pub struct Invitations(Mutex<BTreeMap<u64, Invitation>>);

#[derive(Clone)]
struct Invitation {
    token: InvitationToken,
    expires_at: Instant,
    source: Weak<dyn InvitationSource>,
    /// Admits one connection at a time, so that a token's holder cannot fill the memory with offers.
    turn: Arc<Semaphore>,
}

impl Invitations {
    /// Opens an invitation. Returns `None` if too many are open.
    pub fn issue(&self, lifetime: Duration, source: Weak<dyn InvitationSource>) -> Option<InvitationToken> {
        let (mut open, now) = (self.0.lock(), now());
        open.retain(|_, it| now < it.expires_at);
        if OPEN_MAX <= open.len() {
            return None;
        }
        let token = InvitationToken { id: rand::random(), secret: rand::random() };
        let turn = Arc::new(Semaphore::new(1));
        open.insert(token.id, Invitation { token, expires_at: now + lifetime, source, turn });
        Some(token)
    }

    /// The handshake's inputs for an open invitation.
    pub(super) fn credentials(&self, id: u64) -> Option<Credentials> {
        self.0.lock().get(&id).filter(|it| now() < it.expires_at).map(|it| it.token.credentials())
    }

    /// Serves a connection that has proven a token.
    pub(crate) async fn serve(
        &self,
        opened: Opened,
        socket: Socket,
        from: SocketAddr,
        tasks: &Tasks,
    ) -> Result<(), String> {
        let found = self.0.lock().values().find(|it| it.token.key() == opened.key).cloned();
        let mut exchange = Exchange::new(opened, socket);
        let Some(invitation) = found else { return exchange.refuse(NOT_OPEN).await };
        let Ok(_turn) = invitation.turn.try_acquire() else {
            return exchange.refuse("another node is using the invitation at this moment").await;
        };
        let source = Weak::clone(&invitation.source);
        let offer = tasks.compute("invitation", move || source.upgrade().map(|it| it.offer())).await;
        let offer = match offer.flatten().ok_or("the node is stopping")? {
            Ok(offer) => offer,
            Err(problem) => return exchange.refuse(&problem).await,
        };
        exchange.send(true, &offer.outline).await?;
        exchange.receive(0).await?;
        let is_open = self.0.lock().remove(&invitation.token.id).is_some_and(|it| now() < it.expires_at);
        if !is_open {
            return exchange.refuse(NOT_OPEN).await;
        }
        info!(target: "flockmq::audit", invitation = invitation.token.id(), %from, "invitation used");
        exchange.send(true, &offer.contents).await
    }
}

/// The new node's end of an invitation. Dropping it leaves the token valid.
pub struct Redemption {
    exchange: Exchange,
    /// The new node's address on the way to the inviting node.
    pub own: SocketAddr,
    /// The address at which the inviting node has answered.
    pub inviter: SocketAddr,
    /// As in [`InvitationOffer`].
    pub outline: Vec<u8>,
}

impl Redemption {
    /// Proves the token at a cluster port, and reads the outline.
    ///
    /// # Errors
    /// The node cannot be reached, does not have the token, or cannot make its offer.
    pub async fn begin(address: &str, token: &InvitationToken) -> Result<Self, String> {
        let connect = async {
            let stream = names::connect(address, TcpStream::connect).await?;
            let (own, inviter) = (stream.local_addr()?, stream.peer_addr()?);
            let (mut socket, credentials) = (Socket::Tcp(stream), token.credentials());
            let kind = ConnectionKind::Invitation;
            let opened = handshake::dial(&mut socket, kind, &credentials, None::<NodeId>, &[]).await?;
            Ok::<_, HandshakeError>((Exchange::new(opened, socket), own, inviter))
        };
        let late = |_| Err(HandshakeError::Io(std::io::ErrorKind::TimedOut.into()));
        let connected = timeout(CONNECT_MAX, connect).await.unwrap_or_else(late);
        let (mut exchange, own, inviter) = connected.map_err(|error| match error {
            HandshakeError::Refused | HandshakeError::ProofRefused => NOT_OPEN.to_owned(),
            HandshakeError::Io(error) => format!(
                "cannot reach the inviting node at {address}: {error}; it must be running, with that port open for \
                 TCP and UDP"
            ),
            HandshakeError::Version { .. } => error.to_string(),
            _ => format!("the process at {address} is not the node that created the invitation"),
        })?;
        let outline = exchange.receive(MESSAGE_BYTES_MAX).await?;
        Ok(Self { exchange, own, inviter, outline })
    }

    /// Uses the token up, and returns the contents of the offer.
    ///
    /// # Errors
    /// The invitation has expired meanwhile, or the connection broke.
    pub async fn claim(mut self) -> Result<Vec<u8>, String> {
        self.exchange.send(true, &[]).await?;
        self.exchange.receive(MESSAGE_BYTES_MAX).await
    }
}

/// Messages in encrypted records, under one deadline. Each has a success flag, a length and a body.
struct Exchange {
    reader: Reader<ReadHalf<Socket>>,
    writer: Writer<WriteHalf<Socket>>,
    deadline: Instant,
}

impl Exchange {
    fn new(opened: Opened, socket: Socket) -> Self {
        let (read_half, write_half) = tokio::io::split(socket);
        Self {
            reader: Reader::new(read_half, opened.opener),
            writer: Writer::new(write_half, opened.sealer),
            deadline: now() + EXCHANGE_MAX,
        }
    }

    async fn send(&mut self, is_success: bool, body: &[u8]) -> Result<(), String> {
        let len = u32::try_from(body.len()).map_err(|_| "the invitation is too large")?;
        let message = [&[u8::from(is_success)][..], &len.to_be_bytes(), body].concat();
        before(self.deadline, self.writer.send(&message)).await
    }

    /// Tells the other end the problem, and returns it as the error.
    async fn refuse(&mut self, problem: &str) -> Result<(), String> {
        self.send(false, problem.as_bytes()).await?;
        Err(problem.to_owned())
    }

    async fn receive(&mut self, bytes_max: usize) -> Result<Vec<u8>, String> {
        loop {
            if let Some((&[flag, len @ ..], rest)) = self.reader.bytes().split_first_chunk::<5>() {
                let len = u32::from_be_bytes(len) as usize;
                if bytes_max < len {
                    return Err("a message of the invitation is too large".to_owned());
                }
                if let Some(body) = rest.get(..len).map(<[u8]>::to_vec) {
                    self.reader.consume(5 + len);
                    return if flag == 1 {
                        Ok(body)
                    } else {
                        Err(String::from_utf8_lossy(&body).into_owned())
                    };
                }
            }
            before(self.deadline, self.reader.fill()).await?;
        }
    }
}

async fn before(
    deadline: Instant,
    step: impl Future<Output = Result<(), StreamError>>,
) -> Result<(), String> {
    let outcome = tokio::time::timeout_at(deadline.into(), step).await;
    outcome.map_err(|_| "the other node did not respond in time")?.map_err(|error| error.to_string())
}
