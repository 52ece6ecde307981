//! The chain of `[[auth.source]]`: asks other systems who may connect and what each client may do. This crate knows
//! nothing of sessions, connections or the cluster.

mod chain;
mod endpoint;
pub mod http;
pub mod jwt;
mod metrics;
pub mod rule_layouts;
mod settings;
pub mod source;
pub mod stores;
pub mod template;

pub use chain::{Chain, OpenedSources, SourceProbe, SourceState, SourceStatus};
pub use endpoint::Endpoint;
pub use flockmq_auth::hashes;
pub use flockmq_runtime::secret::Secret;
pub use metrics::IdentityMetrics;
pub use settings::{CommonSettings, Identity, OnError, Settings, SourceSettings, TlsSettings};

/// Users know the sources as a part of `auth`, in the log as in the configuration.
const LOG_TARGET: &str = "flockmq::auth";
