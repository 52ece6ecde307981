//! This node's end of every connection to a peer: opens connections with the credentials in force, and judges
//! the proofs of those that are open.

use std::io;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use flockmq_runtime::net::clock::unix_ms;
use flockmq_runtime::net::mesh::TcpStream;
use flockmq_runtime::net::names;
use flockmq_runtime::tls::NodeConfig;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use tokio::time::timeout;

use super::handshake::{self, ConnectionKind, Credentials, HandshakeError, Hello, Opened, cluster_hash};
use super::invitation::Invitations;
use super::release::Release;
use super::socket::{Secured, Socket, explained};
use crate::keyring::{Keyring, Keys};
use crate::node_id::NodeId;
use crate::settings::Settings;

/// Interval at which a connection looks whether the node's TLS files have been replaced.
const TLS_POLL_PAUSE: Duration = Duration::from_millis(500);

/// The identity and the credentials with which this node dials and accepts.
pub(crate) struct Endpoint {
    pub(crate) hello: Hello,
    pub(crate) keyring: Keyring,
    pub(crate) invitations: Invitations,
    cluster_hash: [u8; 8],
    pub(crate) release: Release,
    /// The feature bits of `hello` with those of the features' frames.
    announced: OnceLock<u64>,
    has_secret: bool,
    handshake_max: Duration,
    /// Set while a starting node accepts nothing but gossip.
    pub(crate) is_starting: watch::Sender<bool>,
}

/// A connection whose other end is authenticated.
pub(crate) struct Connection {
    pub(crate) opened: Opened,
    pub(crate) socket: Socket,
    pub(crate) proof: Proof,
}

/// The credential by which the other end of a connection last authenticated.
#[derive(Clone)]
pub(crate) enum Proof {
    /// The key of a secret.
    Key([u8; 32]),
    /// A certificate chain.
    Chain {
        chain: Arc<[CertificateDer<'static>]>,
        /// The time of the handshake. Later checks use it too, so an expiry ends no open connection.
        shown_at_ms: u64,
        /// This node's files at that time.
        under: Arc<NodeConfig>,
    },
}

/// The worth of a proof under the credentials in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Validity {
    /// A new handshake would use the same credentials.
    Current,
    /// The proof is still accepted, but a new handshake would use other credentials.
    Superseded,
    /// The proof is no longer accepted.
    Retired,
}

