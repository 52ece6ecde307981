//! Finds the ways to log in that escape the rules of an identity source.

use std::collections::BTreeMap;
use std::fmt;

use flockmq_identity::SourceSettings;

use super::Config;

const BIND_ALL: &str = "applies_to = \"all\" in that source, or auth.no_match = \"deny\"";
/// For a source that the listener does not ask, or that has rules only in its answers to logins.
const DENY_UNMATCHED: &str = "auth.no_match = \"deny\", with rules for these clients";

/// A way to log in that gives a client every right, although a source has rules for its own clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UncoveredLogin {
    /// The key of the source, such as `auth.source.0`.
    pub(crate) source: String,
    /// The clients, in words.
    pub(crate) clients: String,
    pub(crate) listeners: Vec<String>,
    /// The keys to set.
    pub(crate) remedy: &'static str,
}

impl UncoveredLogin {
    /// The clients that no configuration shows.
    pub(crate) const MANAGED_USERS: &str = "built-in users";

    pub(crate) fn warning(&self) -> String {
        format!("{self}: set {}", self.remedy)
    }

    pub(crate) fn all_of(config: &Config, has_managed_users: bool) -> Vec<Self> {
        let mut found: BTreeMap<(usize, String, &str), Vec<String>> = BTreeMap::new();
        for listener in config.server.listeners.iter().map(|it| &*it.name) {
            let selected = config.identity.listeners.get(listener);
            let is_asked = |it: &SourceSettings| {
                selected.is_none_or(|all| all.iter().any(|name| **name == *it.common.name))
            };
            let sources =
                Vec::from_iter(config.identity.sources.iter().enumerate().filter(|(_, it)| is_asked(it)));
            let able = sources.iter().find(|(_, it)| has_rules(it)).map(|(number, _)| (*number, BIND_ALL));
            let any = || Some((config.identity.sources.iter().position(restricts)?, DENY_UNMATCHED));
            let Some((number, remedy)) = able.or_else(any) else { continue };
            if config.auth.rules.denies_unmatched_at(listener)
                || sources.iter().any(|(_, it)| it.binds_all() && has_rules(it))
            {
                continue;
            }
            let own = config.auth.listeners.get(listener).cloned().unwrap_or_default();
            let takes_anonymous = own.allow_anonymous.unwrap_or(config.auth.allow_anonymous)
                && !sources.iter().any(|(_, it)| it.own.duties().restricts_anonymous);
            let local = [
                (takes_anonymous, "anonymous clients"),
                (own.has_certified_users, "clients that log in with a certificate"),
                (
                    own.password_file.is_some() || config.auth.password_file.is_some(),
                    "the users of the password file",
                ),
                (has_managed_users && own.password_file.is_none(), Self::MANAGED_USERS),
            ];
            let others = sources.iter().filter(|(_, it)| it.own.duties().logs_in && !restricts(it));
            let others = others
                .map(|(_, it)| format!("the clients that source {} accepts without rules", it.common.name));
            for clients in local.into_iter().filter(|it| it.0).map(|it| it.1.to_owned()).chain(others) {
                found.entry((number, clients, remedy)).or_default().push(listener.to_owned());
            }
        }
        let login = |((number, clients, remedy), listeners)| Self {
            source: format!("auth.source.{number}"),
            clients,
            listeners,
            remedy,
        };
        found.into_iter().map(login).collect()
    }
}

impl fmt::Display for UncoveredLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { source, clients, listeners, .. } = self;
        write!(
            f,
            "the rules of {source} do not apply to {clients}, who may use every topic (listener {})",
            listeners.join(", ")
        )
    }
}

fn has_rules(source: &SourceSettings) -> bool {
    let duties = source.own.duties();
    duties.lists_rules || duties.asks
}

/// An HTTP service may send rules with a login. Only `applies_to` shows that the operator counts on them.
fn restricts(source: &SourceSettings) -> bool {
    has_rules(source)
        || source.own.duties().gives_rules
        || (source.common.applies_to_all && source.common.type_name == "http")
}
