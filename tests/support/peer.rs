//! An MQTT connection over any stream, such as TLS, WebSocket or QUIC. It keeps no session state, and its timeouts are
//! those of the stream. Over plain TCP, use [`super::mqtt::Client`].

use std::io::{self, Read, Write};

use super::mqtt::{Options, Version};
use super::wire::{self, Fields, Packet, Publish};

/// A CONNECT of MQTT 3.1.1.
pub(crate) fn connect_packet(client: &str) -> Vec<u8> {
    Options::new(Version::V311, client).connect_packet()
}

/// A PUBLISH of MQTT 3.1.1 at QoS 0.
pub(crate) fn publish_packet(topic: &str, payload: &[u8]) -> Vec<u8> {
    Publish::new(Version::V311, topic, payload).encode()
}

/// The client's end of a connection. `new`, `send` and `packet` suit any version, the other methods MQTT 3.1.1.
pub(crate) struct Peer<S> {
    pub(crate) stream: S,
    read: Vec<u8>,
}

impl<S: Read + Write> Peer<S> {
    pub(crate) fn new(stream: S) -> Self {
        Self { stream, read: Vec::new() }
    }

    /// Sends a CONNECT, and fails unless it is accepted.
    pub(crate) fn connect(stream: S, client: &str) -> io::Result<Self> {
        Self::connect_with(stream, &Options::new(Version::V311, client))
    }

    pub(crate) fn connect_with(stream: S, options: &Options) -> io::Result<Self> {
        let mut peer = Self::new(stream);
        peer.send(&options.connect_packet())?;
        let connack = peer.packet()?;
        if connack.body != [0, 0] {
            return Err(io::Error::other(format!("refused: {:?}", connack.body)));
        }
        Ok(peer)
    }

    pub(crate) fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.stream.write_all(bytes).and_then(|()| self.stream.flush())
    }

    /// Subscribes at QoS 1, and returns the return code.
    pub(crate) fn subscribe(&mut self, filter: &str) -> u8 {
        self.send(&wire::subscribe(Version::V311, 1, filter, 1)).expect("the connection is open");
        self.packet().expect("a SUBACK").body[2]
    }

    /// Returns the topic and payload of the next message, and acknowledges it if it has QoS 1.
    pub(crate) fn message(&mut self) -> (String, Vec<u8>) {
        let packet = self.packet().expect("a message");
        assert_eq!(packet.kind(), 0x30, "{packet:?}");
        let mut fields = Fields(&packet.body);
        let topic = fields.string();
        if packet.first_byte & 2 != 0 {
            self.send(&wire::packet(0x40, fields.bytes(2))).expect("the connection is open");
        }
        (topic, fields.0.to_vec())
    }

    pub(crate) fn packet(&mut self) -> io::Result<Packet> {
        Packet::read(&mut self.stream, &mut self.read)
    }
}
