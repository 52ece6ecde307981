//! The `tls` section of a server.

use std::path::PathBuf;

use flockmq_runtime::tls::{ClientCertSettings, KeyPairSettings, MinVersion, Settings, UserNameField};

use super::error::ConfigError;
use super::keys;
use super::keys::listeners as key;
use super::kind::{path, word};
use super::section::{Place, Placed, Reader, Section};

/// Most certificates of one server. Each handshake searches them.
const SNI_MAX: usize = 1_000;
const NEEDS_CA: &str = "needs client_ca, the CA of the client certificates";

/// Reads `[http.tls]`. The place is that of `cert`.
pub(super) fn read_http(
    reader: &mut Reader,
    http: &mut Section,
) -> Result<Option<Placed<Settings>>, ConfigError> {
    let mut section = http.subsection("tls", "http.tls")?;
    let pair = read_key_pair(&mut section, keys::operations::HTTP_TLS_CERT, keys::operations::HTTP_TLS_KEY)?;
    reader.close(section);
    Ok(pair.map(|Placed { value, place }| Placed { value: Settings::new(value.cert, value.key), place }))
}

/// Reads `[listener.tls]`, which also has the keys of mutual TLS and of Server Name Indication.
pub(super) fn read_listener(
    reader: &mut Reader,
    listener: &mut Section,
) -> Result<Option<Placed<Settings>>, ConfigError> {
    let mut section = listener.subsection("tls", "listener.tls")?;
    let key_pair = read_key_pair(&mut section, key::TLS_CERT, key::TLS_KEY)?;
    let chain = section.take(key::TLS_CHAIN, path)?.map(|placed| placed.value);
    let client_cert = read_client_cert(&mut section)?;
    let mut admits_legacy_certificates = false;
    let legacy_place = section.set(key::TLS_LEGACY_CERTIFICATES, &mut admits_legacy_certificates)?;
    if admits_legacy_certificates && client_cert.is_none() {
        return Err(legacy_place.error(NEEDS_CA));
    }
    let mut min_version = MinVersion::default();
    section.fill(key::TLS_MIN_VERSION, word(MinVersion::WORDS), &mut min_version)?;
    let entries = section.sections("sni", "listener.tls.sni")?;
    let mut sni = Vec::new();
    for mut entry in entries.unwrap_or_else(|| vec![reader.stand_in("listener.tls.sni", String::new())]) {
        sni.extend(read_key_pair(&mut entry, key::SNI_CERT, key::SNI_KEY)?.map(|pair| pair.value));
        if SNI_MAX < sni.len() {
            return Err(entry
                .place(key::SNI_CERT)
                .error(format!("a listener can have at most {SNI_MAX} certificates")));
        }
        reader.close(entry);
    }
    reader.close(section);
    Ok(key_pair.map(|Placed { value, place }| Placed {
        value: Settings { key_pair: value, chain, sni, client_cert, min_version, admits_legacy_certificates },
        place,
    }))
}

/// Reads `cert` and `key`, which a section that is present must have.
pub(super) fn read_key_pair(
    section: &mut Section,
    cert_name: &'static str,
    key_name: &'static str,
) -> Result<Option<Placed<KeyPairSettings>>, ConfigError> {
    let missing =
        |place: Place, what| place.error(format!("is missing: {what}; `flockmq cert demo` creates one"));
    match (section.take(cert_name, path)?, section.take(key_name, path)?) {
        (Some(Placed { value: cert, place }), Some(key)) => {
            Ok(Some(Placed { value: KeyPairSettings { cert, key: key.value }, place }))
        }
        (None, None) if !section.is_present() => Ok(None),
        (None, _) => Err(missing(section.place(cert_name), "the file of the certificate chain")),
        (Some(_), None) => Err(missing(section.place(key_name), "the file of the private key")),
    }
}

fn read_client_cert(section: &mut Section) -> Result<Option<ClientCertSettings>, ConfigError> {
    let ca: Option<Placed<PathBuf>> = section.take(key::TLS_CLIENT_CA, path)?;
    let is_required = section.take(key::TLS_CLIENT_CERT, word(&[("required", true), ("optional", false)]))?;
    let crl = section.take(key::TLS_CRL, path)?;
    let user_name = section.take(key::TLS_USER_NAME, word(UserNameField::WORDS))?;
    let Some(ca) = ca else {
        let places = [is_required.map(|it| it.place), crl.map(|it| it.place), user_name.map(|it| it.place)];
        let needless = places.into_iter().flatten().next();
        return needless.map_or(Ok(None), |it| Err(it.error(NEEDS_CA)));
    };
    Ok(Some(ClientCertSettings {
        ca: ca.value,
        is_required: is_required.is_none_or(|it| it.value),
        crl: crl.map(|it| it.value),
        user_name: user_name.map(|it| it.value),
    }))
}

/// Takes the optional `cert` and `key` that a node shows to another system.
pub(super) fn take_client_key_pair(
    section: &mut Section,
    cert_name: &'static str,
    key_name: &'static str,
) -> Result<Option<KeyPairSettings>, ConfigError> {
    match (section.take(cert_name, path)?, section.take(key_name, path)?) {
        (Some(cert), Some(key)) => Ok(Some(KeyPairSettings { cert: cert.value, key: key.value })),
        (None, None) => Ok(None),
        (Some(one), None) | (None, Some(one)) => Err(one.place.error("cert and key must be set together")),
    }
}
