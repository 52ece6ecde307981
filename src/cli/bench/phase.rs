//! Sequential phases of a benchmark, such as storing messages and then receiving them.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use flockmq_mqtt::codec::Qos;
use flockmq_runtime::net::clock::now;
use serde_json::{Value, json};
use tokio::sync::Semaphore;

use super::clients::run_all;
use super::load::{CONNECTING_MAX, Cost, Guest, Load};
use super::mark::Arrivals;
use super::publisher::{Plan, Published, publish};
use super::subscriber::{Audience, subscribe};
use crate::cli::console::{Failure, Progress, say_json, say_table};

/// Polling interval while waiting for all clients to connect.
const LOOK_INTERVAL: Duration = Duration::from_millis(1);

/// The result of one phase.
pub(super) struct Phase {
    name: &'static str,
    /// Messages that were acknowledged, or that arrived.
    messages: u64,
    lost: u64,
    doubled: u64,
    /// `None` if no order is guaranteed.
    out_of_order: Option<u64>,
    time: Duration,
    cost: Cost,
}

/// Publishes the plan's messages from one client. Fails if the broker refuses any.
pub(super) async fn store(
    load: &Load,
    name: &'static str,
    plan: Plan,
    progress: &mut Progress,
) -> Result<Phase, Failure> {
    let clients = load.connect_all(vec![load.guest(name, 0)], progress).await?;
    let (begun, meter, published) = (now(), load.meter()?, Arc::<Published>::default());
    let messages = plan.messages_max;
    let jobs = clients
        .into_iter()
        .map(|client| publish(client, plan.clone(), Arc::default(), Arc::clone(&published)));
    let shown = || format!("{name}: {} of {messages}", published.sent());
    run_all(jobs.collect(), progress, shown).await?;
    if published.refused() > 0 {
        let refused = published.refused();
        return Err(Failure::new(format!("the broker refused {refused} of {messages} messages")));
    }
    let (time, cost) = (now() - begun, meter.read()?);
    Ok(Phase { name, messages, lost: 0, doubled: 0, out_of_order: None, time, cost })
}

/// Connects the clients and receives their pending messages, until `expected` have arrived or the flow stops.
/// Reports reordering if `has_order` is set.
pub(super) async fn take(
    load: &Load,
    name: &'static str,
    guests: Vec<Guest>,
    (expected, qos): (u64, Qos),
    has_order: bool,
    progress: &mut Progress,
) -> Result<Phase, Failure> {
    let (begun, meter) = (now(), load.meter()?);
    let (audience, count) = (Audience::new(begun, guests.len()), guests.len());
    let (gate, connected) = (Arc::new(Semaphore::new(CONNECTING_MAX)), Arc::new(AtomicUsize::new(0)));
    let jobs = guests.into_iter().map(|guest| {
        let (load, audience) = (load.clone(), Arc::clone(&audience));
        let (gate, connected) = (Arc::clone(&gate), Arc::clone(&connected));
        async move {
            let (client, _) = load.connect_through(&gate, &guest).await?;
            connected.fetch_add(1, Ordering::Relaxed);
            subscribe(client, audience).await
        }
    });
    let wait = async {
        while connected.load(Ordering::Relaxed) < count {
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
        audience.wait_for(expected, qos, load.timeout).await;
        audience.stop.cancel();
        Ok(())
    };
    let shown = || format!("{name}: {} of {expected}", audience.copies());
    let (received, ()) = tokio::try_join!(run_all(jobs.collect(), progress, shown), wait)?;
    let cost = meter.read()?;
    let Arrivals { came, doubled, late } = received.iter().map(|it| it.seen.arrivals()).sum();
    let last_at = received.iter().filter_map(|it| it.last_at).max().unwrap_or(begun);
    Ok(Phase {
        name,
        messages: came,
        lost: expected.saturating_sub(came),
        doubled,
        out_of_order: has_order.then_some(late),
        time: last_at - begun,
        cost,
    })
}

impl Phase {
    fn per_second(&self) -> f64 {
        self.messages as f64 / self.time.as_secs_f64().max(f64::MIN_POSITIVE)
    }

    fn json(&self) -> Value {
        json!({
            "name": self.name, "messages": self.messages, "lost": self.lost, "doubled": self.doubled,
            "out_of_order": self.out_of_order, "seconds": self.time.as_secs_f64(),
            "per_second": self.per_second(), "cost": self.cost.json(self.messages),
        })
    }

    fn row(&self) -> Vec<String> {
        let counts = [self.messages, self.lost, self.doubled].map(|it| it.to_string());
        std::iter::once(self.name.to_owned())
            .chain(counts)
            .chain([
                self.out_of_order.map_or("-".to_owned(), |late| late.to_string()),
                format!("{:.3} s", self.time.as_secs_f64()),
                format!("{:.0}", self.per_second()),
            ])
            .chain(self.cost.cells(self.messages))
            .collect()
    }
}

/// Prints all phases. In JSON they are added to the fields of `about`.
pub(super) fn say(mut about: Value, phases: &[Phase], is_json: bool) -> Result<(), Failure> {
    if is_json {
        about["phases"] = phases.iter().map(Phase::json).collect();
        return say_json(&about);
    }
    let header = ["phase", "messages", "lost", "duplicated", "out of order", "time", "per second"];
    let header: Vec<&str> = header.into_iter().chain(Cost::HEADER).collect();
    say_table(&header, phases.iter().map(Phase::row))
}
