//! Stops the system's clocks for this program, so that no run depends on the speed of the machine.
//!
//! Only the tasks of a host have simulated time. The checks that ask a node for its status run outside them, and so do
//! the destructors of a crashed host. Both read this clock, at which every host's time begins.

use std::ffi::{c_int, c_long};

/// The seconds and nanoseconds of every clock. On the wall clock, this is the start of 2026.
const TIME: [c_long; 2] = [1_767_225_600, 0];

/// Takes the place of the system's function of that name.
///
/// # Safety
/// `time` points to a `timespec` that may be written, as the system's function asks.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(_clock: c_int, time: *mut [c_long; 2]) -> c_int {
    // SAFETY: the caller keeps the contract above.
    unsafe { time.write(TIME) };
    0
}
