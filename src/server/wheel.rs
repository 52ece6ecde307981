//! A coarse timing wheel: many deadlines without a timer for each.

use std::time::Duration;

/// The wheel's resolution: entries never fire early, and at most this much late.
pub(super) const TICK: Duration = Duration::from_millis(500);

/// Number of slots. An entry further ahead fires after one revolution, and its owner reschedules it.
const SLOTS: usize = 128;

/// Smallest number of entries at which stale ones are swept.
const SWEEP_MIN: usize = 4_096;

/// Entries by the tick at which they fire. Time is in milliseconds of the caller's clock.
pub(super) struct Wheel<T> {
    slots: Vec<Vec<T>>,
    len: usize,
    /// Number of entries that triggers the next sweep.
    sweep_at: usize,
    /// The next tick to fire.
    next_tick: u64,
}

impl<T> Wheel<T> {
    pub(super) fn new() -> Self {
        Self { slots: (0..SLOTS).map(|_| Vec::new()).collect(), len: 0, sweep_at: SWEEP_MIN, next_tick: 0 }
    }

    /// Removes stale entries once the wheel has doubled since the last sweep; otherwise a storm of short
    /// connections would occupy it for a whole revolution.
    pub(super) fn sweep(&mut self, is_of_use: impl Fn(&T) -> bool) {
        if self.len < self.sweep_at {
            return;
        }
        for slot in &mut self.slots {
            slot.retain(&is_of_use);
            slot.shrink_to(2 * slot.len());
        }
        self.len = self.slots.iter().map(Vec::len).sum();
        self.sweep_at = SWEEP_MIN.max(2 * self.len);
    }

    /// Schedules `thing` for `at_ms`, or earlier if that is more than one revolution ahead.
    pub(super) fn add(&mut self, at_ms: u64, thing: T) {
        let tick = at_ms.div_ceil(TICK.as_millis() as u64);
        let last = self.next_tick + SLOTS as u64 - 1;
        let tick = tick.clamp(self.next_tick, last);
        self.slots[(tick % SLOTS as u64) as usize].push(thing);
        self.len += 1;
    }

    /// Removes and returns the entries due by `now_ms`.
    pub(super) fn advance(&mut self, now_ms: u64) -> Vec<T> {
        let now = now_ms / TICK.as_millis() as u64;
        let mut up = Vec::new();
        while self.next_tick <= now {
            // A slot that kept its capacity would hold room for the largest crowd that ever passed through it.
            up.extend(std::mem::take(&mut self.slots[(self.next_tick % SLOTS as u64) as usize]));
            self.next_tick += 1;
        }
        self.len -= up.len();
        up
    }

    /// Removes and returns all entries.
    pub(super) fn drain(&mut self) -> impl Iterator<Item = T> {
        self.len = 0;
        self.slots.iter_mut().flat_map(std::mem::take)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_timer_fires_and_none_fires_early() {
        let tick = TICK.as_millis() as u64;
        let mut wheel = Wheel::new();
        let times = [1, tick, tick + 1, 5 * tick, 100 * tick];
        for at in times {
            wheel.add(at, at);
        }
        let mut seen = Vec::new();
        for now in (0..=110 * tick).step_by(tick as usize / 2) {
            for at in wheel.advance(now) {
                assert!(at <= now && now < at + 2 * tick, "{at} came up at {now}");
                seen.push(at);
            }
        }
        assert_eq!(seen, times);
    }

    #[test]
    fn distant_timer_fires_after_one_revolution() {
        let tick = TICK.as_millis() as u64;
        let mut wheel = Wheel::new();
        wheel.add(10_000 * tick, "late");
        assert!(wheel.advance((SLOTS as u64 - 2) * tick).is_empty());
        assert_eq!(wheel.advance(SLOTS as u64 * tick), ["late"]);
    }

    #[test]
    fn sweep_removes_stale_timers_and_keeps_live_ones() {
        let mut wheel = Wheel::new();
        for n in 0..100_000 {
            wheel.sweep(|thing| *thing % 100 == 0);
            wheel.add(n % 60_000, n);
        }
        assert!(wheel.len < 2 * SWEEP_MIN, "{} things", wheel.len);
        let left: Vec<u64> = wheel.drain().filter(|thing| thing % 100 == 0).collect();
        assert_eq!(left.len(), 1_000);
    }
}
