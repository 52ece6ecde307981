//! The machine on which mosquitto's configuration is read.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::net::{IpAddr, Ipv6Addr, TcpListener, ToSocketAddrs as _};
use std::path::{Path, PathBuf};

use flockmq_runtime::files::read_at_most;
use flockmq_runtime::{memory, os};

/// Size limit of a configuration, password or ACL file. A million users fit.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// The files and addresses that a configuration refers to. Tests and the fuzzer supply their own.
pub trait Host {
    /// Reads a whole file.
    ///
    /// # Errors
    /// The file is missing, unreadable or too large.
    fn read(&self, file: &Path) -> io::Result<Vec<u8>>;

    /// Whether a file exists, even if it cannot be read.
    fn has_file(&self, file: &Path) -> bool {
        !self.read(file).is_err_and(|error| is_absent(&error))
    }

    /// Whether this is a file with nothing but white space, such as the newline that a failed copy leaves.
    #[doc(hidden)]
    fn is_empty(&self, file: &Path) -> bool {
        self.read(file).is_ok_and(|bytes| is_blank(&bytes))
    }

    /// Lists the paths in a directory.
    ///
    /// # Errors
    /// The directory is missing or unreadable.
    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>>;

    /// The addresses of a host name; none if it is unknown.
    fn resolve(&self, name: &str) -> Vec<IpAddr>;

    /// Whether a listener can have an IPv6 address.
    fn has_ipv6(&self) -> bool;

    /// The addresses of a network interface, in the system's order; none if it is unknown.
    fn interface(&self, _name: &str) -> Vec<IpAddr> {
        Vec::new()
    }

    /// Whether the address is one of this machine.
    fn has_address(&self, address: IpAddr) -> bool {
        address.is_loopback()
    }

    /// The machine's name, with which the Client Identifier of a bridge begins.
    fn name(&self) -> String {
        let name = self.read(Path::new(os::HOST_NAME_FILE));
        name.map_or_else(|_| "localhost".to_owned(), |name| String::from_utf8_lossy(&name).trim().to_owned())
    }
}

/// Whether an error says that there is no such file.
fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// The real machine.
#[derive(Clone, Copy, Debug)]
pub struct ThisHost;

impl Host for ThisHost {
    fn read(&self, file: &Path) -> io::Result<Vec<u8>> {
        // Opening a pipe would block.
        if !fs::metadata(file)?.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let too_large = || io::Error::other(format!("more than {FILE_BYTES_MAX} bytes"));
        let bytes = read_at_most(file, FILE_BYTES_MAX)?.ok_or_else(too_large)?;
        // The import decodes the file, and keeps a copy to write.
        memory::check_room(2 * bytes.len() as u64).map(|()| bytes)
    }

    fn has_file(&self, file: &Path) -> bool {
        !fs::metadata(file).is_err_and(|error| is_absent(&error))
    }

    /// A pipe can be read only once, so it is not looked at.
    fn is_empty(&self, file: &Path) -> bool {
        fs::metadata(file).is_ok_and(|metadata| metadata.is_file())
            && self.read(file).is_ok_and(|bytes| is_blank(&bytes))
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect()
    }

    fn resolve(&self, name: &str) -> Vec<IpAddr> {
        (name, 0).to_socket_addrs().into_iter().flatten().map(|address| address.ip()).collect()
    }

    fn has_ipv6(&self) -> bool {
        TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).is_ok()
    }

    fn has_address(&self, address: IpAddr) -> bool {
        address.is_loopback() || if_addrs::get_if_addrs().into_iter().flatten().any(|it| it.ip() == address)
    }

    fn interface(&self, name: &str) -> Vec<IpAddr> {
        let all = if_addrs::get_if_addrs().into_iter().flatten();
        all.filter(|it| it.name.eq_ignore_ascii_case(name)).map(|it| it.ip()).collect()
    }

    fn name(&self) -> String {
        os::host_name().unwrap_or_else(|| "localhost".to_owned())
    }
}

/// The real machine, with a record of the files that have been read.
#[derive(Debug, Default)]
pub struct RecordingHost(RefCell<BTreeSet<PathBuf>>);

impl RecordingHost {
    /// The files that have been read, sorted by their paths.
    #[must_use]
    pub fn into_files(self) -> BTreeSet<PathBuf> {
        self.0.into_inner()
    }
}

impl Host for RecordingHost {
    fn read(&self, file: &Path) -> io::Result<Vec<u8>> {
        let bytes = ThisHost.read(file)?;
        self.0.borrow_mut().insert(std::path::absolute(file).unwrap_or_else(|_| file.to_owned()));
        Ok(bytes)
    }

    fn has_file(&self, file: &Path) -> bool {
        ThisHost.has_file(file)
    }

    fn is_empty(&self, file: &Path) -> bool {
        ThisHost.is_empty(file)
    }

    fn list(&self, directory: &Path) -> io::Result<Vec<PathBuf>> {
        ThisHost.list(directory)
    }

    fn resolve(&self, name: &str) -> Vec<IpAddr> {
        ThisHost.resolve(name)
    }

    fn has_ipv6(&self) -> bool {
        ThisHost.has_ipv6()
    }

    fn interface(&self, name: &str) -> Vec<IpAddr> {
        ThisHost.interface(name)
    }

    fn has_address(&self, address: IpAddr) -> bool {
        ThisHost.has_address(address)
    }

    fn name(&self) -> String {
        ThisHost.name()
    }
}

/// Whether a text has only white space, with or without a byte order mark.
fn is_blank(bytes: &[u8]) -> bool {
    bytes.strip_prefix("\u{feff}".as_bytes()).unwrap_or(bytes).trim_ascii().is_empty()
}
