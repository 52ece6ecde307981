//! The options and events of sockets that only Linux has.

use socket2::SockRef;
use tokio::io::Interest;

const IS_LINUX: bool = cfg!(target_os = "linux");

/// Whether an accepted socket has the `TCP_NODELAY` of the listening one, which saves a system call for each.
pub const INHERITS_NODELAY: bool = IS_LINUX;

/// Whether a read that does not fill its buffer proves that the socket is empty, so that new bytes cause a new event.
pub const SHORT_READ_DRAINS: bool = IS_LINUX;

/// Whether [`limit_unsent`] has an effect.
pub(super) const CAN_LIMIT_UNSENT: bool = IS_LINUX;

/// Whether [`HANG_UP`] fires on EOF, and not only on an error.
pub(super) const HANG_UP_INCLUDES_EOF: bool = IS_LINUX;

/// An interest that fires on EOF but not on data. Priority readiness serves for this, since urgent data is
/// never requested.
#[cfg(target_os = "linux")]
pub const HANG_UP: Interest = Interest::PRIORITY.add(Interest::ERROR);
/// An interest that does not fire on data. On this system only errors can be distinguished from data.
#[cfg(not(target_os = "linux"))]
pub const HANG_UP: Interest = Interest::ERROR;

/// Has writes wait while a TCP socket has this many unsent bytes. A listening socket passes the limit on to the
/// connections that it accepts.
pub fn limit_unsent(socket: &SockRef<'_>, bytes_max: u32) {
    // On a kernel without the option, more bytes wait in the socket, as on other systems.
    #[cfg(target_os = "linux")]
    drop(socket.set_tcp_notsent_lowat(bytes_max));
    #[cfg(not(target_os = "linux"))]
    let _ = (socket, bytes_max);
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::SocketAddr;

    use super::*;
    use crate::net::{self, TcpStream};

    #[tokio::test]
    async fn accepted_connection_has_the_listeners_limit_for_unsent_bytes() {
        const UNSENT_BYTES_MAX: u32 = 32 << 10;
        let listener = net::listen(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        net::limit_unsent_of_accepted(&listener, UNSENT_BYTES_MAX);
        let _client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (stream, _) = listener.accept().await.unwrap();
        assert_eq!(SockRef::from(&stream).tcp_notsent_lowat().unwrap(), UNSENT_BYTES_MAX);
    }
}
