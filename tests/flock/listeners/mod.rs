//! Listeners and TLS: transports, load balancers, limits, and clients that are slow, old or broken.

mod device_certificates;
pub(crate) mod load_balancer;
mod login_timeouts;
mod malformed_input;
mod proxies;
mod reconnect_storms;
mod restrictions;
mod slow_clients;
mod small_buffers;
mod tls;
mod transports;
mod unusual_clients;
