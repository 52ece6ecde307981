//! Stdout and stderr of a node, each behind a queue: the reader of a pipe or a terminal may stall for ever.

use std::io::{self, Write};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use super::queue::LineQueue;

/// Time that the end of the process waits for the reader of a stream.
const FLUSH_TIME_MAX: Duration = Duration::from_secs(3);

/// The standard output of this process.
pub static STDOUT: Stream = Stream::new("stdout", |line| io::stdout().write_all(line));
/// The standard error of this process.
pub static STDERR: Stream = Stream::new("stderr", |line| io::stderr().write_all(line));

/// A standard stream. It has no queue in a command that runs no node.
pub struct Stream {
    name: &'static str,
    write: fn(&[u8]) -> io::Result<()>,
    queue: OnceLock<Arc<LineQueue>>,
}

impl Stream {
    const fn new(name: &'static str, write: fn(&[u8]) -> io::Result<()>) -> Self {
        Self { name, write, queue: OnceLock::new() }
    }

    /// The stream's queue, which the first call starts.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn queued(&self) -> io::Result<Arc<LineQueue>> {
        if let Some(queue) = self.queue.get() {
            return Ok(Arc::clone(queue));
        }
        let write = self.write;
        let queue = LineQueue::start(self.name, move |lines| {
            lines.iter().map(|line| u64::from(write(line).is_err())).sum()
        })?;
        Ok(Arc::clone(self.queue.get_or_init(|| queue)))
    }

    /// Prints a line, through the queue if there is one.
    pub fn print(&self, line: &str) {
        let line = format!("{line}\n").into_bytes();
        match self.queue.get() {
            Some(queue) => queue.push(line),
            // A failure cannot be reported anywhere.
            None => _ = (self.write)(&line),
        }
    }

    /// Waits a limited time until all lines are written.
    pub fn finish(&self) {
        if let Some(queue) = self.queue.get() {
            queue.drain(FLUSH_TIME_MAX);
        }
    }
}
