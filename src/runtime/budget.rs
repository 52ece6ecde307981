//! The memory that all large inputs share while they are processed.
//!
//! The limit of an input bounds one input. This budget bounds their sum: an input reserves its memory first, and waits
//! if the budget is full. Small inputs reserve nothing, so they never wait behind a large one.

use std::sync::LazyLock;

use parking_lot::{Condvar, Mutex};
use tokio::sync::{Notify, Semaphore};

use crate::headroom::Headroom;
use crate::memory;

/// The memory that an input may take without a reservation.
pub const UNRESERVED_BYTES_MAX: usize = 2 << 20;

/// The budget is this fraction of the process's memory.
const MEMORY_DIVISOR: usize = 8;
/// The smallest budget. It is enough to copy a message of the default maximum size three times.
const CAPACITY_MIN: usize = 64 << 20;
/// The size of the memory if it is unknown.
const MEMORY_DEFAULT: usize = 2 << 30;
/// The memory that a copy in a bridge's queue takes at first, as a multiple of its size: in the session, at the worker, in
/// the store's batch and in its memtable.
const MEMORY_PER_COPY: usize = 4;

static MEMORY_BYTES: LazyLock<usize> =
    LazyLock::new(|| memory::limit().and_then(|bytes| usize::try_from(bytes).ok()).unwrap_or(MEMORY_DEFAULT));
static SHARED: LazyLock<Budget> = LazyLock::new(|| Budget::new(capacity()));
static RECORDS: LazyLock<Budget> = LazyLock::new(|| Budget::new(capacity()));

fn capacity() -> usize {
    (*MEMORY_BYTES / MEMORY_DIVISOR).max(CAPACITY_MIN)
}

/// The largest size that the copies of one message for all bridges may have together. They are all made at once, and must
/// fit beside the two budgets.
#[must_use]
pub fn copies_bytes_max() -> usize {
    MEMORY_BYTES.saturating_sub(2 * capacity()) / MEMORY_PER_COPY
}

/// An amount of memory, from which tasks and threads reserve parts in the order of their arrival.
pub struct Budget {
    capacity: usize,
    usage: Mutex<Usage>,
    /// Has one permit, which the first of the waiting tasks holds.
    first_task: Semaphore,
    freed_for_tasks: Notify,
    freed_for_threads: Condvar,
}

#[derive(Default)]
struct Usage {
    reserved_bytes: usize,
    /// The number of reservations that [`Budget::reserve_blocking`] has granted and that still exist.
    computations: usize,
    /// The tickets by which waiting threads take turns.
    next_ticket: u64,
    served_ticket: u64,
}

/// A part of a budget. Dropping it gives the part back.
#[must_use]
pub struct Reservation<'a> {
    budget: &'a Budget,
    bytes: usize,
    is_computation: bool,
}

impl Budget {
    /// The budget of this process.
    #[must_use]
    pub fn shared() -> &'static Self {
        &SHARED
    }

    /// The budget for the large records that bridges are sending. It is a separate one, because a slow target holds its
    /// part for seconds, and must not delay logins and API requests.
    #[must_use]
    pub fn for_records() -> &'static Self {
        &RECORDS
    }

    /// Creates a budget of this many bytes.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self {
            capacity,
            usage: Mutex::default(),
            first_task: Semaphore::new(1),
            freed_for_tasks: Notify::new(),
            freed_for_threads: Condvar::new(),
        }
    }

    /// The size of the whole budget in bytes.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Waits until there is room. A request for more than the capacity gets the whole budget.
    pub async fn reserve(&self, bytes: usize) -> Reservation<'_> {
        let bytes = bytes.min(self.capacity);
        let _first = self.first_task.acquire().await;
        loop {
            let freed = self.freed_for_tasks.notified();
            if self.take_if_free(bytes) {
                return Reservation { budget: self, bytes, is_computation: false };
            }
            freed.await;
        }
    }

    /// Like [`Budget::reserve`], for code that cannot await. The caller must only compute while it has the reservation:
    /// it must not await, take a lock or reserve again.
    ///
    /// The thread waits only for other such computations, which are running and so will end. It must not wait for a
    /// task, because that task may need this very thread, or a lock that the thread holds. One computation can
    /// therefore run although tasks have filled the budget.
    pub fn reserve_blocking(&self, bytes: usize) -> Reservation<'_> {
        let bytes = bytes.min(self.capacity);
        let mut usage = self.usage.lock();
        let ticket = usage.next_ticket;
        usage.next_ticket += 1;
        self.freed_for_threads.wait_while(&mut usage, |usage| {
            let is_full = 0 < usage.computations && !self.fits(usage, bytes);
            usage.served_ticket != ticket || is_full
        });
        usage.served_ticket += 1;
        usage.reserved_bytes += bytes;
        usage.computations += 1;
        // The thread with the next ticket may fit too.
        self.freed_for_threads.notify_all();
        Reservation { budget: self, bytes, is_computation: true }
    }

    /// While the process is short of memory, there is only one reservation at a time. The earlier ones count against the
    /// free memory, because they may not have been used yet.
    fn fits(&self, usage: &Usage, bytes: usize) -> bool {
        let total = usage.reserved_bytes + bytes;
        total <= self.capacity && (usage.reserved_bytes == 0 || Headroom::shared().has(total))
    }

    fn take_if_free(&self, bytes: usize) -> bool {
        let mut usage = self.usage.lock();
        let fits = self.fits(&usage, bytes);
        if fits {
            usage.reserved_bytes += bytes;
        }
        fits
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        {
            let mut usage = self.budget.usage.lock();
            usage.reserved_bytes -= self.bytes;
            usage.computations -= usize::from(self.is_computation);
        }
        self.budget.freed_for_threads.notify_all();
        self.budget.freed_for_tasks.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn poll<T>(future: Pin<&mut impl Future<Output = T>>) -> Option<T> {
        match future.poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        }
    }

    #[test]
    fn tasks_wait_in_order_until_there_is_room() {
        let budget = Budget::new(10);
        let first = poll(pin!(budget.reserve(6))).unwrap();
        let mut oversized = pin!(budget.reserve(1_000));
        let mut small = pin!(budget.reserve(1));
        assert!(poll(oversized.as_mut()).is_none());
        assert!(poll(small.as_mut()).is_none(), "it fits, but must not starve the earlier one");
        drop(first);
        let whole = poll(oversized).unwrap();
        assert!(poll(small.as_mut()).is_none());
        drop(whole);
        assert!(poll(small).is_some());
    }

    #[test]
    fn a_thread_does_not_wait_for_a_task() {
        let budget = Budget::new(10);
        let of_task = poll(pin!(budget.reserve(10))).unwrap();
        let of_thread = budget.reserve_blocking(10);
        drop(of_task);
        let mut next = pin!(budget.reserve(1));
        assert!(poll(next.as_mut()).is_none());
        drop(of_thread);
        assert!(poll(next).is_some());
    }

    #[test]
    fn threads_never_hold_more_than_the_capacity() {
        let budget = Budget::new(10);
        let held = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            for bytes in [3, 4, 5, 6, 10] {
                let (budget, held) = (&budget, &held);
                scope.spawn(move || {
                    for _ in 0..200 {
                        let _reservation = budget.reserve_blocking(bytes);
                        assert!(held.fetch_add(bytes, Ordering::SeqCst) + bytes <= 10);
                        std::thread::yield_now();
                        held.fetch_sub(bytes, Ordering::SeqCst);
                    }
                });
            }
        });
    }
}
