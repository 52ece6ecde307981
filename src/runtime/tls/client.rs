//! The TLS configuration of a client.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::CertificateDer;
use rustls::sign::SingleCertAndKey;
use rustls::{CertificateError, ClientConfig, OtherError, RootCertStore};

use super::files::{self, FileError};
use super::settings::KeyPairSettings;
use super::verifier::ServerVerifier;

/// The system's authorities on Debian and Alpine, on Fedora, and on macOS and the BSDs.
const SYSTEM_BUNDLES: [&str; 3] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt", "/etc/ssl/cert.pem"];

/// Builds a client that trusts the CAs and the self-signed servers in `ca`, or else the CAs of the system. It shows `own`
/// to a server that asks for a certificate.
///
/// # Errors
/// The first file that cannot be used.
pub fn client_config(
    ca: Option<&Path>,
    own: Option<&KeyPairSettings>,
) -> Result<Arc<ClientConfig>, FileError> {
    let builder = ClientConfig::builder_with_provider(super::provider())
        .with_safe_default_protocol_versions()
        .map_err(|error| FileError::new(ca.unwrap_or(Path::new("")), error))?;
    let builder = match ca {
        Some(ca) => builder.dangerous().with_custom_certificate_verifier(Arc::new(ServerVerifier::read(ca)?)),
        None => builder.with_root_certificates(files::roots(Path::new(""), &system_authorities()?)?),
    };
    Ok(Arc::new(match own {
        Some(own) => {
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(files::read_key_pair(own)?)))
        }
        None => builder.with_no_client_auth(),
    }))
}

/// Copies a client of `ca`, and has it accept a certificate for any host, as the `verify-ca` of databases does.
///
/// # Errors
/// The file cannot be used.
pub fn without_name_check(config: &ClientConfig, ca: &Path) -> Result<Arc<ClientConfig>, FileError> {
    let mut config = config.clone();
    config.dangerous().set_certificate_verifier(Arc::new(ServerVerifier::read(ca)?.for_any_name(ca)?));
    // A session must not pass between two ways of verifying.
    config.resumption = Resumption::default();
    Ok(Arc::new(config))
}

/// Whether a handshake has failed because the client trusts neither the server's certificate nor its issuer.
#[must_use]
pub fn is_untrusted(handshake: &io::Error) -> bool {
    matches!(certificate_error(handshake), Some(CertificateError::UnknownIssuer)) || is_self_signed(handshake)
}

/// Whether a handshake has failed on a server certificate that is marked as a CA, as `openssl req -x509` makes them.
#[must_use]
pub fn is_self_signed(handshake: &io::Error) -> bool {
    let Some(CertificateError::Other(OtherError(cause))) = certificate_error(handshake) else { return false };
    matches!(cause.downcast_ref(), Some(webpki::Error::CaUsedAsEndEntity))
}

fn certificate_error(handshake: &io::Error) -> Option<&CertificateError> {
    match handshake.get_ref()?.downcast_ref()? {
        rustls::Error::InvalidCertificate(error) => Some(error),
        _ => None,
    }
}

/// Reads the usable CAs of the system.
fn system_authorities() -> Result<Vec<CertificateDer<'static>>, FileError> {
    let bundle = SYSTEM_BUNDLES.into_iter().find(|path| Path::new(path).exists());
    let bundle = PathBuf::from(bundle.unwrap_or(SYSTEM_BUNDLES[0]));
    let mut certificates = files::read_certificates(&bundle)?;
    certificates.retain(|it| RootCertStore::empty().add(it.clone()).is_ok());
    Ok(certificates)
}
