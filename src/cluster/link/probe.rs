//! Asks which node answers at an address, without making a link to it.

use super::endpoint::{DialError, Endpoint};
use super::handshake::{HandshakeError, Hello};

/// The reason why no node of the cluster was found at an address.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ProbeError(#[from] DialError);

/// Returns the hello of the cluster node at an address. The probe does not affect that node.
pub(crate) async fn probe(own: &Endpoint, address: &str) -> Result<Hello, ProbeError> {
    let hello = own.ask(address).await?;
    if hello.node == own.hello.node {
        return Err(DialError::Handshake(HandshakeError::OwnNode).into());
    }
    Ok(hello)
}

/// Returns the hello of another process with this node's id, if one answers at the address.
pub(crate) async fn probe_twin(own: &Endpoint, address: &str) -> Option<Hello> {
    let hello = own.ask(address).await.ok()?;
    let is_other = hello.node == own.hello.node && hello.incarnation != own.hello.incarnation;
    is_other.then_some(hello)
}
