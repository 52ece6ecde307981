//! A small MQTT client for `pub`, `sub`, `demo` and `bench`: one connection, one exchange at a time.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_mqtt::codec::{
    Connect, DecodeError, Disconnect, EncodeError, Packet, PacketId, ProtocolVersion, PubAck, PubComp,
    PubRec, PubRel, Publish, Qos, ReasonCode, Subscribe, SubscribeFilter, Unsubscribe, decode, peek, pingreq,
};
use flockmq_runtime::net::clock::now;
use flockmq_runtime::net::{TcpStream, TlsStream, dial_tls, names};
use flockmq_runtime::tls::FileError;
use rustls::ClientConfig;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_util::either::Either;

use super::message::Received;

/// Messages that may arrive while we wait for something else.
const WAITING_MAX: usize = 10_000;
/// Buffer space reserved for each read.
const READ_BYTES: usize = 16 << 10;
/// The User Property with a busy node's retry delay.
const RETRY_AFTER_MS: &str = "retry-after-ms";

/// Connection parameters.
#[derive(Clone, Debug)]
pub(super) struct Session<'a> {
    /// `host:port` of the broker.
    pub(super) address: &'a str,
    pub(super) connect: Connect<'a>,
    /// The longest wait for each answer of the broker.
    pub(super) patience: Duration,
}

/// Why the conversation ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum ClientError {
    #[error(
        "cannot connect to {address}: {error}; is a broker running there? Use --broker HOST:PORT for another one \
         (--nodes for a benchmark)"
    )]
    Unreachable { address: String, error: std::io::Error },
    #[error("{0}")]
    Certificate(#[from] FileError),
    #[error("the TLS handshake failed: {0}; is this a TLS port, and is --cafile the CA of its certificate?")]
    Tls(std::io::Error),
    #[error("{0}; if this is a TLS port, add --cafile")]
    NoPlainMqtt(Box<ClientError>),
    #[error("the connection was lost: {0}")]
    Broken(#[from] std::io::Error),
    #[error("the broker closed the connection before sending {0}")]
    Closed(&'static str),
    #[error("the broker closed the connection: {}", Reason(*.0, .1))]
    Disconnected(ReasonCode, String),
    #[error("the broker refused the {what}: {}", Reason(*.reason, .text))]
    Refused { what: &'static str, reason: ReasonCode, text: String },
    #[error("the broker is busy; try again in {wait}", wait = humantime::format_duration(*.0))]
    Busy(Duration),
    #[error("no {0} within {wait}", wait = humantime::format_duration(*.1))]
    Silent(&'static str, Duration),
    #[error("the broker sent something that is not MQTT: {0}")]
    Malformed(#[from] DecodeError),
    #[error("this cannot be sent: {0}")]
    Unsendable(#[from] EncodeError),
    #[error("more than {WAITING_MAX} messages arrived at once")]
    Flooded,
}

/// Displays a Reason Code with its number and the broker's Reason String.
struct Reason<'a>(ReasonCode, &'a str);

impl std::fmt::Display for Reason<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} (0x{:02X})", self.0.name(), self.0 as u8)?;
        if self.1.is_empty() { Ok(()) } else { write!(f, ", {}", super::console::visible(self.1)) }
    }
}

/// Plain TCP or TLS.
pub(super) type Transport = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// A connection whose CONNECT was accepted.
pub(super) struct Client {
    stream: Transport,
    version: ProtocolVersion,
    session_present: bool,
    receive_maximum: u16,
    /// Bytes read but not yet decoded.
    inbox: Vec<u8>,
    outbox: Vec<u8>,
    waiting: VecDeque<Received>,
    /// QoS 2 messages taken whose PUBREL is still to come.
    unreleased: BTreeSet<PacketId>,
    next_id: PacketId,
    patience: Duration,
    /// Zero when off.
    keep_alive: Duration,
    last_sent: Instant,
    last_heard: Instant,
}

/// A packet from the broker that is not a message.
enum Answer {
    Connected {
        reason: ReasonCode,
        text: String,
        keep_alive: Option<u16>,
    },
    /// The connection was refused with this retry delay.
    Busy(Duration),
    Acknowledged(Stage, PacketId, ReasonCode, String),
    /// A SUBACK or UNSUBACK; in MQTT 3 the latter has no codes.
    Subscribed(PacketId, Vec<ReasonCode>, String),
    Other,
}

/// The kind of acknowledgement for a publish.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// PUBACK.
    Taken,
    /// PUBREC.
    Received,
    /// PUBCOMP.
    Completed,
}

impl Session<'_> {
    /// Opens the TCP connection to the broker.
    pub(super) async fn dial(&self) -> Result<TcpStream, ClientError> {
        let opened =
            tokio::time::timeout(self.patience, names::connect(self.address, TcpStream::connect)).await;
        let opened = opened.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into()));
        opened
            .and_then(|stream| stream.set_nodelay(true).map(|()| stream))
            .map_err(|error| ClientError::Unreachable { address: self.address.to_owned(), error })
    }
}

