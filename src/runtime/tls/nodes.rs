//! Mutual TLS between nodes. Each node is a server and a client, with one certificate for both.
//!
//! A certificate proves membership, not a name: nodes find each other at addresses that gossip reports, which
//! change without notice. It must allow both roles, so that a device's certificate opens no link.

use std::sync::Arc;
use std::time::Duration;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, verify_server_cert_signed_by_trust_anchor};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier};
use rustls::sign::SingleCertAndKey;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    ServerConfig, SignatureScheme, version,
};

use super::files::{self, FileError};
use super::settings::Settings;
use crate::net::clock;

/// The checked files of a node, for both ends of a connection.
#[derive(Debug)]
pub struct NodeConfig {
    /// The configuration for dialing.
    pub client: Arc<ClientConfig>,
    /// The configuration for accepting.
    pub server: Arc<ServerConfig>,
    verifier: Arc<NodeVerifier>,
}

impl NodeConfig {
    /// Reads the files, and checks that a peer with the same authorities would accept this node.
    pub(super) fn read(settings: &Settings) -> Result<Self, FileError> {
        let cert = &settings.key_pair.cert;
        let ca = settings.client_cert.as_ref().map(|it| &it.ca);
        let ca = ca.ok_or_else(|| FileError::new(cert, "a node's certificate needs a CA"))?;
        let roots = Arc::new(files::roots(ca, &files::read_certificates(ca)?)?);
        let clients = WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), super::provider());
        let verifier = Arc::new(NodeVerifier {
            clients: clients.build().map_err(|error| FileError::new(ca, error))?,
            roots,
            algorithms: super::provider().signature_verification_algorithms,
        });
        let own = files::read_key_pair(&settings.key_pair)?;
        match verifier.verify_chain(&own.cert, clock::unix_ms()) {
            // The clock may be wrong just after a boot, and the node's own clients need no link.
            Err(Error::InvalidCertificate(error)) if is_about_time(&error) => {}
            Err(error) => return Err(FileError::new(cert, format!("the certificate {}", fault(&error)))),
            Ok(()) => {}
        }
        let own = Arc::new(SingleCertAndKey::from(own));
        let failed = |error| FileError::new(cert, error);
        let mut client = ClientConfig::builder_with_provider(super::provider())
            .with_protocol_versions(&[&version::TLS13])
            .map_err(failed)?
            .dangerous()
            .with_custom_certificate_verifier(verifier.clone())
            .with_client_cert_resolver(own.clone());
        let mut server = ServerConfig::builder_with_provider(super::provider())
            .with_protocol_versions(&[&version::TLS13])
            .map_err(failed)?
            .with_client_cert_verifier(verifier.clone())
            .with_cert_resolver(own);
        // A resumed session would skip the check of the certificates.
        client.resumption = Resumption::disabled();
        (server.session_storage, server.send_tls13_tickets) = (Arc::new(NoServerSessionStorage {}), 0);
        Ok(Self { client: Arc::new(client), server: Arc::new(server), verifier })
    }

    /// Whether these authorities accept a chain that a peer showed at `unix_ms`.
    #[must_use]
    pub fn accepts(&self, chain: &[CertificateDer<'_>], unix_ms: u64) -> bool {
        self.verifier.verify_chain(chain, unix_ms).is_ok()
    }
}

/// Describes a failed handshake between nodes, with the remedy.
#[must_use]
pub fn explain_to_node(error: &Error) -> String {
    match error {
        Error::InvalidCertificate(_) => format!("the other end's certificate {}", fault(error)),
        Error::NoCertificatesPresented => "the other end presented no certificate".to_owned(),
        Error::AlertReceived(alert) => format!(
            "the other end refuses this node's certificate ({alert:?}): check that both have the same cluster.tls.ca, \
             and that the certificate has not expired"
        ),
        Error::InvalidMessage(_) => {
            "the other end does not use TLS: this node has [cluster.tls], and accepts no secret".to_owned()
        }
        other => format!("TLS failed: {other}"),
    }
}

