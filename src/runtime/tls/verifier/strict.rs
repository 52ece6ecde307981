//! Verifies a chain as webpki takes it: X.509 version 3, and a client that is no authority.

use std::collections::BTreeMap;

use rustls::DistinguishedName;
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, Error, KeyUsage};
use x509_parser::prelude::X509Certificate;

use super::signature::ALGORITHMS;
use super::{Issuer, parse};

/// The certificates of `client_ca`.
#[derive(Debug, Default)]
pub(super) struct StrictTrust {
    authorities: Vec<TrustAnchor<'static>>,
    /// The self-signed certificates that are no authorities, by their bytes. Each vouches only for itself.
    devices: BTreeMap<Vec<u8>, TrustAnchor<'static>>,
    subjects: Vec<DistinguishedName>,
}

impl StrictTrust {
    pub(super) fn new(trusted: &[X509Certificate<'_>]) -> Result<Self, Error> {
        let mut trust = Self::default();
        for certificate in trusted {
            let anchor = webpki::anchor_from_trusted_cert(&certificate.as_raw().into())?.to_owned();
            trust.subjects.push(DistinguishedName::in_sequence(&anchor.subject));
            let is_self_issued = certificate.subject().as_raw() == certificate.issuer().as_raw();
            let is_authority =
                certificate.basic_constraints().ok().flatten().map_or(is_self_issued, |it| it.value.ca)
                    && certificate.key_usage().ok().flatten().is_none_or(|it| it.value.key_cert_sign());
            // webpki lets every anchor issue, so a device could otherwise make itself a certificate of any name.
            if is_authority {
                trust.authorities.push(anchor);
            } else if is_self_issued {
                trust.devices.insert(certificate.as_raw().to_vec(), anchor);
            }
        }
        Ok(trust)
    }

    /// The names by which a client chooses among its certificates.
    pub(super) fn subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    pub(super) fn verify(
        &self,
        own: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<Issuer, Error> {
        let anchors = self.devices.get(&own[..]).map_or(&self.authorities[..], std::slice::from_ref);
        let own = EndEntityCert::try_from(own)?;
        let path =
            own.verify_for_usage(ALGORITHMS.all, anchors, sent, now, KeyUsage::client_auth(), None, None)?;
        match path.intermediate_certificates().next() {
            Some(issuer) => parse(&issuer.der()).map(|issuer| Issuer::of(&issuer)),
            None => Ok(Issuer { key: path.issuer_spki().to_vec(), may_sign_lists: true }),
        }
    }
}