impl Client {
    /// Connects over plain TCP and waits for the CONNACK.
    pub(super) async fn connect(session: &Session<'_>) -> Result<Self, ClientError> {
        Self::connect_over(Either::Left(session.dial().await?), session).await.map_err(|error| match error {
            ClientError::Broken(_) | ClientError::Closed(_) | ClientError::Malformed(_) => {
                ClientError::NoPlainMqtt(Box::new(error))
            }
            other => other,
        })
    }

    /// Connects over TLS and waits for the CONNACK.
    pub(super) async fn connect_tls(
        session: &Session<'_>,
        config: Arc<ClientConfig>,
    ) -> Result<Self, ClientError> {
        let handshake = Box::pin(dial_tls(config, session.address, session.dial().await?));
        let stream = tokio::time::timeout(session.patience, handshake).await;
        let stream = stream.map_err(|_| ClientError::Silent("TLS handshake", session.patience))?;
        Self::connect_over(Either::Right(Box::new(stream.map_err(ClientError::Tls)?)), session).await
    }

    /// Gives up the raw connection, with any bytes read but not yet decoded.
    pub(super) fn into_parts(self) -> (Transport, ProtocolVersion, Vec<u8>) {
        (self.stream, self.version, self.inbox)
    }

    /// Sends the CONNECT on an open stream and waits for the CONNACK.
    async fn connect_over(stream: Transport, session: &Session<'_>) -> Result<Self, ClientError> {
        let Session { connect, patience, .. } = session;
        let mut client = Self {
            stream,
            version: connect.version,
            session_present: false,
            receive_maximum: u16::MAX,
            inbox: Vec::new(),
            outbox: Vec::new(),
            waiting: VecDeque::new(),
            unreleased: BTreeSet::new(),
            next_id: PacketId::MIN,
            patience: *patience,
            keep_alive: Duration::from_secs(connect.keep_alive.into()),
            last_sent: now(),
            last_heard: now(),
        };
        client.send(&Packet::Connect(connect.clone())).await?;
        let (reason, text, keep_alive) = client
            .wait_for("CONNACK", |answer| match answer {
                Answer::Connected { reason, text, keep_alive } => Some(Ok((reason, text, keep_alive))),
                Answer::Busy(pause) => Some(Err(ClientError::Busy(pause))),
                _ => None,
            })
            .await??;
        if reason.is_error() {
            return Err(ClientError::Refused { what: "connection", reason, text });
        }
        if let Some(seconds) = keep_alive {
            client.keep_alive = Duration::from_secs(seconds.into());
        }
        Ok(client)
    }

    /// Whether the broker had a session for us.
    pub(super) fn is_session_present(&self) -> bool {
        self.session_present
    }

    /// The broker's Receive Maximum: the most QoS 1 and 2 messages in flight.
    pub(super) fn receive_maximum(&self) -> u16 {
        self.receive_maximum
    }

    /// Publishes and, above QoS 0, waits for the final acknowledgement. Assigns the Packet Identifier.
    pub(super) async fn publish(&mut self, publish: Publish<'_>) -> Result<(), ClientError> {
        if publish.qos == Qos::AtMostOnce {
            return self.send(&Packet::Publish(publish)).await;
        }
        let id = self.take_id();
        let (qos, publish) = (publish.qos, Publish { packet_id: Some(id), ..publish });
        self.send(&Packet::Publish(publish)).await?;
        if qos == Qos::AtLeastOnce {
            return self.acknowledged(Stage::Taken, "PUBACK", id).await;
        }
        self.acknowledged(Stage::Received, "PUBREC", id).await?;
        self.send(&Packet::PubRel(PubRel::new(id, ReasonCode::Success))).await?;
        self.acknowledged(Stage::Completed, "PUBCOMP", id).await
    }

    async fn acknowledged(
        &mut self,
        wanted: Stage,
        name: &'static str,
        wanted_id: PacketId,
    ) -> Result<(), ClientError> {
        let (reason, text) = self
            .wait_for(name, |answer| match answer {
                Answer::Acknowledged(stage, id, reason, text) if stage == wanted && id == wanted_id => {
                    Some((reason, text))
                }
                _ => None,
            })
            .await?;
        if reason.is_error() {
            return Err(ClientError::Refused { what: "message", reason, text });
        }
        Ok(())
    }

