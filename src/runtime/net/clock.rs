//! The one place that reads a clock.

use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::os;

/// When simulations begin, in milliseconds since 1970.
#[cfg(feature = "simulation")]
const SIMULATED_START_MS: u64 = 1_767_225_600_000;

/// The time that the simulated wall clock has skipped.
#[cfg(feature = "simulation")]
static SKIPPED_MS: std::sync::atomic::AtomicU64 = std::sync::atomic::AtomicU64::new(0);

/// Advances the simulated wall clock of this process, for a time in which no node runs.
#[cfg(feature = "simulation")]
pub fn skip_ms(ms: u64) {
    SKIPPED_MS.fetch_add(ms, std::sync::atomic::Ordering::Relaxed);
}

/// The monotonic time of the runtime: real in production, simulated where a test pauses it.
#[must_use]
#[inline]
pub fn now() -> Instant {
    #[expect(clippy::disallowed_methods, reason = "the one reader of the monotonic clock")]
    tokio::time::Instant::now().into_std()
}

/// The time since the machine started. Unlike [`now`], it also passes while the machine is suspended.
///
/// On a system without such a clock, it is the time by [`now`] since the first call.
#[must_use]
pub fn since_boot() -> Duration {
    #[cfg(feature = "simulation")]
    if let Some(elapsed) = turmoil::sim_elapsed() {
        return elapsed;
    }
    os::since_boot().unwrap_or_else(|| {
        static FIRST: OnceLock<Instant> = OnceLock::new();
        now().saturating_duration_since(*FIRST.get_or_init(now))
    })
}

/// The time until the next multiple of `period`. Periodic tasks that sleep for it share their wake-ups.
#[must_use]
pub fn until_multiple(period: Duration) -> Duration {
    period - Duration::from_nanos((since_boot().as_nanos() % period.as_nanos().max(1)) as u64)
}

/// Reads both clocks at nearly the same instant; the wall clock as in [`unix_ms`].
#[must_use]
pub fn both() -> (Instant, u64) {
    let (now, unix_us) = both_us();
    (now, unix_us / 1_000)
}

/// Like [`both`], with the wall clock in microseconds.
#[must_use]
pub fn both_us() -> (Instant, u64) {
    /// Largest accepted gap between the readings, since the thread may be preempted between them.
    const APART_MAX: Duration = Duration::from_millis(5);
    const LOOKS_MAX: usize = 10;
    let look = || {
        let (before, unix_us) = (now(), unix_us());
        (now().saturating_duration_since(before), before, unix_us)
    };
    let mut closest = look();
    for _ in 1..LOOKS_MAX {
        if closest.0 <= APART_MAX {
            break;
        }
        closest = closest.min(look());
    }
    let (_, now, unix_us) = closest;
    (now, unix_us)
}

/// Wall-clock time in Unix milliseconds; 0 if the clock is set before 1970.
///
/// This clock can jump, so use it only for incarnations, timestamps and display.
#[must_use]
pub fn unix_ms() -> u64 {
    unix_us() / 1_000
}

/// Like [`unix_ms`], in microseconds.
#[must_use]
pub fn unix_us() -> u64 {
    #[cfg(feature = "simulation")]
    if let Some(elapsed) = turmoil::sim_elapsed() {
        // Deterministic across runs.
        let skipped = SKIPPED_MS.load(std::sync::atomic::Ordering::Relaxed);
        return (SIMULATED_START_MS + skipped) * 1_000
            + u64::try_from(elapsed.as_micros()).unwrap_or(u64::MAX);
    }
    #[expect(clippy::disallowed_methods, reason = "the one reader of the wall clock")]
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_micros()).unwrap_or(u64::MAX)
}

/// Reads a time of RFC 3339 with `Z` or an offset, and returns its distance from 1970.
#[must_use]
pub fn parse_rfc3339(text: &str) -> Option<Duration> {
    let utc = |text: &str| humantime::parse_rfc3339_weak(text).ok()?.duration_since(UNIX_EPOCH).ok();
    let with_offset = || {
        let (time, zone) = text.split_at_checked(text.len().checked_sub(6)?)?;
        let (hours, minutes) = zone.get(1..)?.split_once(':')?;
        let shift = Duration::from_secs(
            u64::from(hours.parse::<u8>().ok()?) * 3_600 + u64::from(minutes.parse::<u8>().ok()?) * 60,
        );
        if zone.starts_with('+') {
            utc(time)?.checked_sub(shift)
        } else {
            Some(utc(time).filter(|_| zone.starts_with('-'))? + shift)
        }
    };
    with_offset().or_else(|| utc(text))
}
