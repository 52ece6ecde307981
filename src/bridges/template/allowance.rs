//! The memory that the conditions and templates of one message may take.
//!
//! Nearly every message needs little, and takes nothing from the shared [`Budget`]. If its allowance runs out, the
//! result is discarded, and the work is done again with a reservation. So a full budget only delays a message, and no
//! result depends on what other threads are doing.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use flockmq_runtime::budget::{Budget, UNRESERVED_BYTES_MAX};
use flockmq_runtime::tasks;
use minijinja::value::Object;
use minijinja::{State, Value};

use crate::connector::Rejection;

/// The reservation for a message, if the budget is that large: so many bytes, or this multiple of a larger payload.
const RESERVATION_BYTES_MIN: usize = 128 << 20;
const RESERVATION_PER_BYTE: usize = 8;
/// The name under which filters find the allowance. Expressions cannot use it, because it is not a known variable.
const VARIABLE: &str = "_allowance";
/// The problem of a template whose allowance has run out. Users see [`OverBudget`] instead.
pub(crate) const EXCEEDED: &str = "needs too much memory";

/// The bytes that may still be allocated. Freed memory is not given back, so the sum errs on the safe side.
#[derive(Debug)]
pub(crate) struct Allowance {
    left: AtomicUsize,
    is_exceeded: AtomicBool,
    is_reserved: bool,
}

/// A message needs more than its reservation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OverBudget {
    reserved_bytes: usize,
}

/// Does some work for a message, and once more with a reservation if it needs one. The work must have no effect other
/// than its result.
pub(super) fn within_budget<T>(
    payload_len: usize,
    mut work: impl FnMut(Arc<Allowance>) -> T,
) -> Result<T, OverBudget> {
    let mut attempt = |bytes, is_reserved| {
        let allowance = Allowance::new(bytes, is_reserved);
        let result = work(Arc::clone(&allowance));
        (!allowance.is_exceeded()).then_some(result)
    };
    if let Some(result) = attempt(UNRESERVED_BYTES_MAX, false) {
        return Ok(result);
    }
    let budget = Budget::shared();
    let wanted = RESERVATION_BYTES_MIN.max(payload_len.saturating_mul(RESERVATION_PER_BYTE));
    let reserved_bytes = wanted.min(budget.capacity());
    // The wait and the work can take seconds, in which the other tasks of this thread must go on.
    tasks::in_bulk(reserved_bytes, || {
        let _reservation = budget.reserve_blocking(reserved_bytes);
        attempt(reserved_bytes, true).ok_or(OverBudget { reserved_bytes })
    })
}

impl Allowance {
    fn new(bytes: usize, is_reserved: bool) -> Arc<Self> {
        Arc::new(Self { left: AtomicUsize::new(bytes), is_exceeded: AtomicBool::new(false), is_reserved })
    }

    /// An allowance for a message that is known to be small.
    pub(crate) fn unlimited() -> Arc<Self> {
        Self::new(usize::MAX, true)
    }

    /// The name and the value by which [`Allowance::of`] finds it.
    pub(super) fn as_variable(self: &Arc<Self>) -> (&'static str, Value) {
        (VARIABLE, Value::from_dyn_object(Arc::clone(self)))
    }

    /// The allowance of the evaluation that has called a filter.
    pub(super) fn of(state: &State<'_, '_>) -> Arc<Self> {
        let found = state.lookup(VARIABLE).and_then(|value| value.downcast_object());
        found.unwrap_or_else(|| Self::new(UNRESERVED_BYTES_MAX, false))
    }

    /// Counts an allocation before it is made. If it fails, the caller skips the allocation and may return anything.
    pub(crate) fn take(&self, bytes: usize) -> Result<(), &'static str> {
        self.check(bytes)?;
        // Only one thread uses an allowance. The engine requires its values to be `Sync`.
        self.left.store(self.left.load(Ordering::Relaxed) - bytes, Ordering::Relaxed);
        Ok(())
    }

    /// Like [`Allowance::take`], for memory that is freed again at once.
    pub(super) fn check(&self, bytes: usize) -> Result<(), &'static str> {
        if self.left.load(Ordering::Relaxed) < bytes {
            self.set_exceeded();
            return Err(EXCEEDED);
        }
        Ok(())
    }

    pub(super) fn left(&self) -> usize {
        self.left.load(Ordering::Relaxed)
    }

    /// Does some work during which the allowance cannot run out, and whose allocations are not counted.
    pub(super) fn suspended<T>(&self, work: impl FnOnce() -> T) -> T {
        let left = self.left.swap(usize::MAX, Ordering::Relaxed);
        let result = work();
        self.left.store(left, Ordering::Relaxed);
        result
    }

    pub(super) fn set_exceeded(&self) {
        self.left.store(0, Ordering::Relaxed);
        self.is_exceeded.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_exceeded(&self) -> bool {
        self.is_exceeded.load(Ordering::Relaxed)
    }

    /// Whether it is a part of the shared budget.
    pub(super) fn is_reserved(&self) -> bool {
        self.is_reserved
    }
}

impl Object for Allowance {}

impl From<OverBudget> for Rejection {
    fn from(OverBudget { reserved_bytes }: OverBudget) -> Self {
        Self::new(format!(
            "it is too large for its condition or templates, which may take {} MiB of memory on this node",
            reserved_bytes >> 20
        ))
    }
}

/// A buffer that grows only within an allowance and a limit.
pub(crate) struct Output<'a> {
    pub(crate) bytes: Vec<u8>,
    allowance: &'a Allowance,
    bytes_max: usize,
}

impl<'a> Output<'a> {
    pub(crate) fn new(allowance: &'a Allowance, bytes_max: usize) -> Self {
        Self { bytes: Vec::new(), allowance, bytes_max }
    }

    /// Makes room for at least this many more bytes.
    pub(crate) fn reserve(&mut self, bytes: usize) -> io::Result<()> {
        const CAPACITY_MIN: usize = 64;
        let needed = self.bytes.len() + bytes;
        if needed <= self.bytes.capacity() {
            return Ok(());
        }
        if self.bytes_max < needed {
            return Err(io::ErrorKind::FileTooLarge.into());
        }
        let capacity = needed.max(2 * self.bytes.capacity()).max(CAPACITY_MIN).min(self.bytes_max);
        self.allowance.take(capacity - self.bytes.capacity()).map_err(|_| io::ErrorKind::OutOfMemory)?;
        self.bytes.reserve_exact(capacity - self.bytes.len());
        Ok(())
    }
}

impl io::Write for Output<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all(bytes).map(|()| bytes.len())
    }

    #[inline]
    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.bytes.capacity() - self.bytes.len() < bytes.len() {
            self.reserve(bytes.len())?;
        }
        self.bytes.extend_from_slice(bytes);
        Ok(())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_is_repeated_once_with_a_reservation() {
        let reservation = RESERVATION_BYTES_MIN.min(Budget::shared().capacity());
        for (bytes, expected) in [
            (UNRESERVED_BYTES_MAX, Some(1)),
            (UNRESERVED_BYTES_MAX + 1, Some(2)),
            (reservation, Some(2)),
            (reservation + 1, None),
        ] {
            let mut attempts = 0;
            let work = |allowance: Arc<Allowance>| {
                _ = allowance.take(bytes);
                attempts += 1;
                attempts
            };
            assert_eq!(within_budget(0, work).ok(), expected, "{bytes}");
        }
    }
}
