//! Support for process tests: real nodes, raw and real clients, and polling instead of fixed sleeps.

pub(crate) mod chance;
pub(crate) mod clients;
pub(crate) mod clock;
pub(crate) mod driver;
pub(crate) mod flock;
pub(crate) mod heap_meter;
pub(crate) mod http;
pub(crate) mod inbox;
pub(crate) mod log;
pub(crate) mod mosquitto;
pub(crate) mod mqtt;
pub(crate) mod node;
pub(crate) mod peer;
pub(crate) mod ports;
pub(crate) mod relay;
pub(crate) mod servers;
pub(crate) mod service;
pub(crate) mod signals;
pub(crate) mod wire;

use std::fmt::Debug;
use std::io::{self, Write as _};
use std::thread;
use std::time::{Duration, Instant};

/// Timeout for one test step. Generous, because test machines are slow and shared.
pub(crate) const PATIENCE: Duration = Duration::from_secs(30);

/// Interval between checks of a condition.
const POLL: Duration = Duration::from_millis(10);

/// Fails in the quick tier of `scripts/test`, where every user must get the same tests.
pub(crate) fn needs_root() {
    let is_quick = std::env::var_os("TESTS_WITHOUT_ROOT").is_some();
    assert!(
        !is_quick,
        "this test needs root, so it cannot be the first of a promise in docs/guarantees.toml"
    );
}

/// Says that the current test cannot run here. `scripts/test` lists these lines at its end.
pub(crate) fn skip(reason: &str) {
    needs_root();
    let line =
        format!("SKIPPED {}: {}\n", thread::current().name().unwrap_or("a test"), reason.replace('\n', " "));
    // The test runner hides what `eprintln!` prints in a test that passes.
    io::stderr().write_all(line.as_bytes()).expect("stderr is open");
}

/// Polls `look` until it returns a value. Panics with `what` after `limit`.
#[track_caller]
pub(crate) fn wait_for<T>(what: &str, limit: Duration, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + limit;
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "waited {limit:?} in vain: {what}");
        thread::sleep(POLL);
    }
}

/// Looks at a value until `wanted` holds for it; the failure shows the last value seen.
#[track_caller]
pub(crate) fn wait_until<T: Debug>(
    what: &str,
    limit: Duration,
    mut look: impl FnMut() -> T,
    wanted: impl Fn(&T) -> bool,
) -> T {
    let deadline = Instant::now() + limit;
    loop {
        let seen = look();
        if wanted(&seen) {
            return seen;
        }
        assert!(Instant::now() < deadline, "waited {limit:?} in vain: {what}; last seen: {seen:#?}");
        thread::sleep(POLL);
    }
}

/// Frees a listener's port at once, although a child that another test is starting may hold a copy of the socket.
pub(crate) fn close_listener(listener: std::net::TcpListener) {
    _ = socket2::Socket::from(listener).shutdown(std::net::Shutdown::Both);
}
