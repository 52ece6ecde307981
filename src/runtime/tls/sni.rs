//! Chooses a server's certificate by the name that the client asks for (RFC 6066, section 3).

use std::sync::Arc;

use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use super::names::host_names;

/// The certificates of one server, with the default first.
#[derive(Debug)]
pub(super) struct Resolver(Vec<(Vec<String>, Arc<CertifiedKey>)>);

impl Resolver {
    pub(super) fn new(keys: Vec<CertifiedKey>) -> Self {
        let names = |key: &CertifiedKey| key.cert.first().map(|own| host_names(own)).unwrap_or_default();
        Self(keys.into_iter().map(|key| (names(&key), Arc::new(key))).collect())
    }
}

impl ResolvesServerCert for Resolver {
    /// Prefers an exact name to a wildcard, and that to the default. One name may have an ECDSA and an RSA
    /// certificate: the client gets the first that it can verify.
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let asked = hello.server_name().unwrap_or_default();
        let usable =
            || self.0.iter().filter(|(_, it)| it.key.choose_scheme(hello.signature_schemes()).is_some());
        let with =
            |fits: fn(&str, &str) -> bool| usable().find(|(names, _)| names.iter().any(|it| fits(it, asked)));
        let chosen =
            with(str::eq_ignore_ascii_case).or_else(|| with(wildcard_covers)).or_else(|| usable().next());
        chosen.or(self.0.first()).map(|(_, key)| Arc::clone(key))
    }
}

/// A wildcard stands for exactly one label, the leftmost (RFC 9525, section 6.3).
fn wildcard_covers(pattern: &str, name: &str) -> bool {
    let both = pattern.strip_prefix("*.").zip(name.split_once('.'));
    both.is_some_and(|(domain, (_, rest))| domain.eq_ignore_ascii_case(rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcard_covers_one_label() {
        for (pattern, name, covers) in [
            ("*.example.org", "a.example.org", true),
            ("*.Example.org", "a.example.ORG", true),
            ("*.example.org", "example.org", false),
            ("*.example.org", "a.b.example.org", false),
            ("a.example.org", "a.example.org", false),
            ("*.example.org", "", false),
        ] {
            assert_eq!(wildcard_covers(pattern, name), covers, "{pattern} {name}");
        }
    }
}
