//! The bounded queue in front of each output of a node. Threads that log only append to it, and a thread of its own
//! writes. An output that stalls or fails costs lines, which are counted, and never stops the node.

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::LINES_DROPPED;
use crate::warn;

/// Bytes of the lines that wait for one output.
const QUEUE_BYTES_MAX: usize = 8 << 20;

/// The lines that wait for one output. Each `write` is one line, and neither waits nor fails.
#[derive(Default)]
pub struct LineQueue {
    waiting: Mutex<Waiting>,
    added: Condvar,
    written: Condvar,
}

#[derive(Default)]
struct Waiting {
    lines: Vec<Vec<u8>>,
    /// Bytes of `lines`, and of the lines that are being written.
    bytes: usize,
    /// Dropped lines that the log has not named yet.
    missing: u64,
    /// Whether the thread has work left.
    is_busy: bool,
}

impl LineQueue {
    /// Starts the thread of the output `name`. `write` may block, and returns the number of lines that it has lost.
    pub(super) fn start(
        name: &'static str,
        mut write: impl FnMut(&[Vec<u8>]) -> u64 + Send + 'static,
    ) -> io::Result<Arc<Self>> {
        let queue = Arc::new(Self::default());
        let own = Arc::clone(&queue);
        std::thread::Builder::new().name("log".to_owned()).spawn(move || own.run(name, &mut write))?;
        Ok(queue)
    }

    /// Adds a line, or drops and counts it if the queue is full.
    pub fn push(&self, line: Vec<u8>) {
        let mut waiting = self.waiting.lock();
        if QUEUE_BYTES_MAX < waiting.bytes + line.len() {
            waiting.missing += 1;
            LINES_DROPPED.inc();
            return;
        }
        waiting.bytes += line.len();
        waiting.lines.push(line);
        waiting.is_busy = true;
        drop(waiting);
        self.added.notify_one();
    }

    /// Whether all lines are written or dropped.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        !self.waiting.lock().is_busy
    }

    /// Waits until the queue is idle, for at most `limit`.
    pub fn drain(&self, limit: Duration) {
        self.written.wait_while_for(&mut self.waiting.lock(), |waiting| waiting.is_busy, limit);
    }

    fn run(&self, output: &str, write: &mut dyn FnMut(&[Vec<u8>]) -> u64) {
        loop {
            let lines = self.take();
            let lost = write(&lines);
            LINES_DROPPED.inc_by(lost);
            let bytes: usize = lines.iter().map(Vec::len).sum();
            let mut waiting = self.waiting.lock();
            waiting.bytes -= bytes;
            waiting.missing += lost;
            // The line about the gap needs a working output and room in the queue.
            if lost == 0 && 0 < waiting.missing && waiting.bytes <= QUEUE_BYTES_MAX / 2 {
                let lines = std::mem::take(&mut waiting.missing);
                drop(waiting);
                warn!(lines, output, "lines are missing from this log: the output was slow or failed");
            }
        }
    }

    /// Waits for lines and takes all of them.
    fn take(&self) -> Vec<Vec<u8>> {
        let mut waiting = self.waiting.lock();
        while waiting.lines.is_empty() {
            waiting.is_busy = false;
            self.written.notify_all();
            self.added.wait(&mut waiting);
        }
        std::mem::take(&mut waiting.lines)
    }
}

impl Write for &LineQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line.to_vec());
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_queue_drops_lines_and_counts_them() {
        let queue = LineQueue::default();
        let before = LINES_DROPPED.get();
        (0..10).for_each(|_| (&queue).write_all(&vec![b'x'; QUEUE_BYTES_MAX / 8]).unwrap());
        assert_eq!(queue.waiting.lock().lines.len(), 8);
        assert!(before + 2 <= LINES_DROPPED.get());
    }
}