    /// Subscribes and waits for the SUBACK; every filter must be granted.
    pub(super) async fn subscribe(&mut self, filters: &[SubscribeFilter<'_>]) -> Result<(), ClientError> {
        self.subscribe_with(filters, &[]).await
    }

    /// Like `subscribe`, with User Properties.
    pub(super) async fn subscribe_with(
        &mut self,
        filters: &[SubscribeFilter<'_>],
        user: &[(&str, &str)],
    ) -> Result<(), ClientError> {
        let wanted_id = self.take_id();
        let subscribe = Subscribe {
            packet_id: wanted_id,
            subscription_id: None,
            user: user.into(),
            filters: filters.to_vec(),
        };
        self.send(&Packet::Subscribe(subscribe)).await?;
        self.all_granted("SUBACK", "subscription", wanted_id).await
    }

    /// Unsubscribes and waits for the UNSUBACK.
    pub(super) async fn unsubscribe(&mut self, filters: &[&str]) -> Result<(), ClientError> {
        let wanted_id = self.take_id();
        let unsubscribe =
            Unsubscribe { packet_id: wanted_id, user: Default::default(), filters: filters.to_vec() };
        self.send(&Packet::Unsubscribe(unsubscribe)).await?;
        self.all_granted("UNSUBACK", "unsubscription", wanted_id).await
    }

    async fn all_granted(
        &mut self,
        name: &'static str,
        what: &'static str,
        wanted_id: PacketId,
    ) -> Result<(), ClientError> {
        let (codes, text) = self
            .wait_for(name, |answer| match answer {
                Answer::Subscribed(id, codes, text) if id == wanted_id => Some((codes, text)),
                _ => None,
            })
            .await?;
        match codes.into_iter().find(|code| code.is_error()) {
            Some(reason) => Err(ClientError::Refused { what, reason, text }),
            None => Ok(()),
        }
    }

    /// Waits for the next message, without a timeout. Cancel-safe.
    pub(super) async fn next_message(&mut self) -> Result<Received, ClientError> {
        loop {
            if let Some(received) = self.waiting.pop_front() {
                return Ok(received);
            }
            self.next_answer("a message").await?;
        }
    }

    /// Sends DISCONNECT, so that no Will is published.
    pub(super) async fn disconnect(mut self) -> Result<(), ClientError> {
        self.send(&Packet::Disconnect(Disconnect::new(ReasonCode::NormalDisconnection))).await?;
        Ok(self.stream.shutdown().await?)
    }

    fn take_id(&mut self) -> PacketId {
        let id = self.next_id;
        self.next_id = id.next();
        id
    }

    async fn wait_for<T>(
        &mut self,
        what: &'static str,
        mut pick: impl FnMut(Answer) -> Option<T>,
    ) -> Result<T, ClientError> {
        let patience = self.patience;
        let wait = async {
            loop {
                if let Some(picked) = pick(self.next_answer(what).await?) {
                    return Ok(picked);
                }
            }
        };
        tokio::time::timeout(patience, wait).await.unwrap_or(Err(ClientError::Silent(what, patience)))
    }

    /// Handles one packet. Messages are acknowledged and queued; other packets are returned.
    async fn next_answer(&mut self, waiting_for: &'static str) -> Result<Answer, ClientError> {
        self.flush().await?;
        let frame_len = self.next_frame(waiting_for).await?;
        let frame: Vec<u8> = self.inbox.drain(..frame_len).collect();
        match decode(self.version, &frame)? {
            Packet::ConnAck(connack) => {
                let mut user = connack.properties.user.iter();
                if let Some((_, ms)) = user.find(|(name, _)| *name == RETRY_AFTER_MS)
                    && let Ok(ms) = ms.parse()
                {
                    return Ok(Answer::Busy(Duration::from_millis(ms)));
                }
                self.session_present = connack.session_present;
                self.receive_maximum = connack.properties.receive_maximum.map_or(u16::MAX, |it| it.get());
                let text = connack.properties.reason_string.unwrap_or_default().to_owned();
                let keep_alive = connack.properties.server_keep_alive;
                Ok(Answer::Connected { reason: connack.reason, text, keep_alive })
            }
            Packet::Publish(publish) => {
                self.take(&publish)?;
                self.flush().await?;
                Ok(Answer::Other)
            }
            Packet::PubRel(pubrel) => {
                self.unreleased.remove(&pubrel.packet_id);
                let pubcomp = PubComp::new(pubrel.packet_id, ReasonCode::Success);
                self.send(&Packet::PubComp(pubcomp)).await?;
                Ok(Answer::Other)
            }
            Packet::PubAck(ack) => {
                let text = ack.reason_string.unwrap_or_default().to_owned();
                Ok(Answer::Acknowledged(Stage::Taken, ack.packet_id, ack.reason, text))
            }
            Packet::PubRec(ack) => {
                let text = ack.reason_string.unwrap_or_default().to_owned();
                Ok(Answer::Acknowledged(Stage::Received, ack.packet_id, ack.reason, text))
            }
            Packet::PubComp(ack) => {
                let text = ack.reason_string.unwrap_or_default().to_owned();
                Ok(Answer::Acknowledged(Stage::Completed, ack.packet_id, ack.reason, text))
            }
            Packet::SubAck(suback) => {
                let text = suback.reason_string.unwrap_or_default().to_owned();
                Ok(Answer::Subscribed(suback.packet_id, suback.codes.to_vec(), text))
            }
            Packet::UnsubAck(unsuback) => {
                let text = unsuback.reason_string.unwrap_or_default().to_owned();
                Ok(Answer::Subscribed(unsuback.packet_id, unsuback.codes.to_vec(), text))
            }
            Packet::Disconnect(disconnect) => {
                let text = disconnect.reason_string.unwrap_or_default().to_owned();
                Err(ClientError::Disconnected(disconnect.reason, text))
            }
            Packet::Connect(_)
            | Packet::Subscribe(_)
            | Packet::Unsubscribe(_)
            | Packet::PingReq
            | Packet::PingResp
            | Packet::Auth(_) => Ok(Answer::Other),
        }
    }

    /// Puts a message aside and its acknowledgement into the outbox.
    fn take(&mut self, publish: &Publish<'_>) -> Result<(), ClientError> {
        let is_new = match (publish.qos, publish.packet_id) {
            (Qos::AtLeastOnce, Some(id)) => {
                PubAck::new(id, ReasonCode::Success).encode(self.version, &mut self.outbox)?;
                true
            }
            (Qos::ExactlyOnce, Some(id)) => {
                PubRec::new(id, ReasonCode::Success).encode(self.version, &mut self.outbox)?;
                self.unreleased.insert(id)
            }
            (_, _) => true,
        };
        if is_new {
            if self.waiting.len() == WAITING_MAX {
                return Err(ClientError::Flooded);
            }
            self.waiting.push_back(Received::new(publish));
        }
        Ok(())
    }

    /// Reads until a whole packet is there, and pings while nothing comes.
    async fn next_frame(&mut self, waiting_for: &'static str) -> Result<usize, ClientError> {
        loop {
            if let Some(header) = peek(&self.inbox, u32::MAX)?
                && header.total_len <= self.inbox.len()
            {
                return Ok(header.total_len);
            }
            self.inbox.reserve(READ_BYTES);
            let read = match self.ping_in() {
                None => Ok(self.stream.read_buf(&mut self.inbox).await),
                Some(pause) => tokio::time::timeout(pause, self.stream.read_buf(&mut self.inbox)).await,
            };
            match read {
                Ok(read) => {
                    if read? == 0 {
                        return Err(ClientError::Closed(waiting_for));
                    }
                    self.last_heard = now();
                }
                Err(_) => self.ping().await?,
            }
        }
    }

    /// Time until the next PINGREQ, which is due half a Keep Alive after the last packet sent.
    fn ping_in(&self) -> Option<Duration> {
        if self.keep_alive.is_zero() {
            return None;
        }
        let due = self.last_sent + self.keep_alive / 2;
        Some(due.saturating_duration_since(now()))
    }

    async fn ping(&mut self) -> Result<(), ClientError> {
        if self.last_heard + 2 * self.keep_alive < now() {
            return Err(ClientError::Silent("PINGRESP", 2 * self.keep_alive));
        }
        pingreq::encode(&mut self.outbox);
        self.flush().await
    }

    async fn send(&mut self, packet: &Packet<'_>) -> Result<(), ClientError> {
        packet.encode(self.version, &mut self.outbox)?;
        self.flush().await
    }

    /// Writes the outbox. Written bytes are removed at once, which makes this cancel-safe.
    async fn flush(&mut self) -> Result<(), ClientError> {
        while !self.outbox.is_empty() {
            let written = self.stream.write(&self.outbox).await?;
            if written == 0 {
                return Err(ClientError::Closed("room to write"));
            }
            self.outbox.drain(..written);
            self.last_sent = now();
        }
        Ok(self.stream.flush().await?)
    }
}
