//! TLS without verification, for probes that stay on this machine and send no secret.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use flockmq_runtime::tls;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::{ClientConfig, DigitallySignedStruct, SignatureScheme};

/// Counts a server's certificates and verifies nothing. A probe knows neither the authorities that clients trust
/// nor the name by which they reach the server.
#[derive(Debug, Default)]
pub(super) struct ChainCounter(AtomicUsize);

impl ChainCounter {
    /// Returns the configuration of a client that accepts any certificate.
    pub(super) fn client_config(self: &Arc<Self>) -> Result<Arc<ClientConfig>, rustls::Error> {
        let config = ClientConfig::builder_with_provider(tls::provider())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::<Self>::clone(self))
            .with_no_client_auth();
        Ok(Arc::new(config))
    }

    /// Returns the length of the last chain, without its root.
    pub(super) fn certificates(&self) -> usize {
        self.0.load(Ordering::Relaxed)
    }
}

impl ServerCertVerifier for ChainCounter {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        issuers: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        self.0.store(1 + issuers.iter().filter(|it| !tls::is_root(it)).count(), Ordering::Relaxed);
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        tls::provider().signature_verification_algorithms.supported_schemes()
    }
}
