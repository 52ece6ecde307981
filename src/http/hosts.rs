//! Validates the `Host` header, against DNS rebinding.
//!
//! A web page can point its own name at an address that only the browser's user can reach, and then read the
//! responses. The browser still sends the page's name in `Host`.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, header};

/// Names allowed in `Host`, besides IP addresses and names without a dot.
#[derive(Clone, Debug, Default)]
pub(super) struct HostNames(Vec<String>);

impl HostNames {
    pub(super) fn new(names: &[String]) -> Self {
        Self(names.iter().map(|name| plain(name)).collect())
    }

    /// Checks a request's `Host`. A request without the header passes, since browsers always send it.
    ///
    /// # Errors
    /// The name that is not one of this node's.
    pub(super) fn check(&self, headers: &HeaderMap) -> Result<(), String> {
        for value in headers.get_all(header::HOST) {
            let text = String::from_utf8_lossy(value.as_bytes());
            let host = text.parse::<Authority>().map_or_else(|_| text.to_string(), |it| plain(it.host()));
            let address = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(&host);
            let is_own = address.parse::<IpAddr>().is_ok() || is_local(&host) || self.0.contains(&host);
            if !is_own && !text.is_empty() {
                return Err(host);
            }
        }
        Ok(())
    }
}

/// Whether this is a local name, such as `localhost` or a container's. Names of public sites contain a dot.
fn is_local(host: &str) -> bool {
    !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
}

/// Normalizes a name to lower case without a trailing dot.
fn plain(name: &str) -> String {
    name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_header_must_be_an_address_or_a_known_name() {
        let names = HostNames::new(&["Flock.example.org".to_owned(), "node1".to_owned()]);
        let check = |host: &str| {
            let headers = [(header::HOST, host.parse().unwrap())].into_iter().collect();
            names.check(&headers).is_ok()
        };
        for own in [
            "",
            "127.0.0.1",
            "127.0.0.1:8080",
            "[::1]:8080",
            "[2001:db8::1]",
            "localhost:8080",
            "LocalHost",
            "flock.example.org",
            "flock.example.org.:8080",
            "NODE1:80",
            "broker_1",
        ] {
            assert!(check(own), "{own:?}");
        }
        for other in [
            "rebind.example",
            "flock.example.org.evil.example",
            "localhost.evil.example:8080",
            "127.0.0.1.evil.example",
            "user@localhost.evil.example",
            "a b",
            "[::1",
        ] {
            assert!(!check(other), "{other:?}");
        }
        assert!(names.check(&HeaderMap::new()).is_ok());
        let both = ["localhost", "rebind.example"].map(|host| (header::HOST, host.parse().unwrap()));
        let mut headers = HeaderMap::new();
        both.into_iter().for_each(|(name, value)| _ = headers.append(name, value));
        assert_eq!(names.check(&headers), Err("rebind.example".to_owned()));
    }
}
