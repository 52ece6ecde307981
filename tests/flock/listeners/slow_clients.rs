//! Clients on a slow line, with each transport.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use rustls::{ClientConnection, StreamOwned};

use crate::fixtures::tls_node::{Door, TLS, tcp};
use crate::listeners::transports::Binary;
use crate::support::PATIENCE;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::peer::{Peer, publish_packet};

/// An upload of this size fits one TLS record and takes five seconds. The Keep Alive ends after three.
const UPLOAD_BYTES: usize = 15_000;
const PIECE_BYTES: usize = 300;
const PIECE_PAUSE: Duration = Duration::from_millis(100);

/// A stream that sends one piece at a time.
struct Slow<S>(S);

impl<S: Read> Read for Slow<S> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.0.read(into)
    }
}

impl<S: Write> Write for Slow<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        thread::sleep(PIECE_PAUSE);
        self.0.write(&bytes[..bytes.len().min(PIECE_BYTES)])
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

fn door_with(listener_type: &str, more: &str) -> Door {
    Door::new().start(&format!("[[listener]]\ntype = \"{listener_type}\"\nbind = \"ADDRESS0\"\n{more}"))
}

fn slow_tls(door: &Door) -> StreamOwned<ClientConnection, Slow<TcpStream>> {
    let stream = door.tls("a", None);
    StreamOwned::new(stream.conn, Slow(stream.sock))
}

fn impatient(name: &str) -> Options {
    Options::new(Version::V311, name).keep_alive(2)
}

fn assert_upload_arrives(door: &Door, stream: impl Read + Write) {
    let mut reader = Client::connect(door.node().mqtt(), &Options::new(Version::V311, "reader"));
    reader.subscribe("log", 0);
    let mut uploader = Peer::connect_with(stream, &impatient("uploader")).expect("a client");
    uploader.send(&publish_packet("log", &[b'x'; UPLOAD_BYTES])).expect("the connection stays open");
    assert_eq!(reader.expect_message().payload.len(), UPLOAD_BYTES);
}

#[test]
fn upload_over_tcp_outlasts_the_keep_alive() {
    let door = door_with("tcp", "");
    assert_upload_arrives(&door, Slow(tcp(door.at[0])));
}

#[test]
fn upload_of_one_tls_record_outlasts_the_keep_alive() {
    let door = door_with("tls", TLS);
    assert_upload_arrives(&door, slow_tls(&door));
}

#[test]
fn upload_of_one_websocket_frame_over_tls_outlasts_the_keep_alive() {
    let door = door_with("wss", TLS);
    let stream = Binary::with_header(slow_tls(&door), ("Origin", "null")).expect("an upgrade");
    assert_upload_arrives(&door, stream);
}

#[test]
fn trickle_does_not_outlast_the_keep_alive() {
    let door = door_with("tls", TLS);
    let packet = publish_packet("log", &[b'x'; UPLOAD_BYTES]);
    let mut plain = Client::connect(door.node().mqtt(), &impatient("plain"));
    let mut encrypted = Peer::connect_with(door.tls("a", None), &impatient("encrypted")).expect("a client");
    let mut record = Vec::new();
    encrypted.stream.conn.writer().write_all(&packet).expect("room in the buffer");
    encrypted.stream.conn.write_tls(&mut record).expect("one record");

    // The node closes each connection on the way, and the writes then fail.
    let bytes_max = (PATIENCE.as_millis() / PIECE_PAUSE.as_millis()) as usize;
    let are_closed = (0..bytes_max).any(|at| {
        thread::sleep(PIECE_PAUSE);
        let is_plain_closed = plain.try_send(&packet[at..=at]).is_err();
        encrypted.stream.sock.write(&record[at..=at]).is_err() && is_plain_closed
    });
    assert!(are_closed);
}

#[cfg(feature = "quic")]
mod quic {
    use std::net::{SocketAddr, UdpSocket};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::*;
    use crate::fixtures::quic::QuicStream;
    use crate::support::wire;

    /// Passes datagrams between one client and a node, until it is dropped.
    struct Line {
        address: SocketAddr,
        /// While this is set, the node's datagrams are lost.
        is_congested: Arc<AtomicBool>,
    }

    impl Line {
        fn to(node: SocketAddr) -> Self {
            let socket = UdpSocket::bind("127.0.0.1:0").expect("a free port");
            socket.set_read_timeout(Some(PIECE_PAUSE)).expect("a timeout");
            let line =
                Self { address: socket.local_addr().expect("an address"), is_congested: Arc::default() };
            let is_congested = Arc::downgrade(&line.is_congested);
            thread::spawn(move || {
                let mut client = None;
                let mut datagram = vec![0; 64 << 10];
                while let Some(is_congested) = is_congested.upgrade() {
                    let Ok((len, from)) = socket.recv_from(&mut datagram) else { continue };
                    let to = if from == node {
                        client.filter(|_| !is_congested.load(Ordering::Relaxed))
                    } else {
                        client = Some(from);
                        Some(node)
                    };
                    // A datagram that cannot be sent is lost, as on any line.
                    to.inspect(|to| _ = socket.send_to(&datagram[..len], to));
                }
            });
            line
        }
    }

    #[test]
    fn upload_outlasts_the_keep_alive() {
        let door = door_with("quic", TLS);
        let stream = QuicStream::open(door.at[0], door.tls_config("a", None)).expect("a connection");
        assert_upload_arrives(&door, Slow(stream));
    }

    #[test]
    fn ping_response_overtakes_a_download() {
        const MESSAGES: usize = 400;
        let door = door_with("quic", TLS);
        let line = Line::to(door.at[0]);
        let stream = QuicStream::open(line.address, door.tls_config("a", None)).expect("a connection");
        let mut device = Peer::connect(stream, "device").expect("a client");
        device.subscribe("firmware");
        let mut server = Client::connect(door.node().mqtt(), &Options::new(Version::V311, "server"));
        server.subscribe("pinged", 0);

        line.is_congested.store(true, Ordering::Relaxed);
        for _ in 0..MESSAGES {
            server.publish("firmware", &[b'x'; 1_000], 0);
        }
        server.publish("published", b"", 1);
        device
            .send(&[wire::packet(wire::PINGREQ, &[]), publish_packet("pinged", b"")].concat())
            .expect("a ping");
        server.expect_message();
        line.is_congested.store(false, Ordering::Relaxed);

        let kinds: Vec<u8> = (0..=MESSAGES).map(|_| device.packet().expect("a packet").kind()).collect();
        let messages_before = kinds.iter().position(|kind| *kind == wire::PINGRESP).expect("a PINGRESP");
        assert!(messages_before < 100, "{messages_before} KB came first");
    }
}
