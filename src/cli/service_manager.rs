//! Reports the node's state to systemd, as sd_notify(3) describes. Without `NOTIFY_SOCKET` nothing is sent.

use std::cell::Cell;
use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::time::Duration;

use flockmq_runtime::warn;
use tokio::time::{sleep, timeout};

use super::console::visible;

/// Interval between reports.
const PAUSE: Duration = Duration::from_secs(1);
/// Moves the deadline of a start or a stop to 90 s from now.
const MORE_TIME: &str = "EXTEND_TIMEOUT_USEC=90000000";

/// The service manager that has started this process, if there is one.
pub(super) struct ServiceManager {
    is_present: bool,
    /// Whether `READY=1` has ended the start.
    has_started: Cell<bool>,
    has_warned: Cell<bool>,
}

impl ServiceManager {
    pub(super) fn from_environment() -> Self {
        let is_present = std::env::var_os("NOTIFY_SOCKET").is_some_and(|socket| !socket.is_empty());
        Self { is_present, has_started: Cell::new(false), has_warned: Cell::new(false) }
    }

    /// Runs work that may outlast the unit's timeout, such as the recovery of a large store or a drain.
    pub(super) async fn without_timeout<T>(&self, status: &str, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            self.send(&format!("STATUS={status}\n{MORE_TIME}"));
            if let Ok(outcome) = timeout(PAUSE, &mut work).await {
                return outcome;
            }
        }
    }

    /// Ends the start once there are no obstacles to readiness, and keeps the unit's status line current. The
    /// start of a node that `awaits_operator` ends at once, because the operator may be waiting for it.
    pub(super) async fn report_readiness(
        &self,
        obstacles: impl Fn() -> Vec<String>,
        awaits_operator: bool,
    ) -> Infallible {
        if !self.is_present {
            std::future::pending::<()>().await;
        }
        let mut reported = None;
        loop {
            let obstacles = obstacles();
            let status = match obstacles.is_empty() {
                true => "STATUS=ready".to_owned(),
                false => format!("STATUS=not ready: {}", visible(&obstacles.join("; "))),
            };
            if !self.has_started.get() {
                self.has_started.set(obstacles.is_empty() || awaits_operator);
                self.send(&format!(
                    "{}\n{status}",
                    if self.has_started.get() { "READY=1" } else { MORE_TIME }
                ));
            } else if reported.as_ref() != Some(&status) {
                self.send(&status);
            }
            reported = Some(status);
            sleep(PAUSE).await;
        }
    }

    /// Runs a reload. One during the start is not reported, because its `READY=1` would end the start.
    pub(super) async fn reloading<T>(&self, reload: impl Future<Output = T>) -> T {
        if !self.has_started.get() {
            return reload.await;
        }
        if let Ok(now) = sd_notify::NotifyState::monotonic_usec_now() {
            self.send(&format!("RELOADING=1\n{now}"));
        }
        let outcome = reload.await;
        self.send("READY=1");
        outcome
    }

    pub(super) fn stopping(&self) {
        self.send("STOPPING=1\nSTATUS=stopping");
    }

    fn send(&self, lines: &str) {
        if self.is_present
            && let Err(error) = notify(lines)
            && !self.has_warned.replace(true)
        {
            warn!(%error, "cannot reach the service manager at NOTIFY_SOCKET");
        }
    }
}

fn notify(lines: &str) -> io::Result<()> {
    sd_notify::notify(&[sd_notify::NotifyState::Custom(lines)])
}
