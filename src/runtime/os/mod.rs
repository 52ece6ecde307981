//! Everything that differs between Unix systems. No other module of the product is compiled for one system only, or
//! reads `/proc` or `/sys`. Calls that all Unix systems have are made where they are needed.
//!
//! A fact that the system does not provide is `None`, never an estimate. [`limitations()`] lists what is missing, and
//! the node logs that list when it starts.
//!
//! `scripts/check-macos` compiles this module by itself. So it must import nothing from the rest of the crate, and no
//! libraries but rustix, socket2 and tokio.

mod limitations;
pub mod memory;
pub mod process;
pub mod socket;

use std::time::Duration;

pub use self::limitations::{Limitation, limitations};

/// The file in which Linux shows the host name, for code that sees a machine only through its files.
pub const HOST_NAME_FILE: &str = "/proc/sys/kernel/hostname";

/// The machine's host name; `None` if it is not UTF-8.
#[must_use]
pub fn host_name() -> Option<String> {
    let system = rustix::system::uname();
    let name = system.nodename().to_str().ok()?;
    Some(name.trim().to_owned())
}

/// The time since the machine started, including the time for which it was suspended.
#[must_use]
#[inline]
pub fn since_boot() -> Option<Duration> {
    #[cfg(target_os = "linux")]
    {
        let time = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        Some(Duration::try_from(time).unwrap_or(Duration::MAX))
    }
    #[cfg(not(target_os = "linux"))]
    {
        None
    }
}

/// Sets the name under which `top` and profilers show the calling thread. Only Linux does so.
pub fn set_thread_name(name: &str) {
    // The name is only an aid for diagnosis, so a failure needs no report.
    _ = std::fs::write("/proc/thread-self/comm", name);
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn host_name_is_the_one_that_linux_shows_in_its_file() {
        let shown = std::fs::read_to_string(HOST_NAME_FILE).unwrap();
        assert_eq!(host_name().as_deref(), Some(shown.trim()));
    }
}
