//! The settings of the HTTP server, and the result of a reload.

#[doc(inline)]
pub use flockmq_api::config::Reloaded;
#[doc(hidden)]
pub use flockmq_api::config::Setting;
#[doc(hidden)]
pub use flockmq_http::{Accounts, BindError, Changes, Configuration, Readiness, Reload, Server, State};
#[doc(inline)]
pub use flockmq_http::{Settings, Token};
