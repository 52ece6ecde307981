//! The memory that a session gives back while its client is idle.

use super::Session;

impl Session {
    /// Frees the windows and buffers that hold nothing. The session behaves as before.
    pub fn shrink(&mut self) {
        self.outbound.shrink();
    }
}
