//! The relay's side of Pulsar's protocol. It poses as a Pulsar proxy: it marks each lookup response as proxied, so the
//! library connects to the relay again and names the broker in CONNECT. The library puts the relay's secret in front
//! of the name of its login method.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{BufMut as _, BytesMut};
use flockmq_runtime::net::TcpStream;
use pulsar::message::{Codec, Message};
use pulsar::proto::{BaseCommand, CommandLookupTopicResponse};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader, BufWriter};
use tokio_util::codec::{Decoder as _, Encoder as _};

use crate::transport::relay::{Dialer, LOGIN_TIMEOUT};

/// Most bytes of a frame without a payload. That is Pulsar's default limit for any frame, with room to spare.
const COMMAND_BYTES_MAX: u32 = 8 << 20;
const BUFFER_BYTES: usize = 32 << 10;
const TLS_PORT: u16 = 6651;

/// Serves one connection of the library. `has_pulsar_proxy` says that the configured server is itself a Pulsar proxy.
pub(super) async fn serve(
    local: TcpStream,
    dialer: Arc<Dialer>,
    has_pulsar_proxy: Arc<AtomicBool>,
) -> io::Result<()> {
    let (from_local, to_local) = local.into_split();
    let mut from_local = BufReader::with_capacity(BUFFER_BYTES, from_local);
    let first = async {
        let (frame_bytes, command_bytes) = (from_local.read_u32().await?, from_local.read_u32().await?);
        decode(read_frame(frame_bytes, command_bytes, &mut from_local).await?)
    };
    let mut first = tokio::time::timeout(LOGIN_TIMEOUT, first).await??;
    let connect = first.connect.as_mut().ok_or(io::ErrorKind::InvalidData)?;
    remove_secret(&mut connect.auth_method_name, &mut connect.auth_data, &dialer)?;
    let broker = connect.proxy_to_broker_url.take_if(|_| !has_pulsar_proxy.load(Ordering::Relaxed));
    let remote = dialer.dial(&broker.unwrap_or_else(|| dialer.seed.to_string())).await?;
    let (from_remote, mut to_remote) = tokio::io::split(remote);
    write_command(first, &mut to_remote).await?;
    to_remote.flush().await?;
    let requests = forward(from_local, to_remote, |command| {
        match command.auth_response.as_mut().and_then(|it| it.response.as_mut()) {
            Some(login) => {
                remove_secret(&mut login.auth_method_name, &mut login.auth_data, &dialer).map(|()| true)
            }
            None => Ok(false),
        }
    });
    let responses = forward(BufReader::with_capacity(BUFFER_BYTES, from_remote), to_local, |command| {
        let Some(lookup) = &mut command.lookup_topic_response else { return Ok(false) };
        has_pulsar_proxy.fetch_or(redirect(lookup, dialer.seed.is_tls), Ordering::Relaxed);
        Ok(true)
    });
    tokio::select! {
        biased;
        ended = responses => ended,
        ended = requests => ended,
    }
}

/// Copies frames until a side fails or closes. `edit` gets those without a payload, and says whether it has changed one.
async fn forward(
    mut from: BufReader<impl AsyncRead + Unpin>,
    to: impl AsyncWrite + Unpin,
    edit: impl Fn(&mut BaseCommand) -> io::Result<bool>,
) -> io::Result<()> {
    let mut to = BufWriter::with_capacity(BUFFER_BYTES, to);
    loop {
        let (frame_bytes, command_bytes) = (from.read_u32().await?, from.read_u32().await?);
        let rest = frame_bytes.checked_sub(4).ok_or(io::ErrorKind::InvalidData)?;
        if rest == command_bytes {
            let frame = read_frame(frame_bytes, command_bytes, &mut from).await?;
            let mut command = decode(frame.clone())?;
            match edit(&mut command)? {
                true => write_command(command, &mut to).await?,
                false => to.write_all(&frame).await?,
            }
        } else {
            to.write_u32(frame_bytes).await?;
            to.write_u32(command_bytes).await?;
            tokio::io::copy_buf(&mut (&mut from).take(rest.into()), &mut to).await?;
        }
        to.flush().await?;
    }
}

