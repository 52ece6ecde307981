//! The client's address behind HTTP proxies, from `X-Forwarded-For` or `Forwarded` (RFC 7239).
//!
//! Each proxy appends the address of its own client. Everything to the left of the first entry of a trusted proxy
//! comes from the client, so a header is read from its end and no further.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use httparse::Header;

use crate::settings::{ForwardedHeader, ForwardedSettings};
use crate::transport::{Violation, is_in};

/// The address that one connection's request names.
pub(super) struct Forwarded {
    settings: Arc<ForwardedSettings>,
    /// The other end of the socket.
    peer: IpAddr,
    /// The statement of the headers, until their sender is known.
    claim: Option<Result<SocketAddr, Violation>>,
    client: Option<SocketAddr>,
}

impl Forwarded {
    pub(super) fn new(settings: Arc<ForwardedSettings>, peer: IpAddr) -> Self {
        Self { settings, peer, claim: None, client: None }
    }

    pub(super) fn on_headers(&mut self, headers: &[Header<'_>]) {
        let is_read = |kind| self.settings.header.is_none_or(|only| only == kind);
        let kinds = ForwardedHeader::WORDS.iter().filter(|(_, kind)| is_read(*kind));
        let claims = kinds.filter_map(|(name, kind)| self.claim_of(headers, name, *kind));
        // A proxy that sets one header passes the other on as the client wrote it.
        self.claim = claims.reduce(|first, second| match (first?, second?) {
            (first, second) if first == second => Ok(first),
            (first, second) if first.ip() == second.ip() => Ok(SocketAddr::new(first.ip(), 0)),
            _ => Err(Violation::new(
                "forwarded_header",
                "X-Forwarded-For and Forwarded name different clients",
            )),
        });
    }

    /// Believes the headers if a trusted proxy has sent them. `reported` gives the sender behind a PROXY header.
    pub(super) fn settle(&mut self, reported: impl FnOnce() -> Option<SocketAddr>) -> Result<(), Violation> {
        if let Some(claim) = self.claim.take()
            && is_in(&self.settings.proxies, reported().map_or(self.peer, |it| it.ip()))
        {
            self.client = Some(claim?);
        }
        Ok(())
    }

    pub(super) fn client(&self) -> Option<SocketAddr> {
        self.client
    }

    /// Returns the last entry that is no trusted proxy, or else the first; `None` without such a header.
    fn claim_of(
        &self,
        headers: &[Header<'_>],
        name: &str,
        kind: ForwardedHeader,
    ) -> Option<Result<SocketAddr, Violation>> {
        let lines = headers.iter().rev().filter(|it| it.name.eq_ignore_ascii_case(name));
        let mut client = None;
        for entry in lines.flat_map(|line| split_backwards(line.value, b',')) {
            let node = match kind {
                ForwardedHeader::XForwardedFor => Some(entry),
                ForwardedHeader::Forwarded => for_parameter(entry),
            };
            let Some(address) = node.and_then(address) else {
                let detail = format!("{name} has no address in {}", entry.escape_ascii());
                return Some(Err(Violation::new("forwarded_header", detail)));
            };
            client = Some(Ok(address));
            if !is_in(&self.settings.proxies, address.ip()) {
                break;
            }
        }
        client
    }
}

/// Splits outside quoted strings, from the end, so that a quote that the client has left open hides nothing.
fn split_backwards(text: &[u8], separator: u8) -> impl Iterator<Item = &[u8]> {
    let (mut at, mut is_quoted) = (text.len(), false);
    let parts = text.rsplit(move |byte| {
        at -= 1;
        // Seen from behind, the first quote ends a string, and one without a backslash begins it.
        if *byte == b'"' && !(is_quoted && text[..at].ends_with(b"\\")) {
            is_quoted = !is_quoted;
        }
        *byte == separator && !is_quoted
    });
    parts.map(<[u8]>::trim_ascii).filter(|part| !part.is_empty())
}

/// Returns the value of an entry's only `for`.
fn for_parameter(entry: &[u8]) -> Option<&[u8]> {
    let pairs = split_backwards(entry, b';').filter_map(|pair| pair.split_at_checked("for=".len()));
    let mut values = pairs.filter(|(name, _)| name.eq_ignore_ascii_case(b"for=")).map(|(_, value)| value);
    values.next().filter(|_| values.next().is_none())
}

/// Reads an address with or without quotes, brackets and port. A missing or obfuscated port becomes 0.
fn address(node: &[u8]) -> Option<SocketAddr> {
    let node = std::str::from_utf8(node).ok()?.trim_matches('"');
    let node = node.split_once(":_").map_or(node, |(host, _)| host);
    let bare = || node.trim_matches(['[', ']']).parse().ok().map(|ip| SocketAddr::new(ip, 0));
    node.parse().ok().or_else(bare).map(|it| SocketAddr::new(it.ip().to_canonical(), it.port()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Returns the client of a request from a trusted proxy, "none", or "refused".
    fn client_of(lines: &str, header: Option<ForwardedHeader>) -> String {
        let settings = ForwardedSettings { proxies: vec!["10.0.0.0/8".parse().unwrap()], header };
        let mut forwarded = Forwarded::new(Arc::new(settings), [10, 0, 0, 1].into());
        let pairs = lines.lines().map(|line| line.split_once(": ").unwrap());
        forwarded
            .on_headers(&pairs.map(|(name, it)| Header { name, value: it.as_bytes() }).collect::<Vec<_>>());
        match forwarded.settle(|| None) {
            Ok(()) => forwarded.client().map_or("none".to_owned(), |it| it.to_string()),
            Err(_) => "refused".to_owned(),
        }
    }

    #[test]
    fn client_is_the_last_entry_that_is_no_trusted_proxy() {
        for (lines, wanted) in [
            ("Host: a", "none"),
            ("X-Forwarded-For: 192.0.2.9, 192.0.2.1, 10.0.0.2", "192.0.2.1:0"),
            ("X-Forwarded-For: 192.0.2.9\nx-forwarded-for: 192.0.2.1:5", "192.0.2.1:5"),
            ("X-Forwarded-For: 10.0.0.3,10.0.0.2", "10.0.0.3:0"),
            ("X-Forwarded-For: ::ffff:192.0.2.1", "192.0.2.1:0"),
            ("X-Forwarded-For: 2001:db8::1", "[2001:db8::1]:0"),
            ("X-Forwarded-For: 192.0.2.9, unknown", "refused"),
            ("Forwarded: proto=https;For=\"[2001:db8::1]:5\", for=10.0.0.2", "[2001:db8::1]:5"),
            ("Forwarded: for=\"[2001:db8::1]:_hidden\"", "[2001:db8::1]:0"),
            ("Forwarded: for=192.0.2.1;host=\"a\\\",for=192.0.2.9;b=\\\\\"", "192.0.2.1:0"),
            ("Forwarded: for=192.0.2.1;host=a;for=192.0.2.9", "refused"),
            ("Forwarded: for=192.0.2.9, proto=https", "refused"),
            ("Forwarded: for=\"192.0.2.1:5\"\nX-Forwarded-For: 192.0.2.1", "192.0.2.1:0"),
            ("Forwarded: for=192.0.2.9\nX-Forwarded-For: 192.0.2.1", "refused"),
        ] {
            assert_eq!(client_of(lines, None), wanted, "{lines}");
        }
    }

    proptest! {
        #[test]
        fn nothing_that_a_client_writes_changes_its_address(
            written in proptest::array::uniform2(r#"(for=|192\.0\.2\.9|10\.0\.0\.2|[",; \\]){0,8}"#),
        ) {
            let [own, other] = written;
            for (kind, lines) in [
                (ForwardedHeader::XForwardedFor, format!("X-Forwarded-For: {own}, 192.0.2.1\nForwarded: {other}")),
                (ForwardedHeader::Forwarded, format!("Forwarded: {own}, for=\"192.0.2.1\"\nX-Forwarded-For: {other}")),
            ] {
                prop_assert_eq!(client_of(&lines, Some(kind)), "192.0.2.1:0");
                prop_assert!(["192.0.2.1:0", "refused"].contains(&client_of(&lines, None).as_str()));
            }
        }
    }
}
