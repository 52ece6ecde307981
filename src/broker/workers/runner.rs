//! The task of one worker: claims its session as a client would, and runs the bridge on it until the connection ends.

use std::sync::Arc;
use std::time::Duration;

use flockmq_cluster::Claimed;
use flockmq_mqtt::codec::{Connect, ConnectProperties, ProtocolVersion};
use flockmq_mqtt::session::{Negotiated, Settings};
use flockmq_runtime::info;
use flockmq_runtime::net::clock;
use flockmq_runtime::tasks::Tasks;
use flockmq_runtime::workers::WorkerSession;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::connection::{WorkerConnection, WorkerWire};
use super::flock::FlockView;
use super::placement::Whereabouts;
use super::{WorkerHost, Workers};
use crate::capture::{ConfiguredBridge, ConfiguredWorker, WorkerAddress};
use crate::clients::{Attached, Burst, Wire};

/// The time in which a bridge can say goodbye to the other system after its session has closed.
const GOODBYE_MAX: Duration = Duration::from_millis(250);

/// One worker, and everything that it calls.
#[derive(Clone)]
pub(super) struct Runner {
    pub(super) workers: Arc<Workers>,
    pub(super) host: Arc<dyn WorkerHost>,
    pub(super) tasks: Tasks,
    pub(super) bridge: Arc<ConfiguredBridge>,
    pub(super) address: WorkerAddress,
}

/// Ends a connection when it is dropped, also if the bridge panics.
struct Detaching<'a>(&'a Workers, Attached);

impl Runner {
    /// Runs the worker until its connection ends or `stop` is cancelled.
    pub(super) async fn run(self, stop: CancellationToken, _ended: DropGuard) {
        let wire = Arc::new(WorkerWire::default());
        let Some(attached) = stop.run_until_cancelled(self.connect(&wire)).await.flatten() else { return };
        let detaching = Detaching(&self.workers, attached.clone());
        if self.workers.capture.queues.is_subscribed(&self.address.paused) {
            return;
        }
        let (bridge, worker) = (self.bridge.name(), self.address.number);
        info!(bridge, worker, "worker started");
        let connection = Arc::new(WorkerConnection::new(self.clone(), attached, wire));
        let mut running = self.bridge.bridge.run(worker, Arc::clone(&connection) as Arc<dyn WorkerSession>);
        let has_returned = tokio::select! {
            () = &mut running => true,
            _ = stop.run_until_cancelled(connection.serve()) => false,
        };
        drop(detaching);
        // In Raft mode, the next node may begin as soon as this connection has ended.
        if !has_returned && self.workers.context.strict().is_none() {
            _ = tokio::time::timeout(GOODBYE_MAX, running).await;
        }
        info!(bridge, worker, "worker stopped");
    }

    /// Gets the session from wherever it is, or begins one. Returns `None` if this node is not to have it now.
    async fn connect(&self, wire: &Arc<WorkerWire>) -> Option<Attached> {
        let Workers { context, capture, .. } = &*self.workers;
        let standby = context.cluster.as_ref().map(|cluster| cluster.standby());
        if let Some(standby) =
            standby.filter(|it| it.is_in_doubt() && capture.queues.find(&self.address).is_none())
        {
            // An adopter runs the worker itself, which saves moving the queue.
            standby.await_session(self.address.client_id()).await;
        }
        let whereabouts = FlockView::new(context, capture).whereabouts(&self.bridge, &self.address);
        if matches!(whereabouts, Whereabouts::Moving | Whereabouts::Elsewhere) {
            return None;
        }
        let attached = self.attach(&self.address, &self.bridge.limits, wire).await?;
        // A worker that is added to a paused bridge is paused too.
        let queues = &capture.queues;
        let is_paused = |it: &ConfiguredWorker| {
            queues.is_subscribed(&it.address.paused) || !queues.holders(&it.address.paused).is_empty()
        };
        if matches!(whereabouts, Whereabouts::Missing | Whereabouts::Provisional)
            && self.bridge.workers.iter().filter(|it| it.address.number != self.address.number).any(is_paused)
        {
            let _transaction = context.transaction();
            queues.set_mark(&self.address.paused, &attached.client, true);
        }
        Some(attached)
    }

    /// Gets the session with the worker's dead letters from the peer that has it.
    pub(super) async fn fetch_dead_letters(self, stop: CancellationToken, _ended: DropGuard) {
        let (wire, limits) = (Arc::default(), &self.bridge.dead_letter_limits);
        let attached =
            stop.run_until_cancelled(self.attach(&self.worker().dead_letters, limits, &wire)).await;
        drop(attached.flatten().map(|attached| Detaching(&self.workers, attached)));
    }

    pub(super) fn worker(&self) -> &ConfiguredWorker {
        &self.bridge.workers[usize::from(self.address.number)]
    }

    async fn attach(
        &self,
        address: &WorkerAddress,
        limits: &Arc<Settings>,
        wire: &Arc<WorkerWire>,
    ) -> Option<Attached> {
        let Workers { context, capture, .. } = &*self.workers;
        let negotiated = negotiate(address, limits)?;
        let mut claim = self.host.claims().claim(&negotiated);
        if let Some(claim) = &mut claim
            && claim.settled().await != Claimed::Settled
        {
            return None;
        }
        let (now, wire) = (clock::now(), Arc::clone(wire) as Arc<dyn Wire>);
        let (_transaction, mut burst) = (context.transaction(), Burst::default());
        let attached = match claim {
            Some(_) => self.host.connector().connect(now, &negotiated, &wire, &mut burst).ok(),
            None => self.host.connector().connect_here(now, &negotiated, &wire, &mut burst),
        };
        if let Some(Attached { client, .. }) = &attached {
            client.with_state(|state| state.session.set_limits(limits));
            capture.queues.subscribe(address, client);
        }
        burst.flush(context);
        attached
    }
}

fn negotiate(address: &WorkerAddress, limits: &Settings) -> Option<Negotiated> {
    let connect = Connect {
        version: ProtocolVersion::V5,
        is_bridge: false,
        clean_start: false,
        keep_alive: 0,
        client_id: address.client_id().as_str(),
        will: None,
        user_name: None,
        password: None,
        properties: ConnectProperties { session_expiry: Some(u32::MAX), ..ConnectProperties::default() },
    };
    // A CONNECT cuts the queue to its limits, so these are set afterwards.
    let limits = Settings { queue_len_max: usize::MAX, queue_bytes_max: usize::MAX, ..limits.clone() };
    Negotiated::new(&connect, &Arc::new(limits), 0).ok()
}

impl Drop for Detaching<'_> {
    fn drop(&mut self) {
        let Self(workers, Attached { client, generation }) = self;
        workers.lifecycle.on_closed(clock::now(), client, *generation);
    }
}
