//! The process's limit on open file descriptors.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Descriptors reserved for peer links, files and the HTTP server.
const RESERVED: usize = 512;

/// Raises the soft limit to the hard limit, and returns the number of client connections that allows.
#[must_use]
pub fn for_clients() -> usize {
    let limit = getrlimit(Resource::Nofile);
    // If this is not permitted, the limit stays unchanged.
    _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, maximum: limit.maximum });
    let current = getrlimit(Resource::Nofile).current;
    left_of(current.map_or(usize::MAX, |current| usize::try_from(current).unwrap_or(usize::MAX)))
}

/// Descriptors left for clients. Under a low limit they get three quarters.
fn left_of(limit: usize) -> usize {
    limit - RESERVED.min(limit / 4)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_and_files_have_descriptors_whatever_clients_take() {
        assert_eq!([100, 1_024, 20_000].map(left_of), [75, 768, 19_488]);
        assert!(0 < for_clients());
    }
}
