//! Asks which node answers at an address, without making a link to it.

use tokio::time::timeout;

use super::handshake::{Credentials, HandshakeError, Hello};
use super::{HANDSHAKE_MAX, handshake};
use crate::net::mesh::TcpStream;
use crate::net::names;

/// The reason why no node of the cluster was found at an address.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ProbeError(#[from] DialError);

/// Returns the hello of the cluster node at an address. The probe does not affect that node.
pub(in crate::cluster) async fn probe(own: &Credentials, address: &str) -> Result<Hello, ProbeError> {
    let hello = timeout(HANDSHAKE_MAX, ask(own, address)).await.unwrap_or(Err(DialError::Timeout))?;
    if hello.node == own.hello.node {
        return Err(DialError::Handshake(HandshakeError::OwnNode).into());
    }
    Ok(hello)
}

/// Returns the hello of another process with this node's id, if one answers at the address. The caller must
/// apply a timeout.
pub(in crate::cluster) async fn probe_twin(own: &Credentials, address: &str) -> Option<Hello> {
    let hello = ask(own, address).await.ok()?;
    let is_other = hello.node == own.hello.node && hello.incarnation != own.hello.incarnation;
    is_other.then_some(hello)
}

async fn ask(own: &Credentials, address: &str) -> Result<Hello, DialError> {
    let mut stream = names::connect(address, TcpStream::connect).await?;
    Ok(handshake::probe(&mut stream, own).await?)
}

/// Why there is no connection.
#[derive(Debug, thiserror::Error)]
pub(in crate::cluster) enum DialError {
    #[error("{0}")]
    Connect(#[from] std::io::Error),
    #[error(transparent)]
    Handshake(#[from] HandshakeError),
    #[error("no answer within {HANDSHAKE_MAX:?}")]
    Timeout,
    #[error("an older incarnation of the node answers there")]
    OlderLife,
}
