//! A node with certificates and further listeners, and a small MQTT 3.1.1 client for any stream.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::PathBuf;
use std::sync::Arc;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::support::flock::Flock;
use crate::support::mqtt::{Options, Version};
use crate::support::node::{Node, Spec, flockmq};
use crate::support::ports::free_port;
use crate::support::signals::uninterrupted;
use crate::support::wire::{self, Fields, Packet};
use crate::support::{PATIENCE, wait_until};

/// The keys of `[listener.tls]` for the certificate in `DIR/a`.
pub(crate) const TLS: &str = "[listener.tls]\ncert = \"DIR/a/server.crt\"\nkey = \"DIR/a/server.key\"\n";

pub(crate) type TlsStream = StreamOwned<ClientConnection, TcpStream>;

/// A standalone node with a plain listener for anonymous clients. Its directory has two authorities, `a` for
/// localhost and `b` for b.example.org, each with the clients `lamp` and `pump`.
pub(crate) struct Door {
    pub(crate) flock: Flock,
    /// The addresses for `ADDRESS0`, `ADDRESS1` and `ADDRESS2`.
    pub(crate) at: [SocketAddr; 3],
}

impl Door {
    /// Makes the files, and starts no node yet.
    pub(crate) fn new() -> Self {
        let door = Self { flock: Flock::empty(), at: [0; 3].map(|_| ([127, 0, 0, 1], free_port()).into()) };
        for (name, host) in [("a", "localhost"), ("b", "b.example.org")] {
            let directory = door.path(name).display().to_string();
            let made = flockmq(&[
                "cert", "demo", &directory, "--host", host, "--client", "lamp", "--client", "pump",
            ]);
            assert!(made.status.success(), "{made:?}");
        }
        door
    }

    /// Starts the node with `lines` at the end of its configuration, below `[auth]`.
    pub(crate) fn start(mut self, lines: &str) -> Self {
        let at =
            self.flock.spawn(Spec { in_cluster: false, auth_lines: self.fill(lines), ..Spec::new("door") });
        self.flock.nodes[at].wait_ready();
        self
    }

    pub(crate) fn fill(&self, text: &str) -> String {
        let text = text.replace("DIR", &self.flock.directory().display().to_string());
        self.at
            .iter()
            .enumerate()
            .fold(text, |text, (n, at)| text.replace(&format!("ADDRESS{n}"), &at.to_string()))
    }

    pub(crate) fn node(&self) -> &Node {
        &self.flock.nodes[0]
    }

    pub(crate) fn path(&self, relative: &str) -> PathBuf {
        self.flock.directory().join(relative)
    }

    pub(crate) fn copy(&self, from: &str, to: &str) {
        fs::copy(self.path(from), self.path(to)).expect("a writable directory");
    }

    /// Replaces text in the node's configuration, and returns whether the reload succeeded and its output.
    pub(crate) fn reload(&self, changes: &[(&str, &str)]) -> (bool, String) {
        let mut config = fs::read_to_string(self.path("door.toml")).expect("the node has one");
        for (old, new) in changes {
            assert!(config.contains(&self.fill(old)), "{old}");
            config = config.replace(&self.fill(old), &self.fill(new));
        }
        fs::write(self.path("door.toml"), config).expect("a writable directory");
        let output = flockmq(&["reload", "--node", &self.node().http().to_string()]);
        (
            output.status.success(),
            String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned(),
        )
    }

    /// Waits for a log line with all these parts.
    #[track_caller]
    pub(crate) fn wait_line(&self, parts: &[&str]) {
        let has_line = |log: &String| log.lines().any(|line| parts.iter().all(|part| line.contains(part)));
        wait_until(&format!("a line with {parts:?}"), PATIENCE, || self.node().log(), has_line);
    }

    /// A client that trusts `authority` and shows the certificate `own`, such as `a/lamp`.
    pub(crate) fn tls_config(&self, authority: &str, own: Option<&str>) -> ClientConfig {
        let certificate =
            |name: &str| CertificateDer::from_pem_file(self.path(&format!("{name}.crt"))).expect("PEM");
        let mut roots = RootCertStore::empty();
        roots.add(certificate(&format!("{authority}/ca"))).expect("an authority");
        let builder =
            ClientConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
                .with_safe_default_protocol_versions()
                .expect("the versions of the provider")
                .with_root_certificates(roots);
        let Some(own) = own else { return builder.with_no_client_auth() };
        let key = PrivateKeyDer::from_pem_file(self.path(&format!("{own}.key"))).expect("PEM");
        builder.with_client_auth_cert(vec![certificate(own)], key).expect("a pair")
    }

    /// Opens a TLS stream to `ADDRESS0` as localhost. The handshake happens at its first use.
    pub(crate) fn tls(&self, authority: &str, own: Option<&str>) -> TlsStream {
        tls(self.at[0], "localhost", self.tls_config(authority, own))
    }
}

pub(crate) fn tcp(at: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(at).expect("the port is open");
    stream.set_read_timeout(Some(PATIENCE)).and_then(|()| stream.set_nodelay(true)).expect("options");
    stream
}

pub(crate) fn tls(at: SocketAddr, host: &str, config: ClientConfig) -> TlsStream {
    let host = ServerName::try_from(host.to_owned()).expect("a name");
    StreamOwned::new(ClientConnection::new(Arc::new(config), host).expect("a client"), tcp(at))
}

pub(crate) fn connect_packet(client: &str) -> Vec<u8> {
    Options::new(Version::V311, client).connect_packet()
}

/// A PUBLISH at QoS 0.
pub(crate) fn publish_packet(topic: &str, payload: &[u8]) -> Vec<u8> {
    let mut body = Vec::new();
    wire::string(&mut body, topic);
    wire::packet(0x30, &[&body, payload].concat())
}

/// A connected client.
pub(crate) struct Peer<S> {
    pub(crate) stream: S,
    read: Vec<u8>,
}

impl<S: Read + Write> Peer<S> {
    /// Sends a CONNECT, and fails unless it is accepted.
    pub(crate) fn connect(stream: S, client: &str) -> io::Result<Self> {
        Self::connect_with(stream, &Options::new(Version::V311, client))
    }

    pub(crate) fn connect_with(stream: S, options: &Options) -> io::Result<Self> {
        let mut peer = Self { stream, read: Vec::new() };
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
        let mut body = vec![0, 1];
        wire::string(&mut body, filter);
        body.push(1);
        self.send(&wire::packet(0x82, &body)).expect("the connection is open");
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
        loop {
            if let Some(packet) = Packet::take(&mut self.read) {
                return Ok(packet);
            }
            let mut bytes = [0; 16 << 10];
            match uninterrupted(|| self.stream.read(&mut bytes))? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                len => self.read.extend_from_slice(&bytes[..len]),
            }
        }
    }
}
