//! Helper processes other than nodes.

use std::process::Child;

/// A child process that is killed on drop, even if the test fails.
pub(crate) struct Process(pub(crate) Child);

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already, so errors are ignored.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
