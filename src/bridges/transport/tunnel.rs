//! Asks an HTTP proxy for a tunnel with CONNECT (RFC 9110, 9.3.6).

use std::io;

use hyper::StatusCode;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::Connection;
use crate::server::{Proxy, Server};

const HEAD_BYTES_MAX: usize = 16 << 10;

/// Leaves the connection at the first byte from the server. An error continues a sentence about the proxy.
pub(super) async fn open(connection: &mut Connection, proxy: &Proxy, server: &Server) -> Result<(), String> {
    let login = proxy.authorization.as_ref().map(|it| format!("Proxy-Authorization: {}\r\n", it.expose()));
    let request = format!("CONNECT {server} HTTP/1.1\r\nHost: {server}\r\n{}\r\n", login.unwrap_or_default());
    connection.write_all(request.as_bytes()).await.map_err(broken)?;
    let status = loop {
        match read_status(connection).await? {
            status if status.is_informational() => {}
            status => break status,
        }
    };
    let hint = match status.as_u16() {
        200..300 => return Ok(()),
        401 | 407 => "; check the user and password in proxy",
        403 | 405 => "; it must allow CONNECT to this host and port",
        500.. => "; it may be unable to reach the server",
        _ => "",
    };
    Err(format!("refused a tunnel to {server} with HTTP {status}{hint}"))
}

/// Reads the head of a response byte by byte, because what follows belongs to the tunnel.
async fn read_status(connection: &mut Connection) -> Result<StatusCode, String> {
    let (mut head, not_http) = (Vec::new(), || "does not respond with HTTP".to_owned());
    while !(head.ends_with(b"\n\r\n") || head.ends_with(b"\n\n")) {
        head.push(connection.read_u8().await.map_err(broken)?);
        if HEAD_BYTES_MAX < head.len() || head.iter().zip(b"HTTP/1.").any(|(found, wanted)| found != wanted) {
            return Err(not_http());
        }
    }
    let code = head.split(u8::is_ascii_whitespace).nth(1);
    code.and_then(|code| StatusCode::from_bytes(code).ok()).ok_or_else(not_http)
}

fn broken(error: io::Error) -> String {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => "closed the connection without a response".to_owned(),
        _ => format!("did not respond: {error}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::BridgeKind;

    #[tokio::test]
    async fn the_answer_of_a_proxy_opens_the_tunnel_or_is_explained() {
        let proxy = Proxy::parse("http://u:p%40@proxy:3128").unwrap();
        let (server, _) = Server::parse(BridgeKind::Mqtt, "[::1]", false).unwrap();
        let endless = format!("HTTP/1.1 200 OK\r\nA: {}", "a".repeat(HEAD_BYTES_MAX));
        for (answer, expected) in [
            ("HTTP/1.0 200 Connection established\r\nA: b\r\n\r\nfirst", "first"),
            ("HTTP/1.1 100\n\nHTTP/1.1 204\n\nfirst", "first"),
            ("HTTP/1.1 407 X\r\n\r\n", "407 Proxy Authentication Required; check the user"),
            ("HTTP/1.1 502 X\r\n\r\n", "to [::1]:1883 with HTTP 502 Bad Gateway"),
            ("HTTP/1.1 200 OK\r\n", "closed the connection"),
            ("SSH-2.0", "does not respond with HTTP"),
            (&endless, "does not respond with HTTP"),
        ] {
            let (near, mut far) = tokio::io::duplex(2 * HEAD_BYTES_MAX);
            far.write_all(answer.as_bytes()).await.unwrap();
            far.shutdown().await.unwrap();
            let (mut near, mut request): (Connection, _) = (Box::new(near), String::new());
            match open(&mut near, &proxy, &server).await {
                Ok(()) => {
                    let mut rest = String::new();
                    near.read_to_string(&mut rest).await.unwrap();
                    assert_eq!(rest, expected);
                }
                Err(problem) => assert!(problem.contains(expected), "{problem}"),
            }
            drop(near);
            far.read_to_string(&mut request).await.unwrap();
            let lines = "CONNECT [::1]:1883 HTTP/1.1|Host: [::1]:1883|Proxy-Authorization: Basic dTpwQA==||";
            assert_eq!(request, lines.replace('|', "\r\n"));
        }
    }
}
