//! `[[listener]]` and `[auth]`: where the node can be reached, and by whom.

use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::time::Duration;

use super::error::{ConfigError, Origin};
use super::kind::{Fit, boolean, duration, integer, list, network, path, socket_address, text};
use super::mqtt::{self, count};
use super::rules::read_auth_rules;
use super::section::{Place, Placed, Reader, Section};
use super::tree::Node;
use crate::auth::{RulesSettings, Settings as AuthSettings};
use crate::server::{Listener, Settings as ServerSettings};
use crate::session::Settings as SessionSettings;

/// The listeners and their source locations.
pub(super) struct Listeners(Vec<Placed<Listener>>);

/// Reads the listeners; the default is one on loopback. Limits that a listener does not set come from
/// `session`.
pub(super) fn read(reader: &mut Reader, session: &SessionSettings) -> Result<Listeners, ConfigError> {
    let Some(sections) = reader.sections("listener")? else {
        // Read an empty section, so that its keys are known for suggestions and listings.
        let mut section = reader.stand_in("listener", "listener.0".to_owned());
        let listener = read_one(reader, &mut section, session)?;
        reader.close(section);
        return Ok(Listeners(vec![listener]));
    };
    let mut listeners = Vec::with_capacity(sections.len());
    for mut section in sections {
        listeners.push(read_one(reader, &mut section, session)?);
        reader.close(section);
    }
    Ok(Listeners(listeners))
}

fn read_one(
    reader: &mut Reader,
    section: &mut Section,
    session: &SessionSettings,
) -> Result<Placed<Listener>, ConfigError> {
    let mut settings = Listener::new(SocketAddr::from((Ipv4Addr::LOCALHOST, 1883)));
    section.take("type", transport)?;
    let place = section.fill("bind", socket_address, &mut settings.bind)?;
    section.fill("max_connections", count(1..=10_000_000), &mut settings.connections_max)?;
    section.fill("max_handshakes", count(1..=10_000_000), &mut settings.handshakes_max)?;
    let rate = |node: &_| integer(0..=10_000_000)(node).map(NonZeroU32::new);
    section.fill("max_connect_rate", rate, &mut settings.connect_rate_max)?;
    let wait = Duration::ZERO..=Duration::from_secs(60);
    section.fill("connect_wait", duration(wait), &mut settings.connect_wait_max)?;
    let patience = Duration::from_millis(100)..=Duration::from_secs(3_600);
    section.fill("connect_timeout", duration(patience), &mut settings.connect_timeout)?;
    section.fill("proxy_protocol_from", list(network), &mut settings.proxies)?;
    if let Some(mut limits) = section.inner(mqtt::SECTION)? {
        mqtt::fill(&mut limits, settings.session.insert(session.clone()))?;
        reader.close(limits);
    }
    Ok(Placed { value: settings, place })
}

fn transport(node: &Node) -> Fit<()> {
    let name = text(node)?;
    match name.to_ascii_lowercase().as_str() {
        "tcp" => Ok(()),
        "tls" | "ws" | "wss" | "quic" | "unix" => {
            Err(format!("{name:?} is not built in this version: use \"tcp\"").into())
        }
        _ => Err(format!("expected \"tcp\", found {name:?}").into()),
    }
}

/// The values of `[auth]`, before cross-checking.
pub(super) struct AuthDraft {
    allow_anonymous: Option<bool>,
    pub(super) password_file: Option<Placed<PathBuf>>,
    binds_sessions: bool,
    rules: RulesSettings,
    /// Source locations of the rules that depend on User Names.
    asking: Vec<Place>,
}

pub(super) fn read_auth(reader: &mut Reader) -> Result<AuthDraft, ConfigError> {
    let mut section = reader.section("auth")?;
    let allow_anonymous = section.take("allow_anonymous", boolean)?.map(|placed| placed.value);
    let password_file = section.take("password_file", path)?;
    let mut binds_sessions = AuthSettings::default().binds_sessions;
    section.fill("bind_sessions", boolean, &mut binds_sessions)?;
    let (rules, asking) = read_auth_rules(reader, &mut section)?;
    reader.close(section);
    Ok(AuthDraft { allow_anonymous, password_file, binds_sessions, rules, asking })
}

impl Listeners {
    /// The source locations of the bind addresses, in order.
    pub(super) fn places(&self) -> impl Iterator<Item = &Place> {
        self.0.iter().map(|listener| &listener.place)
    }

    /// The session limits of listeners that have their own.
    pub(super) fn sessions(&self) -> impl Iterator<Item = &SessionSettings> {
        self.0.iter().filter_map(|listener| listener.value.session.as_ref())
    }

    /// Cross-checks `[auth]`. Anonymous clients are allowed by default only if every listener is on loopback.
    pub(super) fn settle_auth(&self, draft: AuthDraft) -> Result<AuthSettings, ConfigError> {
        let AuthDraft { allow_anonymous, password_file, binds_sessions, rules, asking } = draft;
        if let (None, Some(place)) = (&password_file, asking.first()) {
            return Err(place.error("user names cannot be verified: set auth.password_file"));
        }
        let password_file = password_file.map(|placed| placed.value);
        let mut settings = AuthSettings { password_file, binds_sessions, rules, ..AuthSettings::default() };
        if let Some(allow) = allow_anonymous {
            settings.allow_anonymous = allow;
            return Ok(settings);
        }
        let is_open = |listener: &&Placed<Listener>| !listener.value.bind.ip().is_loopback();
        match self.0.iter().find(is_open) {
            None => Ok(settings),
            Some(listener) => {
                let problem = format!(
                    "{} can be reached from other machines: say whether clients without credentials are taken, \
                     auth.allow_anonymous = true or false",
                    listener.value.bind
                );
                Err(listener.place.error(problem))
            }
        }
    }

    /// Refuses two TCP ports of this node that cannot both be opened: `others` are the ports that are not
    /// listeners.
    pub(super) fn settle(self, others: &[(&Place, SocketAddr)]) -> Result<ServerSettings, ConfigError> {
        let listeners = self.0.iter().map(|listener| (&listener.place, listener.value.bind));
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
                let problem = format!("{bind} is taken by {}{at}, {address}", earlier.key);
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
