//! Dates the input that has waited out a pause of this node, so that it replaces nothing newer. Sans-io.
//!
//! The client may have given up on its connection and written again elsewhere. For a while after a pause, the
//! connections that are older than its end are therefore *suspect*, and their retained messages wait. Those of a
//! connection that ends meanwhile are dated to the start of the pause.

use std::time::{Duration, Instant};

use flockmq_mqtt::seeded_bugs::{self, Bug};

use crate::stamp::Stamp;

/// Shortest gap between two ticks after which a CONNECT may be stale.
const GAP_MIN: Duration = Duration::from_millis(300);
/// Shortest gap that makes connections suspect. Longer than [`GAP_MIN`], because their retained messages must wait.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// Running time after a pause in which this node learns which connections have been given up.
const SUSPICION: Duration = Duration::from_secs(1);
/// Most pauses that are told apart. Further ones prolong the last.
const PAUSES_MAX: usize = 64;

/// The record of this node's latest pauses.
#[derive(Debug, Default)]
pub(crate) struct PauseWatch {
    /// The last tick, and the highest time that any known clock showed then, in Unix milliseconds.
    tick: Option<(Instant, u64)>,
    /// The ticks before and after the last gap of [`GAP_MIN`].
    gap: Option<(Instant, Instant)>,
    /// The time of the last stamp at which the node was known to run.
    running: u64,
    /// The pauses of the latest suspicion, oldest first.
    pauses: Vec<Pause>,
    /// The number of writes that were backdated to those pauses, which keeps their order.
    backdated: u64,
    /// The rest of the suspicion.
    left: Duration,
}

/// The times of the stamps before and after a pause.
#[derive(Clone, Copy, Debug)]
struct Pause {
    start: u64,
    end: u64,
    /// Whether the monotonic clock stood still, so that the node has not frozen.
    is_hidden: bool,
}

impl PauseWatch {
    /// Notes that the node serves its clients. Here and below, `fresh` is a stamp that has just been taken.
    pub(super) fn on_tick(&mut self, now: Instant, fresh: Stamp) {
        let (at, unix_ms) = self.tick.unwrap_or((now, 0));
        let passed = now.saturating_duration_since(at);
        if GAP_MIN <= passed {
            self.gap = Some((at, now));
        }
        if !self.look(now, fresh) {
            self.left = self.left.saturating_sub(passed);
        }
        self.running = fresh.time;
        self.tick = Some((now, fresh.unix_ms().max(unix_ms + passed.as_millis() as u64)));
    }

    /// The earliest possible arrival time of input that is read now. A slow start is no pause: the listeners know which
    /// connections have waited for it.
    pub(crate) fn earliest(&self, now: Instant) -> Instant {
        let present = self.tick.map(|(at, _)| at).filter(|at| *at + GAP_MIN <= now);
        let past = self.gap.filter(|(_, until)| now < *until + SUSPICION).map(|(since, _)| since);
        past.or(present).unwrap_or(now)
    }

    /// Whether a connection that began at `epoch` is suspect.
    pub(crate) fn suspects(&mut self, now: Instant, fresh: Stamp, epoch: Stamp) -> bool {
        self.suspects_any(now, fresh) && self.first_pause_of(epoch).is_some()
    }

    /// Whether any connection may be suspect.
    pub(crate) fn suspects_any(&mut self, now: Instant, fresh: Stamp) -> bool {
        self.look(now, fresh);
        self.is_on()
    }

    fn is_on(&self) -> bool {
        !self.left.is_zero()
    }

    /// The stamp for a write of the connection that began at `epoch`. `elsewhere` is the stamp of the topic's message,
    /// if the same client has written it at another node.
    pub(crate) fn stamp(
        &mut self,
        now: Instant,
        fresh: Stamp,
        epoch: Stamp,
        elsewhere: Option<Stamp>,
    ) -> Stamp {
        self.look(now, fresh);
        match self.first_pause_of(epoch) {
            Some(pause) if self.is_on() => self.backdate(pause, fresh, epoch),
            // The client has moved, and the end of its old connection has not arrived.
            Some(Pause { start, .. })
                if epoch.time <= start && elsewhere.is_some_and(|it| start < it.time) =>
            {
                Stamp { time: start, ..fresh }
            }
            _ => fresh,
        }
    }

    /// The stamp for a write of a session with copies. Its client can have moved only by an adoption, which a node that
    /// has noticed its pause and is not frozen can rule out.
    pub(crate) fn stamp_copied(
        &mut self,
        now: Instant,
        fresh: Stamp,
        epoch: Stamp,
        is_frozen: bool,
    ) -> Stamp {
        let has_paused = self.look(now, fresh);
        let hidden = self.pauses.iter().find(|it| self.is_on() && it.is_hidden && epoch.time <= it.end);
        let pause = hidden.or(self.pauses.last().filter(|_| has_paused && is_frozen)).copied();
        pause.map_or(fresh, |pause| self.backdate(pause, fresh, epoch))
    }

    /// The time for a digest: every later write that is stored gets a higher one.
    pub(crate) fn settled_time(&mut self, now: Instant, fresh: Stamp) -> u64 {
        self.look(now, fresh);
        self.pauses.first().filter(|_| self.is_on()).map_or(fresh.time, |pause| pause.start)
    }

    fn first_pause_of(&self, epoch: Stamp) -> Option<Pause> {
        self.pauses.iter().copied().find(|pause| epoch.time <= pause.end)
    }

