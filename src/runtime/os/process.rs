//! Facts about this process and others, from the `/proc` of Linux.

use std::ffi::OsString;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::ffi::OsStringExt as _;
use std::path::PathBuf;
use std::time::Duration;

use rustix::process::Pid;
use rustix::time::{ClockId, clock_gettime};

use super::memory::size_field;

/// Where the system shows its processes. It is public for error messages.
pub const DIRECTORY: &str = "/proc";

/// Clock ticks per second in `/proc`: USER_HZ, the same on all current Linux platforms.
const TICKS_PER_S: f64 = 100.0;

/// The user and system CPU time of this process. Unlike the rest of this module, it needs no `/proc`.
#[must_use]
pub fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ProcessCPUTime)).unwrap_or_default()
}

/// The number of open file descriptors of this process.
#[must_use]
pub fn open_files() -> Option<u64> {
    const FOLDER: &str = "/proc/self/fd";
    // From Linux 6.2 on, the folder's size is the count, which spares reading an entry for each connection.
    match fs::metadata(FOLDER).ok()?.len() {
        0 => Some(fs::read_dir(FOLDER).ok()?.count() as u64),
        count => Some(count),
    }
}

/// All processes that this user may see; `None` if the system does not list them.
#[must_use]
pub fn all() -> Option<Vec<(Pid, Process)>> {
    // FreeBSD and some containers have an empty directory in this place.
    if !Process::current().directory.exists() {
        return None;
    }
    let entries = fs::read_dir(DIRECTORY).ok()?.flatten();
    let processes = entries.filter_map(|entry| {
        let pid = Pid::from_raw(entry.file_name().to_str()?.parse().ok()?)?;
        Some((pid, Process { directory: entry.path() }))
    });
    Some(processes.collect())
}

/// A process, which may have ended. Each method reads the present state, and finds nothing if the process is gone, if
/// this user may not see the fact, or if the system does not show it.
#[derive(Debug)]
pub struct Process {
    directory: PathBuf,
}

/// The listening TCP sockets of a process.
#[derive(Debug)]
pub struct ListeningSockets {
    /// Their local addresses.
    pub addresses: Vec<SocketAddr>,
    /// Whether they were chosen by their user alone, and so may include those of other processes. The descriptors of a
    /// process are hidden once it has dropped its rights.
    pub may_include_others: bool,
}

impl Process {
    /// This process.
    #[must_use]
    pub fn current() -> Self {
        Self { directory: format!("{DIRECTORY}/self").into() }
    }

    /// The process with this id.
    #[must_use]
    pub fn with_id(id: u32) -> Self {
        Self { directory: format!("{DIRECTORY}/{id}").into() }
    }

    /// Whether the process has this name, has not ended, and is in the PID namespace of the caller.
    #[must_use]
    pub fn is_running_as(&self, name: &str) -> bool {
        let status = self.read("status");
        let value = |key| field(&status, key).unwrap_or_default();
        let has_ended = value("State:").starts_with(['Z', 'X']);
        // A process in a container has one id for each nested namespace.
        let is_in_container = 1 < value("NSpid:").split_whitespace().count();
        value("Name:") == name && !has_ended && !is_in_container
    }

    /// Its user and system CPU time, in steps of 10 ms.
    #[must_use]
    pub fn cpu_time(&self) -> Option<Duration> {
        cpu(&self.read("stat"))
    }

    /// The memory that it occupies.
    #[must_use]
    pub fn resident_bytes(&self) -> Option<u64> {
        rss_bytes(&self.read("status"))
    }

    /// The size of its address space.
    #[must_use]
    pub fn virtual_bytes(&self) -> Option<u64> {
        size_field(&self.read("status"), "VmSize:")
    }

    /// The number of its threads.
    #[must_use]
    pub fn threads(&self) -> Option<u64> {
        field(&self.read("status"), "Threads:")?.parse().ok()
    }

    /// Its effective user id and group id.
    #[must_use]
    pub fn owner(&self) -> Option<(u32, u32)> {
        let status = self.read("status");
        let user = effective_id(&status, "Uid:")?.parse().ok()?;
        let group = effective_id(&status, "Gid:")?.parse().ok()?;
        Some((user, group))
    }

    /// Its working directory.
    #[must_use]
    pub fn working_directory(&self) -> Option<PathBuf> {
        fs::read_link(self.directory.join("cwd")).ok()
    }

