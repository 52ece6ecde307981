//! The connection on which a sealed node settles. It belongs to no link, so nothing else can pass on it.

use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::session::{ClientId, Snapshot};
use flockmq_runtime::net::clock::now;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::time::timeout;

use crate::context::Context;
use crate::frame::{CONTROL_FRAME_LEN_MAX, FrameError, PIECE_BYTES_MAX, client_id, get, open, peek, put};
use crate::link::LinkError;
use crate::link::endpoint::Connection;
use crate::link::socket::Socket;
use crate::link::stream::{Reader, Writer};
use crate::stamp::Stamp;
use crate::standby::LocalMessages;

/// The kind of all frames. Their order tells them apart.
const KIND: u8 = 0;
/// Bytes of Client Identifiers in one frame, beside its last one.
const NAMES_BYTES: usize = 256 << 10;
/// Most bytes of messages that an owner offers. An adopter takes twice as many, which covers their encoding.
const MESSAGES_BYTES_MAX: usize = 32 << 20;
/// Fewest sessions that either end is expected to visit in a millisecond.
const SESSIONS_PER_MS: u64 = 100;

/// Either end of the connection.
pub(super) struct Settling {
    reader: Reader<ReadHalf<Socket>>,
    writer: Writer<WriteHalf<Socket>>,
    /// Longest wait for a frame. The other end may have to visit all sessions first.
    patience: Duration,
    send_max: Duration,
}

impl Settling {
    pub(super) fn new(Connection { opened, socket, .. }: Connection, context: &Context) -> Self {
        let send_max = context.settings.handshake_max();
        let patience =
            send_max + Duration::from_millis(context.metrics.sessions.get().unsigned_abs() / SESSIONS_PER_MS);
        let (read_half, write_half) = tokio::io::split(socket);
        Self {
            reader: Reader::new(read_half, opened.opener),
            writer: Writer::new(write_half, opened.sealer),
            patience,
            send_max,
        }
    }

    pub(super) async fn send(&mut self, body: &impl Serialize) -> Result<(), LinkError> {
        let mut out = Vec::new();
        put(&mut out, KIND, body)?;
        Ok(timeout(self.send_max, self.writer.send(&out)).await.map_err(|_| LinkError::Silent)??)
    }

    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> Result<T, LinkError> {
        loop {
            let bytes = self.reader.bytes();
            if let Some(len) = peek(bytes, CONTROL_FRAME_LEN_MAX)?.filter(|len| *len <= bytes.len()) {
                let value = match open(&bytes[..len], CONTROL_FRAME_LEN_MAX)? {
                    (KIND, body) => get(body)?,
                    (kind, _) => return Err(FrameError::Kind(kind).into()),
                };
                self.reader.consume(len);
                return Ok(value);
            }
            timeout(self.patience, self.reader.fill()).await.map_err(|_| LinkError::Silent)??;
        }
    }

    /// Sends the clients in lists, and then an empty list.
    pub(super) async fn send_clients(&mut self, clients: &[ClientId]) -> Result<(), LinkError> {
        let mut clients = clients.iter();
        loop {
            let (mut names, mut bytes) = (Vec::new(), 0);
            while bytes < NAMES_BYTES
                && let Some(client) = clients.next()
            {
                bytes += 1 + client.as_str().len();
                names.push(client.as_str());
            }
            self.send(&names).await?;
            if names.is_empty() {
                return Ok(());
            }
        }
    }

    /// Receives one list of [`Self::send_clients`].
    pub(super) async fn receive_clients(&mut self) -> Result<Vec<ClientId>, LinkError> {
        let names: Vec<String> = self.receive().await?;
        Ok(names.iter().map(|name| client_id(name)).collect::<Result<_, _>>()?)
    }

    /// Sends the messages of all these sessions, or none if they are too many. Returns true if any were sent.
    pub(super) async fn send_messages(
        &mut self,
        mut sessions: Vec<LocalMessages>,
    ) -> Result<bool, LinkError> {
        let bytes = |it: &LocalMessages| {
            let names = it.client.as_str().len() + it.messages.user.as_deref().map_or(0, str::len);
            names + it.messages.queue.iter().map(|queued| queued.bytes()).sum::<usize>()
        };
        if MESSAGES_BYTES_MAX < sessions.iter().map(bytes).sum::<usize>() {
            sessions.clear();
        }
        self.send(&sessions.len()).await?;
        for LocalMessages { client, epoch, messages } in &mut sessions {
            self.send(&(client.as_str(), *epoch, messages.user.as_deref())).await?;
            while let Some(piece) = messages.give_piece(now(), PIECE_BYTES_MAX) {
                self.send(&Some(piece)).await?;
            }
            self.send(&None::<Vec<u8>>).await?;
        }
        Ok(!sessions.is_empty())
    }

    /// Receives the sessions of [`Self::send_messages`].
    pub(super) async fn receive_messages(&mut self) -> Result<Vec<LocalMessages>, LinkError> {
        let malformed = || LinkError::from(FrameError::Body("messages of a reconciliation"));
        let (mut sessions, mut bytes) = (Vec::new(), 0);
        for _ in 0..self.receive::<usize>().await? {
            let (name, epoch, user): (String, Stamp, Option<String>) = self.receive().await?;
            bytes += name.len() + user.as_deref().map_or(0, str::len);
            let mut messages = Snapshot::default();
            while let Some(piece) = self.receive::<Option<Vec<u8>>>().await? {
                bytes += piece.len();
                if 2 * MESSAGES_BYTES_MAX < bytes || messages.take_piece(now(), &piece).is_err() {
                    return Err(malformed());
                }
            }
            if bytes > 2 * MESSAGES_BYTES_MAX || !messages.is_whole() {
                return Err(malformed());
            }
            let messages = Snapshot::of_queue(messages.queue).of_user(user.map(Arc::from));
            sessions.push(LocalMessages { client: client_id(&name)?, epoch, messages });
        }
        Ok(sessions)
    }
}
