//! Listeners of other types than TCP and TLS, mountpoints, and the reload of a listener's limits.

use std::io::{self, Read, Write};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixStream;

use tungstenite::client::IntoClientRequest as _;
use tungstenite::{Message, WebSocket};

use crate::fixtures::tls_node::{Door, TLS, tcp};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::flockmq;
use crate::support::peer::{Peer, connect_packet, publish_packet};
use crate::support::signals::uninterrupted;
use crate::support::{PATIENCE, http, wait_until};

const WS: &str = "[[listener]]\ntype = \"ws\"\nbind = \"ADDRESS0\"\n";

/// The binary messages of a WebSocket, as a stream.
pub(crate) struct Binary<S>(WebSocket<S>, Vec<u8>);

impl<S: Read + Write> Binary<S> {
    fn open(stream: S, origin: &str) -> Result<Self, String> {
        Self::with_header(stream, ("Origin", origin))
    }

    pub(crate) fn with_header(stream: S, header: (&'static str, &str)) -> Result<Self, String> {
        let mut request = "ws://localhost/mqtt".into_client_request().expect("an address");
        for (name, value) in [("Sec-WebSocket-Protocol", "mqtt"), header] {
            request.headers_mut().insert(name, value.parse().expect("a value"));
        }
        let opened = tungstenite::client(request, stream).map_err(|error| error.to_string())?;
        Ok(Self(opened.0, Vec::new()))
    }
}

impl<S: Read + Write> Read for Binary<S> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.1.is_empty() {
            self.1 = self.0.read().map_err(io::Error::other)?.into_data().to_vec();
        }
        let len = (&self.1[..]).read(into)?;
        self.1.drain(..len);
        Ok(len)
    }
}

impl<S: Read + Write> Write for Binary<S> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.send(Message::binary(bytes.to_vec())).map(|()| bytes.len()).map_err(io::Error::other)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sends a small and a large message to the client itself.
fn assert_echo(peer: &mut Peer<impl Read + Write>) {
    assert_eq!(peer.subscribe("echo"), 1);
    for len in [1, 2_000_000] {
        let payload: Vec<u8> = (0..len).map(|at| (at % 251) as u8).collect();
        peer.send(&publish_packet("echo", &payload)).expect("the connection is open");
        assert!(peer.message() == ("echo".to_owned(), payload), "{len} bytes");
    }
}

#[test]
fn websocket_carries_packets_in_any_frames_and_answers_ping_and_close() {
    let door = Door::new().start(&format!(
        "{}allowed_origins = [\"https://App.example.org:443/\"]\n{TLS}",
        WS.replace("ws", "wss")
    ));
    let open = |origin| Binary::open(door.tls("a", None), origin);
    let mut peer =
        Peer::connect(open("https://app.example.org").expect("an allowed page"), "page").expect("a client");
    assert_echo(&mut peer);
    let two = [publish_packet("echo", b"1"), publish_packet("echo", b"2")].concat();
    peer.send(&two).expect("one frame");
    two.chunks(1).for_each(|byte| peer.send(byte).expect("a frame"));
    assert_eq!([0; 4].map(|_| peer.message().1).concat(), b"1212");

    let socket = &mut peer.stream.0;
    socket.send(Message::Ping("there?".into())).expect("the connection is open");
    assert_eq!(socket.read().ok(), Some(Message::Pong("there?".into())));
    socket.close(None).expect("the connection is open");
    assert!(matches!(socket.read(), Ok(Message::Close(Some(_)))));

    assert!(open("https://other.example.org").is_err_and(|error| error.contains("403")));
    door.wait_line(&["client refused", "websocket_origin", "https://other.example.org"]);
}

#[test]
fn websocket_listener_closes_on_text_frames_plain_mqtt_and_web_requests() {
    let door = Door::new().start(WS);
    let mut peer =
        Peer::connect(Binary::open(tcp(door.at[0]), "null").expect("any page"), "page").expect("a client");
    peer.stream.0.send(Message::text("hello")).expect("the connection is open");
    assert!(matches!(peer.stream.0.read(), Ok(Message::Close(Some(close))) if u16::from(close.code) == 1003));
    door.wait_line(&["client disconnected by the broker", "page", "a text frame"]);

    let mut plain = tcp(door.at[0]);
    plain.write_all(&connect_packet("plain")).expect("the port is open");
    assert_eq!(uninterrupted(|| plain.read(&mut [0; 8])).ok(), Some(0));
    door.wait_line(&["client refused", "not_websocket", "ws://"]);
    assert_eq!(http::get(door.at[0], "/mqtt").expect("an answer").status, 426);
}

