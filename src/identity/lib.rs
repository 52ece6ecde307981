//! The chain of `[[auth.source]]`: asks other systems who may connect and what each client may do. This crate knows
//! nothing of sessions, connections or the cluster.

pub mod rule_layouts;
mod secret;
mod settings;
pub mod source;
pub mod template;

pub use secret::Secret;
pub use settings::{CommonSettings, Identity, OnError, Settings, SourceSettings, TlsSettings};
