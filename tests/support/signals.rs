//! Shields a test from the signals that other tests' children cause.

use std::io;

/// Repeats a read that a signal has interrupted. Linux does not restart one on a socket with a timeout, and a
/// SIGCHLD can reach any thread.
pub(crate) fn uninterrupted<T>(mut read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match read() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            outcome => return outcome,
        }
    }
}
