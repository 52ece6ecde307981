//! A single HTTP request to a node, used by peers and by the CLI. The caller applies the timeout.

use std::io;
use std::sync::Arc;

use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Bytes;
pub use hyper::{Method, StatusCode};
use hyper::{Request, header};
use hyper_util::rt::TokioIo;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};

use super::{TcpStream, dial_tls, names};

/// The bytes that are encoded in a path segment: all but the unreserved characters of RFC 3986.
const ENCODED_IN_SEGMENT: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
/// The bytes that are encoded in a query value. Slashes stay, so that topics remain readable.
const ENCODED_IN_QUERY: &AsciiSet = &ENCODED_IN_SEGMENT.remove(b'/');

/// The credentials and the transport of a request. The default is anonymous, in plain text.
#[derive(Default)]
pub struct Access {
    /// The value of the `Authorization` header.
    pub authorization: Option<String>,
    /// The configuration for HTTPS.
    pub tls: Option<Arc<ClientConfig>>,
}

/// A node's response.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The HTTP status.
    pub status: StatusCode,
    /// The body, usually JSON.
    pub body: Bytes,
}

/// Why there is no answer.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// The connection could not be established.
    #[error("{0}")]
    Connect(io::Error),
    /// The TLS handshake failed.
    #[error("{0}")]
    Tls(io::Error),
    /// The server does not speak HTTP.
    #[error("{0}")]
    Talk(hyper::Error),
    /// The address or path is invalid.
    #[error("{0}")]
    Request(hyper::http::Error),
    /// The answer broke off, or is too large.
    #[error("{0}")]
    Broken(Box<dyn std::error::Error + Send + Sync>),
}

/// Sends one request to `host:port` and reads the whole response, up to `answer_bytes_max`. `body` is JSON,
/// or empty.
///
/// # Errors
/// See [`AskError`]. A response with an error status is not an error here.
pub async fn ask(
    address: &str,
    method: Method,
    path: &str,
    body: String,
    answer_bytes_max: usize,
) -> Result<Answer, AskError> {
    ask_with(&Access::default(), address, method, path, body, answer_bytes_max).await
}

/// Like `ask`, with credentials or over TLS.
///
/// # Errors
/// As for `ask`.
pub async fn ask_with(
    access: &Access,
    address: &str,
    method: Method,
    path: &str,
    body: String,
    answer_bytes_max: usize,
) -> Result<Answer, AskError> {
    let request = match &access.authorization {
        Some(credentials) => Request::builder().header(header::AUTHORIZATION, credentials),
        None => Request::builder(),
    };
    let request = request
        .method(method)
        .uri(path)
        .header(header::HOST, address)
        .header(header::ACCEPT, "application/json")
        .header(header::CONTENT_TYPE, "application/json")
        .body(Full::new(Bytes::from(body)))
        .map_err(AskError::Request)?;
    send(access.tls.as_ref(), address, request, answer_bytes_max).await
}

/// Sends a complete request to `host:port`, over TLS with this configuration.
///
/// # Errors
/// As for `ask`.
pub async fn send(
    tls: Option<&Arc<ClientConfig>>,
    address: &str,
    request: Request<Full<Bytes>>,
    answer_bytes_max: usize,
) -> Result<Answer, AskError> {
    let stream = names::connect(address, TcpStream::connect).await.map_err(AskError::Connect)?;
    let Some(tls) = tls else { return exchange(stream, request, answer_bytes_max).await };
    let stream = dial_tls(Arc::clone(tls), address, stream).await.map_err(AskError::Tls)?;
    exchange(stream, request, answer_bytes_max).await
}

async fn exchange(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    request: Request<Full<Bytes>>,
    answer_bytes_max: usize,
) -> Result<Answer, AskError> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.map_err(AskError::Talk)?;
    let talk = async {
        let response = sender.send_request(request).await.map_err(AskError::Talk)?;
        let status = response.status();
        let body = Limited::new(response.into_body(), answer_bytes_max).collect().await;
        Ok(Answer { status, body: body.map_err(AskError::Broken)?.to_bytes() })
    };
    // The connection makes progress only while it is polled, and `talk` ends first.
    tokio::select! {
        answer = talk => answer,
        Err(error) = connection => Err(AskError::Talk(error)),
    }
}

/// Percent-encodes a query value, except for unreserved characters and `/`.
#[must_use]
pub fn encode(text: &str) -> String {
    utf8_percent_encode(text, ENCODED_IN_QUERY).to_string()
}

/// Percent-encodes a path segment, including `/`.
#[must_use]
pub fn encode_segment(text: &str) -> String {
    utf8_percent_encode(text, ENCODED_IN_SEGMENT).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_characters_are_percent_encoded() {
        assert_eq!(encode("a/b-1.x_~"), "a/b-1.x_~");
        assert_eq!(encode_segment("a/b"), "a%2Fb");
        assert_eq!(encode("a b+#&=?%é\0"), "a%20b%2B%23%26%3D%3F%25%C3%A9%00");
    }
}
