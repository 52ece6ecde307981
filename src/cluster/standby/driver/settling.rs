//! The connection on which a sealed node settles. It belongs to no link, so nothing else can pass on it.

use flockmq_mqtt::session::ClientId;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{ReadHalf, WriteHalf};
use tokio::time::timeout;

use crate::frame::{CONTROL_FRAME_LEN_MAX, FrameError, client_id, get, open, peek, put};
use crate::link::endpoint::Connection;
use crate::link::socket::Socket;
use crate::link::stream::{Reader, Writer};
use crate::link::{HANDSHAKE_MAX, LinkError};

/// The kind of all frames. Their order tells them apart.
const KIND: u8 = 0;
/// Bytes of Client Identifiers in one frame, beside its last one.
const NAMES_BYTES: usize = 256 << 10;

/// Either end of the connection.
pub(super) struct Settling {
    reader: Reader<ReadHalf<Socket>>,
    writer: Writer<WriteHalf<Socket>>,
}

impl Settling {
    pub(super) fn new(Connection { opened, socket, .. }: Connection) -> Self {
        let (read_half, write_half) = tokio::io::split(socket);
        Self { reader: Reader::new(read_half, opened.opener), writer: Writer::new(write_half, opened.sealer) }
    }

    pub(super) async fn send(&mut self, body: &impl Serialize) -> Result<(), LinkError> {
        let mut out = Vec::new();
        put(&mut out, KIND, body)?;
        Ok(timeout(HANDSHAKE_MAX, self.writer.send(&out)).await.map_err(|_| LinkError::Silent)??)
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
            timeout(HANDSHAKE_MAX, self.reader.fill()).await.map_err(|_| LinkError::Silent)??;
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
}
