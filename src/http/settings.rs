//! Settings and limits of the HTTP server.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use crate::logins::login_tokens::LoginTokenSettings;
use crate::logins::token::Token;

/// Settings of the HTTP server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Its address; port 0 takes a free one.
    pub bind: SocketAddr,
    /// Whether mutating requests are allowed; `None` allows them only if `bind` is loopback.
    pub allow_changes: Option<bool>,
    /// The bearer token that allows changes regardless of `allow_changes`.
    pub token: Option<Token>,
    /// The file with the users. With one, every request except the health checks needs a login.
    pub users_file: Option<PathBuf>,
    /// The certificate; `None` serves plain HTTP.
    pub tls: Option<flockmq_runtime::tls::Settings>,
    /// Names allowed in `Host`, besides IP addresses and names without a dot.
    pub host_names: Vec<String>,
    /// Whether the common part of EMQX's REST API is served below `/api/v5`.
    pub has_emqx_api: bool,
    /// The lifetime of that API's login tokens.
    #[doc(hidden)]
    pub login_tokens: LoginTokenSettings,
}

impl Settings {
    /// Sets the bearer token that allows changes.
    ///
    /// # Errors
    /// The token is too short or has invalid characters.
    pub fn set_token(&mut self, text: &str) -> Result<(), String> {
        self.token = Some(Token::new(text)?);
        Ok(())
    }

    /// Whether requests may change something.
    #[must_use]
    pub fn changes_allowed(&self) -> bool {
        self.allow_changes.unwrap_or(self.bind.ip().is_loopback())
    }
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            bind: SocketAddr::from((Ipv4Addr::LOCALHOST, 8080)),
            allow_changes: None,
            token: None,
            users_file: None,
            tls: None,
            host_names: Vec::new(),
            has_emqx_api: false,
            login_tokens: LoginTokenSettings::default(),
        }
    }
}

/// Most concurrent connections. At the limit a new one evicts an idle one, or is closed if there is none.
/// Probes, scrapers and operators need only a handful.
pub(crate) const CONNECTIONS_MAX: usize = 256;
/// Bytes of a request's first line and headers.
pub(crate) const HEADER_BYTES_MAX: usize = 16 << 10;
/// Header lines of a request.
pub(crate) const HEADERS_MAX: usize = 64;
/// Timeout for a request's headers, counted from the end of the previous request.
pub(crate) const HEADER_TIME_MAX: Duration = Duration::from_secs(15);
/// Timeout for the first byte at a port with TLS, and for the handshake that follows.
pub(crate) const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(15);
/// The maximum size of a peer's response; far above a page with the longest names, escaped.
pub(crate) const PEER_RESPONSE_BYTES_MAX: usize = 32 << 20;
/// Most concurrent queries from peers; further ones are refused.
pub(crate) const PEER_QUERIES_MAX: usize = 64;
/// Most concurrent explain queries; further ones wait.
pub(crate) const EXPLANATIONS_MAX: usize = 1;
/// Most concurrent runs of the doctor's checks, each of which connects to every peer; further ones are refused.
pub(crate) const EXAMINATIONS_MAX: usize = 16;
/// Timeout for producing a response.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Longest lifetime of a keep-alive connection.
pub(crate) const CONNECTION_TIME_MAX: Duration = Duration::from_secs(120);
/// Time allowed for a response in progress to be read once its connection is closing.
pub(crate) const GOODBYE_TIME_MAX: Duration = Duration::from_secs(10);
/// Time allowed for the end of a stream to be read. A reader that keeps up takes it at once.
pub(crate) const STREAM_GOODBYE_TIME_MAX: Duration = Duration::from_millis(500);

const _: () = assert!(HEADER_TIME_MAX.as_secs() < CONNECTION_TIME_MAX.as_secs());
