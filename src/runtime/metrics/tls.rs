//! The metrics of TLS servers.

use std::sync::atomic::AtomicU64;

use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;

use super::catalog::Catalog;

/// `{server="…"}`.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct ServerLabel {
    /// The name of a listener, `http` or `cluster`.
    pub server: String,
}

/// `{server="…",file="…"}`.
#[derive(Clone, Debug, Hash, PartialEq, Eq, EncodeLabelSet)]
pub struct CertificateLabels {
    /// The name of a listener, `http` or `cluster`.
    pub server: String,
    /// The configured path.
    pub file: String,
}

/// The state of the certificates in force.
#[derive(Debug, Default)]
pub struct TlsMetrics {
    /// Days until a certificate expires; negative afterwards.
    pub days_left: Family<CertificateLabels, Gauge<f64, AtomicU64>>,
    /// 1 while a server's files have changed and cannot be used.
    pub files_broken: Family<ServerLabel, Gauge>,
}

impl TlsMetrics {
    pub(super) fn new(catalog: &mut Catalog) -> Self {
        let metrics = Self::default();
        catalog.register_handle(
            "tls_certificate_days_left",
            "Days until a certificate in use expires; negative afterwards. Labels: `server`, `file`",
            metrics.days_left.clone(),
        );
        catalog.register_handle(
            "tls_files_broken",
            "1 while new TLS files are invalid and the old ones stay in use. Label: `server`",
            metrics.files_broken.clone(),
        );
        metrics
    }
}
