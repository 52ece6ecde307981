//! The keys that a running node can take from a new configuration.

use super::Config;
use super::keys::{self, Declared, Reload, is_reloadable};

/// The keys in which a new configuration differs from the one in force, sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Changed {
    /// The keys that were adopted.
    pub applied: Vec<String>,
    /// The keys that only a start can apply.
    pub needs_restart: Vec<String>,
}

impl Config {
    /// Takes the reloadable settings of `new`, and keeps all others.
    pub fn adopt(&mut self, new: &Self) -> Changed {
        let changed = new.requested().changed_since(&self.requested());
        // A section that cannot always be adopted decides for itself, and tells which keys it has applied.
        let of_cluster = adopt_credentials(self.cluster.as_mut(), new.cluster.as_ref());
        let is_applied_by_http = adopt_http(&mut self.http, &new.http);
        self.adopt_listeners(new);
        self.auth.clone_from(&new.auth);
        self.identity.clone_from(&new.identity);
        self.rate_limits.clone_from(&new.rate_limits);
        keys::operations::LOG.copy_reloadable(&mut self.log, &new.log);
        keys::operations::BLACK_BOX.copy_reloadable(&mut self.black_box, &new.black_box);
        self.streams.clone_from(&new.streams);
        adopt_broker(&mut self.broker, &new.broker);
        let waiting_workers = super::bridges::adopt(&mut self.bridges, &new.bridges);
        let is_applied = |key: &str| match key.split('.').next() {
            Some("cluster") => of_cluster.iter().any(|applied| applied == key),
            Some("http") => is_applied_by_http(key),
            Some("bridge" | "webhook") => waiting_workers.iter().all(|waiting| waiting != key),
            _ => is_reloadable(key),
        };

        self.values.take(&new.values, is_applied);
        let is_applied_limit = |limit: &String| limit.split('=').next().is_some_and(is_applied);
        self.chosen_limits.retain(|limit| !is_applied_limit(limit));
        self.chosen_limits.extend(new.chosen_limits.iter().filter(|limit| is_applied_limit(limit)).cloned());
        let (applied, needs_restart) = changed.into_iter().partition(|key| is_applied(key));
        Changed { applied, needs_restart }
    }

    /// Keeps the largest packet sizes, from which the buffers of links and queues were sized at the start.
    fn adopt_listeners(&mut self, new: &Self) {
        let packet_size_max = self.session.packet_size_max;
        self.session = flockmq_mqtt::session::Settings { packet_size_max, ..new.session.clone() };
        let old = std::mem::replace(&mut self.server.listeners, new.server.listeners.clone());
        for own in &mut self.server.listeners {
            let limits = old.iter().find(|it| it.name == own.name).and_then(|it| it.session.as_ref());
            let own_size = limits.map_or(packet_size_max, |limits| limits.packet_size_max);
            if own.session.is_some() || own_size != packet_size_max {
                own.session.get_or_insert_with(|| self.session.clone()).packet_size_max = own_size;
            }
        }
    }
}

/// Takes the token, the users and the TLS files. Returns the test of whether a key of `[http]` was applied.
fn adopt_http(
    own: &mut flockmq_http::Settings,
    new: &flockmq_http::Settings,
) -> impl Fn(&str) -> bool + use<> {
    own.token.clone_from(&new.token);
    // A login that the new file drops may be needless only for a port that waits for the restart.
    let takes_users =
        new.users_file.is_some() || (own.bind, own.allow_changes) == (new.bind, new.allow_changes);
    if takes_users {
        own.users_file.clone_from(&new.users_file);
    }
    // TLS can get other files, but cannot be turned on or off.
    let takes_tls = own.tls.is_some() && new.tls.is_some();
    if takes_tls {
        own.tls.clone_from(&new.tls);
    }
    move |key| match key {
        _ if key.strip_prefix("http.") == Some(keys::operations::HTTP_USERS_FILE) => takes_users,
        _ if key.starts_with("http.tls.") => takes_tls,
        _ => is_reloadable(key),
    }
}

/// Takes new credentials of the kind that the cluster has; another kind needs a restart. Returns their keys.
fn adopt_credentials(
    own: Option<&mut flockmq_cluster::Settings>,
    new: Option<&flockmq_cluster::Settings>,
) -> Vec<String> {
    let section = match own.zip(new) {
        Some((own, new)) if own.secret.is_some() && new.secret.is_some() => {
            own.secret.clone_from(&new.secret);
            own.accepted_secret.clone_from(&new.accepted_secret);
            keys::cluster::CLUSTER.section
        }
        Some((own, new)) if own.tls.is_some() && new.tls.is_some() => {
            own.tls.clone_from(&new.tls);
            keys::cluster::CLUSTER_TLS.section
        }
        Some(_) | None => return Vec::new(),
    };
    let is_credential =
        |declared: &Declared| declared.section.name == section && declared.reload() == Reload::IfSet;
    keys::all().filter(is_credential).map(Declared::dotted).collect()
}

