//! The inputs of the HTTP server that come from the configuration: its users, its certificate and the settings
//! that it shows.

use flockmq_api::config::Setting;
use flockmq_auth::http_users::{Users, UsersFile};
use flockmq_http::{Configuration, HiddenValues};
use flockmq_runtime::tls::Loaded;

use crate::config::{Config, ConfigError, is_own_key, masked};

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

/// Gives the API every key with its value and source, and apart from these the values that it must not show.
pub(super) fn show(config: &Config, needs_restart: Vec<String>, configuration: &Configuration) {
    let setting =
        |(key, value, from): (&str, &str, String)| Setting { key: key.into(), value: value.into(), from };
    let hidden = config.values.hidden().filter(|(key, _)| !is_own_key(key));
    let values = hidden.map(|(key, value)| (key.to_owned(), value)).collect();
    configuration.renew_hidden(HiddenValues { values, mask: masked });
    configuration.renew(config.effective().iter().map(setting).collect(), needs_restart);
}
