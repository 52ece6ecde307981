//! A name of version 0.1.0, which the package `flockmq` exports at its old path. No code of the broker uses it.

#[deprecated(since = "0.2.0", note = "use `log_position::LogPosition`")]
pub type Place = flockmq_mqtt::log_position::LogPosition;
