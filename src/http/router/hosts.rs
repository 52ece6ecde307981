//! Validates the `Host` header, against DNS rebinding.
//!
//! A web page can point its own name at an address that only the browser's user can reach, and then read the
//! responses. The browser still sends the page's name in `Host`.

use std::net::IpAddr;

use axum::http::uri::Authority;
use axum::http::{HeaderMap, Method, header};

/// Names allowed in `Host`, besides IP addresses and names without a dot.
#[derive(Clone, Debug, Default)]
pub(crate) struct HostNames(Vec<String>);

impl HostNames {
    pub(crate) fn new(names: &[String]) -> Self {
        Self(names.iter().map(|name| plain(name)).collect())
    }

    /// Checks a request's `Host`. A request without the header passes, since browsers always send it. A web page's
    /// change needs a name that is known, because anybody on the local network can answer for a name without a dot.
    ///
    /// # Errors
    /// The name that is not one of this node's.
    pub(crate) fn check(&self, method: &Method, headers: &HeaderMap) -> Result<(), String> {
        let is_change_by_page = !method.is_safe() && headers.contains_key(header::ORIGIN);
        for value in headers.get_all(header::HOST) {
            let text = String::from_utf8_lossy(value.as_bytes());
            let host = text.parse::<Authority>().map_or_else(|_| text.to_string(), |it| plain(it.host()));
            let address = host.strip_prefix('[').and_then(|it| it.strip_suffix(']')).unwrap_or(&host);
            let is_trusted = if is_change_by_page { host == "localhost" } else { is_local(&host) };
            let is_own = address.parse::<IpAddr>().is_ok() || is_trusted || self.0.contains(&host);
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
            names.check(&Method::POST, &headers).is_ok()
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
        assert!(names.check(&Method::POST, &HeaderMap::new()).is_ok());
        let both = ["localhost", "rebind.example"].map(|host| (header::HOST, host.parse().unwrap()));
        let mut headers = HeaderMap::new();
        both.into_iter().for_each(|(name, value)| _ = headers.append(name, value));
        assert_eq!(names.check(&Method::POST, &headers), Err("rebind.example".to_owned()));
    }

    #[test]
    fn a_web_page_changes_nothing_under_an_unknown_name_without_a_dot() {
        let names = HostNames::new(&["node1".to_owned()]);
        let check = |method: Method, host: &str| {
            let lines = [(header::HOST, host.to_owned()), (header::ORIGIN, format!("http://{host}"))];
            names
                .check(&method, &lines.into_iter().map(|(name, it)| (name, it.parse().unwrap())).collect())
                .is_ok()
        };
        assert!(
            ["node1:8080", "localhost:8080", "10.0.0.5:8080"].into_iter().all(|own| check(Method::POST, own))
        );
        assert!(
            check(Method::GET, "printer")
                && !check(Method::POST, "printer")
                && !check(Method::DELETE, "printer")
        );
    }
}
