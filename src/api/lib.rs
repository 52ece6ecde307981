//! The operations of FlockMQ's HTTP API. Each is declared once, with its route, role, request and reply, and with the merge
//! of the replies of several nodes.
//!
//! The server, the OpenAPI document, the CLI and the requests between nodes all use these declarations. This crate does no
//! I/O, and knows no handler.

pub mod access;
pub mod archives;
pub mod auth;
pub mod backups;
pub mod bans;
pub mod bridges;
pub mod clients;
pub mod cluster;
pub mod config;
pub mod dashboard;
pub mod doctor;
mod error;
mod gathered;
pub mod health;
pub mod log;
pub mod messages;
pub mod monitor;
pub mod openapi;
mod operation;
mod pages;
mod parameters;
mod query;
mod raw;
pub mod released;
pub mod retained;
mod route;
pub mod streams;
pub mod topics;
pub mod traces;

pub use self::error::{ApiError, ErrorCode, Trouble};
pub use self::gathered::{FanOut, Gathered, Merge, Part, PeerFailure, PeerFailureCause, Unreachable};
pub use self::operation::{HttpRequest, Nothing, Operation, Step};
pub use self::pages::Rows;
pub use self::parameters::{Limit, Paging, PayloadBytes, Targets};
pub use self::query::Input;
pub use self::raw::Raw;
pub use self::route::{BODY_BYTES_MAX, Role, Route, Verb};
