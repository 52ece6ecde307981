//! A configured HTTP URL. Its path and query may have placeholders, and its host may not. Sans-io.

use std::fmt;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flockmq_runtime::net::ask::encode_segment;
use hyper::header::AUTHORIZATION;
use hyper::http::request::Builder;
use hyper::{Request, Uri};
use percent_encoding::percent_decode_str;
use url::Url;

use crate::Secret;
use crate::template::{Facts, Placeholders, Template};

const FORM: &str =
    "expected a URL such as \"https://auth.example.org/mqtt\", with special characters percent-encoded";

/// An `http` or `https` URL. Only its origin is displayed, because any other part may have a token.
#[derive(Clone, PartialEq, Eq)]
pub struct Endpoint {
    /// The scheme, the host and the port.
    origin: String,
    /// The path as it is configured.
    path: String,
    /// The path and the query.
    target: Template,
    /// The `Authorization` header for the credentials in the URL.
    authorization: Option<Secret>,
}

impl Endpoint {
    /// Parses a URL that may have the `allowed` placeholders.
    ///
    /// # Errors
    /// A sentence that does not quote the URL.
    pub fn parse(text: &str, allowed: Placeholders) -> Result<Self, String> {
        let (scheme, rest) = text.trim().split_once("://").ok_or(FORM)?;
        let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        if authority.contains("${") {
            return Err("placeholders are allowed only in the path and the query of a URL".to_owned());
        }
        let url = Url::parse(&format!("{scheme}://{authority}")).map_err(|_| FORM)?;
        let origin = url.origin().ascii_serialization();
        let target = format!("/{}", target.strip_prefix('/').unwrap_or(target));
        let is_valid = format!("{origin}{}", target.replace(['{', '}'], "")).parse::<Uri>().is_ok();
        if !is_valid || !matches!(url.scheme(), "http" | "https") || text.contains('#') {
            return Err(FORM.to_owned());
        }
        let credentials = format!("{}:{}", url.username(), url.password().unwrap_or_default());
        let credentials: Vec<u8> = percent_decode_str(&credentials).collect();
        Ok(Self {
            origin,
            path: path_of(&target).to_owned(),
            target: Template::parse(&target, allowed).map_err(|error| error.to_string())?,
            authorization: (credentials != b":")
                .then(|| Secret::new(format!("Basic {}", STANDARD.encode(credentials)))),
        })
    }

    /// Whether the scheme is `https`.
    #[must_use]
    pub fn is_tls(&self) -> bool {
        self.origin.starts_with("https:")
    }

    pub(crate) fn placeholders(&self) -> Placeholders {
        self.target.placeholders()
    }

    /// Begins a request with `query` behind the URL's own. Returns `None` if a value would lead to another path.
    pub(crate) fn request(&self, facts: &Facts<'_>, query: &str) -> Option<Builder> {
        let mut target = self.target.fill_escaped(facts, encode_segment);
        // Servers such as nginx decode a path before they resolve its dots.
        let path = percent_decode_str(path_of(&target)).decode_utf8_lossy();
        if self.path.contains("${") && path.split(['/', '\\']).any(|segment| matches!(segment, "." | "..")) {
            return None;
        }
        if !query.is_empty() {
            target = format!("{target}{}{query}", if target.contains('?') { '&' } else { '?' });
        }
        let request = Request::builder().uri(format!("{}{target}", self.origin));
        Some(match &self.authorization {
            Some(credentials) => request.header(AUTHORIZATION, credentials.expose()),
            None => request,
        })
    }
}

fn path_of(target: &str) -> &str {
    target.split_once('?').map_or(target, |(path, _)| path)
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.origin)
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
