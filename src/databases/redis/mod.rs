//! Connections to Redis, directly or through Sentinel. The library encodes and parses; the stream is ours, for TLS and
//! for a limit on responses.
//!
//! The logic is written once, as futures. On the streams of `blocking` they never wait, so threads can use them too.

mod blocking;
mod connection;
mod connector;
mod sentinel;

pub use blocking::BlockingConnection;
pub use connection::{RedisConnection, RedisFailure};
pub use connector::RedisConnector;
pub use redis::{Cmd, FromRedisValue, Value, cmd, from_redis_value};
