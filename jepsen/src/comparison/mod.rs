//! The comparison of FlockMQ with other brokers: one workload and the same faults for each, as one table.

mod page;
mod plan;

use std::collections::BTreeMap;
use std::time::Duration;

use crate::broker::Kind;
use crate::cell::Cell;
use crate::run::{Outcome, Summary};
pub(crate) use page::page;
pub(crate) use plan::Plan;
use plan::Row;

/// Default time limit of the report.
pub(crate) const MINUTES: f64 = 40.0;

/// Shortest fault phase in which a fault begins and ends.
const SECONDS_MIN: u64 = 20;

/// The cells in lanes. Lanes run side by side, and the cells of one lane in sequence.
pub(crate) fn lanes<'a>(rows: &'a [Row<'_>]) -> Vec<Vec<&'a Cell>> {
    let mut lanes: BTreeMap<u8, Vec<&Cell>> = BTreeMap::new();
    for row in rows {
        lanes.entry(row.system.lane).or_default().push(&row.cell);
    }
    lanes.into_values().collect()
}

/// The longest fault phase with which every lane is expected to end within `limit`.
pub(crate) fn seconds(lanes: &[Vec<&Cell>], limit: Duration) -> u64 {
    let of_lane = |lane: &Vec<&Cell>| {
        let around: u64 = lane.iter().map(|cell| around(cell.broker)).sum();
        limit.as_secs().saturating_sub(around) / lane.len().max(1) as u64
    };
    lanes.iter().map(of_lane).min().unwrap_or(0).max(SECONDS_MIN)
}

/// Typical seconds of a run beside its fault phase: the start, the last recovery, and the wait for missing messages.
fn around(broker: Kind) -> u64 {
    match broker {
        Kind::Flockmq => 35,
        Kind::Mosquitto | Kind::Rumqttd => 40,
        Kind::Nats | Kind::Rabbitmq => 120,
    }
}

/// Whether every row of FlockMQ within its promise ran and is green, including those with a seeded bug.
pub(crate) fn holds(rows: &[Row<'_>], summaries: &[Summary]) -> bool {
    let mut promised = rows.iter().filter(|row| row.cell.broker == Kind::Flockmq && row.is_promised());
    promised.all(|row| summaries.iter().any(|it| it.cell == row.cell.name && it.outcome == Outcome::Green))
}

#[cfg(test)]
mod tests;
