//! `[cluster]`: the node's cluster settings. A node without this section runs standalone.

use std::net::SocketAddr;
use std::path::PathBuf;

use flockmq_cluster::{Consistency, Secret, Settings, SubackMode};
use flockmq_discovery::Seed;

use super::error::ConfigError;
use super::keys::cluster as key;
use super::kind::path;
use super::section::{Place, Placed, Reader, Section};
use super::{discovery, raft, text_file, tls};

/// The section's values, each validated individually; [`Draft::settle`] cross-checks them.
pub(super) struct Draft {
    settings: Settings,
    listen: Place,
    advertise: Place,
    node_address: Place,
    /// The settings of the seeds' sources.
    pub(super) discovery: flockmq_discovery::Settings,
    dead_after: Place,
    secret: SecretKeys,
    accepted_secret: SecretKeys,
    /// The place of `cluster.tls.cert`, if the section is there.
    tls: Option<Place>,
}

/// The two keys that can give one secret: its text, or its file.
struct SecretKeys {
    text: Option<Placed<String>>,
    file: Option<Placed<PathBuf>>,
}

/// Reads the section over the defaults in `settings`. Returns `None` if it is absent.
pub(super) fn read(reader: &mut Reader, settings: Settings) -> Result<Option<Draft>, ConfigError> {
    let mut section = reader.section("cluster")?;
    let mut draft = read_section(&mut section, settings)?;
    if let Some(Placed { value, place }) = read_tls(reader, &mut section)? {
        (draft.settings.tls, draft.tls) = (Some(value), Some(place));
    }
    draft.discovery = discovery::read(reader, &mut section)?;
    let consistency = section.place_of(key::CONSISTENCY);
    let election = raft::read(reader, &mut section, &mut draft.settings.raft)?;
    raft::read_health(reader, &mut section, &mut draft.settings.health)?;
    check_raft(&draft.settings, &consistency, &election)?;
    let is_present = section.is_present();
    reader.close(section);
    Ok(is_present.then_some(draft))
}

fn read_section(section: &mut Section, mut settings: Settings) -> Result<Draft, ConfigError> {
    let default_dead_after = settings.dead_after;
    // Reading takes the keys out of the section, so their presence is tested first.
    settings.persistent_suback_waits = !section.has(key::SUBACK) && !section.has(key::SUBACK_TIMEOUT);
    key::CLUSTER.read(section, &mut settings)?;
    let listen = section.place_of(key::LISTEN);
    let advertised = section.take(key::ADVERTISE, discovery::advertise(settings.listen.port()))?;
    let advertise =
        advertised.as_ref().map_or_else(|| section.place(key::ADVERTISE), |placed| placed.place.clone());
    settings.advertise = advertised.map(|placed| placed.value);
    if settings.listen.is_ipv4() && settings.advertise.as_ref().is_some_and(|it| it.starts_with('[')) {
        section
            .warn(&advertise, "is an IPv6 address, but cluster.listen accepts only IPv4: [::] accepts both");
    }
    let node_address = section.place_of(key::NODE_ADDRESS);
    let secret =
        SecretKeys { text: section.take_secret(key::SECRET)?, file: section.take(key::SECRET_FILE, path)? };
    let accepted_secret = SecretKeys {
        text: section.take_secret(key::ACCEPTED_SECRET)?,
        file: section.take(key::ACCEPTED_SECRET_FILE, path)?,
    };
    let dead_after = section.place_of(key::DEAD_AFTER);
    // An operator may have raised `dead_after` so that a quick restart causes no failover.
    settings.fast_failover = settings.dead_after <= default_dead_after;
    section.set(key::FAST_FAILOVER, &mut settings.fast_failover)?;
    let discovery = flockmq_discovery::Settings::default();
    Ok(Draft {
        settings,
        listen,
        advertise,
        node_address,
        discovery,
        dead_after,
        secret,
        accepted_secret,
        tls: None,
    })
}

fn check_raft(settings: &Settings, consistency: &Place, election: &Place) -> Result<(), ConfigError> {
    match settings {
        Settings { consistency: Consistency::Gossip, .. } => Ok(()),
        _ if !cfg!(feature = "raft") => Err(consistency.error(raft::NOT_BUILT)),
        Settings { sessions: false, .. } => Err(consistency.error("Raft mode needs cluster.sessions = true")),
        Settings { suback: SubackMode::Local, .. } => {
            Err(consistency.error("a SUBACK waits for all nodes in Raft mode: remove cluster.suback"))
        }
        Settings { raft, dead_after, .. } => raft::check_election(raft, *dead_after, election),
    }
}

/// Reads `[cluster.tls]`. The place is that of `cert`.
fn read_tls(
    reader: &mut Reader,
    cluster: &mut Section,
) -> Result<Option<Placed<flockmq_runtime::tls::Settings>>, ConfigError> {
    let mut section = cluster.subsection("tls", "cluster.tls")?;
    let key_pair = tls::read_key_pair(&mut section, key::TLS_CERT, key::TLS_KEY)?;
    let ca = section.take(key::TLS_CA, path)?;
    let missing = section.place(key::TLS_CA);
    reader.close(section);
    let Some(Placed { value: key_pair, place }) = key_pair else { return Ok(None) };
    let ca = ca.ok_or_else(|| {
        missing.error("is missing: the certificate of the CA that issues the nodes' certificates")
    })?;
    Ok(Some(Placed { value: flockmq_runtime::tls::Settings::of_node(key_pair, ca.value), place }))
}

