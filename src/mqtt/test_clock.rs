//! The starting point of time in this crate's tests, which add durations to it instead of sleeping.

use std::time::Instant;

#[expect(clippy::disallowed_methods, reason = "an `Instant` has no other source")]
pub(crate) fn now() -> Instant {
    Instant::now()
}
