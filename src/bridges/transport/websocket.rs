//! The client's end of MQTT over WebSocket. The payloads of binary frames form one stream, so packets and frames need
//! not be aligned [MQTT5-6.0.0-2].

use std::future::poll_fn;
use std::io::{self, Read, Write};
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tungstenite::client::client_with_config;
use tungstenite::error::ProtocolError;
use tungstenite::protocol::WebSocketConfig;
use tungstenite::{ClientRequestBuilder, Error, HandshakeError, Message};

use super::Connection;
use crate::probe::{ProbeFailure, ProbeStep};
use crate::server::Server;

/// Most bytes in a frame that is sent, because gateways limit the size of frames.
const SENT_BYTES_MAX: usize = 32 << 10;
/// Most bytes in a message that is received, which is the largest packet of MQTT.
const RECEIVED_BYTES_MAX: usize = (256 << 20) + 4;

/// A stream of bytes over WebSocket. One task must do both the reading and the writing.
pub(super) struct WebSocket {
    socket: tungstenite::WebSocket<Polled>,
    /// The rest of the last message.
    unread: Bytes,
}

/// Runs the opening handshake with the subprotocol `mqtt` [MQTT5-6.0.0-3].
pub(super) async fn upgrade(connection: Connection, server: &Server) -> Result<WebSocket, ProbeFailure> {
    let (scheme, usual_port) = if server.is_tls { ("wss", ":443") } else { ("ws", ":80") };
    let address = server.to_string();
    // Signed URLs and virtual hosts expect `Host` as a browser sends it.
    let host = address.strip_suffix(usual_port).unwrap_or(&address);
    let url = format!("{scheme}://{host}{}", server.resource.expose()).parse();
    let url =
        url.map_err(|_| ProbeStep::WebSocket.failure("special characters in a URL must be percent-encoded"))?;
    let config = WebSocketConfig::default()
        .write_buffer_size(0)
        // This bounds the pongs for a server that pings and does not read.
        .max_write_buffer_size(4 * SENT_BYTES_MAX)
        .max_frame_size(Some(RECEIVED_BYTES_MAX))
        .max_message_size(Some(RECEIVED_BYTES_MAX));
    let waker = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    let request = ClientRequestBuilder::new(url).with_sub_protocol("mqtt");
    let mut progress = client_with_config(request, Polled { connection, waker }, Some(config));
    loop {
        match progress {
            Ok((socket, _)) => return Ok(WebSocket { socket, unread: Bytes::new() }),
            Err(HandshakeError::Failure(error)) => return Err(refusal(error, server)),
            Err(HandshakeError::Interrupted(mut handshake)) => {
                handshake.get_mut().get_mut().waker = next_wake().await;
                progress = handshake.handshake();
            }
        }
    }
}

/// Suspends the task once, until the connection or anything else wakes it.
async fn next_wake() -> Waker {
    let mut has_waited = false;
    poll_fn(|cx| match std::mem::replace(&mut has_waited, true) {
        true => Poll::Ready(cx.waker().clone()),
        false => Poll::Pending,
    })
    .await
}

/// Quotes neither the URL nor the response, because the query may hold a token.
fn refusal(error: Error, server: &Server) -> ProbeFailure {
    let cause = match error {
        // In TLS 1.3 a server refuses the client's certificate after the handshake.
        Error::Io(error) if error.kind() == io::ErrorKind::InvalidData => {
            return ProbeStep::Tls.failure(error);
        }
        Error::Http(response) => format!("HTTP {}; check the path of the URL", response.status()),
        Error::Protocol(ProtocolError::SecWebSocketSubProtocolError(_)) => {
            "the server does not offer the subprotocol mqtt".to_owned()
        }
        error if server.is_tls => format!("{error}; the port may need mqtts://"),
        error => format!("{error}; the port may need wss:// or mqtt://"),
    };
    ProbeStep::WebSocket.failure(format!("the WebSocket upgrade failed: {cause}"))
}