impl Draft {
    /// The default of `sessions.copies`. Standbys need sessions that can move.
    pub(super) fn default_copies(&self) -> usize {
        if self.settings.sessions { 2 } else { 1 }
    }

    /// The source location and address of the cluster port.
    pub(super) fn listen(&self) -> (&Place, SocketAddr) {
        (&self.listen, self.settings.listen)
    }

    /// The source location of the seeds, whose files are read at the start.
    pub(super) fn node_address(&self) -> &Place {
        &self.node_address
    }

    /// The source location of the certificate, whose faults appear when it is read.
    pub(super) fn tls(&self) -> Option<&Place> {
        self.tls.as_ref()
    }

    /// Checks the values against each other and reads the secret.
    pub(super) fn settle(self, warnings: &mut Vec<String>) -> Result<Settings, ConfigError> {
        let Self { mut settings, listen, advertise, dead_after, secret, accepted_secret, tls, .. } = self;
        settings.secret = read_secret(secret, warnings)?.map(|placed| placed.value);
        if let Some(Placed { value, place }) = read_secret(accepted_secret, warnings)? {
            if settings.secret.is_none() {
                return Err(place.error("also needs cluster.secret or cluster.secret_file"));
            }
            settings.accepted_secret = Some(value);
        }
        if let Some(tls) = tls.filter(|_| settings.secret.is_some()) {
            return Err(tls.error("TLS replaces the secret: remove cluster.secret and cluster.secret_file"));
        }
        if !settings.listen.ip().is_loopback() && settings.secret.is_none() && settings.tls.is_none() {
            let problem = format!(
                "{} can be reached from other machines: set cluster.secret or cluster.secret_file, or [cluster.tls]",
                settings.listen
            );
            return Err(listen.error(problem));
        }
        if settings.listen.ip().is_unspecified() && settings.advertise.is_none() {
            let problem = format!(
                "needed because cluster.listen is {}: set the host:port at which peers reach this node",
                settings.listen
            );
            return Err(advertise.error(problem));
        }
        let is_auto = settings.advertise.as_deref() == Some(Settings::ADVERTISE_AUTO);
        if is_auto && settings.listen.ip().is_unspecified() && settings.node_address.is_empty() {
            return Err(
                advertise.error("\"auto\" uses the route to the seeds, but cluster.node_address is empty")
            );
        }
        let pause = settings.gossip_interval.max(settings.heartbeat_interval);
        if settings.dead_after < 2 * pause {
            let problem = format!(
                "{} is too short: it must be at least twice cluster.gossip_interval and cluster.heartbeat_interval, \
                 {}",
                humantime::format_duration(settings.dead_after),
                humantime::format_duration(2 * pause)
            );
            return Err(dead_after.error(problem));
        }
        if !settings.minority_wait.is_zero() && names_two_nodes(&settings) {
            warnings.push(
                "cluster.minority_wait is set, and cluster.node_address suggests two nodes: losing the one with the \
                 lower node id then stops the other for that long. Run three nodes, or set \"0s\""
                    .to_owned(),
            );
        }
        if settings.minority_wait.is_zero() && settings.tie_zone.is_some() {
            warnings.push("cluster.tie_zone has no effect without cluster.minority_wait".to_owned());
        }
        Ok(settings)
    }
}

/// Whether the seeds and this node are two. A single host name may resolve to any number of nodes.
fn names_two_nodes(settings: &Settings) -> bool {
    let own = settings.advertise.clone().unwrap_or_else(|| settings.listen.to_string());
    let is_address = |text: &str| text.parse::<std::net::SocketAddr>().is_ok();
    let seeds: Vec<&str> = settings.fixed_seeds().collect();
    seeds.len() == settings.node_address.len()
        && match seeds[..] {
            [seed] => is_address(seed) && seed != own,
            // Only addresses show that this node is a third one.
            [one, other] => seeds.contains(&&*own) || ![one, other, &own].into_iter().all(is_address),
            _ => false,
        }
}

/// The host names in the cluster's configured addresses.
pub(super) fn host_names(settings: &Settings) -> impl Iterator<Item = String> {
    let hosts = settings.node_address.iter().filter(|seed| Seed::parse(seed) == Ok(None));
    let addresses = settings.advertise.iter().chain(&settings.server_reference).chain(hosts);
    addresses.filter_map(|address| Some(address.rsplit_once(':')?.0.to_owned()))
}

/// Reads the secret from the key whose source has higher precedence. Setting both keys in one source is an
/// error.
fn read_secret(keys: SecretKeys, warnings: &mut Vec<String>) -> Result<Option<Placed<Secret>>, ConfigError> {
    let Some(Placed { value: text, place }) = text_file::secret_of(keys.text, keys.file, warnings)? else {
        return Ok(None);
    };
    if text.starts_with(flockmq_runtime::secret::BYTE_ORDER_MARK) {
        let problem = "begins with a byte order mark: nodes of release 0.3 or earlier need it too, so remove it only \
                       when all nodes have been upgraded";
        warnings.push(place.error(problem).to_string());
    }
    let value = Secret::new(text.into_bytes()).map_err(|_| place.error("the secret is empty"))?;
    Ok(Some(Placed { value, place }))
}
