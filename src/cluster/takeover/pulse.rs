//! Detects recent pauses of this process, after which queued input may be stale. Sans-io.

use std::time::{Duration, Instant};

/// Minimum gap between beats that counts as a process pause rather than load.
const PAUSE_MIN: Duration = Duration::from_millis(300);
/// Time after a pause during which this node may still read input that arrived in the pause.
const FOUND_MAX: Duration = Duration::from_secs(1);

/// Regular beats, and the last pause between two of them.
#[derive(Debug, Default)]
pub(crate) struct Pulse {
    /// `None` before the first beat. A slow start is no pause: the listeners know which connections have waited for it.
    last: Option<Instant>,
    pause: Option<Pause>,
}

#[derive(Clone, Copy, Debug)]
struct Pause {
    since: Instant,
    until: Instant,
}

impl Pulse {
    /// To be called much more often than [`PAUSE_MIN`].
    pub(crate) fn beat(&mut self, now: Instant) {
        if let Some(since) = self.silent_since(now) {
            self.pause = Some(Pause { since, until: now });
        }
        self.last = Some(now);
    }

    fn silent_since(&self, now: Instant) -> Option<Instant> {
        self.last.filter(|last| *last + PAUSE_MIN <= now)
    }

    /// The earliest possible arrival time of input that is read now.
    pub(crate) fn earliest(&self, now: Instant) -> Instant {
        let present = self.silent_since(now);
        let past = self.pause.filter(|pause| now < pause.until + FOUND_MAX).map(|pause| pause.since);
        past.or(present).unwrap_or(now)
    }
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock;

    use super::*;

    #[test]
    fn the_time_before_the_first_beat_is_no_pause() {
        let (mut pulse, late) = (Pulse::default(), clock::now() + 2 * PAUSE_MIN);
        assert_eq!(pulse.earliest(late), late);
        pulse.beat(late);
        assert_eq!(pulse.earliest(late), late);
    }

    #[test]
    fn input_read_after_a_process_pause_dates_from_its_start() {
        let start = clock::now();
        let at = |ms: u64| start + Duration::from_millis(ms);
        let mut pulse = Pulse::default();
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
