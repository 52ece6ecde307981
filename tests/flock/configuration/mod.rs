//! Configuration: defaults, errors, warnings, and settings that change while a node runs.

mod bad_config;
mod check_config;
mod defaults;
mod hints;
mod live_config;
mod oversized_files;
