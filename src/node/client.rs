//! A client inside the program that embeds a node.

use flockmq_broker::LocalClient;
use flockmq_mqtt::codec::ReasonCode;

/// An MQTT client without a socket. [`Node::client`](super::Node::client) makes one, and dropping it disconnects it.
///
/// It has a clean session, and works at QoS 1. It needs no login and is not subject to the authorizer, but the node's own
/// denying rules apply. Like a client on a socket, it gets no further answers while 8 MiB of messages are unread.
#[non_exhaustive]
pub struct Client(pub(super) LocalClient);

/// A message that a [`Client`] has received.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Message {
    /// The Topic Name.
    pub topic: String,
    /// The payload.
    pub payload: Vec<u8>,
    /// Whether it is a retained message that a new subscription has brought.
    pub retain: bool,
}

/// The reason for which a request of a [`Client`] has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The node has refused it with this Reason Code of MQTT 5.
    #[error("the node refused it: {}", .0.name())]
    Refused(ReasonCode),
    /// The node has stopped, or the client was kicked or taken over. A message may have been published all the same.
    #[error("the connection has ended")]
    Closed,
}

impl Client {
    /// Publishes a message, and waits until it is as safe as after a PUBACK.
    ///
    /// # Errors
    /// The message is refused, or the connection has ended.
    pub async fn publish(&self, topic: &str, payload: &[u8], retain: bool) -> Result<(), ClientError> {
        outcome(self.0.publish(topic, payload, retain).await)
    }

    /// Subscribes to a Topic Filter, which may be a shared subscription, and waits as for a SUBACK.
    ///
    /// # Errors
    /// The filter is refused, or the connection has ended.
    pub async fn subscribe(&self, filter: &str) -> Result<(), ClientError> {
        outcome(self.0.subscribe(filter).await)
    }

    /// Waits for the next message and acknowledges it. Returns `None` once the connection has ended. Cancelling the call
    /// loses nothing.
    pub async fn receive(&self) -> Option<Message> {
        let message = self.0.receive().await?;
        Some(Message { topic: message.topic, payload: message.payload.into(), retain: message.retain })
    }
}

fn outcome(code: Option<ReasonCode>) -> Result<(), ClientError> {
    let code = code.ok_or(ClientError::Closed)?;
    if code.is_error() { Err(ClientError::Refused(code)) } else { Ok(()) }
}
