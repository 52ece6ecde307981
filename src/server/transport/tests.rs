use std::collections::VecDeque;
use std::io::{self, Read as _, Write as _};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use flockmq_runtime::net::clock;
use flockmq_runtime::tls::demo::Authority;
use flockmq_runtime::tls::{self, Loaded};
use parking_lot::Mutex;
use proptest::collection::vec;
use proptest::prelude::*;
use rustls::{ClientConfig, ClientConnection};
use tempfile::TempDir;

use super::{Layer, Layered, Tls, Violation, WebSocket, take_held};
use crate::{Socket, WebSocketSettings};

/// The example of RFC 6455, section 1.3, for MQTT.
const REQUEST: &str = "GET /mqtt?token=1 HTTP/1.1\r\nHost: a\r\nupgrade: WebSocket\r\nConnection: keep-alive, Upgrade\r\n\
    Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nOrigin: https://app.example.org\r\n\
    Sec-WebSocket-Extensions: permessage-deflate\r\nSec-WebSocket-Protocol: chat, mqtt\r\nSec-WebSocket-Version: 13\r\n\r\n";
const RESPONSE: &str = "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
    Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=\r\nSec-WebSocket-Protocol: mqtt\r\n\r\n";

/// Lets the layer read `bytes` in pieces, into a buffer of `room` bytes. Returns the bytes that it passed on, the
/// reason of its end if it has ended, and its answers.
pub(super) fn read_all(
    layer: &mut impl Layer,
    mut bytes: &[u8],
    piece: usize,
    room: usize,
) -> (Vec<u8>, Option<&'static str>, Vec<u8>) {
    let (mut passed, mut out, mut into) = (Vec::new(), Vec::new(), vec![0; room]);
    while layer.is_readable() || !bytes.is_empty() {
        let mut source = |into: &mut [u8]| (&mut bytes).take(piece as u64).read(into);
        match layer.read(&mut source, &mut into, &mut out) {
            Ok(None) => {}
            Ok(Some(0)) => return (passed, Some("closed"), out),
            Ok(Some(len)) => passed.extend_from_slice(&into[..len]),
            Err(error) => return (passed, Some(Violation::of(&error).unwrap().reason), out),
        }
    }
    (passed, None, out)
}

fn websocket() -> WebSocket {
    let origins = Some(vec!["https://app.example.org".to_owned()]);
    WebSocket::new(Arc::new(WebSocketSettings { path: Some("/mqtt".to_owned()), origins }))
}

/// A client's frame, encoded without the library.
fn frame(first_byte: u8, payload: &[u8]) -> Vec<u8> {
    let mask = [0x37, 0xfa, 0x21, payload.len() as u8];
    let mut bytes = vec![first_byte];
    match payload.len() {
        len @ ..126 => bytes.push(0x80 | len as u8),
        len @ ..65_536 => bytes.extend([0xfe].into_iter().chain((len as u16).to_be_bytes())),
        len => bytes.extend([0xff].into_iter().chain((len as u64).to_be_bytes())),
    }
    bytes.extend(mask);
    bytes.extend(payload.iter().zip(mask.iter().cycle()).map(|(byte, key)| byte ^ key));
    bytes
}

/// [MQTT5-6.0.0-4] [MQTT311-6.0.0-4]
#[test]
fn websocket_upgrade_selects_mqtt_or_is_refused_with_a_status() {
    assert_eq!(read_all(&mut websocket(), REQUEST.as_bytes(), 1, 100), (Vec::new(), None, RESPONSE.into()));
    let long = format!("Cookie: {}\r\nHost", "x".repeat(40_000));
    for (part, other, status, reason) in [
        ("chat, mqtt", "mqttv3.1", "101", None),
        ("Origin: https://app.example.org\r\n", "", "101", None),
        ("\r\n", "\n", "101", None),
        ("chat, mqtt", "chat", "400", Some("websocket_protocol")),
        ("/mqtt?", "/mqtt/?", "404", Some("websocket_path")),
        ("app.example.org", "app.example.org.evil.example", "403", Some("websocket_origin")),
        ("Version: 13", "Version: 8", "426", Some("not_websocket")),
        ("upgrade: WebSocket\r\n", "", "426", Some("not_websocket")),
        ("GET", "POST", "426", Some("not_websocket")),
        ("Host: a", "Host a", "400", Some("not_websocket")),
        ("Host", &long, "431", Some("not_websocket")),
    ] {
        let (_, end, out) = read_all(&mut websocket(), REQUEST.replace(part, other).as_bytes(), 999, 999);
        assert_eq!((&out[9..12], end), (status.as_bytes(), reason), "{part}");
    }
}

