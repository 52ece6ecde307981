//! Measures the machine when somebody asks for the metrics.

use std::sync::Arc;
use std::time::Duration;

use flockmq_runtime::tasks::Tasks;
use tokio::sync::Semaphore;

/// Time for which a scrape waits for the machine's figures. After that it has the previous ones.
const MEASURE_TIME_MAX: Duration = Duration::from_secs(1);

type Measure = Arc<dyn Fn() + Send + Sync>;

/// The measurement of the machine, and the one permit to run it. A disk that hangs thus blocks only one thread.
#[derive(Clone, Default)]
pub(crate) struct Scrape(Option<(Measure, Arc<Semaphore>)>);

impl Scrape {
    pub(crate) fn new(measure: Measure) -> Self {
        Self(Some((measure, Arc::new(Semaphore::new(1)))))
    }

    /// Updates the metrics of the machine.
    pub(crate) async fn measure(&self, tasks: &Tasks) {
        let Some((measure, free)) = self.0.clone() else { return };
        let measured = async {
            let permit = free.acquire_owned().await;
            let measure_and_release = move || {
                measure();
                drop(permit);
            };
            tasks.compute("metrics", measure_and_release).await
        };
        _ = tokio::time::timeout(MEASURE_TIME_MAX, measured).await;
    }
}
