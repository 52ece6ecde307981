//! The PROXY header and the WebSocket layer: their results do not depend on how the bytes are split.

use std::collections::VecDeque;
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use flockmq::server::{Listener, Security, Socket, WebSocketSettings, wrap};
use parking_lot::Mutex;

const REQUEST: &[u8] = b"GET /mqtt HTTP/1.1\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
    Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Protocol: mqtt\r\nSec-WebSocket-Version: 13\r\n\r\n";

/// The first byte says whether a valid upgrade precedes the rest, and the second how the bytes are split.
pub fn websocket(input: &[u8]) {
    let [choice, piece, rest @ ..] = input else { return };
    let settings =
        WebSocketSettings { path: Some("/mqtt".to_owned()), origins: Some(vec!["null".to_owned()]) };
    let listener = Listener { websocket: Some(Arc::new(settings)), ..Listener::new(Listener::UNIX_ADDRESS) };
    let bytes = [if choice & 1 == 0 { REQUEST } else { b"" }, rest].concat();
    let outcome = compare(&listener, &bytes, *piece);
    assert!(
        outcome.passed.is_empty() || outcome.written.starts_with(b"HTTP/1.1 101 "),
        "payload without an upgrade"
    );
}

/// The first byte says whether the beginning of a version 2 header precedes the rest, which is then the addresses
/// and TLVs. The second says how the bytes are split.
pub fn proxy(input: &[u8]) {
    let [choice, piece, rest @ ..] = input else { return };
    let proxies = vec!["127.0.0.0/8".parse().expect("a network")];
    let listener = Listener { proxies, trusts_proxied_name: true, ..Listener::new(Listener::UNIX_ADDRESS) };
    let fixed = [&b"\r\n\r\n\0\r\nQUIT\n\x21\x11"[..], &(rest.len() as u16).to_be_bytes()].concat();
    let bytes = [if choice & 1 == 0 { &fixed[..] } else { b"" }, rest, b"behind"].concat();
    let outcome = compare(&listener, &bytes, *piece);
    assert!(bytes.ends_with(&outcome.passed) && outcome.written.is_empty());
    if let Some(Security { user_name: Some(name), .. }) = &outcome.security {
        assert!(outcome.client.is_some() && bytes.windows(name.len()).any(|it| it == name.as_bytes()));
    }
}

/// Everything that the layers made of a client's bytes.
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    passed: Vec<u8>,
    written: Vec<u8>,
    client: Option<SocketAddr>,
    security: Option<Security>,
}

fn compare(listener: &Listener, bytes: &[u8], piece: u8) -> Outcome {
    let (whole, mut split) = (run(listener, bytes, 64 << 10), run(listener, bytes, usize::from(piece) + 1));
    // A foreign protocol may be recognized early, and then gets no HTTP status.
    if split.written.is_empty() != whole.written.is_empty() && !whole.written.starts_with(b"HTTP/1.1 101 ") {
        split.written.clone_from(&whole.written);
    }
    assert_eq!(whole, split);
    whole
}

fn run(listener: &Listener, bytes: &[u8], piece: usize) -> Outcome {
    let written = Arc::default();
    let recorded = Recorded { input: Mutex::new(bytes.to_vec().into()), written: Arc::clone(&written) };
    let socket = wrap(Box::new(recorded), listener, None);
    let (mut passed, mut into) = (Vec::new(), vec![0; piece]);
    loop {
        match socket.try_read(&mut into) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Ok(0) | Err(_) => break,
            Ok(len) => passed.extend_from_slice(&into[..len]),
        }
    }
    let (client, mut security) = (socket.client_address(), Security::default());
    let security = socket.describe(&mut security).ok().map(|()| security);
    drop(socket);
    Outcome { passed, written: written.lock().clone(), client, security }
}

/// A client that has sent all its bytes and closed its side.
struct Recorded {
    input: Mutex<VecDeque<u8>>,
    written: Arc<Mutex<Vec<u8>>>,
}

impl Socket for Recorded {
    fn poll_read_ready(&self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn hung_up(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async {})
    }

    fn poll_write_ready(&self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn try_read(&self, into: &mut [u8]) -> io::Result<usize> {
        self.input.lock().read(into)
    }

    fn has_bytes(&self) -> bool {
        !self.input.lock().is_empty()
    }

    fn look_at_bytes(&self, _: &mut [u8]) -> usize {
        0
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        self.written.lock().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn finish(&self) {}
}
