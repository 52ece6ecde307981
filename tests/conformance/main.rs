//! Black-box conformance tests: raw bytes to a real socket, raw bytes back.
//!
//! Each test runs its own node in-process, so that the test can advance its clock. Only `slow` starts a
//! process, to read its memory use. The clients do not use the broker's codec. Each test lists the normative
//! statements that it proves; `scripts/spec-coverage` compares them with docs/conformance.toml.
#![expect(clippy::disallowed_methods, reason = "tests drive a node from threads of their own, in real time")]

mod aliases;
mod auth;
mod availability;
mod delivering;
mod embedding;
mod extras;
mod limits;
mod listeners;
mod malformed;
mod model;
mod node;
mod packets;
mod peer;
mod properties;
mod property;
mod publishing;
mod retained;
mod rules;
mod sessions;
mod slow;
mod subscribing;
#[path = "../support/mod.rs"]
#[expect(dead_code, reason = "the tests of the flock use the rest")]
mod support;
mod text;
mod wills;
