//! A QUIC stream that blocks, for the small client in [`crate::door`].

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::sync::Arc;

use quinn::crypto::rustls::QuicClientConfig;
use tokio::runtime::Runtime;

use crate::support::PATIENCE;

pub(crate) struct QuicStream {
    send: quinn::SendStream,
    receive: quinn::RecvStream,
    runtime: Runtime,
}

impl QuicStream {
    /// Connects to a listener whose certificate is for localhost.
    pub(crate) fn open(at: SocketAddr, mut config: rustls::ClientConfig) -> io::Result<Self> {
        config.alpn_protocols = vec![b"mqtt".to_vec()];
        let config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(config).expect("TLS 1.3")));
        let runtime = Runtime::new()?;
        let (send, receive) = runtime.block_on(async {
            let endpoint = quinn::Endpoint::client(([127, 0, 0, 1], 0).into())?;
            let connecting = endpoint.connect_with(config, at, "localhost").map_err(io::Error::other)?;
            io::Result::Ok(connecting.await?.open_bi().await?)
        })?;
        Ok(Self { send, receive, runtime })
    }
}

impl Read for QuicStream {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = async { tokio::time::timeout(PATIENCE, self.receive.read(into)).await };
        Ok(self.runtime.block_on(read)??.unwrap_or(0))
    }
}

impl Write for QuicStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        Ok(self.runtime.block_on(self.send.write(bytes))?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
