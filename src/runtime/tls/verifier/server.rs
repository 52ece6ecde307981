//! Verifies a server by `cafile`: its certificate has a chain to one in the file, or is self-signed and itself in the file.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::verify_tls13_signature_with_raw_key;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, SignatureScheme};
use webpki::KeyUsage;
use x509_parser::prelude::{ASN1Time, X509Certificate, X509Version};

use super::legacy::LegacyTrust;
use super::signature::{self, ALGORITHMS};
use super::{parse, proof, refusal};
use crate::tls::files::{self, FileError};
use crate::tls::names::common_name;
use crate::tls::{is_root, provider};

/// The rules for the servers of one client.
#[derive(Debug)]
pub(in crate::tls) struct ServerVerifier {
    chains: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
    /// Set if any name is accepted. It verifies X.509 version 1, which has no names but its subject.
    any_name: Option<LegacyTrust>,
}

impl ServerVerifier {
    pub(in crate::tls) fn read(cafile: &Path) -> Result<Self, FileError> {
        let trusted = files::read_certificates(cafile)?;
        let roots = Arc::new(files::roots(cafile, &trusted)?);
        let chains = WebPkiServerVerifier::builder_with_provider(roots, provider()).build();
        Ok(Self { chains: chains.map_err(|error| FileError::new(cafile, error))?, trusted, any_name: None })
    }