#[test]
fn byte_rate_counts_websocket_frames_without_mqtt() {
    let door = Door::new().start(&format!("{WS}[listener.mqtt]\nmax_byte_rate = 10000\n"));
    let pauses = || door.node().metric_of("flockmq_throttled_total", "bytes");
    // Pings, pongs and empty binary frames, each for twice the burst.
    for (first_byte, len) in [(0x89, 125), (0x8a, 0), (0x82, 0)] {
        let mut peer =
            Peer::connect(Binary::open(tcp(door.at[0]), "null").expect("an upgrade"), "").expect("a client");
        let (before, socket) = (pauses(), &mut peer.stream.0);
        let frame = [vec![first_byte, 0x80 | len], vec![0; 4 + usize::from(len)]].concat();
        let count = 20_000 / frame.len();
        socket.get_mut().write_all(&frame.repeat(count)).expect("the connection is open");
        if first_byte == 0x89 {
            assert!((0..count).all(|_| socket.read().is_ok_and(|answer| answer.is_pong())));
        }
        assert_eq!(peer.subscribe("still/served"), 1);
        assert!(before < pauses(), "{first_byte:#x}");
    }
}

#[test]
fn unix_socket_serves_and_is_taken_back_after_a_kill() {
    let mut door =
        Door::new().start("[[listener]]\ntype = \"unix\"\nbind = \"DIR/mqtt.sock\"\nmode = \"600\"\n");
    let path = door.path("mqtt.sock");
    let connect = || {
        let stream = UnixStream::connect(&path).expect("the node listens");
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        Peer::connect(stream, "local").expect("a client")
    };
    assert_echo(&mut connect());
    assert_eq!(path.metadata().expect("a file").permissions().mode() & 0o777, 0o600);

    // A second node takes neither the socket of a running one nor any other file.
    for taken in ["mqtt.sock", "a/ca.crt"] {
        let config = format!("[[listener]]\ntype = \"unix\"\nbind = \"DIR/{taken}\"\n");
        std::fs::write(door.path("second.toml"), door.fill(&config)).expect("a writable directory");
        let second = flockmq(&["serve", "--config", &door.fill("DIR/second.toml")]);
        assert!(
            String::from_utf8_lossy(&second.stderr).contains("listener.0.bind: cannot listen on"),
            "{second:?}"
        );
        assert!(door.path(taken).exists());
    }

    let node = &mut door.flock.nodes[0];
    node.kill();
    node.restart();
    node.wait_ready();
    connect();
    node.terminate();
    assert!(node.wait_exit().success() && !path.exists());
}

