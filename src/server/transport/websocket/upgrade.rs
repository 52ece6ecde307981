//! The HTTP request that opens a WebSocket connection, and its answer (RFC 6455, section 4.2).

use tungstenite::handshake::derive_accept_key;

use super::forwarded::Forwarded;
use crate::settings::WebSocketSettings;
use crate::transport::{Violation, protocol_of};

/// Size limits of a request. Browsers send all cookies of the host name.
const REQUEST_BYTES_MAX: usize = 32 << 10;
const HEADERS_MAX: usize = 100;
/// The sub-protocol of MQTT [MQTT5-6.0.0-4], and the one that clients of MQTT 3.1 offer.
const PROTOCOLS: [&str; 2] = ["mqtt", "mqttv3.1"];
/// Length of `Sec-WebSocket-Key`: 16 bytes in Base64.
const KEY_LEN: usize = 24;

/// A request that is refused: the status line with any further header, and the reason for the log.
struct Refusal(&'static str, Violation);

/// Appends the answer to the request that `bytes` begin with; the last `new` of them have just arrived. Returns
/// the request's length, or `None` while it is incomplete. No extension is ever agreed on.
pub(super) fn answer(
    bytes: &[u8],
    new: usize,
    settings: &WebSocketSettings,
    forwarded: Option<&mut Forwarded>,
    out: &mut Vec<u8>,
) -> Result<Option<usize>, Violation> {
    let protocol = protocol_of(bytes);
    if !bytes.first().is_some_and(u8::is_ascii_uppercase) || protocol == Some("proxy") {
        return Err(Violation::new(protocol.unwrap_or("not_websocket"), ""));
    }
    // Parsing at every read would take quadratic time for a request that comes byte by byte.
    let recent = &bytes[(bytes.len() - new).saturating_sub(2)..];
    let has_end = [&b"\n\r\n"[..], b"\n\n"].iter().any(|end| memchr::memmem::find(recent, end).is_some());
    if !has_end && bytes.len() <= REQUEST_BYTES_MAX {
        return Ok(None);
    }
    match accept(&bytes[..bytes.len().min(REQUEST_BYTES_MAX)], settings, forwarded) {
        Ok((len, response)) => {
            out.extend_from_slice(response.as_bytes());
            Ok(Some(len))
        }
        Err(Refusal(status, violation)) => {
            let body = "This port speaks MQTT over WebSocket.\n";
            let headers =
                format!("Connection: close\r\nContent-Type: text/plain\r\nContent-Length: {}", body.len());
            out.extend_from_slice(format!("HTTP/1.1 {status}\r\n{headers}\r\n\r\n{body}").as_bytes());
            Err(violation)
        }
    }
}

/// Checks a request, and returns its length and the response.
fn accept(
    bytes: &[u8],
    settings: &WebSocketSettings,
    forwarded: Option<&mut Forwarded>,
) -> Result<(usize, String), Refusal> {
    let refusal = |status, reason, detail: &str| Refusal(status, Violation::new(reason, detail));
    let mut headers = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut headers);
    let len = match request.parse(bytes) {
        Ok(httparse::Status::Complete(len)) => len,
        Ok(httparse::Status::Partial) | Err(httparse::Error::TooManyHeaders) => {
            let detail =
                format!("the request has more than {REQUEST_BYTES_MAX} bytes or {HEADERS_MAX} headers");
            return Err(refusal("431 Request Header Fields Too Large", "not_websocket", &detail));
        }
        Err(error) => return Err(refusal("400 Bad Request", "not_websocket", &error.to_string())),
    };
    if let Some(forwarded) = forwarded {
        forwarded.on_headers(request.headers);
    }
    let values = |name: &'static str| {
        request
            .headers
            .iter()
            .filter(move |it| it.name.eq_ignore_ascii_case(name))
            .map(|it| it.value.trim_ascii())
    };
    let items =
        |name| values(name).flat_map(|value| value.split(|byte| *byte == b',')).map(<[u8]>::trim_ascii);
    let has = |name, item: &str| items(name).any(|it| it.eq_ignore_ascii_case(item.as_bytes()));

    let is_upgrade =
        request.method == Some("GET") && has("Upgrade", "websocket") && has("Connection", "upgrade");
    let key = values("Sec-WebSocket-Key").next().filter(|key| is_upgrade && key.len() == KEY_LEN);
    let Some(key) = key.filter(|_| has("Sec-WebSocket-Version", "13")) else {
        let status = "426 Upgrade Required\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13";
        return Err(refusal(status, "not_websocket", "an HTTP request without an upgrade to version 13"));
    };
    let path = request.path.and_then(|target| target.split('?').next()).unwrap_or_default();
    if settings.path.as_deref().is_some_and(|wanted| wanted != path) {
        return Err(refusal("404 Not Found", "websocket_path", path));
    }
    if let Some(allowed) = &settings.origins {
        let is_allowed = |origin: &&[u8]| allowed.iter().any(|it| it.as_bytes().eq_ignore_ascii_case(origin));
        if let Some(origin) = values("Origin").find(|origin| !is_allowed(origin)) {
            return Err(refusal("403 Forbidden", "websocket_origin", &String::from_utf8_lossy(origin)));
        }
    }
    let is_offered = |protocol: &&str| items("Sec-WebSocket-Protocol").any(|it| it == protocol.as_bytes());
    let Some(protocol) = PROTOCOLS.into_iter().find(is_offered) else {
        return Err(refusal("400 Bad Request", "websocket_protocol", ""));
    };
    let accept = derive_accept_key(key);
    let response = format!(
        "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Accept: {accept}\r\nSec-WebSocket-Protocol: {protocol}\r\n\r\n"
    );
    Ok((len, response))
}
