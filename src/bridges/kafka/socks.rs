//! The relay's side of SOCKS5 (RFC 1928) with a password (RFC 1929), by which the library names each broker.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use flockmq_runtime::net::splice::splice;
use flockmq_runtime::net::{Stream, TcpStream};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::transport::relay::{Dialer, LOGIN_TIMEOUT};

const VERSION: u8 = 5;
const PASSWORD_METHOD: u8 = 2;
const PASSWORD_VERSION: u8 = 1;
const CONNECT: u8 = 1;
const IPV4: u8 = 1;
const NAME: u8 = 3;
const IPV6: u8 = 4;
const SUCCESS: u8 = 0;

pub(super) async fn serve(mut local: TcpStream, dialer: Arc<Dialer>) -> io::Result<()> {
    let request = read_request(&mut local, |password| dialer.is_secret(password));
    let address = tokio::time::timeout(LOGIN_TIMEOUT, request).await??;
    let remote = dialer.dial(&address).await?;
    local.write_all(&[VERSION, SUCCESS, 0, IPV4, 0, 0, 0, 0, 0, 0]).await?;
    splice(local, remote).await
}

/// Checks the password, and returns the requested `host:port`.
async fn read_request(local: &mut impl Stream, is_secret: impl Fn(&[u8]) -> bool) -> io::Result<String> {
    require(local.read_u8().await? == VERSION)?;
    require(read_field(local).await?.contains(&PASSWORD_METHOD))?;
    local.write_all(&[VERSION, PASSWORD_METHOD]).await?;
    require(local.read_u8().await? == PASSWORD_VERSION)?;
    let (_user, password) = (read_field(local).await?, read_field(local).await?);
    require(is_secret(&password))?;
    local.write_all(&[PASSWORD_VERSION, SUCCESS]).await?;
    let host = match local.read_u32().await?.to_be_bytes() {
        [VERSION, CONNECT, _, IPV4] => Ipv4Addr::from(local.read_u32().await?).to_string(),
        [VERSION, CONNECT, _, IPV6] => format!("[{}]", Ipv6Addr::from(local.read_u128().await?)),
        [VERSION, CONNECT, _, NAME] => String::from_utf8_lossy(&read_field(local).await?).into_owned(),
        _ => return Err(io::ErrorKind::Unsupported.into()),
    };
    Ok(format!("{host}:{}", local.read_u16().await?))
}

async fn read_field(local: &mut impl Stream) -> io::Result<Vec<u8>> {
    let mut field = vec![0; local.read_u8().await?.into()];
    local.read_exact(&mut field).await?;
    Ok(field)
}

fn require(is_met: bool) -> io::Result<()> {
    if is_met { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_needs_the_secret_and_names_its_broker() {
        let (login, ipv6) = (b"\x05\x02\0\x02\x01\x01u\x02ok", Ipv6Addr::LOCALHOST.octets());
        let cases: [(&[&[u8]], _); 6] = [
            (&[login, b"\x05\x01\0\x03\x02k1\x23\x84"], Some("k1:9092")),
            (&[login, b"\x05\x01\0\x01\x7f\0\0\x02\0\x01"], Some("127.0.0.2:1")),
            (&[login, b"\x05\x01\0\x04", &ipv6, b"\0\x01"], Some("[::1]:1")),
            (&[login, b"\x05\x02\0\x03\x02k1\x23\x84"], None),
            (&[b"\x05\x01\x02\x01\x01u\x02no\x05\x01\0\x03\x02k1\x23\x84"], None),
            (&[b"\x05\x01\0\x05\x01\0\x03\x02k1\x23\x84"], None),
        ];
        for (parts, expected) in cases {
            let (mut library, mut local) = tokio::io::duplex(100);
            library.write_all(&parts.concat()).await.unwrap();
            assert_eq!(read_request(&mut local, |it| it == b"ok").await.ok().as_deref(), expected);
        }
    }
}
