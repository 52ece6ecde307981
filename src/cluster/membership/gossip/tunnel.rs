//! The two queues between gossip and the TLS connections that carry its datagrams when `[cluster.tls]` is set.

use std::net::SocketAddr;

use tokio::sync::{Mutex, mpsc};

/// Datagrams that wait in each direction: 1.2 MB at most.
const DATAGRAMS_MAX: usize = 1_024;

/// Gossip's replacement for UDP.
#[derive(Debug, Default)]
pub struct Tunnel {
    /// Datagrams to send, each with its destination.
    pub(crate) outgoing: DatagramQueue,
    /// Datagrams from authenticated peers, each with its source.
    pub(crate) incoming: DatagramQueue,
}

/// A bounded queue with one reader.
#[derive(Debug)]
pub(crate) struct DatagramQueue {
    sender: mpsc::Sender<(SocketAddr, Vec<u8>)>,
    receiver: Mutex<mpsc::Receiver<(SocketAddr, Vec<u8>)>>,
}

impl Default for DatagramQueue {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel(DATAGRAMS_MAX);
        Self { sender, receiver: Mutex::new(receiver) }
    }
}

impl DatagramQueue {
    /// Appends a datagram. A full queue drops it, as UDP would.
    pub(crate) fn push(&self, address: SocketAddr, datagram: Vec<u8>) {
        _ = self.sender.try_send((address, datagram));
    }

    /// Waits for the next datagram. Cancel safe.
    pub(crate) async fn pop(&self) -> (SocketAddr, Vec<u8>) {
        let next = self.receiver.lock().await.recv().await;
        next.unwrap_or_else(|| unreachable!("the queue holds a sender"))
    }
}
