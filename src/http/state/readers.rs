//! Runs listing scans off the threads that serve clients.

use std::sync::Arc;

use flockmq_api::{ApiError, ErrorCode};
use flockmq_runtime::tasks::Tasks;
use tokio::sync::Semaphore;

/// Most pages read concurrently; other requests wait, up to their response timeout.
const READERS_MAX: usize = 2;

/// The threads that read pages of listings.
#[derive(Clone)]
pub(crate) struct Readers {
    tasks: Tasks,
    free: Arc<Semaphore>,
}

impl Readers {
    pub(crate) fn new(tasks: Tasks) -> Self {
        Self { tasks, free: Arc::new(Semaphore::new(READERS_MAX)) }
    }

    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let stopping = || ApiError::new(ErrorCode::Unavailable, "the page cannot be read now");
        let place = Arc::clone(&self.free).acquire_owned().await.map_err(|_| stopping())?;
        let page = self.tasks.compute("listing", move || {
            let page = read();
            drop(place);
            page
        });
        page.await.ok_or_else(stopping)
    }
}
