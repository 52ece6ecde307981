//! Limits the spool of a peer that stores messages more slowly than they are published. Sans-io.
//!
//! A spool's memory is sized for an outage. Filling it under overload only adds delay, and work: what waits for longer
//! than `cluster.forward_timeout` is also written to this node's disk and standby.

/// The smallest limit. It keeps a link busy while the peer commits.
pub(super) const BYTES_MIN: usize = 2 << 20;

/// The size of a spool above which its publishers wait.
#[derive(Debug)]
pub(super) struct Window {
    /// `None` while the peer stores nothing at all.
    limit: Option<usize>,
    /// The limit for a peer that keeps up.
    pub(super) bytes_max: usize,
    bytes: usize,
    is_lagging: bool,
    /// The checks since the spool last shrank.
    idle_checks: u32,
}

impl Window {
    pub(super) fn new(bytes_max: usize) -> Self {
        let bytes_max = bytes_max.max(BYTES_MIN);
        Self { limit: Some(bytes_max), bytes_max, bytes: 0, is_lagging: false, idle_checks: 0 }
    }

    /// Records the spool's size, and returns its limit.
    pub(super) fn on_level(&mut self, bytes: usize) -> Option<usize> {
        let drained = std::mem::replace(&mut self.bytes, bytes).saturating_sub(bytes);
        if 0 < drained {
            self.idle_checks = 0;
            if self.is_lagging {
                // Publishers get half of the peer's throughput, so they need not wait for the end of a long backlog.
                self.limit = self.limit.map(|limit| limit.saturating_sub(drained / 2).max(BYTES_MIN));
            }
        }
        self.limit
    }

    /// Call at regular intervals. `is_old` says whether the oldest message has waited too long. That counts only just
    /// after the peer has stored some, because a peer may commit rarely and still keep up.
    pub(super) fn check(&mut self, is_old: bool, idle_checks_max: u32) {
        if self.idle_checks == 0 || self.bytes == 0 {
            let limit = self.limit.unwrap_or(usize::MAX);
            (self.is_lagging, self.idle_checks) = (is_old, 0);
            self.limit = Some(if is_old {
                limit.min(self.bytes + BYTES_MIN)
            } else {
                limit.saturating_add(limit / 8).min(self.bytes_max)
            });
        } else if idle_checks_max < self.idle_checks {
            self.limit = None;
        }
        self.idle_checks = self.idle_checks.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: usize = 1 << 20;

    /// Publishers offer 2 MB for each check. Returns how much is accepted.
    fn step(window: &mut Window, stored: usize, is_old: bool) -> usize {
        let left = window.bytes.saturating_sub(stored);
        let accepted = window.on_level(left).map_or(2 * MB, |limit| limit.saturating_sub(left).min(2 * MB));
        window.on_level(left + accepted);
        window.check(is_old, 5);
        accepted
    }

    fn lagging() -> Window {
        let mut window = Window::new(16 * MB);
        (0..20).for_each(|check| _ = step(&mut window, 0, 2 < check));
        assert_eq!(window.bytes, 40 * MB, "an outage");
        for _ in 0..100 {
            assert!(MB / 2 <= step(&mut window, MB, true), "publishers never stand still");
        }
        window
    }

    #[test]
    fn backlog_of_a_slow_peer_shrinks_to_the_minimum() {
        let mut window = lagging();
        assert_eq!((step(&mut window, MB, true), window.bytes), (MB, BYTES_MIN));
    }

    #[test]
    fn limit_ends_when_the_peer_stalls() {
        let mut window = lagging();
        let accepted: Vec<usize> = (0..8).map(|_| step(&mut window, 0, true) / MB).collect();
        assert_eq!(accepted, [0, 0, 0, 0, 0, 0, 2, 2]);
    }

    #[test]
    fn limit_grows_when_the_peer_keeps_up() {
        let mut window = lagging();
        (0..30).for_each(|_| _ = step(&mut window, 2 * MB, false));
        assert_eq!(window.limit, Some(16 * MB));
    }

    #[test]
    fn peer_that_commits_rarely_is_not_limited() {
        let mut window = Window::new(16 * MB);
        for check in 0..40 {
            let stored = if check % 4 == 0 { usize::MAX } else { 0 };
            assert_eq!(step(&mut window, stored, stored == 0), 2 * MB);
        }
    }
}
