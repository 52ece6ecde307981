//! The HTTP API and the dashboard.

mod dashboard;
mod history;
mod listings;
pub(crate) mod logins;
mod openapi;
mod port;
