//! Waits for the log of a running node, whose lines pass through a queue.

use std::fs;

use super::{PATIENCE, wait_for};

/// Waits until a process has written every line that it has logged so far, so that a test can also trust the absence
/// of a line. Logging wakes the thread `log`, which sleeps again only with an empty queue. This needs no request, so
/// it leaves no trace in the node, and returns at once for one that is paused or has ended.
#[track_caller]
pub(crate) fn wait_written(pid: u32) {
    let is_writing = |thread: fs::DirEntry| {
        let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        stat.contains("(log) R") || stat.contains("(log) D")
    };
    wait_for("the log is written", PATIENCE, || {
        let mut threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        (!threads.any(is_writing)).then_some(())
    });
}
