//! A shared memory budget for incomplete or unhandled CONNECTs. Any connection may send a large one, but many
//! at once would take memory from connected clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The budget for all connections together.
const BYTES_MAX: usize = 16 << 20;
/// Bytes that each connection may always buffer; most CONNECTs and TLS ClientHellos are smaller.
const BYTES_FREE: usize = 4 << 10;

/// One connection's share of the budget, released on drop.
#[derive(Debug, Default)]
pub(super) struct Unfinished {
    all: Arc<AtomicUsize>,
    own: usize,
}

/// The budget is exhausted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TooMuch;

impl Unfinished {
    pub(super) fn of(all: &Arc<AtomicUsize>) -> Self {
        Self { all: Arc::clone(all), own: 0 }
    }

    /// Sets the number of bytes that the connection has buffered.
    pub(super) fn set(&mut self, bytes: usize) -> Result<(), TooMuch> {
        let before = std::mem::replace(&mut self.own, bytes);
        if bytes <= before {
            self.all.fetch_sub(before - bytes, Ordering::Relaxed);
            return Ok(());
        }
        let all = self.all.fetch_add(bytes - before, Ordering::Relaxed) + bytes - before;
        if BYTES_FREE < bytes && BYTES_MAX < all { Err(TooMuch) } else { Ok(()) }
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        self.all.fetch_sub(self.own, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connect_buffer_budget_is_shared_and_released() {
        let all = Arc::default();
        let mut many: Vec<Unfinished> = (0..16).map(|_| Unfinished::of(&all)).collect();
        assert!(many.iter_mut().all(|it| it.set(BYTES_MAX / 16).is_ok()));
        let mut late = Unfinished::of(&all);
        assert_eq!((late.set(BYTES_FREE), late.set(BYTES_FREE + 1)), (Ok(()), Err(TooMuch)));
        drop(late);
        many[0].set(0).unwrap();
        assert_eq!(Unfinished::of(&all).set(BYTES_MAX / 16), Ok(()));
        drop(many);
        assert_eq!(all.load(Ordering::Relaxed), 0);
    }
}