#[test]
fn another_protocol_is_recognized_from_the_first_read() {
    let (mqtt, hello, proxy) = (&b"\x10\x0c"[..], &b"\x16\x03\x01"[..], &b"PROXY TCP4"[..]);
    for (bytes, reason) in [(mqtt, "not_websocket"), (hello, "tls"), (proxy, "proxy")] {
        assert_eq!(read_all(&mut websocket(), bytes, 99, 99), (Vec::new(), Some(reason), Vec::new()));
    }
    for (bytes, reason) in [(mqtt, "not_tls"), (REQUEST.as_bytes(), "not_tls"), (proxy, "proxy")] {
        assert_eq!(
            read_all(&mut Tls::new(&tls_pair().0), bytes, 99, 99),
            (Vec::new(), Some(reason), Vec::new())
        );
    }
}

/// [MQTT5-6.0.0-1] [MQTT311-6.0.0-1]
#[test]
fn websocket_ends_after_the_payload_before_a_close_or_a_forbidden_frame() {
    let broken = "websocket_frame";
    for (last, reason, code) in [
        (frame(0x88, &[0x03, 0xe9]), "closed", 1000_u16),
        (frame(0x81, b"text"), broken, 1003),
        (vec![0x82, 1, b'x'], broken, 1002),
        (frame(0xc2, b"compressed"), broken, 1002),
        (frame(0x83, b""), broken, 1002),
        (frame(0x80, b"continues nothing"), broken, 1002),
        ([frame(0x02, b""), frame(0x82, b"interrupts")].concat(), broken, 1002),
        (frame(0x09, b"fragmented ping"), broken, 1002),
        (frame(0x89, &[0; 126]), broken, 1002),
    ] {
        let mut layer = websocket();
        let bytes = [REQUEST.as_bytes(), &frame(0x82, b"before"), &last, &frame(0x82, b"after")].concat();
        let (passed, end, _) = read_all(&mut layer, &bytes, 999, 999);
        let mut close = Vec::new();
        layer.finish(&mut close);
        let wanted = [[0x88, 2], code.to_be_bytes()].concat();
        assert_eq!((&passed[..], end, close), (&b"before"[..], Some(reason), wanted), "{last:?}");
    }
}

/// A server's files, and a client that trusts them.
fn tls_pair() -> (Loaded, Arc<ClientConfig>) {
    let (folder, authority) = (TempDir::new().unwrap(), Authority::new("test", clock::unix_ms()).unwrap());
    let server = authority.server(&["localhost".to_owned()]).unwrap();
    let [ca, cert, key] = ["ca", "cert", "key"].map(|name| folder.path().join(name));
    for (path, text) in [(&ca, &authority.own().cert), (&cert, &server.cert), (&key, &server.key)] {
        std::fs::write(path, text).unwrap();
    }
    (Loaded::read(&tls::Settings::new(cert, key), &[]).unwrap(), tls::client_config(Some(&ca), None).unwrap())
}

/// A socket in memory that takes only `room` more bytes.
#[derive(Clone, Default)]
struct Narrow(Arc<Mutex<Ends>>);

#[derive(Default)]
struct Ends {
    input: Vec<u8>,
    output: VecDeque<u8>,
    room: usize,
    /// Whether a write fails, instead of blocking, when there is no room.
    breaks: bool,
    is_finished: bool,
}

