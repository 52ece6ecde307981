//! Resource use of local processes, read from `/proc`.

use std::time::Duration;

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
        for process in processes {
            let usage = read(&process.to_string()).ok_or_else(|| {
                Failure::new(format!("process {process} is not in /proc; --pid needs running processes"))
            })?;
            sum.cpu += usage.cpu;
            sum.rss_bytes += usage.rss_bytes;
        }
        Ok(sum)
    }

    /// The use of this process; zero without `/proc`.
    pub(super) fn own() -> Self {
        read("self").unwrap_or_default()
    }
}

/// Clock ticks per second in `/proc`: USER_HZ, the same on all current Linux platforms.
const TICKS_PER_S: f64 = 100.0;

fn read(process: &str) -> Option<Usage> {
    let file = |name: &str| std::fs::read_to_string(format!("/proc/{process}/{name}")).ok();
    Some(Usage { cpu: cpu(&file("stat")?)?, rss_bytes: rss_bytes(&file("status")?)? })
}

/// Parses the CPU time. The program name, in parentheses, may contain any character, so fields are counted
/// from its end.
fn cpu(stat: &str) -> Option<Duration> {
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let (user, system): (u64, u64) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
    Some(Duration::from_secs_f64((user + system) as f64 / TICKS_PER_S))
}

fn rss_bytes(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()? << 10)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_with_spaces_and_parentheses_moves_no_field() {
        let stat = "7 (a ) b) S 1 1 1 0 -1 0 0 0 0 0 150 50 0 0 20 0 1 0 5 99 3 18446744";
        assert_eq!(cpu(stat), Some(Duration::from_secs(2)));
        assert_eq!(cpu("7 (a) S 1"), None);
    }

    #[test]
    fn memory_is_read_from_vm_rss() {
        assert_eq!(rss_bytes("Name:\ta\nVmSize:\t  99 kB\nVmRSS:\t    12 kB\n"), Some(12 << 10));
        assert_eq!(rss_bytes("Name:\ta\n"), None);
    }
}
