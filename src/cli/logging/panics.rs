//! Reports the panics of a node. The standard hook writes to stderr itself, and would stall with its reader.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::panic::PanicHookInfo;
use std::time::Duration;

use flockmq_mqtt::visible::visible;
use flockmq_runtime::error;
use flockmq_runtime::logs::file;
use flockmq_runtime::logs::queue::LineQueue;

use super::values::shortened;

/// Time that a panic waits for its report, because an abort may follow. A stalled stderr costs it only once.
const REPORT_TIME_MAX: Duration = Duration::from_millis(100);

/// Reports a panic on stderr, and in the log file if there is one.
pub(super) fn report(stderr: &LineQueue, panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let name = thread.name().unwrap_or("<unnamed>");
    let place = panic.location().map(ToString::to_string).unwrap_or_default();
    let reason = panic.payload_as_str().unwrap_or("no message");
    let backtrace = Some(Backtrace::capture()).filter(|it| it.status() == BacktraceStatus::Captured);
    let backtrace = backtrace.map(|it| it.to_string()).unwrap_or_default();
    let text = format!("thread '{name}' panicked at {place}:\n{}\n{backtrace}", visible(&shortened(reason)));
    let was_idle = stderr.is_idle();
    stderr.push(text.into_bytes());
    if file::of_process().is_some() {
        error!(thread = name, place, reason, "a thread panicked");
    }
    if name == "main" {
        // The process ends with this thread.
        super::finish(None);
    } else if was_idle {
        stderr.drain(REPORT_TIME_MAX);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::process::{Command, Stdio};

    const CHILD: &str = "PANICS_OF_A_CHILD";

    /// The hook belongs to the whole process, so the test runs itself again as a child.
    #[test]
    fn panics_are_shortened_and_do_not_wait_for_an_unread_stderr() {
        if std::env::var_os(CHILD).is_some() {
            crate::cli::logging::guard_stderr().unwrap();
            for _ in 0..2_000 {
                std::panic::catch_unwind(|| panic!("{}", "x".repeat(10_000))).unwrap_err();
            }
            flockmq_runtime::logs::streams::STDERR.finish();
            return;
        }
        let mut command = Command::new("timeout");
        command.arg("60").arg(std::env::current_exe().unwrap());
        command.args(["--nocapture", "panics_are_shortened"]).env(CHILD, "1").env("RUST_LIB_BACKTRACE", "0");
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        assert!(child.wait().unwrap().success());
        let mut lines = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
        assert!(lines.next().unwrap().contains("panicked at src/cli/logging/panics.rs"));
        assert!(lines.next().unwrap().contains("[10000 bytes in all]"));
    }
}
