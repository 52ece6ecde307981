//! Loopback ports that are free for TCP and UDP alike and are handed out in turn to all test processes.
//!
//! A child that another test is starting holds a copy of every socket until it runs its program. A probe must
//! therefore never occupy the port, or it could still do so when the caller binds.

use std::fs::{self, File};
use std::io::{self, Seek as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;

use socket2::{Domain, Socket, Type};

/// Below the range from which the kernel takes the ports of outgoing connections, so that a port stays free
/// while a killed node is away.
const FIRST: u64 = 10_000;
const COUNT: u64 = 22_000;

/// Checkouts whose tests run at the same time start at different places.
const STRIDE_PER_CHECKOUT: u64 = 509;

/// A port on 127.0.0.1 that nothing listens on.
pub(crate) fn free_port() -> u16 {
    for _ in 0..COUNT {
        let offset = next_offset().expect("the target directory can be written");
        let port = u16::try_from(FIRST + offset % COUNT).expect("the range ends below 65,536");
        if is_free_for_tcp(port) && is_free_for_udp(port) {
            return port;
        }
    }
    panic!("no free port on 127.0.0.1");
}

/// The length of a shared file is the counter, because appending is atomic across processes.
fn next_offset() -> io::Result<u64> {
    let mut file =
        File::options().create(true).append(true).open(concat!(env!("CARGO_TARGET_TMPDIR"), "/ports"))?;
    file.write_all(b".")?;
    Ok(file.metadata()?.ino() % COUNT * STRIDE_PER_CHECKOUT + file.stream_position()?)
}

/// A socket with `SO_REUSEADDR` that does not listen keeps no server from the port.
fn is_free_for_tcp(port: u16) -> bool {
    let probe = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket");
    probe.set_reuse_address(true).expect("an option");
    probe.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into()).is_ok()
}

fn is_free_for_udp(port: u16) -> bool {
    let mut tables = ["/proc/net/udp", "/proc/net/udp6"].into_iter().flat_map(fs::read_to_string);
    !tables.any(|table| table.contains(&format!(":{port:04X} ")))
}