/// Reports that the validity of proofs may have changed.
pub(crate) struct Changes<'a> {
    keyring: &'a Keyring,
    keys: watch::Receiver<Keys>,
    tls: Option<Arc<NodeConfig>>,
}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("{0}")]
    Connect(#[from] io::Error),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error("no response within {0:?}")]
    Timeout(Duration),
    #[error("an older incarnation of the node responds at that address")]
    OlderLife,
    #[error("{0}")]
    Objection(&'static str),
}

/// A connection that is ready for the link handshake.
struct Prepared {
    socket: Socket,
    own: Credentials,
    /// The proof that TLS has given already.
    proof: Option<Proof>,
}

impl Endpoint {
    pub(crate) fn new(settings: &Settings, keyring: Keyring, release: Release, hello: Hello) -> Self {
        let (cluster_hash, has_secret) = (cluster_hash(&settings.name), settings.secret.is_some());
        Self {
            hello,
            keyring,
            invitations: Invitations::default(),
            cluster_hash,
            release,
            announced: OnceLock::new(),
            has_secret,
            handshake_max: settings.handshake_max(),
            is_starting: watch::Sender::new(false),
        }
    }

    /// Sets the feature bits of every hello. Called once, before the first connection.
    pub(crate) fn announce(&self, features: u64) {
        self.announced.get_or_init(|| features);
    }

    /// The feature bits of this node's hello.
    pub(crate) fn features(&self) -> u64 {
        self.announced.get().copied().unwrap_or(self.hello.features)
    }

    /// Opens a connection to `peer`, or to any node of the cluster. `opening` is called once the address has
    /// answered.
    pub(crate) async fn dial(
        &self,
        address: &str,
        kind: ConnectionKind,
        peer: Option<NodeId>,
        opening: impl FnOnce() -> Vec<u8>,
    ) -> Result<Connection, DialError> {
        self.greet(self.connect(address), kind, peer, opening).await
    }

    /// Like [`Self::dial`], over a stream that leads to the peer already.
    pub(crate) async fn dial_over(
        &self,
        stream: TcpStream,
        kind: ConnectionKind,
        peer: Option<NodeId>,
        opening: impl FnOnce() -> Vec<u8>,
    ) -> Result<Connection, DialError> {
        self.greet(self.prepare(stream), kind, peer, opening).await
    }

    async fn greet(
        &self,
        prepared: impl Future<Output = Result<Prepared, DialError>>,
        kind: ConnectionKind,
        peer: Option<NodeId>,
        opening: impl FnOnce() -> Vec<u8>,
    ) -> Result<Connection, DialError> {
        let dialed = timeout(self.handshake_max, async {
            let Prepared { mut socket, own, proof } = prepared.await?;
            let opened =
                handshake::dial(&mut socket, kind, &own, peer, &opening()).await.map_err(explained)?;
            Ok(Connection { proof: proof.unwrap_or(Proof::Key(opened.key)), opened, socket })
        });
        dialed.await.map_err(|_| DialError::Timeout(self.handshake_max))?
    }

    /// Returns the hello of the node at an address, which ignores the connection.
    pub(crate) async fn ask(&self, address: &str) -> Result<Hello, DialError> {
        let asked = timeout(self.handshake_max, async {
            let Prepared { mut socket, own, .. } = self.connect(address).await?;
            Ok(handshake::probe(&mut socket, &own).await.map_err(explained)?)
        });
        asked.await.map_err(|_| DialError::Timeout(self.handshake_max))?
    }

    /// Authenticates a connection to the cluster port. The caller sets the deadline.
    pub(crate) async fn accept(&self, stream: TcpStream) -> Result<Connection, HandshakeError> {
        stream.set_nodelay(true)?;
        let Prepared { mut socket, own, proof } = match self.keyring.tls() {
            Some(config) => self.in_tls(Secured::accept(stream, &config).await?, config),
            None => {
                let own = self.credentials().on(stream.peer_addr()?, stream.local_addr()?);
                Prepared { socket: Socket::Tcp(stream), own, proof: None }
            }
        };
        let invited = |id| self.invitations.credentials(id);
        let mut is_starting = self.is_starting.subscribe();
        // The wait cannot fail, because the endpoint holds the sender.
        let started = async move { _ = is_starting.wait_for(|it| !*it).await };
        let opened =
            handshake::accept_once_started(&mut socket, &own, invited, started).await.map_err(explained)?;
        Ok(Connection { proof: proof.unwrap_or(Proof::Key(opened.key)), opened, socket })
    }

    pub(crate) fn validity(&self, proof: &Proof) -> Validity {
        match proof {
            Proof::Key(proven) => match self.keyring.mesh().borrow().clone() {
                Keys { own, .. } if own.spellings().contains(proven) => Validity::Current,
                Keys { accepted: Some(key), .. } if key.spellings().contains(proven) => Validity::Superseded,
                Keys { .. } => Validity::Retired,
            },
            Proof::Chain { chain, shown_at_ms, under } => match self.keyring.tls() {
                Some(config) if Arc::ptr_eq(&config, under) => Validity::Current,
                Some(config) if config.accepts(chain, *shown_at_ms) => Validity::Superseded,
                Some(_) | None => Validity::Retired,
            },
        }
    }

    /// Follows the changes of credentials from now on.
    pub(crate) fn changes(&self) -> Changes<'_> {
        Changes { keyring: &self.keyring, keys: self.keyring.mesh(), tls: self.keyring.tls() }
    }

    async fn connect(&self, address: &str) -> Result<Prepared, DialError> {
        self.prepare(names::connect(address, TcpStream::connect).await?).await
    }

    async fn prepare(&self, stream: TcpStream) -> Result<Prepared, DialError> {
        stream.set_nodelay(true)?;
        if let Some(config) = self.keyring.tls() {
            return Ok(self.in_tls(Secured::dial(stream, &config).await?, config));
        }
        let own = self.credentials().on(stream.local_addr()?, stream.peer_addr()?);
        Ok(Prepared { socket: Socket::Tcp(stream), own, proof: None })
    }

    /// Keys the link handshake with the TLS connection around it, so that nobody can relay it into another.
    fn in_tls(&self, Secured { socket, key, chain }: Secured, under: Arc<NodeConfig>) -> Prepared {
        let own = Credentials { key, accepted_keys: Vec::new(), is_in_tls: true, ..self.credentials() };
        Prepared { socket, own, proof: Some(Proof::Chain { chain, shown_at_ms: unix_ms(), under }) }
    }

    fn credentials(&self) -> Credentials {
        let keys = self.keyring.mesh().borrow().clone();
        Credentials {
            cluster_hash: self.cluster_hash,
            key: *keys.own.bytes(),
            accepted_keys: keys.all().skip(1).collect(),
            versions: self.release.versions,
            hello: Hello { features: self.features(), ..self.hello.clone() },
            has_secret: self.has_secret,
            is_in_tls: false,
        }
    }
}

impl Changes<'_> {
    /// Waits for the next change. Cancel safe.
    pub(crate) async fn next(&mut self) {
        let Some(seen) = &self.tls else {
            // Cannot fail: the keyring holds the sender.
            _ = self.keys.changed().await;
            return;
        };
        while self.keyring.tls().is_some_and(|config| Arc::ptr_eq(&config, seen)) {
            tokio::time::sleep(TLS_POLL_PAUSE).await;
        }
        self.tls = self.keyring.tls();
    }
}
