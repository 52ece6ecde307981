//! Passes an operator's order to restart from the API to the process.

use std::sync::Arc;

use flockmq_runtime::tasks::Tasks;
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::identity_api::Boxed;
use super::reload::Process;

pub(super) struct RestartOrders {
    pub(super) process: Arc<dyn Process>,
    pub(super) tasks: Tasks,
    /// Cancelled by an order.
    pub(super) ordered: CancellationToken,
    /// Held while the installed binary runs.
    pub(super) checking: Arc<Mutex<()>>,
}

impl flockmq_http::Restart for RestartOrders {
    fn check(&self) -> Boxed<'_, Result<(), String>> {
        Box::pin(async {
            let (process, turn) = (Arc::clone(&self.process), Arc::clone(&self.checking).lock_owned().await);
            let checked =
                self.tasks.compute("restart-check", move || (process.check_restart(), turn).0).await;
            checked.ok_or("it is stopping")?
        })
    }

    fn begin(&self) {
        self.ordered.cancel();
    }
}
