//! The importers: each turns the files of another broker into a configuration and a data directory. A node never calls
//! this crate. The others use the notes, the files and the store builder of `mosquitto`.

#[cfg(feature = "redis")]
pub mod comqtt;
pub mod emqx;
pub mod mosquitto;
