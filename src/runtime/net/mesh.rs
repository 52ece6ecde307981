//! The sockets between nodes: the system's, or those of a simulated network (feature `simulation`).

#[cfg(not(feature = "simulation"))]
pub use tokio::net::{TcpListener, TcpStream, UdpSocket};
#[cfg(feature = "simulation")]
pub use turmoil::net::{TcpListener, TcpStream};

#[cfg(feature = "simulation")]
pub use crate::simulated::UdpSocket;

/// Whether a connect error shows that no process is listening, or that a firewall pretends so.
#[must_use]
pub fn shows_nobody(error: &std::io::Error) -> bool {
    #[cfg(feature = "simulation")]
    if !REFUSES_DIALS.get() {
        return false;
    }
    error.kind() == std::io::ErrorKind::ConnectionRefused
}

#[cfg(feature = "simulation")]
thread_local! {
    /// Whether the simulated network refuses the dials that it cannot deliver. It reports a lost packet with the same error as
    /// a closed port, so by default neither counts as a refusal.
    pub static REFUSES_DIALS: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}