/// Completes the sentence "the certificate …".
fn fault(error: &Error) -> String {
    use CertificateError::{BadSignature, InvalidPurpose, InvalidPurposeContext, UnknownIssuer};
    match error {
        Error::InvalidCertificate(UnknownIssuer | BadSignature) => {
            "is not issued by a CA in cluster.tls.ca".to_owned()
        }
        Error::InvalidCertificate(InvalidPurpose | InvalidPurposeContext { .. }) => {
            "is not for a node: its extended key usage must have both serverAuth and clientAuth".to_owned()
        }
        Error::InvalidCertificate(error) if is_about_time(error) => {
            format!("is not valid at this time ({error}): renew it, or set the clock")
        }
        other => {
            format!("cannot be used ({other}): a node needs an X.509 version 3 certificate that is not a CA")
        }
    }
}

fn is_about_time(error: &CertificateError) -> bool {
    use CertificateError::{Expired, ExpiredContext, NotValidYet, NotValidYetContext};
    matches!(error, Expired | ExpiredContext { .. } | NotValidYet | NotValidYetContext { .. })
}

/// Applies one rule to the certificates of dialers and acceptors.
#[derive(Debug)]
struct NodeVerifier {
    roots: Arc<RootCertStore>,
    clients: Arc<dyn ClientCertVerifier>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl NodeVerifier {
    fn verify_chain(&self, chain: &[CertificateDer<'_>], unix_ms: u64) -> Result<(), Error> {
        let (own, issuers) = chain.split_first().ok_or(Error::NoCertificatesPresented)?;
        self.verify(own, issuers, UnixTime::since_unix_epoch(Duration::from_millis(unix_ms)))
    }

    fn verify(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.clients.verify_client_cert(own, issuers, now)?;
        let parsed = ParsedCertificate::try_from(own)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, issuers, now, self.algorithms.all)
    }
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify(own, issuers, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

impl ClientCertVerifier for NodeVerifier {
    /// A node has one certificate, so it needs no hint, and strangers get no list of authorities.
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(own, issuers, now).map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::pem::PemObject as _;

    use super::*;
    use crate::tls::KeyPairSettings;
    use crate::tls::demo::{Authority, Issued};

    const YEAR_MS: u64 = 365 * 86_400_000;

    fn read(own: &Issued, authorities: &[&Authority]) -> Result<NodeConfig, String> {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            std::fs::write(directory.path().join(name), text).unwrap();
            directory.path().join(name)
        };
        let ca: String = authorities.iter().map(|it| it.own().cert.as_str()).collect();
        let pair = KeyPairSettings { cert: write("cert", &own.cert), key: write("key", &own.key) };
        NodeConfig::read(&Settings::of_node(pair, write("ca", &ca))).map_err(|error| error.problem)
    }

    fn node(authority: &Authority) -> Issued {
        authority.server(&["any.name".to_owned()]).unwrap()
    }

    #[test]
    fn a_peer_needs_a_certificate_of_a_listed_authority_for_both_roles() {
        let now = clock::unix_ms();
        let [old, new, foreign] = ["old", "new", "old"].map(|name| Authority::new(name, now).unwrap());
        let config = read(&node(&old), &[&old, &new]).unwrap();
        for (peer, at, expected, what) in [
            (node(&old), now, true, "the first authority"),
            (node(&new), now, true, "the second authority"),
            (node(&foreign), now, false, "a foreign authority of the same name"),
            (old.client("lamp").unwrap(), now, false, "a device"),
            (node(&old), now + 3 * YEAR_MS, false, "expired"),
        ] {
            let chain = [CertificateDer::from_pem_slice(peer.cert.as_bytes()).unwrap()];
            assert_eq!(config.accepts(&chain, at), expected, "{what}");
        }
        assert!(!config.accepts(&[], now));
    }

    #[test]
    fn the_own_certificate_must_pass_the_same_check_except_for_its_dates() {
        let now = clock::unix_ms();
        let [ours, other] = ["ours", "other"].map(|name| Authority::new(name, now).unwrap());
        let problem = |own: &Issued| read(own, &[&ours]).unwrap_err();
        assert_eq!(problem(&node(&other)), "the certificate is not issued by a CA in cluster.tls.ca");
        assert!(problem(&ours.client("lamp").unwrap()).ends_with("both serverAuth and clientAuth"));
        assert!(problem(ours.own()).ends_with("that is not a CA"));
        let past = Authority::new("past", now - 3 * YEAR_MS).unwrap();
        assert!(read(&node(&past), &[&past]).is_ok());
    }
}
