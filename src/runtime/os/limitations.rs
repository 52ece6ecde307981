//! What this system does not provide, and how a node behaves without it.

use super::{memory, process, since_boot, socket};

/// A fact or a feature that this system does not provide.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limitation {
    /// What is missing, to follow "this system does not provide".
    pub missing: &'static str,
    /// What the node does without it.
    pub consequence: &'static str,
}

/// Probes the system. The list is empty on Linux with `/proc`.
#[must_use]
pub fn limitations() -> Vec<Limitation> {
    let mut found = Vec::new();
    if memory::limit().is_none() {
        found.push(Limitation {
            missing: "the size of its memory or a cgroup limit",
            consequence: "automatic limits suit 4 GiB, and large inputs are not checked against the free memory",
        });
    }
    if memory::resident().is_none() {
        found.push(Limitation {
            missing: "the memory use and thread count of a process",
            consequence: "their metrics stay at 0, and large messages do not wait for free memory",
        });
    }
    if process::open_files().is_none() {
        found.push(Limitation {
            missing: "the number of open file descriptors",
            consequence: "the metric process_open_fds stays at 0",
        });
    }
    if since_boot().is_none() {
        found.push(Limitation {
            missing: "a clock that is known to run while the machine is suspended",
            consequence: "in Raft mode, a node may use an expired lease after the machine resumes",
        });
    }
    if !socket::CAN_LIMIT_UNSENT {
        found.push(Limitation {
            missing: "a limit for the unsent bytes of a socket",
            consequence: "a PINGRESP to a slow client may wait behind a full socket buffer",
        });
    }
    if !socket::HANG_UP_INCLUDES_EOF {
        found.push(Limitation {
            missing: "an event for a closed connection that has unread bytes",
            consequence: "while reading from a client is paused, the node does not notice that it has closed the connection",
        });
    }
    found
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn linux_provides_everything() {
        assert_eq!(limitations(), []);
    }
}