    /// The binary that it runs.
    #[must_use]
    pub fn executable(&self) -> Option<PathBuf> {
        fs::read_link(self.directory.join("exe")).ok()
    }

    /// The words of its command line, beginning with the command.
    #[must_use]
    pub fn command_line(&self) -> Vec<OsString> {
        let bytes = fs::read(self.directory.join("cmdline")).unwrap_or_default();
        let words = bytes.split_inclusive(|byte| *byte == 0);
        words.map(|word| OsString::from_vec(word.strip_suffix(b"\0").unwrap_or(word).to_vec())).collect()
    }

    /// The names and values of the environment with which it was started.
    #[must_use]
    pub fn environment(&self) -> Vec<(String, String)> {
        let text = self.read("environ");
        let variables = text.split('\0').filter_map(|variable| variable.split_once('='));
        variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    }

    /// The listening TCP sockets that can be its own.
    #[must_use]
    pub fn listening_sockets(&self) -> ListeningSockets {
        const LISTEN: &str = "0A";
        let status = self.read("status");
        let user = effective_id(&status, "Uid:");
        let sockets = self.read("net/tcp") + &self.read("net/tcp6");
        let descriptors = fs::read_dir(self.directory.join("fd")).into_iter().flatten().flatten();
        let files: Vec<PathBuf> = descriptors.filter_map(|entry| fs::read_link(entry.path()).ok()).collect();
        let addresses = sockets.lines().filter_map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let [_, address, _, LISTEN, _, _, _, owner, _, inode, ..] = fields[..] else { return None };
            let is_own = match files.is_empty() {
                true => user == Some(owner) || owner == "0",
                false => files.contains(&format!("socket:[{inode}]").into()),
            };
            socket_address(address).filter(|_| is_own)
        });
        ListeningSockets { addresses: addresses.collect(), may_include_others: files.is_empty() }
    }

    fn read(&self, name: &str) -> String {
        String::from_utf8_lossy(&fs::read(self.directory.join(name)).unwrap_or_default()).into_owned()
    }
}

/// Parses the CPU time. The program name, in parentheses, may contain any character, so fields are counted
/// from its end.
fn cpu(stat: &str) -> Option<Duration> {
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(Duration::from_secs_f64((user + system) as f64 / TICKS_PER_S))
}

fn rss_bytes(status: &str) -> Option<u64> {
    size_field(status, "VmRSS:")
}

fn field<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim)
}

/// The real id comes first in its line, and the effective one second.
fn effective_id<'a>(status: &'a str, name: &str) -> Option<&'a str> {
    field(status, name)?.split_whitespace().nth(1)
}

/// Reads an address of `/proc/net/tcp`, which has words of 32 bits in the machine's byte order.
fn socket_address(text: &str) -> Option<SocketAddr> {
    let (words, port) = text.split_once(':')?;
    let mut bytes = Vec::new();
    for start in (0..words.len()).step_by(8) {
        bytes.extend(u32::from_str_radix(words.get(start..start + 8)?, 16).ok()?.to_ne_bytes());
    }
    let ip = match <[u8; 4]>::try_from(bytes) {
        Ok(v4) => IpAddr::from(v4),
        Err(bytes) => IpAddr::from(<[u8; 16]>::try_from(bytes).ok()?),
    };
    Some(SocketAddr::new(ip.to_canonical(), u16::from_str_radix(port, 16).ok()?))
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

    #[cfg(target_os = "linux")]
    #[test]
    fn this_process_is_described() {
        let process = Process::with_id(std::process::id());
        assert_eq!(process.command_line(), std::env::args_os().collect::<Vec<_>>());
        assert_eq!(process.working_directory(), std::env::current_dir().ok());
        assert_eq!(process.owner().unwrap().0, rustix::process::geteuid().as_raw());
        assert!(process.resident_bytes().unwrap() <= process.virtual_bytes().unwrap());
        assert!(0 < process.threads().unwrap());
        assert!(all().unwrap().iter().any(|(pid, _)| *pid == rustix::process::getpid()));

        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        assert!(process.listening_sockets().addresses.contains(&listener.local_addr().unwrap()));
    }

    #[test]
    fn missing_process_has_no_facts() {
        let process = Process::with_id(u32::MAX);
        assert_eq!(process.cpu_time(), None);
        assert_eq!(process.owner(), None);
        assert!(process.command_line().is_empty());
        assert!(!process.is_running_as("mosquitto"));
    }
}
