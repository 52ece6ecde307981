//! The way of a copy into the session of its worker, on this node or another.

use std::sync::Arc;
use std::time::Instant;

use flockmq_cluster::{NodeId, Stamp};
use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::message::{DurabilityWait, MessageId, Publication};
use flockmq_mqtt::session::{Copies, Expiry, Session, Snapshot, Subscription};
use parking_lot::Mutex;

use super::address::{ExactTopic, WorkerAddress};
use crate::clients::{Burst, Client, ClientState, Clients};
use crate::context::Context;
use crate::shared::Dispatcher;
use crate::subscribe::SubscribeHandler;
use crate::subscriptions::{Sharing, Subscriptions};

/// The time in the epoch of a session to which its worker has never connected. Any other session wins over it.
const PROVISIONAL_TIME: u64 = 1;

/// The sessions of workers.
pub(crate) struct WorkerQueues {
    context: Context,
    clients: Arc<Clients>,
    subscriptions: Arc<Subscriptions>,
    dispatcher: Arc<Dispatcher>,
    subscribe: Arc<SubscribeHandler>,
    /// Held while a worker's subscriptions change. Locked before the worker.
    subscribing: Mutex<()>,
}

/// The copies that were made of one event.
#[derive(Default)]
pub(crate) struct Captured {
    /// The number in sessions of this node.
    pub(crate) here: usize,
    /// The number on the way to peers.
    pub(crate) peers: usize,
    /// The wait until those are stored.
    pub(crate) durability_wait: DurabilityWait,
}

impl WorkerQueues {
    pub(super) fn new(
        context: &Context,
        clients: &Arc<Clients>,
        subscriptions: &Arc<Subscriptions>,
        dispatcher: &Arc<Dispatcher>,
        subscribe: &Arc<SubscribeHandler>,
    ) -> Self {
        Self {
            context: context.clone(),
            clients: Arc::clone(clients),
            subscriptions: Arc::clone(subscriptions),
            dispatcher: Arc::clone(dispatcher),
            subscribe: Arc::clone(subscribe),
            subscribing: Mutex::default(),
        }
    }

    /// Queues a copy, which has the tag of its original, in every session of the worker. If no node has one, this node
    /// begins one, so that no acknowledged message is without a queue.
    pub(crate) fn send(
        &self,
        now: Instant,
        worker: &WorkerAddress,
        mut copy: Publication<'_>,
        captured: &mut Captured,
        burst: &mut Burst,
    ) {
        let cluster = self.context.cluster.as_ref();
        let id = cluster.map(|cluster| cluster.context().name_message());
        if let Some(id) = id.filter(|_| !copy.tag.is_none()) {
            self.context.metrics.black_box.record_renaming(now, copy.tag, id.tag());
            copy.tag = id.tag();
        }
        let forward = |burst: &mut Burst| {
            cluster.zip(id).map_or(0, |(cluster, id)| cluster.forwarding().forward(id, &copy, burst.links()))
        };
        // The local copy comes first, as in `FanOut::send_run`, so that a moving session is not missed.
        let (mut here, peers) = (self.deliver(now, id, &copy, burst), forward(burst));
        if here + peers == 0 {
            self.begin(worker);
            here = self.deliver(now, id, &copy, burst);
        }
        burst.spend(1 + peers);
        captured.here += here;
        captured.peers += peers;
        captured.durability_wait.extend(&burst.links().take_durability_wait());
    }

    fn deliver(
        &self,
        now: Instant,
        id: Option<MessageId>,
        copy: &Publication<'_>,
        burst: &mut Burst,
    ) -> usize {
        let targets = self.subscriptions.targets(copy, Sharing::Nobody);
        let mut copies = Copies::new(*copy, now, targets.len()).named(id);
        targets.deliver(&self.subscriptions, &mut self.dispatcher.sink(now, &mut copies, burst));
        targets.len()
    }

    /// The worker's session, if this node has it.
    pub(crate) fn find(&self, worker: &WorkerAddress) -> Option<Arc<Client>> {
        self.clients.find(worker.client_id())
    }

    /// Begins a provisional session, unless this node has one of the worker.
    pub(crate) fn begin(&self, worker: &WorkerAddress) {
        let _transaction = self.context.transaction();
        self.subscribe(worker, &self.find_or_begin(worker));
    }

    /// Whether this node has a session to which the worker has never connected.
    pub(crate) fn is_provisional(&self, worker: &WorkerAddress) -> bool {
        self.find(worker).is_some_and(|it| it.state.lock().epoch.time == PROVISIONAL_TIME)
    }

    fn find_or_begin(&self, worker: &WorkerAddress) -> Arc<Client> {
        let (id, cluster) = (worker.client_id(), self.context.cluster.as_ref());
        let epoch =
            Stamp { time: PROVISIONAL_TIME, node: cluster.map_or(NodeId::new(0), |it| it.identity().id) };
        loop {
            match self.find(worker) {
                Some(known) if known.with_state(|state| state.is_here()) => return known,
                Some(ended) => self.clients.remove(&ended),
                None => {}
            }
            let mut snapshot = Snapshot::default();
            snapshot.expiry = Expiry::Never;
            let session = Session::from_snapshot(id.clone(), snapshot, &self.clients.limits_of(id));
            let client = Arc::new(Client::new(session, self.clients.new_kept(), &self.context.metrics));
            client.with_state(|state| state.epoch = epoch);
            if self.clients.insert(&client) {
                cluster.inspect(|cluster| cluster.session_registry().note_session(id, epoch));
                self.context.metrics.sessions.inc();
                return client;
            }
        }
    }

    /// Stores a worker's session with the subscriptions that it lacks.
    pub(crate) fn subscribe(&self, worker: &WorkerAddress, client: &Arc<Client>) {
        client.with_state(ClientState::on_listed);
        self.add(client, worker.subscriptions().into());
    }

    fn add(&self, client: &Arc<Client>, mut subscriptions: Vec<Subscription>) {
        let _subscribing = self.subscribing.lock();
        client.with_state(|state| subscriptions.retain(|it| !state.session.has_subscription(&it.filter)));
        self.subscribe.subscribe_again(client, &subscriptions);
    }

    /// Sets or removes a mark of a worker's session, such as [`WorkerAddress::paused`].
    pub(crate) fn set_mark(&self, mark: &ExactTopic, client: &Arc<Client>, is_set: bool) {
        if is_set {
            return self.add(client, vec![mark.subscription(Qos::AtMostOnce)]);
        }
        let _subscribing = self.subscribing.lock();
        client.with_state(|state| state.session.on_removed(&mark.filter));
        self.subscribe.remove_subscription(client, &mark.filter);
    }

    /// Whether a session on this node has this subscription, including one that is being adopted.
    pub(crate) fn is_subscribed(&self, topic: &ExactTopic) -> bool {
        self.subscriptions.counts(&topic.filter) != [0, 0]
    }

    /// The peers, live or not, that have a route for this topic.
    pub(crate) fn holders(&self, topic: &ExactTopic) -> Vec<NodeId> {
        self.context.cluster.as_ref().map_or_else(Vec::new, |it| it.forwarding().holders(topic.name.as_ref()))
    }
}
