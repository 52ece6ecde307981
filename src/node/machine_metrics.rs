//! The metrics of the process, its build and its disk, which are measured at each scrape.

use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use flockmq_runtime::metrics::{Counter, Family, Gauge, Metrics};
use flockmq_runtime::net::clock;
use flockmq_runtime::os::process::{self, Process};
use rustix::process::{Resource, getrlimit};

use crate::config::Machine;

/// The start of the first node of this process, in Unix seconds.
static STARTED: LazyLock<u64> = LazyLock::new(|| clock::unix_ms() / 1_000);

flockmq_runtime::metrics! {
    /// The metrics of the machine.
    pub struct MachineMetrics {
        build: Family<[(&'static str, &'static str); 1], Gauge> = "build_info", "Always 1. Label: `version`";
        disk_free: Gauge = "disk_free_bytes", "Free space on the disk of the data directory; 0 without one";
        disk_size: Gauge = "disk_size_bytes", "Size of the disk of the data directory";
        cpu: Counter<f64, AtomicU64> = "process_cpu_seconds", "User and system CPU time";
        resident: Gauge = "process_resident_memory_bytes", "Resident memory";
        virtual_memory: Gauge = "process_virtual_memory_bytes", "Virtual memory";
        threads: Gauge = "process_threads", "Number of threads";
        open_files: Gauge = "process_open_fds", "Open file descriptors";
        open_files_max: Gauge = "process_max_fds", "Limit of open file descriptors";
        started: Gauge = "process_start_time_seconds", "Start time of the process, in Unix seconds";
    }
}

impl MachineMetrics {
    /// Registers the metrics, and sets those that never change.
    pub(super) fn register(metrics: &Metrics) {
        let this = Self::new(metrics);
        this.build.get_or_create(&[("version", env!("CARGO_PKG_VERSION"))]).set(1);
        set(&this.started, Some(*STARTED));
    }

    /// Blocks on the disk. A figure that the system does not give stays as it was.
    pub(super) fn measure(&self, data_dir: Option<&Path>) {
        let cpu = process::cpu_time();
        self.cpu.inner().store(cpu.as_secs_f64().to_bits(), Ordering::Relaxed);
        let this_process = Process::current();
        set(&self.resident, Machine::resident_bytes());
        set(&self.virtual_memory, this_process.virtual_bytes());
        set(&self.threads, this_process.threads());
        set(&self.open_files, process::open_files());
        set(&self.open_files_max, getrlimit(Resource::Nofile).current);
        let disk = data_dir.and_then(|path| rustix::fs::statvfs(path).ok());
        set(&self.disk_free, disk.as_ref().map(|it| it.f_bavail.saturating_mul(it.f_frsize)));
        set(&self.disk_size, disk.as_ref().map(|it| it.f_blocks.saturating_mul(it.f_frsize)));
    }
}

fn set(gauge: &Gauge, value: Option<u64>) {
    value.inspect(|value| _ = gauge.set(i64::try_from(*value).unwrap_or(i64::MAX)));
}
