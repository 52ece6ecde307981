//! This node's end of every connection to a peer: opens connections with the credentials in force, and judges
//! the proofs of those that are open.

use std::io;

use tokio::sync::watch;

use super::HANDSHAKE_MAX;
use super::handshake::{
    self, ConnectionKind, Credentials, HandshakeError, Hello, Opened, Versions, cluster_hash,
};
use crate::cluster::keyring::{Keyring, Keys};
use crate::cluster::node_id::NodeId;
use crate::cluster::settings::Settings;
use crate::net::mesh::TcpStream;
use crate::net::names;

/// The identity and the credentials with which this node dials and accepts.
pub(in crate::cluster) struct Endpoint {
    pub(in crate::cluster) hello: Hello,
    pub(in crate::cluster) keyring: Keyring,
    cluster_hash: [u8; 8],
    versions: Versions,
    has_secret: bool,
}

/// A connection whose other end is authenticated.
pub(in crate::cluster) struct Connection {
    pub(in crate::cluster) opened: Opened,
    pub(in crate::cluster) stream: TcpStream,
    pub(in crate::cluster) proof: Proof,
}

/// The credential by which the other end of a connection last authenticated.
#[derive(Clone)]
pub(in crate::cluster) struct Proof([u8; 32]);

/// The worth of a proof under the credentials in force.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Validity {
    /// A new handshake would use the same credentials.
    Current,
    /// The proof is still accepted, but a new handshake would use other credentials.
    Superseded,
    /// The proof is no longer accepted.
    Retired,
}

/// Reports that the validity of proofs may have changed.
pub(in crate::cluster) struct Changes(watch::Receiver<Keys>);

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub(in crate::cluster) enum DialError {
    #[error("{0}")]
    Connect(#[from] io::Error),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error("no answer within {HANDSHAKE_MAX:?}")]
    Timeout,
    #[error("an older incarnation of the node answers there")]
    OlderLife,
}

impl Endpoint {
    pub(in crate::cluster) fn new(
        settings: &Settings,
        keyring: Keyring,
        versions: Versions,
        hello: Hello,
    ) -> Self {
        let (cluster_hash, has_secret) = (cluster_hash(&settings.name), settings.secret.is_some());
        Self { hello, keyring, cluster_hash, versions, has_secret }
    }

    /// Opens a connection to `peer`. `opening` is called once the address has answered. The caller sets the deadline.
    pub(in crate::cluster) async fn dial(
        &self,
        address: &str,
        kind: ConnectionKind,
        peer: NodeId,
        opening: impl FnOnce() -> Vec<u8>,
    ) -> Result<Connection, DialError> {
        let (mut stream, own) = self.connect(address).await?;
        let opened = handshake::dial(&mut stream, kind, &own, peer, &opening()).await?;
        Ok(Connection { proof: Proof(opened.key), opened, stream })
    }

    /// Returns the hello of the node at an address, which ignores the connection. The caller sets the deadline.
    pub(super) async fn ask(&self, address: &str) -> Result<Hello, DialError> {
        let (mut stream, own) = self.connect(address).await?;
        Ok(handshake::probe(&mut stream, &own).await?)
    }

    /// Authenticates a connection to the cluster port. The caller sets the deadline.
    pub(in crate::cluster) async fn accept(
        &self,
        mut stream: TcpStream,
    ) -> Result<Connection, HandshakeError> {
        stream.set_nodelay(true)?;
        let own = self.credentials().on(stream.peer_addr()?, stream.local_addr()?);
        let opened = handshake::accept(&mut stream, &own).await?;
        Ok(Connection { proof: Proof(opened.key), opened, stream })
    }

    pub(in crate::cluster) fn validity(&self, proof: &Proof) -> Validity {
        let Keys { own, accepted } = self.keyring.mesh().borrow().clone();
        if *own.bytes() == proof.0 {
            Validity::Current
        } else if accepted.is_some_and(|key| *key.bytes() == proof.0) {
            Validity::Superseded
        } else {
            Validity::Retired
        }
    }

    /// Follows the changes of credentials from now on.
    pub(in crate::cluster) fn changes(&self) -> Changes {
        Changes(self.keyring.mesh())
    }

    async fn connect(&self, address: &str) -> Result<(TcpStream, Credentials), DialError> {
        let stream = names::connect(address, TcpStream::connect).await?;
        stream.set_nodelay(true)?;
        let own = self.credentials().on(stream.local_addr()?, stream.peer_addr()?);
        Ok((stream, own))
    }

    fn credentials(&self) -> Credentials {
        let Keys { own, accepted } = self.keyring.mesh().borrow().clone();
        Credentials {
            cluster_hash: self.cluster_hash,
            key: *own.bytes(),
            accepted_key: accepted.map(|key| *key.bytes()),
            versions: self.versions,
            hello: self.hello.clone(),
            has_secret: self.has_secret,
        }
    }
}

impl Changes {
    /// Waits for the next change. Cancel safe.
    pub(in crate::cluster) async fn next(&mut self) {
        if self.0.changed().await.is_err() {
            // The endpoint is gone, so nothing changes any more.
            std::future::pending::<()>().await;
        }
    }
}
