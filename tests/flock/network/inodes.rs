//! Finds the inode of the TCP socket that is connected from one loopback port to another.

use std::fs;
use std::io::{self, Read as _};
use std::net::{Ipv4Addr, SocketAddr};

use socket2::{Domain, Protocol, Socket, Type};

/// Asks the kernel for this one socket, as described in sock_diag(7).
pub(super) fn look_up_inode(source: SocketAddr, target: SocketAddr) -> io::Result<u32> {
    const AF_NETLINK: i32 = 16;
    const NETLINK_SOCK_DIAG: i32 = 4;
    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const NLM_F_REQUEST: u16 = 1;
    const AF_INET: u8 = 2;
    const IPPROTO_TCP: u8 = 6;

    let address = [&Ipv4Addr::LOCALHOST.octets()[..], &[0; 12]].concat();
    let request = [
        &72_u32.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &NLM_F_REQUEST.to_ne_bytes(),
        &[0; 8], // Sequence number and sender.
        &[AF_INET, IPPROTO_TCP, 0, 0],
        &[0xff; 4], // Any state.
        &source.port().to_be_bytes(),
        &target.port().to_be_bytes(),
        &address,
        &address,
        &[0; 4],    // Any interface.
        &[0xff; 8], // No cookie.
    ]
    .concat();
    let mut kernel =
        Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(Protocol::from(NETLINK_SOCK_DIAG)))?;
    kernel.send(&request)?;
    let mut reply = [0; 1_024];
    let length = kernel.read(&mut reply)?;
    if length < 88 || reply[4..6] != SOCK_DIAG_BY_FAMILY.to_ne_bytes() {
        return Err(io::ErrorKind::NotFound.into());
    }
    Ok(u32::from_ne_bytes([reply[84], reply[85], reply[86], reply[87]]))
}

/// For kernels without sock_diag. Reads the list of all sockets, which can take longer than a node waits for its handshake.
pub(super) fn search_inode(source: SocketAddr, target: SocketAddr) -> Option<u32> {
    let [source, target] = [source, target].map(|address| format!(":{:04X}", address.port()));
    let table = fs::read_to_string("/proc/net/tcp").ok()?;
    let mut rows =
        table.lines().filter(|row| row.contains(&source)).map(str::split_whitespace).map(Vec::from_iter);
    rows.find(|row| row[1].ends_with(&source) && row[2].ends_with(&target))?[9].parse().ok()
}