async fn read_frame(
    frame_bytes: u32,
    command_bytes: u32,
    from: impl AsyncRead + Unpin,
) -> io::Result<BytesMut> {
    if COMMAND_BYTES_MAX < command_bytes || frame_bytes != command_bytes + 4 {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let (mut frame, mut from) = (BytesMut::new(), from.take(command_bytes.into()));
    frame.put_u32(frame_bytes);
    frame.put_u32(command_bytes);
    while 0 < from.read_buf(&mut frame).await? {}
    Ok(frame)
}

fn decode(mut frame: BytesMut) -> io::Result<BaseCommand> {
    let message = Codec.decode(&mut frame).map_err(io::Error::other)?;
    Ok(message.ok_or(io::ErrorKind::UnexpectedEof)?.command)
}

async fn write_command(command: BaseCommand, to: &mut (impl AsyncWrite + Unpin)) -> io::Result<()> {
    let mut frame = BytesMut::new();
    Codec.encode(Message { command, payload: None }, &mut frame).map_err(io::Error::other)?;
    to.write_all(&frame).await
}

/// Restores the login that the server expects, which is none if the method was only the secret.
fn remove_secret(method: &mut Option<String>, data: &mut Option<Vec<u8>>, dialer: &Dialer) -> io::Result<()> {
    let shown = method.take().unwrap_or_default();
    match shown
        .split_at_checked(dialer.secret.len())
        .filter(|(secret, _)| dialer.is_secret(secret.as_bytes()))
    {
        Some((_, "")) => *data = None,
        Some((_, own)) => *method = Some(own.to_owned()),
        None => return Err(io::ErrorKind::PermissionDenied.into()),
    }
    Ok(())
}

/// Sends the library back to the relay, with the address that fits the server's scheme. Returns whether the server
/// itself has asked for that.
fn redirect(lookup: &mut CommandLookupTopicResponse, is_tls: bool) -> bool {
    if is_tls {
        let url = lookup.broker_service_url_tls.as_deref().and_then(|it| url::Url::parse(it).ok());
        lookup.broker_service_url =
            url.and_then(|it| Some(format!("pulsar://{}:{}", it.host_str()?, it.port().unwrap_or(TLS_PORT))));
    }
    lookup.proxy_through_service_url.replace(true) == Some(true)
}

#[cfg(test)]
mod tests {
    use flockmq_runtime::net;
    use pulsar::proto::CommandConnect;
    use pulsar::proto::base_command::Type;

    use super::*;
    use crate::context::BridgeContext;
    use crate::server::{Proxy, Server};
    use crate::settings::{BridgeKind, BridgeSettings, StreamSettings, TypeSettings};
    use crate::transport::relay::Relay;

    async fn next(stream: &mut TcpStream) -> io::Result<BaseCommand> {
        let (frame_bytes, command_bytes) = (stream.read_u32().await?, stream.read_u32().await?);
        decode(read_frame(frame_bytes, command_bytes, stream).await?)
    }

    async fn log_in(relay: &Relay, method: &str, broker: Option<&str>) -> TcpStream {
        let connect = CommandConnect {
            auth_method_name: Some(method.to_owned()),
            auth_data: Some(b"data".to_vec()),
            proxy_to_broker_url: broker.map(str::to_owned),
            ..CommandConnect::default()
        };
        let command =
            BaseCommand { r#type: Type::Connect.into(), connect: Some(connect), ..BaseCommand::default() };
        let mut stream = TcpStream::connect(relay.address).await.unwrap();
        write_command(command, &mut stream).await.unwrap();
        stream
    }

    /// Accepts a tunnel, and returns it with its target and the CONNECT of Pulsar in it.
    async fn tunnel(proxy: &net::TcpListener) -> (TcpStream, String, CommandConnect) {
        let (mut stream, mut head) = (proxy.accept().await.unwrap().0, String::new());
        while !head.ends_with("\r\n\r\n") {
            head.push(stream.read_u8().await.unwrap().into());
        }
        stream.write_all(b"HTTP/1.1 200\r\n\r\n").await.unwrap();
        let connect = next(&mut stream).await.unwrap().connect.unwrap();
        (stream, head.split(' ').nth(1).unwrap().to_owned(), connect)
    }

    #[tokio::test]
    async fn a_broker_is_reached_directly_or_through_pulsars_own_proxy_and_only_with_the_secret() {
        let proxy = net::listen(([127, 0, 0, 1], 0).into()).unwrap();
        let mut settings =
            BridgeSettings::new("b".to_owned(), TypeSettings::Pulsar(StreamSettings::default()));
        let (seed, _) = Server::parse(BridgeKind::Pulsar, "seed.test:1", false).unwrap();
        let through = Proxy::parse(&format!("http://{}", proxy.local_addr().unwrap())).unwrap();
        settings.servers = vec![Server { proxy: Some(through), ..seed }];
        let context = Arc::new(BridgeContext::open(settings).unwrap());
        let relay = super::super::open_relay(&context, &context.settings.servers[0], LOGIN_TIMEOUT);
        let relay = relay.unwrap().unwrap();
        for wrong in ["token", &"0".repeat(40)] {
            assert!(next(&mut log_in(&relay, wrong, None).await).await.is_err());
        }
        let secret = &relay.dialer.secret;
        for (is_proxied, target, named) in
            [(false, "b.test:2", None), (true, "seed.test:1", Some("b.test:2"))]
        {
            let mut library = log_in(&relay, secret, None).await;
            let (mut seed, address, connect) = tunnel(&proxy).await;
            assert_eq!((&*address, connect.auth_method_name, connect.auth_data), ("seed.test:1", None, None));
            let lookup = CommandLookupTopicResponse {
                proxy_through_service_url: Some(is_proxied),
                ..Default::default()
            };
            let response = BaseCommand {
                r#type: Type::LookupResponse.into(),
                lookup_topic_response: Some(lookup),
                ..BaseCommand::default()
            };
            write_command(response, &mut seed).await.unwrap();
            assert!(
                next(&mut library).await.unwrap().lookup_topic_response.unwrap().proxy_through_service_url()
            );

            let _library = log_in(&relay, &format!("{secret}token"), Some("b.test:2")).await;
            let (_, address, connect) = tunnel(&proxy).await;
            assert_eq!((&*address, connect.proxy_to_broker_url.as_deref()), (target, named));
            assert_eq!((connect.auth_method_name(), connect.auth_data()), ("token", &b"data"[..]));
        }
    }
}
