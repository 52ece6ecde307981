//! Measures a running node's use of its machine.

use std::num::NonZeroUsize;
use std::time::Duration;

use flockmq_api::cluster::{ListenerVitals, Vitals};
use flockmq_runtime::os;
use flockmq_server::Listeners;

use crate::config::{Config, Machine};

pub(super) fn measure(config: &Config, listeners: &Listeners, uptime: Duration) -> Vitals {
    let cpu = os::process::cpu_time();
    let disk = config.data_dir.as_ref().and_then(|path| rustix::fs::statvfs(path).ok());
    let listeners = config.server.listeners.iter().zip(listeners.connections());
    let listeners = listeners.map(|(listener, connections)| ListenerVitals {
        name: listener.name.clone(),
        kind: listener.kind().to_owned(),
        bind: listener.shown_bind(),
        connections,
        connections_max: listener.connections_max,
    });
    Vitals {
        uptime_ms: uptime.as_millis() as u64,
        cpu_ms: cpu.as_millis() as u64,
        cores: std::thread::available_parallelism().map_or(1, NonZeroUsize::get),
        memory_bytes: Machine::resident_bytes(),
        memory_bytes_max: Machine::here(None).memory,
        data_dir: config.data_dir.clone(),
        disk_free_bytes: disk.as_ref().map(|it| it.f_bavail.saturating_mul(it.f_frsize)),
        disk_bytes: disk.as_ref().map(|it| it.f_blocks.saturating_mul(it.f_frsize)),
        listeners: listeners.collect(),
    }
}
