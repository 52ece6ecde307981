//! C24: after the faults, the retained status of every device equals the state of its connection.

use super::Verdict;
use crate::history::{Log, What};

/// C24, in every run that has beacons.
pub(super) fn is_true(log: &Log) -> Option<Verdict> {
    let mut verdict = Verdict::new("C24");
    for event in &log.events {
        let What::Presence { node, devices, are_connected, wrong } = &event.what else { continue };
        verdict.checked += u64::from(*devices);
        let state = if *are_connected { "online" } else { "offline" };
        for device in wrong {
            verdict.violation(|| format!("n{} does not show device {device} as {state}", node + 1));
        }
    }
    (0 < verdict.checked).then_some(verdict)
}
