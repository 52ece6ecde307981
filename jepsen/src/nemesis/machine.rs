//! Faults applied to a process from outside: CPU quota, descriptor limit, wall clock, and garbage at its
//! port.

use std::fs;
use std::net::{TcpStream, UdpSocket};
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use rustix::process::{Pid, Resource, Rlimit, prlimit};

use crate::chance::Chance;
use crate::groups::Group;
use crate::history::Node;
use crate::net;
use crate::watch;

/// Limits a process to `percent` of one CPU until the group is dropped.
pub(super) fn slow_down(pid: Pid, percent: u64) -> Result<Group> {
    let limits = [("cpu.cfs_period_us", 100_000), ("cpu.cfs_quota_us", percent * 1_000)];
    let group = Group::new("cpu", &pid.as_raw_nonzero().to_string(), &limits)?;
    group.take(pid)?;
    Ok(group)
}

/// From now on the process gets no further descriptor.
pub(super) fn exhaust_descriptors(pid: Pid) -> Result<()> {
    let open = watch::descriptors(pid.as_raw_nonzero().get().unsigned_abs())?;
    set_descriptors(pid, Some(open))
}

pub(super) fn return_descriptors(pid: Pid) -> Result<()> {
    set_descriptors(pid, None)
}

fn set_descriptors(pid: Pid, current: Option<u64>) -> Result<()> {
    let maximum = rustix::process::getrlimit(Resource::Nofile).maximum;
    prlimit(Some(pid), Resource::Nofile, Rlimit { current: current.or(maximum), maximum })?;
    Ok(())
}

/// Writes the libfaketime setting: an offset in seconds and an optional rate.
pub(super) fn set_clock(file: &Path, text: &str) -> Result<()> {
    // Rename atomically, so that the node never reads a partial file.
    let next = file.with_extension("clock-next");
    fs::write(&next, format!("{text}\n"))?;
    Ok(fs::rename(next, file)?)
}

/// Some datagrams and one connection with random bytes.
pub(super) fn throw_garbage(node: Node, chance: &mut Chance) {
    let target = (net::client_address(node), 7_946);
    let mut bytes = |size: usize| (0..size).map(|_| chance.next() as u8).collect::<Vec<u8>>();
    // Whether any of it arrives does not matter: the faults of a run are counted by what was tried.
    if let Ok(socket) = UdpSocket::bind("0.0.0.0:0") {
        for size in [0, 1, 64, 122, 1_200, 9_000] {
            let _ = socket.send_to(&bytes(size), target);
        }
    }
    if let Ok(mut stream) = TcpStream::connect_timeout(&target.into(), Duration::from_millis(100)) {
        use std::io::Write;
        let _ = stream.set_write_timeout(Some(Duration::from_millis(100)));
        let _ = stream.write_all(&bytes(300));
    }
}
