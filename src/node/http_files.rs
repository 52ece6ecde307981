//! The inputs of the HTTP server that come from the configuration: its users, its certificate and the settings
//! that it shows.

use flockmq_auth::http_users::{Users, UsersFile};
use flockmq_http::Setting;
use flockmq_runtime::tls::Loaded;

use crate::config::{Config, ConfigError};

/// The checked contents of the files that `[http]` names.
pub(super) struct HttpFiles {
    pub(super) users: Option<Users>,
    pub(super) certificates: Option<Loaded>,
}

impl HttpFiles {
    pub(super) fn read(config: &Config) -> Result<Self, ConfigError> {
        let users = config.http.users_file.as_ref().map(|path| UsersFile::load(path, rand::random()));
        let certificates = config.http.tls.as_ref().map(|tls| Loaded::read(tls, &["http/1.1", "http/1.0"]));
        Ok(Self {
            users: users.transpose().map_err(|error| config.places.error("http.users_file", error))?,
            certificates: certificates
                .transpose()
                .map_err(|error| config.places.error("http.tls.cert", error))?,
        })
    }
}

/// Every key with its value and source, without secrets.
pub(super) fn settings(config: &Config) -> Vec<Setting> {
    let setting =
        |(key, value, from): (&str, &str, String)| Setting { key: key.into(), value: value.into(), from };
    config.effective().iter().map(setting).collect()
}
