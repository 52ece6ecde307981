//! The certificates of one TLS server, which can be replaced while it runs.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustls::crypto::aws_lc_rs::Ticketer;
use rustls::pki_types::CertificateDer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{ServerConfig, SupportedProtocolVersion, version};

use super::files::{self, FileError, Fingerprint};
use super::nodes::NodeConfig;
use super::settings::{ClientCertSettings, MinVersion, Settings};
use super::sni::Resolver;
use super::verifier::ClientVerifier;

/// A server's current TLS configuration. A handshake takes the configuration of its moment, so a replacement
/// disconnects nobody.
#[derive(Debug)]
pub struct Certificates {
    name: String,
    loaded: ArcSwap<Loaded>,
}

/// The checked contents of a server's files.
#[derive(Debug)]
pub struct Loaded {
    pub(super) settings: Settings,
    alpn: &'static [&'static str],
    config: Arc<ServerConfig>,
    /// Both ends' configuration, if the files are those of `[cluster.tls]`.
    node: Option<Arc<NodeConfig>>,
    /// The state of the files just before they were read.
    pub(super) fingerprints: Vec<Option<Fingerprint>>,
    /// The end of each certificate file's validity, in seconds since 1970.
    pub(super) expiries: Vec<(PathBuf, i64)>,
}

impl Certificates {
    /// `name` identifies the server in logs and metrics.
    #[must_use]
    pub fn new(name: impl Into<String>, loaded: Loaded) -> Arc<Self> {
        Arc::new(Self { name: name.into(), loaded: ArcSwap::from_pointee(loaded) })
    }

    /// The server's name in logs and metrics.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The configuration for a new handshake.
    #[must_use]
    pub fn server_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.loaded.load().config)
    }

    /// The configuration for a new connection between nodes; `None` for any other server.
    #[must_use]
    pub fn node_config(&self) -> Option<Arc<NodeConfig>> {
        self.loaded.load().node.clone()
    }

    /// The files in force.
    #[must_use]
    pub fn loaded(&self) -> Arc<Loaded> {
        self.loaded.load_full()
    }

    /// Puts other files in force.
    pub fn replace(&self, loaded: Loaded) {
        self.loaded.store(Arc::new(loaded));
    }

    /// Replaces `current`, unless a reload has done so meanwhile.
    pub(super) fn replace_if(&self, current: &Arc<Loaded>, loaded: Loaded) {
        self.loaded.compare_and_swap(current, Arc::new(loaded));
    }
}

impl Loaded {
    /// Reads and checks all files. With an empty `alpn`, the protocols that a client offers are ignored.
    ///
    /// # Errors
    /// The first file that cannot be used.
    pub fn read(settings: &Settings, alpn: &'static [&'static str]) -> Result<Self, FileError> {
        let fingerprints = settings.paths().map(Fingerprint::of).collect();
        let (mut keys, mut expiries) = (Vec::new(), Vec::new());
        let issuers = settings.chain.as_deref().map(files::read_certificates).transpose()?;
        let bundle = issuers.as_deref().map(|all| super::Bundle::new(all, crate::net::clock::unix_ms()));
        for pair in settings.key_pairs() {
            let mut key = files::read_key_pair(pair)?;
            if let (Some(bundle), [own]) = (&bundle, &key.cert[..]) {
                let issuers = bundle.issuers(own);
                key.cert.extend(issuers);
            }
            expiries.extend(ends(&pair.cert, &key.cert).min().map(|end| (pair.cert.clone(), end)));
            keys.push(key);
        }
        let verifier = match &settings.client_cert {
            Some(client_cert) => verifier(client_cert, settings.admits_legacy_certificates, &mut expiries)?,
            None => WebPkiClientVerifier::no_client_auth(),
        };
        let versions: &[&SupportedProtocolVersion] = match settings.min_version {
            MinVersion::Tls12 => &[&version::TLS13, &version::TLS12],
            MinVersion::Tls13 => &[&version::TLS13],
        };
        let failed = |error| FileError::new(&settings.key_pair.cert, error);
        let mut config = ServerConfig::builder_with_provider(super::provider())
            .with_protocol_versions(versions)
            .map_err(failed)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(Resolver::new(keys)));
        config.alpn_protocols = alpn.iter().map(|protocol| protocol.as_bytes().to_vec()).collect();
        config.session_storage = Arc::new(NoServerSessionStorage {});
        // A resumed session skips the check of the client's certificate, which may have expired since.
        let resumes = settings.client_cert.is_none();
        config.send_tls13_tickets = usize::from(resumes);
        if resumes {
            config.ticketer = Ticketer::new().map_err(failed)?;
        }
        Ok(Self {
            settings: settings.clone(),
            alpn,
            config: Arc::new(config),
            node: None,
            fingerprints,
            expiries,
        })
    }

    /// Reads and checks the files with which a node links to its peers.
    ///
    /// # Errors
    /// The first file that cannot be used, or a certificate that the node's own authorities refuse.
    pub fn read_for_node(settings: &Settings) -> Result<Self, FileError> {
        let loaded = Self::read(settings, &[])?;
        let node = Arc::new(NodeConfig::read(settings)?);
        Ok(Self { config: Arc::clone(&node.server), node: Some(node), ..loaded })
    }

    /// Reads the same files for the same purpose.
    pub(super) fn read_again(&self) -> Result<Self, FileError> {
        match self.node {
            Some(_) => Self::read_for_node(&self.settings),
            None => Self::read(&self.settings, self.alpn),
        }
    }

    /// The settings that name the files.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The rustls configuration of these files.
    #[must_use]
    pub fn server_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.config)
    }

    /// The files whose certificates have expired at `unix_ms`.
    pub fn expired(&self, unix_ms: u64) -> impl Iterator<Item = &Path> {
        let is_over = move |end: i64| u64::try_from(end).unwrap_or(0) < unix_ms / 1_000;
        self.expiries.iter().filter(move |(_, end)| is_over(*end)).map(|(path, _)| path.as_path())
    }
}

fn verifier(
    settings: &ClientCertSettings,
    admits_legacy: bool,
    expiries: &mut Vec<(PathBuf, i64)>,
) -> Result<Arc<dyn ClientCertVerifier>, FileError> {
    let authorities = files::read_certificates(&settings.ca)?;
    // During a rotation the file holds the old and the new authority, and the new one decides.
    expiries.extend(ends(&settings.ca, &authorities).max().map(|end| (settings.ca.clone(), end)));
    Ok(Arc::new(ClientVerifier::read(settings, &authorities, admits_legacy)?))
}

fn ends(path: &Path, certificates: &[CertificateDer<'_>]) -> impl Iterator<Item = i64> {
    certificates.iter().filter_map(|der| Some(files::parse(path, der).ok()?.validity().not_after.timestamp()))
}
