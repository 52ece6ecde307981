//! The settings of the HTTP server, and the result of a reload.

#[doc(hidden)]
pub use flockmq_http::{
    Accounts, BindError, Changes, Configuration, Readiness, Reload, Server, Setting, State,
};
#[doc(inline)]
pub use flockmq_http::{Reloaded, Settings, Token};
