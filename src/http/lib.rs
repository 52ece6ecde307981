//! The node's HTTP server, for the operations that the crate `flockmq-api` declares, for EMQX's API and for the dashboard.
//!
//! Imports point downwards only. `router` accepts connections and identifies callers, `resources` has the handlers, and
//! `executor` authorises a request, runs its handler and asks the peers. Below those, `state` has the handles to the node.

mod counters;
mod executor;
mod logins;
mod resources;
mod responses;
mod router;
mod settings;
mod state;

pub use self::counters::HttpMetrics;
pub use self::logins::Accounts;
#[doc(hidden)]
pub use self::logins::login_tokens::LoginTokenSettings;
pub use self::logins::token::Token;
pub use self::router::{BindError, Server};
pub use self::settings::Settings;
pub use self::state::archives::{Archiver, LocalApi};
pub use self::state::configuration::{Configuration, HiddenValues};
pub use self::state::hooks::{
    ClusterConfig, ConfigProblem, Examiner, IdentitySources, Inviter, Readiness, Reload, Restart,
    TrialClient, UserFileReader,
};
pub use self::state::{Changes, State};

#[cfg(test)]
mod tests;
