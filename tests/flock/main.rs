//! End-to-end tests with real `flockmq serve` processes, clients and signals.
//!
//! The tests do not use the library. They rely only on the public interface: config keys, MQTT, HTTP, metrics
//! and the command line. `scripts/setup-tests` installs the clients.
#![expect(clippy::disallowed_methods, reason = "process tests run in real time against real processes")]

#[path = "../support/mod.rs"]
mod support;

mod admission;
mod answers;
mod authorization;
mod backpressure;
mod bad_config;
mod balancer;
mod bans;
mod bench;
mod black_box;
mod bridges;
mod check_config;
#[path = "../clients/mod.rs"]
mod clients;
mod clocks;
mod copies;
mod crowds;
mod dashboard;
mod defaults;
mod device_certificates;
mod door;
mod doubled;
mod drain;
mod durable;
mod explain;
mod extras;
mod footprint;
mod from_mosquitto;
mod guide;
mod hasty;
mod history;
mod home_server;
mod hopping;
mod hostile;
mod http_logins;
mod http_port;
mod ledger;
mod lifecycle;
mod listeners;
mod listings;
mod live_config;
mod logs;
mod managed_access;
mod matrix;
mod monitoring;
mod mutual_tls;
mod network;
mod node_loss;
mod odd_clients;
mod openapi;
mod order;
mod owners;
mod partitions;
mod pauses;
mod procedures;
mod process;
mod proxies;
mod raft;
mod refusals;
mod released;
mod reloading;
mod restrictions;
mod retained;
mod rolling;
mod rotation;
mod routes;
mod rules;
mod scale;
mod screens;
mod sessions;
mod shared;
mod small_buffers;
mod spans;
mod spilling;
mod spool;
mod standbys;
mod standbys_loaded;
mod starting;
mod storm;
mod strangers;
mod takeover;
mod tasks;
mod tenants;
mod terminal;
mod tls;
mod traces;
mod typed;
mod wills;
