//! Migrating from mosquitto, EMQX and other brokers.

mod from_emqx;
pub(crate) mod from_mosquitto;
mod from_other_brokers;
