//! Bridges and webhooks: their workers and queues, and the systems at their other end.

pub(crate) mod incoming_mosquitto;
mod integrations;
mod mqtt;
mod state_topics;
pub(crate) mod workers;
