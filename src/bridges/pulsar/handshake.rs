//! Logs in once with the library's codec, for the two things that its client hides: the reason of a refusal, and the
//! server's limit for messages. Pulsar answers a larger message by closing the connection, which looks like an outage.

use bytes::BytesMut;
use pulsar::Authentication;
use pulsar::message::{Codec, Message};
use pulsar::proto::base_command::Type;
use pulsar::proto::{BaseCommand, CommandConnect};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio_util::codec::{Decoder as _, Encoder as _};

use crate::context::BridgeContext;
use crate::server::Server;
use crate::transport::{Transport, cannot_connect};

/// The version that the library speaks.
const PROTOCOL_VERSION: i32 = 12;
const ANSWER_BYTES_MAX: usize = 64 << 10;
/// Pulsar's default, for a server that names no limit.
const MESSAGE_BYTES_MAX: usize = 5 << 20;
const NOT_PULSAR: &str =
    "no response to the login; check that this port is Pulsar's, and whether it needs pulsar+ssl://";

/// Returns the size of the largest message that the server takes.
pub(super) async fn run(context: &BridgeContext, server: &Server) -> Result<usize, String> {
    let login = super::credentials(context).await?;
    let transport = Transport::new(context, server);
    let stream = transport.tcp().await.map_err(|failure| cannot_connect(failure).cause)?;
    let stream = transport.tunnel(stream).await.map_err(|failure| failure.cause)?;
    let stream = transport.tls(stream).await;
    exchange(stream.map_err(|failure| format!("the TLS handshake failed: {}", failure.cause))?, login).await
}

async fn exchange(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    login: Option<Authentication>,
) -> Result<usize, String> {
    let (auth_method_name, auth_data) = login.map(|login| (login.name, login.data)).unzip();
    let connect = CommandConnect {
        client_version: "flockmq".to_owned(),
        protocol_version: Some(PROTOCOL_VERSION),
        auth_method_name,
        auth_data,
        ..CommandConnect::default()
    };
    let command =
        BaseCommand { r#type: Type::Connect.into(), connect: Some(connect), ..BaseCommand::default() };
    let mut buffer = BytesMut::new();
    Codec.encode(Message { command, payload: None }, &mut buffer).map_err(|error| error.to_string())?;
    let broken = |error: std::io::Error| format!("{NOT_PULSAR} ({error})");
    stream.write_all_buf(&mut buffer).await.map_err(broken)?;
    stream.flush().await.map_err(broken)?;
    while buffer.len() < ANSWER_BYTES_MAX && 0 < stream.read_buf(&mut buffer).await.map_err(broken)? {
        let Some(answer) = Codec.decode(&mut buffer).map_err(|_| NOT_PULSAR)? else { continue };
        if let Some(refusal) = answer.command.error {
            return Err(format!("Pulsar refused the login: {}", refusal.message));
        }
        let limit = answer.command.connected.ok_or(NOT_PULSAR)?.max_message_size;
        return Ok(limit
            .and_then(|it| usize::try_from(it).ok())
            .filter(|it| 0 < *it)
            .unwrap_or(MESSAGE_BYTES_MAX));
    }
    Err(NOT_PULSAR.to_owned())
}
