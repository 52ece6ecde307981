//! End-to-end tests with real `flockmq serve` processes, clients and signals.
//!
//! The tests do not use the library. They rely only on the public interface: config keys, MQTT, HTTP, metrics
//! and the command line. `scripts/setup-tests` installs the clients.
#![expect(clippy::disallowed_methods, reason = "process tests run in real time against real processes")]

#[path = "../support/mod.rs"]
mod support;

mod access_control;
mod bridges;
#[path = "../clients/mod.rs"]
mod clients;
mod configuration;
mod failover;
mod fixtures;
mod guides;
mod http_api;
mod listeners;
mod membership;
mod migration;
mod monitoring;
mod operations;
mod partitions;
mod raft;
mod released;
mod routing;
mod sessions;
mod storage;
mod streams;
