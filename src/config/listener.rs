//! `[[listener]]` and `[auth]`: where the node can be reached, and by whom.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;

use flockmq_auth::{ListenerSettings, RulesSettings, Settings as AuthSettings};
use flockmq_identity::{Settings as IdentitySettings, SourceSettings};
use flockmq_mqtt::session::Settings as SessionSettings;
use flockmq_server::{Carrier, Listener, Settings as ServerSettings};

use super::error::{ConfigError, Origin};
use super::keys;
use super::keys::listeners as key;
use super::kind::{list, name, path};
use super::mqtt;
use super::rules::{read_auth_rules, take_acl_file};
use super::section::{Place, Placed, Reader, Section};
use super::{auth_sources, transport};

/// The listeners and their source locations.
pub(super) struct Listeners(Vec<ListenerDraft>);

/// One listener, before cross-checking.
struct ListenerDraft {
    value: Listener,
    /// The source location of `bind`.
    place: Place,
    /// The source location of `name`, if it is set.
    named_at: Option<Place>,
    auth: ListenerSettings,
    /// The listener's own ACL file, and no other rule.
    acl: RulesSettings,
    /// The names of the sources that it asks, if not all.
    sources: Option<Placed<Vec<String>>>,
    /// The source locations of the files that are opened at the start.
    files: Vec<Place>,
}

/// Reads the listeners; the default is one on loopback. Limits that a listener does not set come from
/// `session`. `open` are the listeners of a running node.
pub(super) fn read(
    reader: &mut Reader,
    session: &SessionSettings,
    open: &[Listener],
) -> Result<Listeners, ConfigError> {
    let sections = reader.sections("listener")?;
    let sections = sections.unwrap_or_else(|| vec![reader.stand_in("listener", "listener.0".to_owned())]);
    let mut listeners = Vec::with_capacity(sections.len());
    for mut section in sections {
        listeners.push(read_one(reader, &mut section, session)?);
        reader.close(section);
    }
    give_names(&mut listeners, open)?;
    Ok(Listeners(listeners))
}

/// Names each unnamed listener after its type: `tls`, `tls-2`, and so on. One that is `open` keeps its name, to which
/// its clients are bound.
fn give_names(listeners: &mut [ListenerDraft], open: &[Listener]) -> Result<(), ConfigError> {
    let mut taken = BTreeSet::from(["http", "cluster"].map(str::to_owned));
    for listener in listeners.iter() {
        let name = &listener.value.name;
        if let Some(place) = listener.named_at.as_ref().filter(|_| !taken.insert(name.clone())) {
            return Err(
                place.error(format!("{name:?} is already used by another listener, or by the node itself"))
            );
        }
    }
    let mut unnamed: Vec<&mut Listener> =
        listeners.iter_mut().filter(|it| it.named_at.is_none()).map(|it| &mut it.value).collect();
    unnamed.retain_mut(|new| {
        let same = open.iter().filter(|it| it.kind() == new.kind() && it.shown_bind() == new.shown_bind());
        let name = same.map(|it| &it.name).find(|name| taken.insert((*name).clone()));
        name.map(|name| new.name.clone_from(name)).is_none()
    });
    for listener in unnamed {
        let kind = listener.kind();
        let mut names = (1_usize..).map(|n| if n == 1 { kind.to_owned() } else { format!("{kind}-{n}") });
        listener.name = names.find(|name| taken.insert(name.clone())).unwrap_or_default();
    }
    Ok(())
}

