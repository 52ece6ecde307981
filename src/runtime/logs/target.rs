//! The macros that write to the log, and the target that they give a line.
//!
//! Users know a module as `flockmq::cluster::raft`: they name it in `log.level` and match it in the lines of the log.
//! The macros of `tracing` would take the path in the crate, `flockmq_cluster::raft`. These macros take the same
//! arguments and use the public path, which is computed at compile time.

/// Writes a line at the level `error`.
#[macro_export]
macro_rules! error {
    ($($line:tt)+) => { $crate::log_line!(ERROR, $($line)+) };
}

/// Writes a line at the level `warn`.
#[macro_export]
macro_rules! warn {
    ($($line:tt)+) => { $crate::log_line!(WARN, $($line)+) };
}

/// Writes a line at the level `info`.
#[macro_export]
macro_rules! info {
    ($($line:tt)+) => { $crate::log_line!(INFO, $($line)+) };
}

/// Writes a line at the level `debug`.
#[macro_export]
macro_rules! debug {
    ($($line:tt)+) => { $crate::log_line!(DEBUG, $($line)+) };
}

#[doc(hidden)]
#[macro_export]
macro_rules! log_line {
    ($level:ident, target: $target:expr, $($line:tt)+) => {
        $crate::logs::target::event!(target: $target, $crate::logs::target::Level::$level, $($line)+)
    };
    ($level:ident, $($line:tt)+) => {{
        const TARGET: &str = $crate::logs::target::Target::of(module_path!()).as_str();
        $crate::log_line!($level, target: TARGET, $($line)+)
    }};
}

pub use tracing::{Level, event};

/// Beginnings of a path in a crate, and their public forms. The first match counts.
const PREFIXES: [(&str, &str); 3] =
    [("flockmq_runtime", "flockmq"), ("flockmq_spans", "flockmq::trace::spans"), ("flockmq_", "flockmq::")];
/// A longer path does not compile.
const TARGET_BYTES_MAX: usize = 96;

/// The public path of a module.
pub struct Target {
    bytes: [u8; TARGET_BYTES_MAX],
    len: usize,
}

impl Target {
    /// Translates a value of `module_path!`.
    #[must_use]
    pub const fn of(path: &str) -> Self {
        let empty = Self { bytes: [0; TARGET_BYTES_MAX], len: 0 };
        let mut at = 0;
        while at < PREFIXES.len() {
            let (own, public) = PREFIXES[at];
            if let Some((start, rest)) = path.as_bytes().split_at_checked(own.len())
                && start.eq_ignore_ascii_case(own.as_bytes())
            {
                return empty.and(public.as_bytes()).and(rest);
            }
            at += 1;
        }
        empty.and(path.as_bytes())
    }

    /// The path as text.
    #[must_use]
    pub const fn as_str(&self) -> &str {
        match str::from_utf8(self.bytes.split_at(self.len).0) {
            Ok(text) => text,
            Err(_) => panic!("a path is cut only behind an ASCII prefix"),
        }
    }

    const fn and(mut self, more: &[u8]) -> Self {
        self.bytes.split_at_mut(self.len).1.split_at_mut(more.len()).0.copy_from_slice(more);
        self.len += more.len();
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_module_keeps_its_public_path_in_every_crate() {
        for (own, public) in [
            ("flockmq_cluster", "flockmq::cluster"),
            ("flockmq_cluster::raft::driver", "flockmq::cluster::raft::driver"),
            ("flockmq_runtime::incidents", "flockmq::incidents"),
            ("flockmq_spans::export", "flockmq::trace::spans::export"),
            ("flockmq::cli::serve", "flockmq::cli::serve"),
        ] {
            assert_eq!(Target::of(own).as_str(), public);
        }
    }
}