impl Socket for Narrow {
    fn poll_read_ready(&self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.has_bytes() { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    fn hung_up(&self) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(std::future::pending())
    }

    fn poll_write_ready(&self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if 0 < self.0.lock().room { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    fn try_read(&self, into: &mut [u8]) -> io::Result<usize> {
        Some(take_held(&mut self.0.lock().input, into))
            .filter(|len| 0 < *len)
            .ok_or(io::ErrorKind::WouldBlock.into())
    }

    fn has_bytes(&self) -> bool {
        !self.0.lock().input.is_empty()
    }

    fn look_at_bytes(&self, _: &mut [u8]) -> usize {
        0
    }

    fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let ends = &mut *self.0.lock();
        assert!(!ends.is_finished, "a write after the end");
        let len = bytes.len().min(ends.room);
        ends.room -= len;
        ends.output.extend(&bytes[..len]);
        let error = if ends.breaks { io::ErrorKind::ConnectionReset } else { io::ErrorKind::WouldBlock };
        Some(len).filter(|len| 0 < *len).ok_or(error.into())
    }

    fn finish(&self) {
        self.0.lock().is_finished = true;
    }
}

#[test]
fn long_write_that_fails_reports_the_bytes_that_may_have_gone_out() {
    let narrow = Narrow::default();
    *narrow.0.lock() = Ends { input: REQUEST.into(), room: 500_000, breaks: true, ..Ends::default() };
    let socket = Layered::new(Box::new(narrow.clone()), websocket());
    assert_eq!(socket.read_arrived(&mut [0; 1_024]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
    assert!(500_000 <= socket.try_write(&vec![0; 1 << 20]).unwrap());
    narrow.0.lock().room = 1_000;
    assert!(socket.try_write(b"more").is_err(), "the stream has a hole");
}

#[test]
fn client_that_pings_and_never_reads_is_cut_off() {
    let narrow = Narrow::default();
    narrow.0.lock().input = [REQUEST.into(), frame(0x89, &[0; 125]).repeat(3_000)].concat();
    let socket = Layered::new(Box::new(narrow), websocket());
    let error = socket.read_arrived(&mut vec![0; 64 << 10]).unwrap_err();
    assert_eq!(Violation::of(&error).unwrap().reason, "unread_answers");
}

proptest! {
    /// [MQTT5-6.0.0-2] [MQTT311-6.0.0-2] However frames and reads divide the stream, the payload is the same and
    /// every ping is answered.
    #[test]
    fn websocket_payload_is_one_stream(
        frames in vec((prop_oneof![9 => 0..300_usize, 1 => 65_000..66_000_usize], any::<[bool; 2]>()), 0..8),
        piece in prop_oneof![1..20_usize, 20..70_000_usize],
        room in prop_oneof![1..20_usize, 20..70_000_usize],
    ) {
        let (mut bytes, mut payload, mut answers) = (Vec::from(REQUEST), Vec::new(), Vec::from(RESPONSE));
        let mut is_in_message = false;
        for (len, [is_final, pings]) in frames {
            let part: Vec<u8> = (payload.len()..payload.len() + len).map(|at| (at % 251) as u8).collect();
            bytes.extend(frame(u8::from(is_final) << 7 | if is_in_message { 0 } else { 2 }, &part));
            is_in_message = !is_final;
            if pings {
                let ping = &part[..len.min(125)];
                bytes.extend([frame(0x89, ping), frame(0x8a, ping)].concat());
                answers.extend([&[0x8a, ping.len() as u8], ping].concat());
            }
            payload.extend(part);
        }
        let mut layer = websocket();
        prop_assert!(read_all(&mut layer, &bytes, piece, room) == (payload, None, answers));
        prop_assert_eq!(layer.held_bytes(), 0);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    /// An echo through a socket that moves a few bytes at a time loses nothing, ends with `close_notify`, and
    /// leaves no buffer behind.
    #[test]
    fn tls_echoes_through_a_narrow_socket(
        len in prop_oneof![1..100_usize, 100..200_000_usize],
        step in prop_oneof![50..200_usize, 200..100_000_usize],
        room in 100..70_000_usize,
        fragment in prop::option::of(32..2_000_usize),
    ) {
        let (loaded, config) = tls_pair();
        let mut config = ClientConfig::clone(&config);
        config.max_fragment_size = fragment;
        let mut client = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
        client.set_buffer_limit(None);
        let sent: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
        client.writer().write_all(&sent).unwrap();
        let narrow = Narrow::default();
        let socket = Layered::new(Box::new(narrow.clone()), Tls::new(&loaded));
        let context = &mut Context::from_waker(Waker::noop());
        let (mut wire, mut into, mut waiting, mut echo, mut echoed) = (Vec::new(), vec![0; room], Vec::new(), Vec::new(), 0);
        for round in 0.. {
            prop_assert!(round < 100_000, "no progress");
            while client.wants_write() {
                client.write_tls(&mut wire).unwrap();
            }
            narrow.0.lock().input.extend(wire.drain(..step.min(wire.len())));
            narrow.0.lock().room = step;
            _ = socket.poll_flush(context);
            if socket.poll_read_ready(context).is_ready() && let Ok(read) = socket.try_read(&mut into) {
                waiting.extend_from_slice(&into[..read]);
            }
            if !waiting.is_empty() && let Ok(written) = socket.try_write(&waiting) {
                waiting.drain(..written);
                echoed += written;
            }
            if echoed == len {
                socket.finish();
            }
            let mut ends = narrow.0.lock();
            let mut is_closed = false;
            while !ends.output.is_empty() {
                client.read_tls(&mut ends.output).unwrap();
                client.process_new_packets().unwrap();
                is_closed = client.reader().read_to_end(&mut echo).is_ok();
            }
            if ends.is_finished {
                prop_assert!(is_closed, "no close_notify");
                break;
            }
        }
        prop_assert!(echo == sent);
        prop_assert_eq!((socket.held_bytes(), socket.has_unsent()), (0, false));
    }
}
