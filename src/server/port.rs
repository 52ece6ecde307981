//! The open port of a listener: TCP, a Unix socket, or UDP for QUIC.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use flockmq_runtime::net::{self, TcpListener, TcpStream};
use flockmq_runtime::os::socket::INHERITS_NODELAY;
use flockmq_runtime::tls::Certificates;

use super::settings::{Carrier, Listener};
use super::socket::{Socket, UNSENT_BYTES_MAX};

/// A port that accepts connections until it is dropped.
pub(super) enum Port {
    Tcp(TcpListener),
    Unix(unix::Port),
    #[cfg(feature = "quic")]
    Quic(super::transport::quic::Port),
}

impl Port {
    /// With `is_split`, an IPv6 port leaves IPv4 to another listener. The address may overlap those of `closing`.
    pub(super) fn bind(
        listener: &Listener,
        is_split: bool,
        certificates: Option<&Arc<Certificates>>,
        closing: &[Arc<Self>],
    ) -> io::Result<Self> {
        match (&listener.carrier, certificates) {
            (Carrier::Tcp, _) => {
                let (bind, is_split) = (listener.bind, is_split || listener.is_ipv6_only);
                let same_port =
                    closing.iter().filter(|it| it.address().is_some_and(|it| it.port() == bind.port()));
                let own: Vec<_> = same_port
                    .filter_map(|it| if let Self::Tcp(it) = &**it { Some(it) } else { None })
                    .collect();
                let socket = if own.is_empty() {
                    net::listen_in(bind, is_split)?
                } else {
                    net::listen_over(&own, bind, is_split)?
                };
                net::limit_unsent_of_accepted(&socket, UNSENT_BYTES_MAX);
                Ok(Self::Tcp(socket))
            }
            (Carrier::Unix { path, mode }, _) => unix::Port::bind(path, *mode).map(Self::Unix),
            #[cfg(feature = "quic")]
            (Carrier::Quic, Some(certificates)) => {
                super::transport::quic::Port::bind(listener.bind, Arc::clone(certificates)).map(Self::Quic)
            }
            _ => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    /// The address with the port that the system chose; `None` for a Unix socket.
    pub(super) fn address(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(socket) => socket.local_addr().ok(),
            Self::Unix(_) => None,
            #[cfg(feature = "quic")]
            Self::Quic(port) => port.address().ok(),
        }
    }

    /// Gives a Unix socket the permissions of new settings.
    pub(super) fn renew(listener: &Listener) -> io::Result<()> {
        match &listener.carrier {
            Carrier::Unix { path, mode } => {
                std::fs::set_permissions(path, std::os::unix::fs::PermissionsExt::from_mode(*mode))
            }
            _ => Ok(()),
        }
    }

    /// Waits for a connection; `None` if it was reset before it was accepted. Cancel-safe.
    pub(super) async fn accept(&self) -> io::Result<Option<(Box<dyn Socket>, SocketAddr)>> {
        match self {
            Self::Tcp(socket) => {
                let accepted = accept(socket).await?;
                Ok(accepted.map(|(stream, address)| (Box::new(stream) as Box<dyn Socket>, address)))
            }
            Self::Unix(port) => Ok(Some((Box::new(port.socket.accept().await?.0), Listener::UNIX_ADDRESS))),
            #[cfg(feature = "quic")]
            Self::Quic(port) => port.accept().await.map(Some),
        }
    }
}

/// Accepts a connection without Nagle's algorithm, which would only delay writes that are batched already.
async fn accept(socket: &TcpListener) -> io::Result<Option<(TcpStream, SocketAddr)>> {
    let (stream, address) = socket.accept().await?;
    Ok((INHERITS_NODELAY || stream.set_nodelay(true).is_ok()).then_some((stream, address)))
}

mod unix {
    use std::fs::{self, Permissions};
    use std::io;
    use std::os::unix::fs::{FileTypeExt as _, PermissionsExt as _};
    use std::path::{Path, PathBuf};

    use flockmq_runtime::net::BACKLOG;
    use socket2::{Domain, SockAddr, Socket, Type};
    use tokio::net::UnixListener;

    /// A listening socket whose file is removed on drop.
    pub(crate) struct Port {
        pub(super) socket: UnixListener,
        path: PathBuf,
    }

    impl Port {
        pub(super) fn bind(path: &Path, mode: u32) -> io::Result<Self> {
            let address = SockAddr::unix(path)?;
            let open = || {
                Socket::new(Domain::UNIX, Type::STREAM, None)
                    .and_then(|it| it.set_nonblocking(true).map(|()| it))
            };
            // A killed node leaves its file behind. Any other file, and the socket of a running process, stay.
            let is_socket = fs::symlink_metadata(path).is_ok_and(|it| it.file_type().is_socket());
            if is_socket
                && open()?.connect(&address).is_err_and(|it| it.kind() == io::ErrorKind::ConnectionRefused)
            {
                fs::remove_file(path)?;
            }
            let socket = open()?;
            socket.bind(&address)?;
            // Nobody can connect before `listen`, so the permissions hold from the first client on.
            fs::set_permissions(path, Permissions::from_mode(mode))?;
            socket.listen(BACKLOG.cast_signed())?;
            Ok(Self { socket: UnixListener::from_std(socket.into())?, path: path.to_owned() })
        }
    }

    impl Drop for Port {
        fn drop(&mut self) {
            // A file that stays is removed at the next start.
            _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn accepted_connection_has_nagle_switched_off() {
        let socket = net::listen(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let _client = TcpStream::connect(socket.local_addr().unwrap()).await.unwrap();
        let (stream, _) = accept(&socket).await.unwrap().unwrap();
        assert!(stream.nodelay().unwrap());
    }
}