    fn backdate(&mut self, pause: Pause, fresh: Stamp, epoch: Stamp) -> Stamp {
        self.backdated += 1;
        Stamp { time: fresh.time.min(pause.start.max(epoch.time) + self.backdated), ..fresh }
    }

    /// Returns true if the node has paused since the last tick. The stamps of peers reveal a pause in which this
    /// machine's clocks stood still.
    fn look(&mut self, now: Instant, fresh: Stamp) -> bool {
        let (at, unix_ms) = self.tick.unwrap_or((now, u64::MAX));
        let passed = now.saturating_duration_since(at);
        let stamped = Duration::from_millis(fresh.unix_ms().saturating_sub(unix_ms));
        if passed.max(stamped) < PAUSE_MIN || seeded_bugs::has(Bug::StaleRetainedWins) {
            self.running = fresh.time;
            return false;
        }
        if !self.is_on() {
            (self.pauses, self.backdated) = (Vec::new(), 0);
        }
        let is_hidden = passed + PAUSE_MIN / 2 <= stamped;
        let is_full = PAUSES_MAX <= self.pauses.len();
        match self.pauses.last_mut() {
            Some(last) if is_full || last.start == self.running => {
                (last.end, last.is_hidden) = (fresh.time, last.is_hidden || is_hidden);
            }
            _ => self.pauses.push(Pause { start: self.running, end: fresh.time, is_hidden }),
        }
        self.left = SUSPICION;
        true
    }
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net::clock;

    use super::*;
    use crate::node_id::NodeId;
    use crate::stamp::StampClock;

    fn at(unix_ms: u64) -> Stamp {
        StampClock::new(NodeId::new(1)).stamp(unix_ms)
    }

    #[test]
    fn write_of_an_old_connection_is_backdated_until_the_node_has_run_for_a_while() {
        // The second machine's monotonic clock stands still during the pause.
        for pause_ms in [9_000, 0] {
            let (mut watch, start) = (PauseWatch::default(), clock::now());
            let after = |ms: u64| start + Duration::from_millis(pause_ms + ms);
            watch.on_tick(start, at(1_000));
            let before = watch.stamp(start, at(1_001), at(500), None);
            assert_eq!(before, at(1_001));
            let digest = watch.settled_time(after(0), at(10_000));
            let [first, second] = [10_001, 10_002].map(|ms| watch.stamp(after(0), at(ms), at(500), None));
            assert!(before < first && digest < first.time && first < second && second < at(1_002));
            let copied = watch.stamp_copied(after(0), at(10_003), at(500), false);
            assert_eq!(copied.unix_ms(), if pause_ms == 0 { 1_001 } else { 10_003 });
            for ms in (100..=1_100).step_by(100) {
                assert!(watch.suspects(after(ms), at(10_000 + ms), at(500)));
                watch.on_tick(after(ms), at(10_000 + ms));
                assert!(!watch.suspects(after(ms), at(10_002 + ms), at(10_101)), "a new connection");
            }
            assert_eq!(watch.stamp(after(1_150), at(11_150), at(500), Some(at(400))), at(11_150));
            assert!(watch.stamp(after(1_160), at(11_160), at(500), Some(at(5_000))) < at(5_000));
        }
    }

    #[test]
    fn starving_node_dates_a_write_to_the_first_pause_of_its_connection() {
        let (mut watch, start) = (PauseWatch::default(), clock::now());
        let after = |ms| start + Duration::from_millis(ms);
        for ms in [1_000, 3_000, 3_200, 5_000] {
            watch.on_tick(after(ms), at(ms));
        }
        for (epoch_ms, dated_ms) in [(500, 1_000), (2_999, 2_999), (3_100, 3_200)] {
            assert_eq!(watch.stamp(after(7_000), at(7_000), at(epoch_ms), None).unix_ms(), dated_ms);
        }
        assert_eq!(watch.stamp_copied(after(7_000), at(7_000), at(500), true).unix_ms(), 5_000);
    }

    #[test]
    fn steps_of_a_peers_faster_clock_are_no_pause() {
        let (mut watch, start) = (PauseWatch::default(), clock::now());
        for ms in (0..20_000).step_by(200) {
            watch.on_tick(start + Duration::from_millis(ms), at(600_000 + ms / 2_000 * 2_000));
            assert!(!watch.is_on(), "{ms}");
        }
    }

    #[test]
    fn the_time_before_the_first_beat_is_no_pause() {
        let (mut watch, late) = (PauseWatch::default(), clock::now() + 2 * GAP_MIN);
        assert_eq!(watch.earliest(late), late);
        watch.on_tick(late, at(0));
        assert_eq!(watch.earliest(late), late);
    }

    #[test]
    fn input_read_after_a_process_pause_dates_from_its_start() {
        let start = clock::now();
        let after = |ms: u64| start + Duration::from_millis(ms);
        let mut watch = PauseWatch::default();
        (1..=10).for_each(|tick| watch.on_tick(after(tick * 20), at(0)));
        assert_eq!(watch.earliest(after(450)), after(450), "a busy moment");
        // The pause is detected both before and after the next ticks.
        assert_eq!(watch.earliest(after(5_000)), after(200));
        watch.on_tick(after(5_000), at(0));
        assert_eq!(watch.earliest(after(5_000)), after(200));
        watch.on_tick(after(5_020), at(0));
        assert_eq!(watch.earliest(after(5_999)), after(200));
        assert_eq!(watch.earliest(after(6_000)), after(5_020), "the ticks have stopped again");
        (0..=50).for_each(|tick| watch.on_tick(after(5_040 + tick * 20), at(0)));
        assert_eq!(watch.earliest(after(6_050)), after(6_050));
    }
}
