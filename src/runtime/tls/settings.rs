//! The settings of a TLS server.

use std::path::{Path, PathBuf};

/// The files and options of one TLS server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The certificate for clients that ask for no name, or for a name that no other certificate has.
    pub key_pair: KeyPairSettings,
    /// A file with the issuers of those certificates that are alone in their files.
    pub chain: Option<PathBuf>,
    /// Further certificates, chosen by Server Name Indication.
    pub sni: Vec<KeyPairSettings>,
    /// Verification of clients' certificates; `None` asks for none.
    pub client_cert: Option<ClientCertSettings>,
    /// The oldest protocol version that is accepted.
    pub min_version: MinVersion,
    /// Whether clients' certificates are judged as OpenSSL does, which admits X.509 version 1 and other older forms.
    pub admits_legacy_certificates: bool,
}

/// A certificate chain and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPairSettings {
    /// The chain, with the own certificate first.
    pub cert: PathBuf,
    /// The private key.
    pub key: PathBuf,
}

/// The settings of mutual TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientCertSettings {
    /// The authorities whose certificates are accepted.
    pub ca: PathBuf,
    /// Whether a client without a certificate is refused.
    pub is_required: bool,
    /// The revocation lists of those authorities.
    pub crl: Option<PathBuf>,
    /// The field of the certificate that proves a user name; `None` leaves authentication to MQTT.
    pub user_name: Option<UserNameField>,
}

/// The field of a client's certificate that holds its user name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UserNameField {
    /// The Common Name of the subject.
    CommonName,
    /// The whole subject, as in RFC 4514.
    DistinguishedName,
    /// The first DNS name, mail address or URI among the Subject Alternative Names.
    AlternativeName,
}

impl UserNameField {
    /// The values in the configuration.
    pub const WORDS: &[(&str, Self)] =
        &[("cn", Self::CommonName), ("dn", Self::DistinguishedName), ("san", Self::AlternativeName)];
}

/// The oldest version of TLS that a server accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MinVersion {
    /// TLS 1.2.
    #[default]
    Tls12,
    /// TLS 1.3.
    Tls13,
}

impl MinVersion {
    /// The values in the configuration.
    pub const WORDS: &[(&str, Self)] = &[("1.2", Self::Tls12), ("1.3", Self::Tls13)];
}

impl Settings {
    /// A server with one certificate that asks clients for none.
    #[must_use]
    pub fn new(cert: PathBuf, key: PathBuf) -> Self {
        let key_pair = KeyPairSettings { cert, key };
        Self {
            key_pair,
            chain: None,
            sni: Vec::new(),
            client_cert: None,
            min_version: MinVersion::default(),
            admits_legacy_certificates: false,
        }
    }

    /// A node that links with the holders of certificates of `ca`.
    #[must_use]
    pub fn of_node(key_pair: KeyPairSettings, ca: PathBuf) -> Self {
        let client_cert = Some(ClientCertSettings { ca, is_required: true, crl: None, user_name: None });
        Self { client_cert, min_version: MinVersion::Tls13, ..Self::new(key_pair.cert, key_pair.key) }
    }

    /// The field of a client's certificate that proves its user name, if one does.
    #[must_use]
    pub fn user_name(&self) -> Option<UserNameField> {
        self.client_cert.as_ref()?.user_name
    }

    pub(super) fn key_pairs(&self) -> impl Iterator<Item = &KeyPairSettings> {
        [&self.key_pair].into_iter().chain(&self.sni)
    }

    /// Every file that the server reads.
    pub(super) fn paths(&self) -> impl Iterator<Item = &Path> {
        let own = self.key_pairs().flat_map(|pair| [&pair.cert, &pair.key]);
        let of_clients = self.client_cert.iter().flat_map(|it| [&it.ca].into_iter().chain(&it.crl));
        own.chain(&self.chain).chain(of_clients).map(PathBuf::as_path)
    }
}
