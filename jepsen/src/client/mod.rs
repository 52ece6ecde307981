//! An independent MQTT client. No code is shared with the broker, because a shared bug would go unnoticed.

pub(crate) mod codec;
pub(crate) mod connection;
pub(crate) mod payload;
