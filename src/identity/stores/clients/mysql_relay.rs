//! Gives the MySQL library our TLS. The library takes neither a stream nor a certificate verifier. On a Unix socket it
//! asks the server for TLS and then goes on in plain text, so it gets such a socket, and the relay does the handshake.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use flockmq_databases::Address;
use flockmq_runtime::net::http_client::dial_tcp;
use flockmq_runtime::net::splice::{is_tls_failure, splice};
use flockmq_runtime::net::{Stream, dial_tls};
use flockmq_runtime::tasks::spawn_for_library;
use mysql_async::{Conn, Error, OptsBuilder, SslOpts};
use rustls::ClientConfig;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};

/// The time that the addresses of a name share. The source's timeout usually ends earlier.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
/// The length of SSLRequest. The packet with the account is longer, so it can never leave in plain text.
const TLS_REQUEST_BYTES: usize = 32;
const GREETING_BYTES_MAX: usize = 64 << 10;

pub(super) async fn connect(
    address: &Address,
    tls: &Arc<ClientConfig>,
    options: OptsBuilder,
) -> Result<Conn, Error> {
    // An abstract name needs no writable directory.
    let name = format!("\0flockmq-mysql-{:032x}", rand::random::<u128>());
    let mut relay = Box::pin(relay(UnixListener::bind(&name)?, address.to_string(), Arc::clone(tls)));
    let mut login = Conn::new(options.socket(Some(name)).ssl_opts(SslOpts::default()));
    tokio::select! {
        outcome = &mut login => outcome.inspect(|_| drop(spawn_for_library(relay))),
        ended = &mut relay => {
            ended?;
            login.await
        }
    }
}

/// Fails only with errors that the library cannot see. After any other end it reads the server's last packet.
async fn relay(listener: UnixListener, address: String, tls: Arc<ClientConfig>) -> io::Result<()> {
    let mut local = accept_own(listener).await?;
    let mut remote = dial_tcp(&address, DIAL_TIMEOUT).await.map_err(io::Error::other)?;
    pass_packet(&mut remote, &mut local, GREETING_BYTES_MAX).await?;
    pass_packet(&mut local, &mut remote, TLS_REQUEST_BYTES).await?;
    let ended = splice(local, dial_tls(tls, &address, remote).await?).await;
    ended.or_else(|error| if is_tls_failure(&error) { Err(error) } else { Ok(()) })
}

/// Turns other processes away, which could otherwise log in with the node's certificate.
async fn accept_own(listener: UnixListener) -> io::Result<UnixStream> {
    loop {
        let (stream, _) = listener.accept().await?;
        if stream.peer_cred()?.pid().and_then(|pid| u32::try_from(pid).ok()) == Some(std::process::id()) {
            return Ok(stream);
        }
    }
}

async fn pass_packet(from: &mut impl Stream, to: &mut impl Stream, bytes_max: usize) -> io::Result<()> {
    let header = from.read_u32_le().await?;
    let len = (header & 0xff_ffff) as usize;
    if bytes_max < len {
        return Err(io::Error::other("the server does not use the MySQL protocol"));
    }
    let mut packet = header.to_le_bytes().to_vec();
    packet.resize(4 + len, 0);
    from.read_exact(&mut packet[4..]).await?;
    to.write_all(&packet).await
}
