//! Updates the metrics that are only measured when somebody asks for them.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;

use super::state::State;

/// Time for which a scrape waits for the machine's figures. After that it has the previous ones.
const MEASURE_TIME_MAX: Duration = Duration::from_secs(1);

type Measure = Arc<dyn Fn() + Send + Sync>;

/// The measurement of the machine, and the one permit to run it. A disk that hangs thus blocks only one thread.
#[derive(Clone, Default)]
pub(super) struct Scrape(Option<(Measure, Arc<Semaphore>)>);

impl Scrape {
    pub(super) fn new(measure: Measure) -> Self {
        Self(Some((measure, Arc::new(Semaphore::new(1)))))
    }
}

pub(super) async fn update_metrics(state: &State) {
    state.broker.workers().update_gauges();
    state.broker.streams().update_gauges();
    let Some((measure, free)) = state.scrape.0.clone() else { return };
    let measured = async {
        let permit = free.acquire_owned().await;
        state.tasks.compute("metrics", move || drop((measure(), permit))).await
    };
    _ = tokio::time::timeout(MEASURE_TIME_MAX, measured).await;
}
