//! Helper processes other than nodes.

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};

use crate::support::PATIENCE;

/// A child process that is killed on drop, even if the test fails.
pub(crate) struct Process(pub(crate) Child);

impl Process {
    /// Starts a program whose standard input and output are the other end of the returned stream.
    pub(crate) fn with_stream(command: &mut Command) -> (Self, UnixStream) {
        let (ours, theirs) = UnixStream::pair().expect("a pair of sockets");
        ours.set_read_timeout(Some(PATIENCE)).expect("the time is not zero");
        let theirs = OwnedFd::from(theirs);
        let child = command.stdin(theirs.try_clone().expect("a descriptor")).stdout(theirs).spawn();
        // The stream ends with the program only if the command keeps no copy of it.
        command.stdin(Stdio::null()).stdout(Stdio::null());
        (Self(child.expect("the program starts: run scripts/setup-tests")), ours)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already, so errors are ignored.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
