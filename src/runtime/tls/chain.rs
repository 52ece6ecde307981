//! Finds the issuers of a certificate in a bundle, as OpenSSL does. Certificates are linked by their names and key
//! identifiers. No signature is checked, so the bundle must be the operator's own.

use std::collections::HashMap;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use x509_parser::prelude::{CertificateRevocationList, FromDer as _, ParsedExtension, X509Certificate};

/// Most issuers above one certificate. Authorities that have signed each other form a circle.
const DEPTH_MAX: usize = 10;

/// Certificates of authorities, by subject.
#[derive(Debug)]
pub struct Bundle<'a>(HashMap<Vec<u8>, Vec<(&'a CertificateDer<'a>, X509Certificate<'a>)>>);

impl<'a> Bundle<'a> {
    /// Takes the certificates that are whole and have not expired at `unix_ms`.
    #[must_use]
    pub fn new(certificates: &'a [CertificateDer<'a>], unix_ms: u64) -> Self {
        let mut by_subject: HashMap<_, Vec<_>> = HashMap::new();
        for (der, parsed) in certificates.iter().filter_map(|der| Some((der, parse(der)?))) {
            if u64::try_from(parsed.validity().not_after.timestamp()).is_ok_and(|end| unix_ms / 1_000 <= end)
            {
                by_subject.entry(parsed.subject().as_raw().to_vec()).or_default().push((der, parsed));
            }
        }
        Self(by_subject)
    }

    /// The issuer of a certificate, that one's issuer, and so on as far as the bundle has them.
    #[must_use]
    pub fn issuers(&self, certificate: &[u8]) -> Vec<CertificateDer<'static>> {
        let issuer_of = |child: &X509Certificate<'_>| {
            let named = self.0.get(child.issuer().as_raw()).filter(|_| !has_issued(child, child))?;
            // A root goes before a cross-signed certificate with its key.
            named.iter().filter(|(_, it)| has_issued(it, child)).min_by_key(|(_, it)| !has_issued(it, it))
        };
        let first = parse(certificate).and_then(|it| issuer_of(&it));
        let issuers = std::iter::successors(first, |(_, child)| issuer_of(child));
        issuers.take(DEPTH_MAX).map(|(der, _)| CertificateDer::from(der.to_vec())).collect()
    }

    /// Whether the bundle has this certificate and its issuers up to a root. OpenSSL trusts no other.
    #[must_use]
    pub fn is_rooted(&self, certificate: &[u8]) -> bool {
        let named = parse(certificate).and_then(|it| self.0.get(it.subject().as_raw()));
        named.is_some_and(|named| named.iter().any(|(der, _)| der[..] == *certificate))
            && is_root(self.issuers(certificate).last().map_or(certificate, |top| &top[..]))
    }
}

/// Whether a certificate names itself as its issuer.
#[must_use]
pub fn is_root(certificate: &[u8]) -> bool {
    parse(certificate).is_some_and(|it| has_issued(&it, &it))
}

/// Whether a PEM file of revocation lists has an issuer of whose lists none is valid at `unix_ms`. OpenSSL then refuses
/// all certificates of that issuer.
#[must_use]
pub fn has_lapsed_issuer(pem: &[u8], unix_ms: u64) -> bool {
    let (now, mut has_valid) = ((unix_ms / 1_000).cast_signed(), HashMap::<_, bool>::new());
    for der in CertificateRevocationListDer::pem_slice_iter(pem).map_while(Result::ok) {
        let Ok((_, list)) = CertificateRevocationList::from_der(&der) else { continue };
        *has_valid.entry(list.issuer().as_raw().to_vec()).or_default() |= list.last_update().timestamp()
            <= now
            && list.next_update().is_none_or(|end| now <= end.timestamp());
    }
    has_valid.values().any(|has_valid| !has_valid)
}

fn parse(der: &[u8]) -> Option<X509Certificate<'_>> {
    X509Certificate::from_der(der).ok().map(|(_, certificate)| certificate)
}

fn has_issued(issuer: &X509Certificate<'_>, child: &X509Certificate<'_>) -> bool {
    let own = issuer.extensions().iter().find_map(|it| match it.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id.0),
        _ => None,
    });
    let wanted = child.extensions().iter().find_map(|it| match it.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(authority) => {
            authority.key_identifier.as_ref().map(|id| id.0)
        }
        _ => None,
    });
    issuer.subject().as_raw() == child.issuer().as_raw() && own.zip(wanted).is_none_or(|(a, b)| a == b)
}
