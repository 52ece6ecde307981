//! Bridges and web-hooks against the systems at their other end.

mod configuration;
mod databases;
mod points;
mod proxies;
mod site;
mod webhooks;
