//! Translates who may connect to each listener and what they may do: password files, ACL files and plugins.

use std::collections::BTreeMap;

use flockmq_auth::AclFile;

use super::draft::{Draft, Keys, Obstacle, left_out, quoted, quoted_list};
use super::launch::Version;
use super::lines::{ImportError, Line};
use super::listener::Carried;
use super::setup::{Plugin, Setup};
use super::{go_auth, passwords};

/// The users and rights that one option or plugin provides. Paths are TOML text.
#[derive(Clone, Default)]
pub(super) struct Provider {
    pub(super) password_file: Option<String>,
    pub(super) acl_file: Option<String>,
    /// Whether the ACL file depends on user names.
    pub(super) asks_for_user: bool,
    /// The keys of each `[[auth.source]]`.
    pub(super) sources: Vec<Keys>,
    /// Whether it overrules `allow_anonymous`.
    pub(super) refuses_anonymous: bool,
    /// Whether it may have restricted clients in a way that is not carried over.
    pub(super) is_incomplete: bool,
}

/// Fills `auth` of each listener. Returns the keys of `[auth]`, and those of each source.
pub(super) fn translate(
    draft: &mut Draft<'_>,
    setup: &Setup,
    listeners: &mut [Carried<'_>],
) -> Result<(Keys, Vec<Keys>), ImportError> {
    let (mut plugins, mut sources) = (BTreeMap::new(), Vec::new());
    for (number, plugin) in setup.plugins.iter().enumerate() {
        if !listeners.iter().any(|listener| listener.origin.plugins.contains(&number)) {
            draft.remark(&plugin.line, "no listener uses this plugin");
            continue;
        }
        let provider = of_plugin(draft, plugin);
        let unknown = Provider { is_incomplete: true, ..Provider::default() };
        let mut provider = draft.keep(provider, "plugin")?.unwrap_or(unknown);
        if provider.is_incomplete {
            draft.remark(
                &plugin.line,
                "to be safe, clients may do only what a rule allows: see auth.no_match",
            );
        }
        for source in &mut provider.sources {
            source.insert("name", quoted(&format!("plugin-{}", sources.len() + 1)));
            sources.push(source.clone());
        }
        plugins.insert(number, provider);
    }
    // Most listeners name the same files, which are read once.
    let mut files = BTreeMap::new();
    for listener in listeners.iter_mut() {
        let origin = listener.origin;
        let lines = ["password_file", "acl_file"].into_iter().filter_map(|name| origin.options.get(name));
        let mut providers = Vec::new();
        for line in lines {
            let key = (&line.option, &line.value);
            let provider = files.remove(&key).map_or_else(|| of_file(draft, line), Ok)?;
            providers.push((line, provider.clone()));
            files.insert(key, provider);
        }
        providers.extend(origin.plugins.iter().map(|it| (&setup.plugins[*it].line, plugins[it].clone())));
        listener.auth = of_listener(draft, listener, &providers)?;
    }
    if listeners.iter().any(|it| it.auth.contains_key("password_file") && it.auth["sources"] == "[]") {
        for (number, _) in plugins.iter().filter(|(_, it)| !it.sources.is_empty()) {
            let text = "its users are refused if the password file of any listener has the same name";
            draft.missing(&setup.plugins[*number].line, text);
        }
    }
    let has_acl_file = listeners.iter().any(|listener| listener.auth.contains_key("acl_file"));
    let mut auth = take_common(listeners);
    // mosquitto lets any user resume any session.
    auth.insert("bind_sessions", false.to_string());
    if has_acl_file || !sources.is_empty() {
        auth.insert("forbidden_will", quoted("drop"));
    }
    if has_acl_file {
        auth.insert("subscribe", quoted("grant"));
        for (number, _) in plugins.iter().filter(|(_, it)| !it.sources.is_empty()) {
            let text = "with an ACL file on any listener, every subscription is granted, and receives what its \
                 client may read";
            draft.missing(&setup.plugins[*number].line, text);
        }
    }
    if plugins.values().any(|provider| provider.is_incomplete) {
        auth.insert("no_match", quoted("deny"));
    }
    Ok((auth, sources))
}

/// Takes from the listeners the keys in which all agree, for `[auth]`.
fn take_common(listeners: &mut [Carried<'_>]) -> Keys {
    let mut common = listeners.first().map(|first| first.auth.clone()).unwrap_or_default();
    common.retain(|key, value| listeners.iter().all(|listener| listener.auth.get(key) == Some(value)));
    listeners.iter_mut().for_each(|listener| listener.auth.retain(|key, _| !common.contains_key(key)));
    // A listener that selects no sources has all.
    common.remove("sources");
    common.entry("allow_anonymous").or_insert_with(|| false.to_string());
    common
}

fn of_listener(
    draft: &mut Draft<'_>,
    listener: &Carried<'_>,
    providers: &[(&Line, Provider)],
) -> Result<Keys, ImportError> {
    let has_users = |it: &Provider| it.password_file.is_some() || !it.sources.is_empty();
    let has_rights = |it: &Provider| it.acl_file.is_some() || !it.sources.is_empty();
    let all = || providers.iter().map(|(_, provider)| provider);
    for has in [has_users, has_rights] {
        for (line, _) in providers.iter().filter(|(_, it)| has(it)).skip(1) {
            draft.missing(
                line,
                "another file or plugin applies to the same clients, and FlockMQ combines them differently",
            );
        }
    }
    for (line, provider) in providers {
        if listener.has_certified_users() && !provider.sources.is_empty() {
            draft.missing(line, "a user from a certificate gets no permissions from this plugin");
        } else if provider.asks_for_user && !listener.has_certified_users() && !all().any(has_users) {
            let text = "on a listener without a password_file, a client counts as anonymous whatever user name it \
                 sends";
            draft.missing(line, text);
        }
    }
    let origin = listener.origin;
    let is_guarded =
        all().any(|it| has_users(it) || it.is_incomplete) || origin.options.get("psk_file").is_some();
    let by_default = origin.is_open_by_default || (draft.version < Version::V2_0 && !is_guarded);
    let allow_anonymous = origin.options.flag("allow_anonymous")?.unwrap_or(by_default)
        && !all().any(|it| it.refuses_anonymous);
    if allow_anonymous && !origin.is_local_only && origin.options.get("allow_anonymous").is_none() {
        let text = format!(
            "mosquitto accepts anonymous clients on port {} by default, and so does FlockMQ",
            origin.port
        );
        draft.remark(&origin.line, &text);
    }
    let names = all().flat_map(|it| &it.sources).map(|source| source["name"].trim_matches('"'));
    let mut keys =
        Keys::from([("allow_anonymous", allow_anonymous.to_string()), ("sources", quoted_list(names))]);
    keys.extend(all().find_map(|it| it.password_file.clone()).map(|path| ("password_file", path)));
    keys.extend(all().find_map(|it| it.acl_file.clone()).map(|path| ("acl_file", path)));
    Ok(keys)
}

/// Translates a line that names a password file or an ACL file.
fn of_file(draft: &mut Draft<'_>, line: &Line) -> Result<Provider, ImportError> {
    let (path, text) = (line.path(draft.directory)?, draft.read(line)?);
    if line.option.ends_with("password_file") {
        let (text, notes) = passwords::usable(&path, &text);
        draft.notes.extend(notes);
        return Ok(Provider {
            password_file: Some(draft.copy(line, "passwords", text)?),
            ..Provider::default()
        });
    }
    let wrong = |(number, error)| ImportError(format!("{}:{number}: {error}", path.display()));
    // Even the topics before the first `user` line depend on the name: they are for clients that give none.
    let has_topics = text.lines().any(|line| line.trim_ascii().starts_with("topic"));
    let asks_for_user = AclFile::parse(&text).map_err(wrong)?.asks_for_user() || has_topics;
    Ok(Provider { acl_file: Some(draft.copy(line, "acl", text)?), asks_for_user, ..Provider::default() })
}

fn of_plugin(draft: &mut Draft<'_>, plugin: &Plugin) -> Result<Provider, Obstacle> {
    let library = plugin.line.value.rsplit(['/', '\\', ' ']).next().unwrap_or_default();
    let option = match library.split('.').next().unwrap_or_default() {
        "mosquitto_password_file" => "password_file",
        "mosquitto_acl_file" => "acl_file",
        "mosquitto_dynamic_security" => "config_file",
        name if name.replace('_', "-").contains("go-auth") => return go_auth::translate(draft, plugin),
        _ => return left_out(&plugin.line, "FlockMQ loads no plugins"),
    };
    // `password_init_file` is used only when dynamic security creates its file.
    for (_, line) in plugin.options.iter().filter(|(name, _)| ![option, "password_init_file"].contains(name))
    {
        draft.missing(line, "the option is unknown");
    }
    let Some(line) = plugin.options.get(option) else {
        return left_out(&plugin.line, "no option names its file");
    };
    Ok(if option == "config_file" { dynamic_security(draft, line)? } else { of_file(draft, line)? })
}

fn dynamic_security(draft: &mut Draft<'_>, line: &Line) -> Result<Provider, ImportError> {
    let text = draft.read(line)?;
    let file: serde_json::Value =
        serde_json::from_str(&text).map_err(|error| line.error(format!("expected JSON: {error}")))?;
    let roles = file["roles"].as_array().into_iter().flatten();
    let acls = roles.flat_map(|role| role["acls"].as_array().into_iter().flatten());
    let has = |kind: &str, is_allowed: bool, topic: &str| {
        let begins =
            |value: &serde_json::Value, with: &str| value.as_str().is_some_and(|it| it.starts_with(with));
        let mut found =
            acls.clone().filter(|acl| begins(&acl["acltype"], kind) && begins(&acl["topic"], topic));
        found.any(|acl| (acl["allow"] == true) == is_allowed)
    };
    if has("publishClientSend", true, "$CONTROL") {
        draft.missing(
            line,
            "FlockMQ accepts no commands on $CONTROL topics: edit the file, then run `flockmq reload`",
        );
    }
    if has("unsubscribe", false, "") || file["defaultACLAccess"]["unsubscribe"] != true {
        draft.missing(line, "FlockMQ lets every client unsubscribe");
    }
    let has_pattern =
        |start: &str| has("subscribePattern", true, start) || has("subscribePattern", false, start);
    if draft.version < Version::V2_1 && (has_pattern("#") || has_pattern("+")) {
        let text = "a subscribePattern that begins with # or + no longer covers $ topics, as in mosquitto 2.1: add one for $SYS/#";
        draft.missing(line, text);
    }
    let topics = || acls.clone().filter_map(|acl| acl["topic"].as_str());
    if topics().any(|topic| topic.starts_with("$share/")) {
        draft.missing(line, "rules see a shared subscription without $share/NAME/");
    }
    if draft.version < Version::V2_1 && topics().any(|topic| topic.contains("%u") || topic.contains("%c")) {
        draft.missing(line, "%u and %c now stand for the client's names, as in mosquitto 2.1");
    }
    let path = draft.copy(line, "dynamic-security.json", text)?;
    let source = Keys::from([("type", quoted("file")), ("layout", quoted("dynsec")), ("path", path)]);
    Ok(Provider { sources: vec![source], ..Provider::default() })
}
