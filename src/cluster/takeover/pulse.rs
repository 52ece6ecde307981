//! Detects recent pauses of this process, after which queued input may be stale. Sans-io.

use std::time::{Duration, Instant};

/// Minimum gap between beats that counts as a process pause rather than load.
const PAUSE_MIN: Duration = Duration::from_millis(300);
/// Time after a pause during which this node may still read input that arrived in the pause.
const FOUND_MAX: Duration = Duration::from_secs(1);

/// Regular beats, and the last pause between two of them.
#[derive(Debug)]
pub(crate) struct Pulse {
    last: Instant,
    pause: Option<Pause>,
}

#[derive(Clone, Copy, Debug)]
struct Pause {
    since: Instant,
    until: Instant,
}

impl Pulse {
    pub(crate) fn new(now: Instant) -> Self {
        Self { last: now, pause: None }
    }

    /// To be called much more often than [`PAUSE_MIN`].
    pub(crate) fn beat(&mut self, now: Instant) {
        if self.last + PAUSE_MIN <= now {
            self.pause = Some(Pause { since: self.last, until: now });
        }
        self.last = now;
    }

    /// The earliest possible arrival time of input that is read now.
    pub(crate) fn earliest(&self, now: Instant) -> Instant {
        let present = (self.last + PAUSE_MIN <= now).then_some(self.last);
        let past = self.pause.filter(|pause| now < pause.until + FOUND_MAX).map(|pause| pause.since);
        past.or(present).unwrap_or(now)
    }
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock;

    use super::*;

    #[test]
    fn input_read_after_a_process_pause_dates_from_its_start() {
        let start = clock::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let mut pulse = Pulse::new(start);
        (1..=10).for_each(|beat| pulse.beat(at(beat * 20)));
        assert_eq!(pulse.earliest(at(450)), at(450), "a busy moment");
        // The pause is detected both before and after the next beats.
        assert_eq!(pulse.earliest(at(5_000)), at(200));
        pulse.beat(at(5_000));
        assert_eq!(pulse.earliest(at(5_000)), at(200));
        pulse.beat(at(5_020));
        assert_eq!(pulse.earliest(at(5_999)), at(200));
        assert_eq!(pulse.earliest(at(6_000)), at(5_020), "the beats have stopped again");
        (0..=50).for_each(|beat| pulse.beat(at(5_040 + beat * 20)));
        assert_eq!(pulse.earliest(at(6_050)), at(6_050));
    }
}
