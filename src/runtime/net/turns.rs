//! Estimates whether several connections on a thread are active at once.
//!
//! On a busy thread, writes for many connections are batched if each connection yields before flushing. With
//! only one active connection, yielding would cost an extra poll for events and wake a second thread to take
//! over polling the network.

use std::cell::Cell;

thread_local! {
    static TURNS: Cell<Turns> = const { Cell::new(Turns { this_time: 0, last_time: 0 }) };
}

/// Counts connection turns between two parks of the thread.
#[derive(Clone, Copy)]
struct Turns {
    this_time: u32,
    /// The count in the last interval that had any turns.
    last_time: u32,
}

/// Begins a connection's turn. Returns true if other connections are probably active: one has already had a
/// turn since the thread last parked, or several did in the previous interval.
pub fn begin() -> bool {
    let Turns { this_time, last_time } = TURNS.get();
    TURNS.set(Turns { this_time: this_time.saturating_add(1), last_time });
    this_time > 0 || last_time > 1
}

/// Must be called when the thread parks. In a runtime that never calls it, every turn but a thread's first
/// counts as shared.
pub fn on_sleep() {
    let Turns { this_time, last_time } = TURNS.get();
    TURNS.set(Turns { this_time: 0, last_time: if this_time == 0 { last_time } else { this_time } });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn turns_are_shared_while_several_fall_between_two_sleeps() {
        assert!(!begin(), "the first of all");
        on_sleep();
        assert!(!begin(), "one the last time, none before it now");
        assert!(begin(), "the second");
        on_sleep();
        on_sleep();
        assert!(begin(), "there were two before, and nothing since");
        on_sleep();
        assert!(!begin(), "alone again");
    }
}
