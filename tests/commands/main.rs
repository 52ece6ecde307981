//! The commands and the configuration, as users see them.

mod cli_commands;
mod config_errors;
mod config_flockmq_toml;
mod config_sources;
mod passwd;
#[path = "../support/ports.rs"]
mod ports;
mod service;
#[path = "../support/signals.rs"]
mod signals;
