//! Resource use of local processes.

use std::time::Duration;

use flockmq_runtime::os::process::{self, DIRECTORY, Process};

use crate::cli::console::Failure;

/// Processor time and memory.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Usage {
    pub(super) cpu: Duration,
    pub(super) rss_bytes: u64,
}

impl Usage {
    /// The total use of these processes.
    pub(super) fn of(processes: &[u32]) -> Result<Self, Failure> {
        let mut sum = Self::default();
        for id in processes {
            let usage = read(&Process::with_id(*id)).ok_or_else(|| {
                Failure::new(format!("process {id} is not in {DIRECTORY}; --pid needs running processes"))
            })?;
            sum.cpu += usage.cpu;
            sum.rss_bytes += usage.rss_bytes;
        }
        Ok(sum)
    }

    /// The use of this process. Where the system does not show its memory, only the processor time is set.
    pub(super) fn own() -> Self {
        read(&Process::current()).unwrap_or_else(|| Self { cpu: process::cpu_time(), rss_bytes: 0 })
    }
}

fn read(process: &Process) -> Option<Usage> {
    Some(Usage { cpu: process.cpu_time()?, rss_bytes: process.resident_bytes()? })
}