    /// Leaves the host name out of the verification.
    pub(in crate::tls) fn for_any_name(self, cafile: &Path) -> Result<Self, FileError> {
        let trusted =
            self.trusted.iter().map(|der| files::parse(cafile, der)).collect::<Result<Vec<_>, _>>()?;
        let trust = LegacyTrust::new(&trusted).map_err(|error| FileError::new(cafile, error))?;
        Ok(Self { any_name: Some(trust), ..self })
    }
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        sent: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let outcome = match self.chains.verify_server_cert(own, sent, name, ocsp, now) {
            // webpki refuses what `openssl req -x509` makes: the mark of a CA, and a name only in the subject.
            Err(_) if is_root(own) => match self.trusted.iter().any(|trusted| trusted[..] == own[..]) {
                true => check_self_signed(own, name, now).map(|()| ServerCertVerified::assertion()),
                false => Err(CertificateError::UnknownIssuer.into()),
            },
            outcome => outcome,
        };
        match (outcome, &self.any_name) {
            // The name is checked last, so everything else has passed.
            (Err(Error::InvalidCertificate(CertificateError::NotValidForNameContext { .. })), Some(_)) => {
                Ok(ServerCertVerified::assertion())
            }
            (Err(_), Some(trust)) if key_of_version_1(own).is_some() => {
                trust.verify_chain(own, sent, now, KeyUsage::server_auth()).map_err(refusal)?;
                Ok(ServerCertVerified::assertion())
            }
            (outcome, _) => outcome,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match key_of_version_1(own) {
            Some(key) => proof(signature::verifies_tls12(key, message, signed)),
            None => self.chains.verify_tls12_signature(message, own, signed),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        match key_of_version_1(own) {
            Some(key) => verify_tls13_signature_with_raw_key(message, &key.into(), signed, &ALGORITHMS),
            None => self.chains.verify_tls13_signature(message, own, signed),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chains.supported_verify_schemes()
    }
}

/// Checks the validity period, the purpose and the name. The issuer's signature adds nothing to equal bytes.
fn check_self_signed(der: &CertificateDer<'_>, name: &ServerName<'_>, now: UnixTime) -> Result<(), Error> {
    let own = parse(der).map_err(refusal)?;
    let unix = |time: ASN1Time| {
        UnixTime::since_unix_epoch(Duration::from_secs(time.timestamp().try_into().unwrap_or(0)))
    };
    let (not_before, not_after) = (unix(own.validity().not_before), unix(own.validity().not_after));
    if now < not_before {
        return Err(CertificateError::NotValidYetContext { time: now, not_before }.into());
    }
    if not_after < now {
        return Err(CertificateError::ExpiredContext { time: now, not_after }.into());
    }
    if !own.extended_key_usage().is_ok_and(|usage| usage.is_none_or(|it| it.value.server_auth)) {
        return Err(CertificateError::InvalidPurpose.into());
    }
    match own.subject_alternative_name() {
        Ok(None) if has_common_name(&own, name) => Ok(()),
        Ok(None) => Err(CertificateError::NotValidForNameContext {
            expected: name.to_owned(),
            presented: common_name(&own).into_iter().collect(),
        }
        .into()),
        _ => verify_server_name(&ParsedCertificate::try_from(der)?, name),
    }
}

fn has_common_name(own: &X509Certificate<'_>, name: &ServerName<'_>) -> bool {
    common_name(own).is_some_and(|common| match name {
        ServerName::IpAddress(ip) => common.parse() == Ok(IpAddr::from(*ip)),
        name => common.eq_ignore_ascii_case(name.to_str().trim_end_matches('.')),
    })
}

/// The SubjectPublicKeyInfo of a certificate of X.509 version 1, which webpki does not read.
fn key_of_version_1(der: &[u8]) -> Option<&[u8]> {
    parse(der)
        .ok()
        .filter(|own| own.version() == X509Version::V1)
        .map(|own| own.tbs_certificate.subject_pki.raw)
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, KeyPair, date_time_ymd,
    };
    use rustls::pki_types::PrivateKeyDer;
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls::{ServerConfig, SupportedProtocolVersion, version};
    use tokio_rustls::TlsAcceptor;

    use super::*;
    use crate::net::dial_tls_over;
    use crate::tls::client_config;

    /// A certificate for `hub` that is marked as a CA.
    fn self_signed(key: &KeyPair, change: fn(&mut CertificateParams)) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(["hub".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "gateway");
        change(&mut params);
        params.self_signed(key).unwrap().der().clone()
    }

    /// Returns the client's error, or "trusted".
    async fn handshake(
        [trusted, shown]: [&CertificateDer<'static>; 2],
        key: &KeyPair,
        host: &str,
        version: &'static SupportedProtocolVersion,
    ) -> String {
        let cafile = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(cafile.path(), trusted).unwrap();
        let key = provider().key_provider.load_private_key(PrivateKeyDer::Pkcs8(key.serialize_der().into()));
        let own = SingleCertAndKey::from(CertifiedKey::new(vec![shown.clone()], key.unwrap()));
        let server =
            ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[version]).unwrap();
        let server =
            TlsAcceptor::from(Arc::new(server.with_no_client_auth().with_cert_resolver(Arc::new(own))));
        let ((near, far), address) = (tokio::io::duplex(1 << 16), format!("{host}:1"));
        let client = dial_tls_over(client_config(Some(cafile.path()), None).unwrap(), &address, near);
        tokio::join!(client, server.accept(far))
            .0
            .map_or_else(|error| error.to_string(), |_| "trusted".to_owned())
    }

    #[tokio::test]
    async fn a_self_signed_server_is_trusted_if_it_is_in_cafile_and_valid() {
        let [key, other_key] = [(); 2].map(|()| KeyPair::generate().unwrap());
        let usual = self_signed(&key, |_| {});
        let renewed = self_signed(&key, |it| it.serial_number = Some(2.into()));
        let unnamed = self_signed(&key, |it| it.subject_alt_names.clear());
        let expired = self_signed(&key, |it| it.not_after = date_time_ymd(2001, 1, 1));
        let early = self_signed(&key, |it| it.not_before = date_time_ymd(3001, 1, 1));
        let of_client =
            self_signed(&key, |it| it.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth]);
        for (certificates, key, host, expected) in [
            ([&usual; 2], &key, "hub", "trusted"),
            ([&unnamed; 2], &key, "Gateway", "trusted"),
            ([&usual; 2], &key, "gateway", "not valid for name"),
            ([&unnamed; 2], &key, "127.0.0.1", "not valid for name"),
            ([&usual; 2], &other_key, "hub", "BadSignature"),
            ([&usual, &renewed], &key, "hub", "UnknownIssuer"),
            ([&expired; 2], &key, "hub", "expired"),
            ([&early; 2], &key, "hub", "not valid yet"),
            ([&of_client; 2], &key, "hub", "InvalidPurpose"),
        ] {
            for version in [&version::TLS12, &version::TLS13] {
                let found = handshake(certificates, key, host, version).await;
                assert!(found.contains(expected), "{expected} with {version:?}: {found}");
            }
        }
    }
}
