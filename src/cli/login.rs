//! The credentials that a command sends to a node's HTTP API, and the authorities that it trusts.

use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use flockmq_runtime::net::ask::Access;
use flockmq_runtime::tls;

use super::console::Failure;
use super::prompt;
use super::serve::environment;
use crate::config::{self, CliSettings};

/// The flags for logging in. A flag wins over a variable, and a variable over `[cli]`.
#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct Login {
    /// Log in as this user of http.users_file; defaults to FLOCKMQ_HTTP_USER. The password comes from --password-file
    /// or FLOCKMQ_HTTP_PASSWORD, or is prompted for
    #[arg(long = "user", visible_alias = "login", value_name = "NAME", global = true)]
    login: Option<String>,
    /// File with the user's password
    #[arg(long, value_name = "FILE", global = true)]
    password_file: Option<PathBuf>,
    /// File with an API key or a token of http.users_file or http.token_file; defaults to http.token_file of --config
    #[arg(long, value_name = "FILE", global = true, env = "FLOCKMQ_TOKEN_FILE")]
    token_file: Option<String>,
    /// Use HTTPS and trust the CAs in this file instead of the system's; defaults to FLOCKMQ_HTTP_CAFILE
    #[arg(long, value_name = "FILE", global = true)]
    cafile: Option<PathBuf>,
}

/// Leaves only `--login` to a command whose `--user` selects MQTT clients.
pub(super) fn without_user_flag(login: clap::Arg) -> clap::Arg {
    login.long("login").visible_alias(None)
}

impl Login {
    /// The flags of a command that has none, and so takes only the variables.
    pub(super) fn of_environment() -> Self {
        Self { token_file: variable("FLOCKMQ_TOKEN_FILE"), ..Self::default() }
    }

    /// Collects the credentials, and asks for a password if necessary. `is_https` is the scheme of the node's
    /// address, if it has one.
    pub(super) fn access(
        &self,
        cli: &CliSettings,
        config: Option<&Path>,
        is_https: Option<bool>,
    ) -> Result<Access, Failure> {
        let cafile = self.cafile.clone().or(variable("FLOCKMQ_HTTP_CAFILE").map(PathBuf::from));
        let cafile = cafile.or(cli.cafile.clone());
        let is_https = is_https.unwrap_or(cafile.is_some() || cli.node_has_tls);
        let tls = is_https.then(|| tls::client_config(cafile.as_deref(), None));
        let tls = tls.transpose().map_err(|error| Failure::new(error.to_string()))?;
        Ok(Access { authorization: self.authorization(cli, config)?, tls })
    }

    fn authorization(&self, cli: &CliSettings, config: Option<&Path>) -> Result<Option<String>, Failure> {
        let bearer = |token: String| Some(format!("Bearer {token}"));
        // An empty variable counts as unset.
        let token_file = self.token_file.as_deref().filter(|file| !file.is_empty()).map(Path::new);
        let default_user = || variable("FLOCKMQ_HTTP_USER").or(cli.user.clone());
        if let Some(user) = self.login.clone().or_else(|| default_user().filter(|_| token_file.is_none())) {
            let pair = [user.as_bytes(), b":", &self.password(&user, cli)?].concat();
            return Ok(Some(format!("Basic {}", BASE64_STANDARD.encode(pair))));
        }
        match token_file.or(cli.token_file.as_deref()) {
            Some(file) => config::read_token(file).map(bearer).map_err(|error| unreadable(file, &error)),
            None => Ok(config::http_token(config, environment()).and_then(bearer)),
        }
    }

    fn password(&self, user: &str, cli: &CliSettings) -> Result<Vec<u8>, Failure> {
        let read =
            |file| config::read_password(file).map(String::into_bytes).map_err(|it| unreadable(file, &it));
        // The password in `[cli]` is not sent under another user's name.
        let own_file = cli.password_file.as_deref().filter(|_| cli.user.as_ref().is_none_or(|it| it == user));
        match (self.password_file.as_deref(), variable("FLOCKMQ_HTTP_PASSWORD"), own_file) {
            (Some(file), _, _) | (None, None, Some(file)) => read(file),
            (None, Some(password), _) => Ok(password.into_bytes()),
            (None, None, None) if prompt::can_ask() => prompt::ask("Password"),
            (None, None, None) => Err(Failure::new(format!(
                "the password of {user:?} is missing: give --password-file FILE or set FLOCKMQ_HTTP_PASSWORD"
            ))),
        }
    }
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn unreadable(file: &Path, error: &std::io::Error) -> Failure {
    Failure::new(format!("cannot read {}: {error}", file.display()))
}
