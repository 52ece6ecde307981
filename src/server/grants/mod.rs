//! Keeps the grants of connected clients up to date. Each connection with a grant has a keeper: a task that renews
//! the grant and its answers, and closes the connection at the grant's end. Other connections have none.

mod keeper;
mod requests;
mod trial;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use flockmq_broker::{Attached, Broker, Generation};
use flockmq_runtime::net::clock;
use flockmq_runtime::tasks::Tasks;
use keeper::{Keeper, Refresh};
use parking_lot::Mutex;
pub(super) use requests::{ask_all, log_in, renew};
use tokio::sync::{Semaphore, mpsc, oneshot};
pub use trial::{AccessTrial, LoginTrial};

use super::password_checks::PasswordChecks;

/// Requests of all keepers that wait at once. The rest of a source's `max_pending` stays for clients that wait.
const RENEWALS_MAX: usize = 256;

/// The keepers of a node.
#[derive(Clone)]
pub struct GrantKeepers(Arc<Keepers>);

struct Keepers {
    broker: Arc<Broker>,
    tasks: Tasks,
    password_checks: Arc<PasswordChecks>,
    renewals: Semaphore,
    /// The keepers by their connections. Dropping a sender ends its keeper.
    running: Mutex<BTreeMap<(usize, Generation), mpsc::Sender<Refresh>>>,
    refreshed_at: Mutex<Option<Instant>>,
}

/// The outcome of [`GrantKeepers::refresh`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GrantsRenewed {
    /// The connected clients with a grant.
    pub clients: usize,
    /// Those among them that keep their earlier rights for now, because a source has failed.
    pub failed: usize,
}

impl GrantKeepers {
    pub(super) fn new(broker: &Arc<Broker>, tasks: &Tasks, password_checks: &Arc<PasswordChecks>) -> Self {
        Self(Arc::new(Keepers {
            broker: Arc::clone(broker),
            tasks: tasks.clone(),
            password_checks: Arc::clone(password_checks),
            renewals: Semaphore::new(RENEWALS_MAX),
            running: Mutex::default(),
            refreshed_at: Mutex::default(),
        }))
    }

    /// Fetches the grants and answers of all connected clients, or of one user's, again and puts them in force. The
    /// work goes on if the caller stops waiting.
    pub async fn refresh(&self, user: Option<&str>) -> GrantsRenewed {
        if !self.0.broker.grants().are_used() {
            return GrantsRenewed::default();
        }
        let (this, user, (tell, told)) = (self.clone(), user.map(str::to_owned), oneshot::channel());
        self.0.tasks.spawn("refresh of grants", async move { _ = tell.send(this.refresh_all(user).await) });
        told.await.unwrap_or_default()
    }

    async fn refresh_all(&self, user: Option<String>) -> GrantsRenewed {
        *self.0.refreshed_at.lock() = Some(clock::now());
        let mut outcomes = Vec::new();
        for attached in self.0.broker.grants().connections(user.as_deref()) {
            let Some(keeper) = self.keeper_of(&attached) else { continue };
            let (tell, told) = oneshot::channel();
            outcomes.extend(keeper.send(tell).await.ok().map(|()| told));
        }
        let mut renewed = GrantsRenewed { clients: outcomes.len(), failed: 0 };
        for outcome in outcomes {
            renewed.failed += usize::from(outcome.await == Ok(false));
        }
        renewed
    }

    /// Starts the keeper of a connection that was accepted at `came`, if it needs one.
    pub(super) fn on_attached(&self, attached: &Attached, came: Instant) {
        let keeper = self.0.broker.grants().are_used().then(|| self.keeper_of(attached)).flatten();
        // A refresh during the login has missed this client.
        if let Some(keeper) = keeper.filter(|_| self.0.refreshed_at.lock().is_some_and(|at| came <= at)) {
            _ = keeper.try_send(oneshot::channel().0);
        }
    }

    /// Ends the keeper of a connection, after the broker has learned of its end.
    pub(super) fn on_closed(&self, attached: &Attached) {
        if self.0.broker.grants().are_used() {
            self.0.running.lock().remove(&key(attached));
        }
    }

    fn keeper_of(&self, attached: &Attached) -> Option<mpsc::Sender<Refresh>> {
        // The lock comes first, so that a connection that ends meanwhile finds its keeper and ends it.
        let mut running = self.0.running.lock();
        let grant = self.0.broker.grants().of(attached)?;
        let keeper = running.entry(key(attached)).or_insert_with(|| {
            let (sender, refreshes) = mpsc::channel(1);
            let keeper = Keeper::new(Arc::clone(&self.0), attached.clone(), grant);
            self.0.tasks.spawn("grant", keeper.run(refreshes));
            sender
        });
        Some(keeper.clone())
    }
}

fn key(attached: &Attached) -> (usize, Generation) {
    (Arc::as_ptr(&attached.client).addr(), attached.generation)
}