impl WebSocket {
    /// Calls the library, which does not block but returns `WouldBlock`.
    fn poll<T>(
        &mut self,
        cx: &Context<'_>,
        call: impl FnOnce(&mut tungstenite::WebSocket<Polled>) -> Result<T, Error>,
    ) -> Poll<io::Result<T>> {
        self.socket.get_mut().waker.clone_from(cx.waker());
        Poll::Ready(match call(&mut self.socket) {
            Ok(value) => Ok(value),
            Err(Error::Io(error)) if error.kind() == io::ErrorKind::WouldBlock => return Poll::Pending,
            Err(Error::Io(error)) => Err(error),
            Err(
                Error::ConnectionClosed
                | Error::AlreadyClosed
                | Error::Protocol(
                    ProtocolError::ResetWithoutClosingHandshake | ProtocolError::SendAfterClosing,
                ),
            ) => Err(io::ErrorKind::UnexpectedEof.into()),
            Err(error) => Err(io::Error::other(error)),
        })
    }
}

impl AsyncRead for WebSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        while self.unread.is_empty() {
            match ready!(self.poll(cx, tungstenite::WebSocket::read))? {
                Message::Binary(bytes) => self.unread = bytes,
                Message::Close(_) => return Poll::Ready(Ok(())),
                // [MQTT5-6.0.0-1]
                Message::Text(_) => {
                    return Poll::Ready(Err(io::Error::other("the server sent a text frame")));
                }
                // The next read answers a ping.
                Message::Ping(_) | Message::Pong(_) | Message::Frame(_) => {}
            }
        }
        let len = self.unread.len().min(into.remaining());
        into.put_slice(&self.unread.split_to(len));
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for WebSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        ready!(self.poll(cx, tungstenite::WebSocket::flush))?;
        let frame = Bytes::copy_from_slice(&bytes[..bytes.len().min(SENT_BYTES_MAX)]);
        let len = frame.len();
        // The library keeps a frame for which the connection has no room yet.
        match self.poll(cx, |socket| socket.write(Message::Binary(frame))) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Ready(Ok(len)),
        }
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(cx, tungstenite::WebSocket::flush)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll(cx, |socket| socket.close(None))
    }
}

/// A connection as a non-blocking socket, which wakes the task that has used it last.
struct Polled {
    connection: Connection,
    waker: Waker,
}

impl Polled {
    fn attempt<T>(
        &mut self,
        poll: impl FnOnce(Pin<&mut Connection>, &mut Context<'_>) -> Poll<io::Result<T>>,
    ) -> io::Result<T> {
        match poll(Pin::new(&mut self.connection), &mut Context::from_waker(&self.waker)) {
            Poll::Ready(outcome) => outcome,
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }
}

impl Read for Polled {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let mut into = ReadBuf::new(into);
        self.attempt(|connection, cx| connection.poll_read(cx, &mut into))?;
        Ok(into.filled().len())
    }
}

impl Write for Polled {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.attempt(|connection, cx| connection.poll_write(cx, bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.attempt(AsyncWrite::poll_flush)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tungstenite::protocol::Role;

    use super::*;

    /// Two ends that are connected by a pipe with little room.
    fn pair() -> [WebSocket; 2] {
        let (near, far) = tokio::io::duplex(100);
        [(near, Role::Client), (far, Role::Server)].map(|(pipe, role)| {
            let polled = Polled { connection: Box::new(pipe), waker: Waker::noop().clone() };
            WebSocket {
                socket: tungstenite::WebSocket::from_raw_socket(polled, role, None),
                unread: Bytes::new(),
            }
        })
    }

    #[tokio::test]
    async fn frames_form_one_stream_and_pings_are_answered() {
        let [mut client, mut server] = pair();
        let frames = b"\x02\x02ab\x89\x01p\x80\x01c\x82\x00\x82\x01d\x81\x01t";
        server.socket.get_mut().connection.write_all(frames).await.unwrap();
        let mut read = Vec::new();
        let error = client.read_to_end(&mut read).await.unwrap_err();
        assert_eq!((&read[..], &*error.to_string()), (&b"abcd"[..], "the server sent a text frame"));
        assert_eq!(server.socket.read().unwrap(), Message::Pong("p".into()));
    }

    #[tokio::test]
    async fn a_long_write_passes_a_full_connection_once() {
        let [mut client, mut server] = pair();
        let (sent, mut read): (Vec<u8>, _) =
            ((0..=250).cycle().take(3 * SENT_BYTES_MAX).collect(), Vec::new());
        let write = async {
            client.write_all(&sent).await?;
            client.shutdown().await
        };
        tokio::try_join!(write, server.read_to_end(&mut read)).unwrap();
        assert!(read == sent);
    }
}
