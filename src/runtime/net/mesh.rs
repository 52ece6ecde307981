//! The sockets between nodes: the system's, or those of a simulated network (feature `simulation`).

#[cfg(not(feature = "simulation"))]
pub use tokio::net::{TcpListener, TcpStream, UdpSocket};
#[cfg(feature = "simulation")]
pub use turmoil::net::{TcpListener, TcpStream};

#[cfg(feature = "simulation")]
pub use crate::simulated::UdpSocket;

/// Whether a connect error proves that no process is listening. Never true in simulation, which reports lost
/// packets with the same error.
#[must_use]
pub fn shows_nobody(error: &std::io::Error) -> bool {
    !cfg!(feature = "simulation") && error.kind() == std::io::ErrorKind::ConnectionRefused
}
