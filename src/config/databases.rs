//! The keys and warnings that go with the URL of a database, for sources, bridges and the store.

use flockmq_databases::ServerSettings;
use flockmq_runtime::secret::Secret;

use super::auth_sources::take_secret;
use super::error::ConfigError;
use super::kind::text;
use super::section::{Place, Placed, Section};

/// The node's account at Redis Sentinel.
#[derive(Default)]
pub(super) struct SentinelKeys {
    user: Option<Placed<String>>,
    password: Option<Placed<Secret>>,
}

impl SentinelKeys {
    /// Takes the keys with these names.
    pub(super) fn take(
        section: &mut Section,
        user: &'static str,
        password: &'static str,
        password_file: &'static str,
    ) -> Result<Self, ConfigError> {
        let user = section.take(user, text)?;
        let password = take_secret(section, password, password_file)?;
        Ok(Self { user, password })
    }

    pub(super) fn apply(self, section: &mut Section, server: &mut ServerSettings) {
        let Self { user, password } = self;
        if let Some(sentinel) = &mut server.sentinel {
            sentinel.user = user.map(|it| it.value);
            sentinel.password = password.map(|it| it.value).filter(|it| !it.expose().is_empty());
        } else if let Some(place) = user.map(|it| it.place).or(password.map(|it| it.place)) {
            section.warn(&place, "has no effect without a URL with redis+sentinel://");
        }
    }
}

pub(super) fn warn_of_skipped_name(section: &mut Section, url: &Place, server: &ServerSettings) {
    if server.skips_name() {
        let problem = format!(
            "verify-ca does not check the host name, so anyone with a certificate from the CA in cafile can \
             impersonate {server}: use sslmode=verify-full if that CA also certifies others"
        );
        section.warn(url, &problem);
    }
}
