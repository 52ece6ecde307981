//! Chitchat's transport: encrypted datagrams over one UDP socket, or through the tunnel of a cluster with TLS.
//! Refused datagrams are counted and never answered.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatMessage, Deserializable, Serializable};
use flockmq_runtime::metrics::{Metrics, ReasonLabel};
use flockmq_runtime::net::clock;
use flockmq_runtime::net::mesh::UdpSocket;
use flockmq_runtime::{debug, warn};
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use tokio::sync::watch;

use super::seal::{DATAGRAM_BYTES_MAX, Opened, Opener, Refused, Sealer};
use super::tunnel::Tunnel;
use super::validate::Inspector;
use crate::counters::ClusterMetrics;
use crate::keyring::Keys;
use crate::node_id::NodeId;

/// At most one log line of a kind in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// Pause after a receive error, so that a broken socket does not spin.
const ERROR_PAUSE: Duration = Duration::from_millis(50);
/// Receive errors in a row after which the socket counts as broken: about ten seconds of them.
const ERRORS_MAX: u32 = 200;
/// Time without a message after which a fenced node stops sending.
const DEAF_AFTER: Duration = Duration::from_secs(1);
/// Time after its fencing from which it sends again, so that fenced nodes can find each other. It is sealed by then.
const MUTED_MAX: Duration = Duration::from_secs(30);

/// Why something that came by gossip was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Rejection {
    /// The datagram failed authentication, the replay check or reassembly.
    Sealed(Refused),
    /// A message was given up because fragments of it never came.
    Incomplete,
    /// The message is authentic but failed validation.
    Invalid,
    /// A value that a peer advertises does not parse.
    Value,
    /// A datagram came over UDP although the cluster uses TLS.
    NoTls,
}

/// Every rejection, in the order of [`Rejection::place`].
const REASONS: [&str; 11] = [
    "gossip_size",
    "gossip_version",
    "gossip_unsealed",
    "gossip_replay",
    "gossip_old_incarnation",
    "gossip_twin",
    "gossip_fragment",
    "gossip_incomplete",
    "gossip_envelope",
    "gossip_value",
    "gossip_no_tls",
];

impl Rejection {
    fn place(self) -> usize {
        match self {
            Self::Sealed(Refused::Size) => 0,
            Self::Sealed(Refused::Version) => 1,
            Self::Sealed(Refused::Unsealed) => 2,
            Self::Sealed(Refused::Replay) => 3,
            Self::Sealed(Refused::OldIncarnation) => 4,
            Self::Sealed(Refused::Twin) => 5,
            Self::Sealed(Refused::Fragment) => 6,
            Self::Incomplete => 7,
            Self::Invalid => 8,
            Self::Value => 9,
            Self::NoTls => 10,
        }
    }
}

/// Counts rejections and logs a few of them.
pub(super) struct RejectionCounters {
    counters: [Counter; REASONS.len()],
    gates: Mutex<[LogGate; REASONS.len()]>,
}

impl RejectionCounters {
    pub(super) fn new(metrics: &Metrics) -> Self {
        let rejected = ClusterMetrics::new(metrics).cluster_rejected;
        let counters = REASONS.map(|reason| rejected.get_or_create(&ReasonLabel { reason }).clone());
        Self { counters, gates: Mutex::default() }
    }

    /// Counts one rejection; `source` and `detail` are for the log only.
    pub(super) fn count(&self, rejection: Rejection, source: impl std::fmt::Display, detail: &str) {
        let place = rejection.place();
        self.counters[place].inc();
        let passed = self.gates.lock()[place].pass(clock::now());
        if let Some(suppressed) = passed {
            warn!(reason = REASONS[place], %source, detail, suppressed, "gossip refused");
        }
    }
}

/// Lets one log line pass per [`LOG_INTERVAL`].
#[derive(Default)]
struct LogGate {
    next: Option<Instant>,
    suppressed: u64,
}

impl LogGate {
    /// The number of lines suppressed since the last one, when this one may pass.
    fn pass(&mut self, now: Instant) -> Option<u64> {
        if self.next.is_some_and(|next| now < next) {
            self.suppressed += 1;
            return None;
        }
        self.next = Some(now + LOG_INTERVAL);
        Some(std::mem::take(&mut self.suppressed))
    }
}

/// Hands chitchat the socket that was bound for it.
pub(super) struct SealedTransport(Mutex<Option<Box<dyn Socket>>>);

impl SealedTransport {
    pub(super) fn new(socket: SealedSocket) -> Self {
        Self(Mutex::new(Some(Box::new(socket))))
    }
}

#[async_trait]
impl Transport for SealedTransport {
    async fn open(&self, _listen: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        self.0.lock().take().ok_or_else(|| anyhow::anyhow!("the gossip socket was opened before"))
    }
}

/// A bound UDP socket that encrypts and authenticates its datagrams.
pub(super) struct SealedSocket {
    socket: UdpSocket,
    /// With a tunnel, the socket only serves to tell the operator about nodes that lack TLS.
    tunnel: Option<Arc<Tunnel>>,
    keys: watch::Receiver<Keys>,
    sealer: Sealer,
    opener: Opener,
    inspector: Inspector,
    rejections: Arc<RejectionCounters>,
    /// One byte more than a datagram may have, to notice those that are longer.
    buffer: Box<[u8; DATAGRAM_BYTES_MAX + 1]>,
    errors_in_a_row: u32,
    send_errors: LogGate,
    received_at: Option<Instant>,
    pub(super) fenced_since: Arc<Mutex<Option<Instant>>>,
}

