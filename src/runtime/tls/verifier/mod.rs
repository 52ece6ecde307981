//! Verifies the certificates of a listener's clients: first the chain, then revocation. [`server`] has the
//! rules for outgoing connections.
//!
//! webpki builds and checks every chain, and aws-lc checks every signature.

mod der;
mod legacy;
mod revocation;
mod server;
mod signature;
mod strict;

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{verify_tls12_signature, verify_tls13_signature, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme,
};
use x509_parser::prelude::{FromDer as _, X509Certificate};

use self::legacy::LegacyTrust;
use self::revocation::RevocationLists;
pub(super) use self::server::ServerVerifier;
use self::signature::ALGORITHMS;
use self::strict::StrictTrust;
use super::files::{self, FileError};
use super::settings::ClientCertSettings;

/// The rules of one listener for its clients' certificates.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    trust: Trust,
    lists: Option<RevocationLists>,
    is_required: bool,
}

#[derive(Debug)]
enum Trust {
    Strict(StrictTrust),
    Legacy(LegacyTrust),
}

/// The authority that has signed a client's verified certificate.
struct Issuer {
    /// The SubjectPublicKeyInfo.
    key: Vec<u8>,
    may_sign_lists: bool,
}

#[derive(Debug, thiserror::Error)]
#[error("its signature algorithm is not accepted")]
struct UnsupportedSignatureAlgorithm;

impl ClientVerifier {
    /// Reads the revocation lists. `trusted` are the certificates in `settings.ca`.
    pub(super) fn read(
        settings: &ClientCertSettings,
        trusted: &[CertificateDer<'_>],
        admits_legacy: bool,
    ) -> Result<Self, FileError> {
        let trusted =
            trusted.iter().map(|der| files::parse(&settings.ca, der)).collect::<Result<Vec<_>, _>>()?;
        let trust = if admits_legacy {
            LegacyTrust::new(&trusted).map(Trust::Legacy)
        } else {
            StrictTrust::new(&trusted).map(Trust::Strict)
        };
        let unusable =
            |error| FileError::new(&settings.ca, format!("a certificate cannot be used ({error})"));
        Ok(Self {
            trust: trust.map_err(unusable)?,
            lists: settings.crl.as_ref().map(|path| RevocationLists::read(path, &trusted)).transpose()?,
            is_required: settings.is_required,
        })
    }
}

/// The verifier of a listener with `legacy_certificates` and these certificates in `client_ca`, for fuzzing.
#[must_use]
pub fn legacy_verifier(trusted: &[CertificateDer<'_>]) -> Option<Box<dyn ClientCertVerifier>> {
    let settings =
        ClientCertSettings { ca: "client_ca".into(), is_required: true, crl: None, user_name: None };
    Some(Box::new(ClientVerifier::read(&settings, trusted, true).ok()?))
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.is_required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        match &self.trust {
            Trust::Strict(trust) => trust.subjects(),
            // The file may name thousands of devices, which fit no handshake and concern no stranger.
            Trust::Legacy(_) => &[],
        }
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let issuer = match &self.trust {
            Trust::Strict(trust) => trust.verify(own, sent, now),
            Trust::Legacy(trust) => trust.verify(own, sent, now),
        };
        let issuer = issuer.map_err(refusal)?;
        if let Some(lists) = &self.lists {
            parse(own).and_then(|own| lists.check(&own, &issuer)).map_err(refusal)?;
        }
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if let Trust::Strict(_) = self.trust {
            return verify_tls12_signature(message, own, signed, &ALGORITHMS);
        }
        let own = parse(own).map_err(refusal)?;
        proof(signature::verifies_tls12(own.public_key().raw, message, signed))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if let Trust::Strict(_) = self.trust {
            return verify_tls13_signature(message, own, signed, &ALGORITHMS);
        }
        let own = parse(own).map_err(refusal)?;
        let key = own.public_key();
        if signature::is_pss_key(key) {
            return proof(signature::verifies_with_pss_key(key, message, signed));
        }
        verify_tls13_signature_with_raw_key(message, &key.raw.into(), signed, &ALGORITHMS)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let mut schemes = ALGORITHMS.supported_schemes();
        if let Trust::Legacy(_) = self.trust {
            schemes.extend(signature::pss_key_schemes());
        }
        schemes
    }
}

impl Issuer {
    fn of(certificate: &X509Certificate<'_>) -> Self {
        let may_sign_lists =
            certificate.key_usage().is_ok_and(|usage| usage.is_none_or(|it| it.value.crl_sign()));
        Self { key: certificate.public_key().raw.to_vec(), may_sign_lists }
    }
}

fn parse(der: &[u8]) -> Result<X509Certificate<'_>, webpki::Error> {
    match X509Certificate::from_der(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(webpki::Error::BadDer),
    }
}

fn proof(is_valid: bool) -> Result<HandshakeSignatureValid, Error> {
    is_valid.then(HandshakeSignatureValid::assertion).ok_or_else(|| CertificateError::BadSignature.into())
}

/// Translates an error for rustls, which chooses the client's alert by it.
fn refusal(error: webpki::Error) -> Error {
    use webpki::Error as Pki;
    Error::InvalidCertificate(match error {
        Pki::BadDer | Pki::BadDerTime | Pki::TrailingData(_) => CertificateError::BadEncoding,
        Pki::CertExpired { time, not_after } => CertificateError::ExpiredContext { time, not_after },
        Pki::CertNotValidYet { time, not_before } => {
            CertificateError::NotValidYetContext { time, not_before }
        }
        Pki::CertRevoked => CertificateError::Revoked,
        Pki::InvalidSignatureForPublicKey => CertificateError::BadSignature,
        Pki::RequiredEkuNotFoundContext(_) => CertificateError::InvalidPurpose,
        Pki::UnknownIssuer => CertificateError::UnknownIssuer,
        Pki::UnknownRevocationStatus => CertificateError::UnknownRevocationStatus,
        // The library's own text is a long list of bytes.
        Pki::UnsupportedSignatureAlgorithmContext(_)
        | Pki::UnsupportedSignatureAlgorithmForPublicKeyContext(_) => {
            CertificateError::Other(OtherError(Arc::new(UnsupportedSignatureAlgorithm)))
        }
        other => CertificateError::Other(OtherError(Arc::new(other))),
    })
}
