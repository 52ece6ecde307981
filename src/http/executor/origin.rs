//! Tells the dashboard's requests from those of other web pages, against cross-site request forgery.
//!
//! A browser adds `Origin` to every `POST` and `DELETE`, and to every request whose response another site could
//! read. A page can neither set nor remove that header or `Sec-Fetch-Site`.

use axum::http::{HeaderMap, HeaderName, HeaderValue, header};

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// Whether a request comes from a web page that this node has not served.
pub(crate) fn is_foreign(headers: &HeaderMap) -> bool {
    let mut origins = headers.get_all(header::ORIGIN).iter();
    let Some(origin) = origins.next() else { return false };
    if origins.next().is_some() {
        return true;
    }
    match headers.get(SEC_FETCH_SITE) {
        // The browser's own verdict also holds behind a proxy that rewrites `Host`.
        Some(site) => site != "same-origin",
        // Browsers send that verdict only over HTTPS and to loopback.
        None => !headers.get(header::HOST).is_some_and(|host| names_host(origin, host)),
    }
}

/// Whether the origin has this host and port. The scheme is not compared, because a proxy may end TLS.
fn names_host(origin: &HeaderValue, host: &HeaderValue) -> bool {
    let origin = origin.as_bytes();
    let authority = origin.strip_prefix(b"http://").or_else(|| origin.strip_prefix(b"https://"));
    authority
        .is_some_and(|authority| !authority.is_empty() && authority.eq_ignore_ascii_case(host.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_refused(lines: &[(&'static str, &'static str)]) -> bool {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, HeaderValue::from_static(value));
        }
        is_foreign(&headers)
    }

    #[test]
    fn without_a_verdict_of_the_browser_the_origin_must_be_the_host() {
        assert!(!is_refused(&[("host", "node1:8080")]));
        for own in ["http://node1:8080", "https://node1:8080", "http://NODE1:8080"] {
            assert!(!is_refused(&[("host", "node1:8080"), ("origin", own)]), "{own}");
        }
        for other in [
            "null",
            "",
            "http://",
            "http://node1",
            "http://node1:80",
            "http://node1:8080.example",
            "ws://node1:8080",
        ] {
            assert!(is_refused(&[("host", "node1:8080"), ("origin", other)]), "{other}");
        }
        assert!(is_refused(&[("origin", "http://node1")]));
        assert!(is_refused(&[("host", ""), ("origin", "http://")]));
        assert!(is_refused(&[("host", "a"), ("origin", "http://a"), ("origin", "http://b")]));
    }

    #[test]
    fn the_verdict_of_the_browser_decides() {
        let proxied =
            |site| [("host", "127.0.0.1"), ("origin", "https://a.example"), ("sec-fetch-site", site)];
        assert!(!is_refused(&proxied("same-origin")));
        for site in ["same-site", "cross-site", "none", ""] {
            assert!(is_refused(&proxied(site)), "{site}");
            assert!(is_refused(&[("host", "a"), ("origin", "http://a"), ("sec-fetch-site", site)]), "{site}");
        }
    }
}
