//! Adds and removes a client's subscriptions at an operator's request. MQTT has no packet that tells the client.

use std::sync::Arc;
use std::time::Instant;

use flockmq_mqtt::codec::{Qos, ReasonCode, SubscribeOptions};
use flockmq_mqtt::message::DurabilityWait;
use flockmq_mqtt::topic::SubscriptionFilter;
use tokio::sync::oneshot;

use super::{SubscribeHandler, unsubscribe};
use crate::access::may_have;
use crate::clients::{Burst, Client, readers};
use crate::events::is_of_worker;
use crate::persistence::PublishDurability;

/// Changes the subscriptions of this node's clients.
pub struct SubscriptionEditor(Arc<SubscribeHandler>);

/// A change that is in force on this node.
pub struct SubscriptionEdit {
    /// The progress of the change towards the disk and the standbys.
    pub durability: PublishDurability,
    /// Ends when a SUBACK would be sent. The sender is dropped if a peer does not confirm the route.
    pub routed: oneshot::Receiver<()>,
}

/// The reason why a subscription was not changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SubscriptionEditError {
    /// This node has no such client, or the client has no such subscription.
    #[error("there is no such client or subscription")]
    Unknown,
    /// The Topic Filter is invalid.
    #[error("{0}")]
    Filter(flockmq_mqtt::topic::FilterError),
    /// The QoS is above 2.
    #[error("the QoS must be 0, 1 or 2")]
    Qos,
    /// The rights and the mountpoint of a client are certain only while it is connected.
    #[error("the client is not connected")]
    Away,
    /// A reader needs a position, which only a SUBSCRIBE gives.
    #[error("only the client itself can subscribe to a stream, and no client to a bridge's queue")]
    Reserved,
    /// The session is moving, or the node cannot record the change.
    #[error("the session cannot be changed now: it is moving, or its node is not ready")]
    Busy,
    /// A SUBSCRIBE of the client would be refused with this code.
    #[error("the client's permissions or limits do not allow this subscription: {}", .0.name())]
    Refused(ReasonCode),
}

impl SubscriptionEditor {
    pub(crate) fn new(handler: &Arc<SubscribeHandler>) -> Self {
        Self(Arc::clone(handler))
    }

    /// Subscribes a connected client below its mountpoint, or changes the QoS of its subscription.
    ///
    /// # Errors
    /// The request is invalid, the client is not connected here, or it may not have the subscription.
    pub fn add(
        &self,
        now: Instant,
        client: &str,
        filter: &str,
        qos: u8,
    ) -> Result<SubscriptionEdit, SubscriptionEditError> {
        let qos = Qos::from_u8(qos).ok_or(SubscriptionEditError::Qos)?;
        let (handler, (client, filter)) = (&self.0, self.find(client, filter)?);
        if filter.filter.as_str().starts_with("$stream/") || is_of_worker(filter.filter.as_str()) {
            return Err(SubscriptionEditError::Reserved);
        }
        let (_transaction, generation) = (handler.context.transaction(), client.generation());
        let granted = client.with_connected(generation, |state| {
            let mut subscription = state.session.may_have(filter, SubscribeOptions::default())?;
            subscription.options.qos = qos.min(state.session.settings().qos_max);
            may_have(state.rights.as_deref(), &subscription).map(|()| (subscription, state.rights.clone()))
        });
        let (subscription, rights) =
            granted.ok_or(SubscriptionEditError::Away)?.map_err(SubscriptionEditError::Refused)?;
        let position = handler
            .add_subscription(&client, generation, &subscription)
            .map_err(SubscriptionEditError::Refused)?;
        let mut burst = Burst::default();
        // Rights that were set meanwhile have not seen this subscription.
        if let Some(new) = client.rights().filter(|new| Some(new) != rights.as_ref()) {
            handler.revoke(now, &client, &new, Some(client.generation()), false, &mut burst);
        }
        match subscription.filter.share() {
            Some(_) => handler.dispatcher.on_joined(now, &subscription.filter, &mut burst),
            None => {
                handler.replayer.start(now, &client, generation, std::slice::from_ref(&subscription.filter))
            }
        }
        burst.flush(&handler.context);
        client.flush();
        // A session that has begun to move may have left without the subscription.
        client.with_connected(generation, |_| ()).ok_or(SubscriptionEditError::Busy)?;
        let (tell, routed) = oneshot::channel();
        match handler.context.cluster.as_ref().zip(position) {
            Some((cluster, position)) => {
                let is_persistent = client.state.lock().session.is_persistent();
                let done = move |reach: Result<_, _>| _ = reach.map(|_| tell.send(()));
                cluster.detours().confirm(position, is_persistent, Box::new(done));
            }
            None => _ = tell.send(()),
        }
        Ok(SubscriptionEdit { durability: self.durability(), routed })
    }

    /// Removes a subscription, named as in a listing, from a client that is connected or away.
    ///
    /// # Errors
    /// The filter is invalid, the subscription is not here, or the session cannot be changed now.
    pub fn remove(
        &self,
        now: Instant,
        client: &str,
        filter: &str,
    ) -> Result<SubscriptionEdit, SubscriptionEditError> {
        let (handler, (client, filter)) = (&self.0, self.find(client, filter)?);
        // The reader of a stream is listed under another name than it is stored.
        let (listed, mut own) = (filter.to_string(), client.subscriptions().into_iter().map(|it| it.filter));
        let filter = own.find(|it| readers::shown(it) == listed).unwrap_or(filter);
        let _transaction = handler.context.transaction();
        client.with_state(|state| match (state.is_here(), state.is_at_rest()) {
            (true, true) => unsubscribe(state, &filter).ok_or(SubscriptionEditError::Unknown),
            (true, false) => Err(SubscriptionEditError::Busy),
            (false, _) => Err(SubscriptionEditError::Unknown),
        })?;
        handler.remove_subscription(&client, &filter);
        readers::prune(&client, now);
        if filter.share().is_some() {
            let mut burst = Burst::default();
            handler.dispatcher.on_left(now, &client, &filter, &mut burst);
            burst.flush(&handler.context);
        }
        let (tell, routed) = oneshot::channel();
        _ = tell.send(());
        Ok(SubscriptionEdit { durability: self.durability(), routed })
    }

    fn find(
        &self,
        client: &str,
        filter: &str,
    ) -> Result<(Arc<Client>, SubscriptionFilter), SubscriptionEditError> {
        let filter = SubscriptionFilter::parse(filter).map_err(SubscriptionEditError::Filter)?;
        let client =
            self.0.clients.get(client).filter(|it| !it.is_worker()).ok_or(SubscriptionEditError::Unknown)?;
        if self.0.clients.is_frozen(&client) || self.0.context.lacks_lease() {
            return Err(SubscriptionEditError::Busy);
        }
        Ok((client, filter))
    }

    fn durability(&self) -> PublishDurability {
        let context = &self.0.context;
        PublishDurability::new(context.store.as_ref(), context.ticket(), DurabilityWait::default())
    }
}
