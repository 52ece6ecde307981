//! Monitoring and diagnostics: metrics, alarms, logs, traces, and the diagnostic commands.

pub(crate) mod alarms;
mod black_box;
pub(crate) mod doctor;
pub(crate) mod explain;
mod ledger;
mod log_files;
mod log_output;
mod metrics;
mod metrics_reference;
mod opentelemetry;
pub(crate) mod refusal_logs;
mod traces;
