//! The messages that workers have set aside. Each worker's are in a second session, which is never sent and follows the
//! worker from node to node.

mod entry;
mod listing;
mod retry;

use std::collections::BTreeSet;
use std::sync::Arc;

use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::message::{DurabilityWait, Publication, Tag};
use flockmq_mqtt::session::ClientId;
use flockmq_runtime::net::clock;
use flockmq_runtime::workers::{Content, SetAside, Stored};
pub use listing::FailedMessage;
use parking_lot::Mutex;

use super::flock::FlockView;
use crate::admin::{AdminPublisher, Announcement, Properties};
use crate::capture::{Capture, Captured, ConfiguredBridge, ConfiguredWorker, WorkerAddress, bridge_of};
use crate::clients::{Burst, Client, Clients};
use crate::context::Context;
use crate::persistence::{PublishDurability, Safety};
use crate::retained::Retained;

/// The bytes of a queue that are read at once.
const PAGE_BYTES: usize = 256 << 10;

/// This node's dead-letter queues.
pub(super) struct DeadLetters {
    context: Context,
    clients: Arc<Clients>,
    retained: Arc<Retained>,
    capture: Arc<Capture>,
    publisher: AdminPublisher,
    /// The queues whose entries are being retried, which only one caller may do at a time.
    retrying: Mutex<BTreeSet<ClientId>>,
}

impl DeadLetters {
    pub(super) fn new(
        context: &Context,
        clients: &Arc<Clients>,
        retained: &Arc<Retained>,
        capture: &Arc<Capture>,
        publisher: AdminPublisher,
    ) -> Self {
        Self {
            context: context.clone(),
            clients: Arc::clone(clients),
            retained: Arc::clone(retained),
            capture: Arc::clone(capture),
            publisher,
            retrying: Mutex::default(),
        }
    }

    /// The dead-letter queues of a bridge on this node, without those that are moving.
    pub(super) fn sessions_of(&self, bridge: &str) -> Vec<(WorkerAddress, Arc<Client>)> {
        let mut sessions = self.clients.workers();
        sessions
            .retain(|it| bridge_of(it.id().as_str()) == Some(bridge) && self.clients.has_session(it.id()));
        let addressed = |it: Arc<Client>| Some((WorkerAddress::parse_dead_letters(it.id().as_str())?, it));
        sessions.into_iter().filter_map(addressed).collect()
    }

    /// Publishes the notices, and queues each letter whose notice nobody stores. Returns when all that is durable.
    pub(super) async fn set_aside(
        &self,
        bridge: &ConfiguredBridge,
        worker: &ConfiguredWorker,
        letters: Vec<SetAside>,
    ) -> Stored {
        let (mut durable, mut obstacle) = (Vec::new(), String::new());
        for SetAside { notice, letter } in letters {
            let (id, notice) =
                (worker.address.client_id().as_str(), notice.and_then(|it| announcement(bridge, &it)));
            if let Some(notice) = &notice {
                self.publisher.room_for(notice).await;
            }
            self.context.thawed().await;
            let now = clock::now();
            let publish = |notice| self.publisher.publish_for(now, id, notice).ok().map(|it| it.durability);
            let has_keeper = notice.as_ref().is_some_and(|it| self.publisher.has_keeper(now, id, it));
            if let Some(durability) = notice.as_ref().filter(|_| has_keeper).and_then(publish) {
                durable.push(durability);
                continue;
            }
            if let Err(reason) = self.check_room(bridge, &worker.dead_letters) {
                reason.clone_into(&mut obstacle);
                break;
            }
            durable.push(self.append(&worker.dead_letters, &entry::encode(&letter), Tag::NONE));
            notice.as_ref().filter(|_| !has_keeper).and_then(publish);
            tokio::task::coop::consume_budget().await;
        }
        for (count, durability) in durable.iter().enumerate() {
            if durability.outcome().await != Safety::Safe {
                return Stored { count, obstacle: NO_DISK.to_owned() };
            }
        }
        Stored { count: durable.len(), obstacle }
    }

    /// Begins the session if no node that answers has it.
    fn check_room(&self, bridge: &ConfiguredBridge, address: &WorkerAddress) -> Result<(), &'static str> {
        if self.context.store.as_ref().is_some_and(|store| !store.takes_messages()) {
            return Err(NO_DISK);
        }
        if self.capture.queues.find(address).is_none() && !self.is_elsewhere(address) {
            self.capture.queues.begin(address);
        }
        match self.at_rest(address) {
            None => Err("the dead-letter queue is being transferred from another node"),
            Some(client) if bridge.takes_dead_letter(&client.state.lock().session) => Ok(()),
            Some(_) => Err("the dead-letter queue is full"),
        }
    }

    /// Queues a payload for a session that is on this node.
    fn append(&self, address: &WorkerAddress, payload: &[u8], tag: Tag) -> PublishDurability {
        let (_transaction, mut burst) = (self.context.transaction(), Burst::default());
        let (copy, mut captured) = (Publication { tag, ..address.copy(payload, false) }, Captured::default());
        burst.links().promise_room(); // The payload is in memory already.
        self.capture.queues.send(clock::now(), address, copy, &mut captured, &mut burst);
        let durability = self.durability(captured.durability_wait);
        burst.flush(&self.context);
        durability
    }

    fn durability(&self, at_peers: DurabilityWait) -> PublishDurability {
        PublishDurability::new(self.context.store.as_ref(), self.context.ticket(), at_peers)
    }

    fn at_rest(&self, address: &WorkerAddress) -> Option<Arc<Client>> {
        self.capture.queues.find(address).filter(|_| self.clients.has_session(address.client_id()))
    }

    fn is_elsewhere(&self, address: &WorkerAddress) -> bool {
        !FlockView::new(&self.context, &self.capture).present_holders(&address.queue).is_empty()
    }
}

const NO_DISK: &str = "the data directory cannot be written";

/// Returns `None` for a message that this node would refuse from a client.
fn announcement(bridge: &ConfiguredBridge, content: &Content) -> Option<Announcement> {
    let Content { topic, payload, qos, retain, properties } = content;
    let user: Vec<(&str, &str)> = properties.user.iter().map(|(name, value)| (&**name, &**value)).collect();
    let properties = Properties {
        is_utf8: properties.is_utf8 == Some(true),
        message_expiry: properties.expiry_s,
        response_topic: properties.response_topic.as_deref(),
        correlation_data: properties.correlation_data.as_deref(),
        content_type: properties.content_type.as_deref(),
        user: &user,
    };
    let levels = topic.split('/').count();
    let fits =
        payload.len() < bridge.limits.packet_size_max as usize && bridge.limits.takes_topic(topic, levels);
    let message = Announcement::new(topic, payload.to_vec()).ok().filter(|_| fits)?;
    message
        .at_qos(u8::from((*qos).min(Qos::AtLeastOnce)))
        .ok()?
        .retained(*retain)
        .with_properties(&properties)
        .ok()
}
