//! Access control: logins, users, rules, bans, tenants and external authentication.

pub(crate) mod authorization;
mod bans;
mod clock_skew;
mod connection_floods;
pub(crate) mod external_auth;
mod failed_logins;
pub(crate) mod managed_access;
mod mapped_addresses;
pub(crate) mod reload;
mod rule_changes;
mod secrets;
mod session_owners;
mod stale_credentials;
mod tenants;
mod user_import;