fn read_one(
    reader: &mut Reader,
    section: &mut Section,
    session: &SessionSettings,
) -> Result<ListenerDraft, ConfigError> {
    let (Placed { value: mut settings, place }, tls_place) = transport::read(reader, section)?;
    super::interface::read(section, &mut settings)?;
    let named_at = section.take(key::NAME, name)?.map(|Placed { value, place }| {
        settings.name = value;
        place
    });
    key::LISTENER.read(section, &mut settings)?;
    if let Some(mut limits) = section.inner(key::MQTT, mqtt::SECTION)? {
        mqtt::fill(&mut limits, settings.session.insert(session.clone()))?;
        reader.close(limits);
    }
    let mut own = section.subsection("auth", "listener.auth")?;
    let mut auth = ListenerSettings {
        has_certified_users: settings.has_certified_users(),
        ..ListenerSettings::default()
    };
    key::LISTENER_AUTH.read(&mut own, &mut auth)?;
    let password_file = own.take(key::AUTH_PASSWORD_FILE, path)?;
    let file_place = password_file.as_ref().map(|file| file.place.clone());
    auth.password_file = password_file.map(|file| file.value);
    let mut acl = RulesSettings::default();
    take_acl_file(&mut own, key::AUTH_ACL_FILE, &mut acl)?;
    let sources = own.take(key::AUTH_SOURCES, list(name))?;
    reader.close(own);
    let files = tls_place.into_iter().chain(file_place).collect();
    Ok(ListenerDraft { value: settings, place, named_at, auth, acl, sources, files })
}

impl ListenerDraft {
    /// Whether clients from other machines can come without credentials, and the listener leaves them to `[auth]`.
    fn is_open(&self) -> bool {
        let client_cert = self.value.tls.as_ref().and_then(|tls| tls.client_cert.as_ref());
        let names_all = client_cert.is_some_and(|it| it.is_required && it.user_name.is_some());
        !self.value.bind.ip().is_loopback() && self.auth.allow_anonymous.is_none() && !names_all
    }
}

/// The values of `[auth]`, before cross-checking.
pub(super) struct AuthDraft {
    pub(super) allow_anonymous: Option<bool>,
    pub(super) password_file: Option<Placed<PathBuf>>,
    pub(super) binds_sessions: bool,
    pub(super) disconnects_on_password_change: bool,
    pub(super) rules: RulesSettings,
    /// Source locations of the rules that depend on User Names.
    asking: Vec<Place>,
    pub(super) sources: Vec<Placed<SourceSettings>>,
}

pub(super) fn read_auth(reader: &mut Reader) -> Result<AuthDraft, ConfigError> {
    let defaults = AuthSettings::default();
    let mut draft = AuthDraft {
        allow_anonymous: None,
        password_file: None,
        binds_sessions: defaults.binds_sessions,
        disconnects_on_password_change: defaults.disconnects_on_password_change,
        rules: RulesSettings::default(),
        asking: Vec::new(),
        sources: Vec::new(),
    };
    let mut section = reader.section("auth")?;
    keys::auth::AUTH.read(&mut section, &mut draft)?;
    draft.password_file = section.take(keys::auth::AUTH_PASSWORD_FILE, path)?;
    draft.asking = read_auth_rules(reader, &mut section, &mut draft.rules)?;
    draft.sources = auth_sources::read(reader, &mut section)?;
    reader.close(section);
    Ok(draft)
}

impl Listeners {
    /// The source locations of the bind addresses and files.
    pub(super) fn places(&self) -> impl Iterator<Item = &Place> {
        self.0.iter().flat_map(|listener| listener.files.iter().chain([&listener.place]))
    }

    /// The session limits of listeners that have their own.
    pub(super) fn sessions(&self) -> impl Iterator<Item = &SessionSettings> {
        self.0.iter().filter_map(|listener| listener.value.session.as_ref())
    }

    /// Checks that the sources which the listeners select exist.
    pub(super) fn settle_sources(&self, draft: &AuthDraft) -> Result<IdentitySettings, ConfigError> {
        let sources = draft.sources.iter().map(|source| source.value.clone()).collect();
        let mut settings = IdentitySettings { sources, ..IdentitySettings::default() };
        for listener in &self.0 {
            let Some(Placed { value: names, place }) = &listener.sources else { continue };
            let exists = |name: &str| settings.sources.iter().any(|source| *source.common.name == *name);
            if let Some(name) = names.iter().find(|name| !exists(name)) {
                return Err(place.error(format!("no [[auth.source]] is named {name:?}")));
            }
            settings.listeners.insert(listener.value.name.clone(), names.clone());
        }
        Ok(settings)
    }

