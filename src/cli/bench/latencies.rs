//! Latency histograms.

use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use serde_json::{Value, json};

/// Latencies are capped at one hour, in microseconds.
const TIME_MAX_US: u64 = 3_600_000_000;
/// Significant digits of the histogram.
const DIGITS: u8 = 3;

/// A latency histogram of constant size.
#[derive(Debug)]
pub(super) struct Latencies {
    micros: Mutex<Histogram<u64>>,
}

impl Default for Latencies {
    fn default() -> Self {
        let micros = Histogram::new_with_max(TIME_MAX_US, DIGITS).expect("both are in range");
        Self { micros: Mutex::new(micros) }
    }
}

impl Latencies {
    pub(super) fn add(&self, latency: Duration) {
        self.add_micros(&mut vec![u64::try_from(latency.as_micros()).unwrap_or(u64::MAX)]);
    }

    /// Drains `several` into the histogram.
    pub(super) fn add_micros(&self, several: &mut Vec<u64>) {
        if !several.is_empty() {
            let mut micros = self.micros.lock();
            several.drain(..).for_each(|it| micros.saturating_record(it));
        }
    }

    /// The p50, p99, p99.9 and maximum, in milliseconds.
    pub(super) fn summary(&self) -> Summary {
        let micros = self.micros.lock();
        let at = |quantile| micros.value_at_quantile(quantile).min(micros.max()) as f64 / 1_000.0;
        Summary { p50_ms: at(0.5), p99_ms: at(0.99), p999_ms: at(0.999), max_ms: at(1.0) }
    }
}

/// The reported percentiles.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Summary {
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) p999_ms: f64,
    pub(super) max_ms: f64,
}

impl Summary {
    pub(super) fn json(self) -> Value {
        json!({
            "p50_ms": self.p50_ms, "p99_ms": self.p99_ms, "p999_ms": self.p999_ms, "max_ms": self.max_ms,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_percentiles_are_accurate_to_a_thousandth() {
        let check = |millis: &[u64], expected: [f64; 4]| {
            let latencies = Latencies::default();
            millis.iter().for_each(|&millis| latencies.add(Duration::from_millis(millis)));
            let Summary { p50_ms, p99_ms, p999_ms, max_ms } = latencies.summary();
            for (seen, expected) in [p50_ms, p99_ms, p999_ms, max_ms].into_iter().zip(expected) {
                assert!(
                    (seen - expected).abs() <= expected / 1_000.0,
                    "{seen} and not {expected}: {millis:?}"
                );
            }
        };
        check(&[], [0.0; 4]);
        check(&[7], [7.0; 4]);
        check(&[3, 1, 2], [2.0, 3.0, 3.0, 3.0]);
        check(&(1..=1_000).collect::<Vec<_>>(), [500.0, 990.0, 999.0, 1_000.0]);
        check(&[u64::MAX / 1_000], [3_600_000.0; 4]);
    }
}