impl SealedSocket {
    pub(super) fn new(
        socket: UdpSocket,
        tunnel: Option<Arc<Tunnel>>,
        mut keys: watch::Receiver<Keys>,
        (id, incarnation): (NodeId, u64),
        inspector: Inspector,
        rejections: Arc<RejectionCounters>,
    ) -> Self {
        let (boot, first) = (rand::random(), keys.borrow_and_update().clone());
        let sealer = Sealer::new(&first.own, id, incarnation, boot);
        let mut opener = Opener::new(&first.own, id, boot);
        opener.set_keys(&first);
        Self {
            socket,
            tunnel,
            keys,
            sealer,
            opener,
            inspector,
            rejections,
            buffer: Box::new([0; DATAGRAM_BYTES_MAX + 1]),
            errors_in_a_row: 0,
            send_errors: LogGate::default(),
            received_at: None,
            fenced_since: Arc::default(),
        }
    }

    /// Puts the next datagram into the buffer. Cancel safe.
    async fn receive(&mut self) -> io::Result<(usize, SocketAddr)> {
        let Some(tunnel) = &self.tunnel else { return self.socket.recv_from(&mut self.buffer[..]).await };
        loop {
            tokio::select! {
                (source, datagram) = tunnel.incoming.pop() => {
                    let len = datagram.len().min(self.buffer.len());
                    self.buffer[..len].copy_from_slice(&datagram[..len]);
                    return Ok((len, source));
                }
                stray = self.socket.recv_from(&mut self.buffer[..]) => {
                    let detail = "the sender does not use TLS: this node has [cluster.tls], and accepts no secret";
                    self.rejections.count(Rejection::NoTls, stray?.1, detail);
                }
            }
        }
    }

    /// A node that receives nothing spreads only its heartbeat, and never the news that it is fenced. That heartbeat
    /// would keep its sessions from failing over.
    fn is_muted(&self, now: Instant) -> bool {
        self.fenced_since.lock().is_some_and(|since| now < since + MUTED_MAX)
            && self.received_at.is_some_and(|at| at + DEAF_AFTER <= now)
    }

    /// Takes over the keys of a reload.
    fn follow_keys(&mut self) {
        if self.keys.has_changed().unwrap_or(false) {
            let keys = self.keys.borrow_and_update();
            self.sealer.set_key(&keys.own);
            self.opener.set_keys(&keys);
        }
    }

    /// Processes one received datagram. Returns the message that it completes, if any, and the reply address.
    fn accept(&mut self, len: usize, source: SocketAddr) -> Option<(SocketAddr, ChitchatMessage)> {
        self.follow_keys();
        let now = clock::now();
        let opened = self.opener.open(now, &mut self.buffer[..len]);
        for _ in 0..self.opener.take_partials_lost() {
            self.rejections.count(Rejection::Incomplete, source, "fragments are missing");
        }
        let (sender, incarnation, message) = match opened {
            Ok(Opened::Message { sender, incarnation, message }) => (sender, incarnation, message),
            Ok(Opened::Partial | Opened::Own) => return None,
            Err(refused) => {
                self.rejections.count(Rejection::Sealed(refused), source, &refused.to_string());
                return None;
            }
        };
        let reply_to = match self.inspector.inspect(now, sender, incarnation, &message) {
            // Reply to the authenticated address in the message, not to the UDP source, so a relayed datagram
            // cannot redirect the answer. An ACK gets no reply.
            Ok(address) => address.unwrap_or(source),
            Err(error) => {
                self.rejections.count(Rejection::Invalid, sender, &error.to_string());
                return None;
            }
        };
        self.received_at = Some(now);
        match ChitchatMessage::deserialize(&mut message.as_slice()) {
            Ok(message) => Some((reply_to, message)),
            Err(error) => {
                self.rejections.count(Rejection::Invalid, sender, &error.to_string());
                None
            }
        }
    }

    /// A socket error is logged; it ends gossip only when nothing but errors came for long.
    async fn on_receive_error(&mut self, error: io::Error) -> anyhow::Result<()> {
        self.errors_in_a_row += 1;
        debug!(%error, "gossip receive failed");
        if self.errors_in_a_row >= ERRORS_MAX {
            return Err(anyhow::Error::new(error).context("the gossip socket is broken"));
        }
        tokio::time::sleep(ERROR_PAUSE).await;
        Ok(())
    }
}

#[async_trait]
impl Socket for SealedSocket {
    /// Never fails: a datagram that cannot be sent is a lost datagram, and gossip repeats itself.
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        if self.is_muted(clock::now()) {
            return Ok(());
        }
        self.follow_keys();
        let bytes = message.serialize_to_vec();
        let Some(datagrams) = self.sealer.seal(&bytes) else {
            warn!(bytes = bytes.len(), "gossip message too large to send");
            return Ok(());
        };
        if let Some(tunnel) = &self.tunnel {
            datagrams.into_iter().for_each(|datagram| tunnel.outgoing.push(to, datagram));
            return Ok(());
        }
        for datagram in datagrams {
            let Err(error) = self.socket.send_to(&datagram, to).await else { continue };
            if let Some(suppressed) = self.send_errors.pass(clock::now()) {
                warn!(%to, %error, suppressed, "gossip not sent");
            }
            break;
        }
        Ok(())
    }

    /// Cancel safe, because chitchat drops the future at each tick: all progress is kept in `self`.
    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        loop {
            match self.receive().await {
                Ok((len, source)) => {
                    self.errors_in_a_row = 0;
                    if let Some(accepted) = self.accept(len, source) {
                        return Ok(accepted);
                    }
                }
                Err(error) => self.on_receive_error(error).await?,
            }
        }
    }
}