    /// Cross-checks `[auth]`. Anonymous clients are allowed by default only if every listener is on loopback.
    pub(super) fn settle_auth(&self, draft: AuthDraft) -> Result<AuthSettings, ConfigError> {
        let AuthDraft {
            allow_anonymous,
            password_file,
            binds_sessions,
            disconnects_on_password_change,
            rules,
            asking,
            sources,
        } = draft;
        let has_users = |it: &ListenerDraft| {
            it.auth.password_file.is_some() || it.auth.has_certified_users || it.auth.trusts_user_name
        };
        let has_users =
            self.0.iter().any(has_users) || sources.iter().any(|it| it.value.own.duties().logs_in);
        if let (None, false, Some(place)) = (&password_file, has_users || rules.follows_emqx, asking.first())
        {
            return Err(place.error("user names cannot be verified: set auth.password_file"));
        }
        let password_file = password_file.map(|placed| placed.value);
        let mut settings = AuthSettings {
            password_file,
            binds_sessions,
            disconnects_on_password_change,
            rules,
            ..AuthSettings::default()
        };
        self.0.iter().for_each(|it| settings.rules.set_listener_acl_file(&it.value.name, &it.acl));
        let different = self.0.iter().filter(|listener| listener.auth != ListenerSettings::default());
        settings.listeners = different.map(|it| (it.value.name.clone(), it.auth.clone())).collect();
        if let Some(allow) = allow_anonymous {
            settings.allow_anonymous = allow;
            return Ok(settings);
        }
        match self.0.iter().find(|listener| listener.is_open()) {
            None => Ok(settings),
            Some(listener) => {
                let problem = format!(
                    "{} can be reached from other machines: set auth.allow_anonymous to true or false, to decide \
                     whether clients without credentials are accepted",
                    listener.value.bind
                );
                Err(listener.place.error(problem))
            }
        }
    }

    /// Refuses two TCP ports of this node that cannot both be opened: `others` are the ports that are not
    /// listeners.
    pub(super) fn settle(self, others: &[(&Place, SocketAddr)]) -> Result<ServerSettings, ConfigError> {
        let tcp = self.0.iter().filter(|listener| listener.value.carrier == Carrier::Tcp);
        let listeners = tcp.map(|listener| (&listener.place, listener.value.bind));
        let mut taken: Vec<(&Place, SocketAddr)> = Vec::new();
        for (place, bind) in others.iter().copied().chain(listeners) {
            // Only two MQTT listeners share a port by address family.
            let mut earlier_others = taken.iter().take(others.len());
            let dual_stack =
                earlier_others.find(|(_, other)| covers_ipv4(*other, bind) || covers_ipv4(bind, *other));
            if let Some((earlier, address)) =
                taken.iter().find(|(_, address)| collide(*address, bind)).or(dual_stack)
            {
                let at = match &earlier.origin {
                    Origin::File { line: Some(line), .. } => format!(" (line {line})"),
                    _ => String::new(),
                };
                let problem = format!("{bind} is already used by {}{at}, {address}", earlier.key);
                return Err(place.error(problem));
            }
            taken.push((place, bind));
        }
        Ok(ServerSettings { listeners: self.0.into_iter().map(|listener| listener.value).collect() })
    }
}

/// Tells whether `wide` is `[::]`, which as a dual-stack socket also takes the port of the IPv4 address `other`.
fn covers_ipv4(wide: SocketAddr, other: SocketAddr) -> bool {
    let is_dual_stack = wide.is_ipv6() && wide.ip().is_unspecified();
    is_dual_stack && other.is_ipv4() && wide.port() != 0 && wide.port() == other.port()
}

/// Whether binding one address prevents binding the other.
fn collide(a: SocketAddr, b: SocketAddr) -> bool {
    let same_place = a.ip() == b.ip()
        || (a.is_ipv4() == b.is_ipv4() && (a.ip().is_unspecified() || b.ip().is_unspecified()));
    a.port() != 0 && a.port() == b.port() && same_place
}
