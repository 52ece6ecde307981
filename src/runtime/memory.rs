//! The memory that this process may use, and the check before an allocation whose size comes from outside.
//!
//! Linux grants any allocation and kills the process when it touches too much, so a failed allocation is no guard.

use std::io;

use crate::os;

/// Allocations up to this size are not checked, so that a node that is short of memory still reloads its small files.
const UNCHECKED_BYTES_MAX: u64 = 4 << 20;
/// A checked allocation leaves 1/N of its size free, for the error of an estimate.
const MARGIN: u64 = 4;

/// Installed memory, or the lowest cgroup limit of this process if that is less; `None` if unknown.
#[must_use]
pub fn limit() -> Option<u64> {
    os::memory::limit()
}

/// The memory that this process occupies.
#[must_use]
pub fn resident() -> Option<u64> {
    os::memory::resident()
}

/// Checks that this process can allocate `bytes` more. Where the limit is unknown, it can.
///
/// # Errors
/// [`io::ErrorKind::OutOfMemory`], with both sizes.
pub fn check_room(bytes: u64) -> io::Result<()> {
    let needed = bytes.saturating_add(bytes / MARGIN);
    let Some(free) = (UNCHECKED_BYTES_MAX < bytes).then(os::memory::free).flatten() else {
        return Ok(());
    };
    if needed <= free {
        return Ok(());
    }
    let (needed, free) = (needed.div_ceil(1 << 20), free >> 20);
    let problem = format!("it needs about {needed} MiB of memory, and this process has {free} MiB left");
    Err(io::Error::new(io::ErrorKind::OutOfMemory, problem))
}

/// Like [`check_room`], for parsing a text in which each line but blank ones and comments takes `line_bytes`.
///
/// # Errors
/// As for [`check_room`].
pub fn check_room_for_lines(text: &str, line_bytes: u64) -> io::Result<()> {
    let lines = text.lines().map(str::trim_start).filter(|line| !line.is_empty() && !line.starts_with('#'));
    check_room(lines.map(|line| line_bytes + line.len() as u64).sum())
}
