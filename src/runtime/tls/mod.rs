//! Certificates and TLS configurations for listeners, HTTP, links and commands. Connections are not handled here.
//!
//! All configurations use rustls with aws-lc: TLS 1.2 and 1.3, forward secrecy and AEAD ciphers only.

mod certificates;
mod chain;
mod client;
pub mod demo;
mod files;
mod names;
mod nodes;
mod settings;
mod sni;
#[cfg(test)]
mod tests;
mod verifier;
mod watcher;

use std::sync::Arc;

pub use certificates::{Certificates, Loaded};
pub use chain::{Bundle, has_lapsed_issuer, is_root};
pub use client::{client_config, is_self_signed, is_untrusted, without_name_check};
pub use files::FileError;
pub use names::user_name;
pub use nodes::{NodeConfig, explain_to_node};
use rustls::crypto::CryptoProvider;
pub use settings::{ClientCertSettings, KeyPairSettings, MinVersion, Settings, UserNameField};
#[doc(hidden)]
pub use verifier::legacy_verifier;
pub use watcher::{Concern, Watcher};

/// The cryptography of every TLS configuration.
#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}