fn adopt_broker(own: &mut flockmq_broker::Settings, new: &flockmq_broker::Settings) {
    use keys::limits::{DELAYED, FLAPPING, RETAINED, SESSIONS, SHARED, SUBSCRIPTIONS, SYS};

    for section in [SYS, SUBSCRIPTIONS, SHARED, SESSIONS, RETAINED, DELAYED, FLAPPING] {
        section.copy_reloadable(own, new);
    }
    // These come from lists of sections, which a reload replaces as a whole.
    own.auto_subscribe.clone_from(&new.auto_subscribe);
    own.rewrite.clone_from(&new.rewrite);
    own.sessions.mountpoints.clone_from(&new.sessions.mountpoints);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Overrides, keys, load};

    #[test]
    fn the_manual_lists_exactly_the_reloadable_keys() {
        let page = include_str!("../../docs/configuration.md");
        let table = page.split_once("| Applied by a reload |").unwrap().1.split("\n\n").next().unwrap();
        let cells = table.lines().skip(2).map(|row| row.split('|').nth(1).unwrap());
        let name = |code: &str| match code.strip_prefix('[') {
            Some(section) => format!("{}.", section.trim_matches(['[', ']'])),
            None => code.to_owned(),
        };
        let listed: Vec<String> = cells.flat_map(|it| it.split('`').skip(1).step_by(2)).map(name).collect();
        for declared in crate::config::keys::all() {
            let key = declared.dotted();
            let is_listed = listed.iter().any(|it| *it == key || (it.ends_with('.') && key.starts_with(it)));
            let is_exception = key == "mqtt.max_packet_size";
            assert_eq!(is_listed && !is_exception, declared.reload() != Reload::Restart, "{key}");
        }
    }

    /// Both files protect each port, but half of the one and half of the other would not.
    #[test]
    fn login_stays_while_its_port_waits_for_the_restart() {
        let config = |text: &str| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), text).unwrap();
            load(Some(file.path()), [], &Overrides::default()).unwrap()
        };
        let login = "allow_anonymous = false\npassword_file = 'passwords'\n";
        let old = config(&format!("[auth]\n{login}[http]\nusers_file = 'users'"));
        for http in ["allow_changes = false", "bind = '127.0.0.1:9'"] {
            let listeners =
                format!("[[listener]]\n[listener.auth]\n{login}[[listener]]\nbind = '127.0.0.1:1'");
            let new = config(&format!("[auth]\nallow_anonymous = true\n{listeners}\n[http]\n{http}"));
            let mut in_force = old.clone();
            let Changed { applied, needs_restart } = in_force.adopt(&new);
            assert_eq!(in_force.http.users_file, old.http.users_file);
            assert!(needs_restart.iter().any(|it| it == "http.users_file"));
            // The MQTT ports change together with their logins.
            assert_eq!((&in_force.auth, &in_force.server), (&new.auth, &new.server));
            assert!(applied.iter().any(|it| it == "auth.allow_anonymous"), "{applied:?}");
        }
    }

    #[test]
    fn limits_do_not_follow_a_packet_size_that_waits_for_the_restart() {
        let mut in_force = load(None, [], &Overrides::default()).unwrap();
        let variable = ("FLOCKMQ__MQTT__MAX_PACKET_SIZE".to_owned(), "1MiB".to_owned());
        let new =
            crate::config::load_again(in_force.basis(), None, [variable], &Overrides::default()).unwrap();
        let expected =
            Changed { applied: Vec::new(), needs_restart: vec!["mqtt.max_packet_size".to_owned()] };
        assert_eq!(in_force.adopt(&new), expected);
        assert_eq!(in_force.broker.retained.payload_max, in_force.session.packet_size_max as usize);
    }

    /// Changes each key that has a default, one at a time. A key that is reported as applied must leave the
    /// same settings as a start with it, and any other key the same settings as before.
    #[test]
    fn the_list_of_keys_agrees_with_the_settings_that_are_copied() {
        let with = |key: &str, value: &str| {
            let variable = (format!("FLOCKMQ__{}", key.replace('.', "__").to_uppercase()), value.to_owned());
            let cluster = ("FLOCKMQ__CLUSTER__NAME".to_owned(), "flock".to_owned());
            let variables = [(key != "cluster.name").then_some(cluster), Some(variable)];
            load(None, variables.into_iter().flatten(), &Overrides::default()).ok()
        };
        let settings = |config: &Config| {
            let Config { data_dir, storage, cluster, server, session, broker, auth, http, log, .. } = config;
            format!("{:?}", (data_dir, storage, cluster, server, session, broker, auth, http, log))
        };
        let before = with("cluster.name", "flock").unwrap();
        let values =
            ["true", "false", "77", "77s", "77KiB", "debug", "json", "deny", "filter", "fetch", "each"];
        let mut tried = Vec::new();
        for key in keys() {
            let mut candidates = values.iter().filter_map(|value| with(&key, value));
            let Some(new) = candidates.find(|new| settings(new) != settings(&before)) else { continue };
            let mut in_force = before.clone();
            let Changed { applied, needs_restart } = in_force.adopt(&new);
            assert!(if is_reloadable(&key) { &applied } else { &needs_restart }.contains(&key), "{key}");
            // An automatic limit may follow a key of the other kind, so that neither list is empty.
            assert_eq!(settings(&in_force) == settings(&new), needs_restart.is_empty(), "{key}");
            assert_eq!(settings(&in_force) == settings(&before), applied.is_empty(), "{key}");
            assert_eq!(in_force.adopt(&new), Changed { applied: Vec::new(), needs_restart }, "{key}");
            tried.push(key);
        }
        assert!(60 < tried.len(), "{tried:?}");
    }
}