#[test]
fn mountpoint_keeps_a_listeners_clients_below_it() {
    let listener = |n, tenant| format!("[[listener]]\nbind = \"ADDRESS{n}\"\nmountpoint = \"{tenant}/\"\n");
    let door = Door::new().start(&[listener(0, "one"), listener(1, "two")].concat());
    let connect = |at, name: &str| Client::connect(at, &Options::new(Version::V5, name));
    let (mut all, mut one, mut two) =
        (connect(door.node().mqtt(), "all"), connect(door.at[0], "one"), connect(door.at[1], "two"));
    all.retain("one/state", b"kept");
    all.subscribe("+/lamp", 1);
    one.subscribe("#", 1);
    two.subscribe("$share/group/#", 1);
    assert_eq!(one.expect_message().topic, "state");

    // The first two match `one/#`, and have no name below it.
    for topic in ["one", "one/", "three/x", "two/x", "one/x"] {
        all.publish(topic, b"", 1);
    }
    assert_eq!([&mut one, &mut two].map(|client| client.expect_message().topic), ["x", "x"]);
    one.publish("$delayed/1/lamp", b"later", 1);
    assert_eq!([&mut one, &mut all].map(|client| client.expect_message().topic), ["lamp", "one/lamp"]);
    Client::connect(door.at[1], &Options::new(Version::V311, "dies").will("lamp", b"gone", 1)).die();
    assert_eq!([&mut two, &mut all].map(|client| client.expect_message().topic), ["lamp", "two/lamp"]);
    one.unsubscribe("#");
    assert_eq!(door.node().metric("flockmq_subscriptions"), 2.0);

    // A session from another listener brings nothing from outside the mountpoint.
    let roamer = Options::new(Version::V5, "roamer").persistent();
    let mut before = Client::connect(door.node().mqtt(), &roamer);
    before.subscribe("+/secret", 1);
    before.disconnect();
    ["two/secret", "one/secret"].into_iter().for_each(|topic| all.publish(topic, topic.as_bytes(), 1));
    let first = Client::connect(door.at[0], &roamer).expect_message();
    assert_eq!((first.topic.as_str(), &first.payload[..]), ("secret", &b"one/secret"[..]));
    let dropped = || door.node().metric_of("flockmq_messages_dropped_total", "not_authorized");
    wait_until("each dropped copy is counted", PATIENCE, dropped, |count| *count == 3.0);
}

#[test]
fn reload_applies_a_listeners_limits_and_moves_its_address() {
    let door = Door::new().start(
        "[[listener]]\nbind = \"ADDRESS0\"\nmax_connections = 9\n[listener.mqtt]\nmax_message_rate = 0\n",
    );
    let options = |name| Options::new(Version::V5, name);
    let mut early = Client::connect(door.at[0], &options("early"));
    let (is_done, said) =
        door.reload(&[("max_connections = 9", "max_connections = 1"), ("rate = 0", "rate = 5")]);
    assert!(
        is_done && said.contains("listener.1.max_connections") && !said.contains("needs a restart"),
        "{said}"
    );
    assert!(Client::try_connect(door.at[0], &options("late")).is_err());
    early.publish_many("x", 8);
    assert!(0.0 < door.node().metric_of("flockmq_throttled_total", "messages"));

    let (is_done, said) = door.reload(&[
        ("ADDRESS0", "ADDRESS1"),
        ("rate = 5", "rate = 5\n[listener.auth]\nallow_anonymous = false"),
    ]);
    assert!(is_done && !said.contains("needs a restart") && said.contains("listener.1.bind"), "{said}");
    assert!(early.wait_closed(PATIENCE), "anonymous clients are no longer allowed");
    let refusal = || Client::try_connect(door.at[1], &options("late")).err().map(|it| it.kind());
    assert!(refusal().is_some_and(|it| it != std::io::ErrorKind::ConnectionRefused));
    crate::support::wait_for("the old port is closed", PATIENCE, || {
        std::net::TcpStream::connect(door.at[0]).err()
    });
}

#[cfg(feature = "quic")]
#[test]
fn quic_stream_carries_mqtt_for_the_user_of_a_certificate() {
    let mutual = "client_ca = \"DIR/a/ca.crt\"\nuser_name = \"cn\"\n[log]\nconnections = true\n";
    let door =
        Door::new().start(&format!("[[listener]]\ntype = \"quic\"\nbind = \"ADDRESS0\"\n{TLS}{mutual}"));
    let connect = |authority, own| {
        let config = door.tls_config(authority, Some(own));
        Peer::connect(crate::fixtures::quic::QuicStream::open(door.at[0], config)?, own)
    };
    let mut lamp = connect("a", "a/lamp").expect("a known client");
    assert_echo(&mut lamp);
    door.wait_line(&["client connected", "user=lamp", "listener=quic"]);
    assert!(connect("a", "b/lamp").is_err());
    door.wait_line(&["client refused", "quic_handshake"]);

    assert!(door.reload(&[("DIR/a/server", "DIR/b/server")]).0);
    connect("b", "a/pump").expect("the new certificate");
    lamp.send(&[0xe0, 0]).expect("the old connection is open");
    assert_eq!(lamp.packet().err().map(|error| error.kind()), Some(io::ErrorKind::UnexpectedEof));
}
