//! The checks of `flockmq doctor` that need a node's configuration. They also work while no node runs.

mod certificates;
mod resources;
mod settings;
mod systems;
mod vitals;

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_api::cluster::Vitals;
pub(crate) use flockmq_api::doctor::{Diagnosis, Finding, Severity};
use flockmq_bridges::Bridges;
use flockmq_broker::Broker;
use flockmq_http::Examiner;
use flockmq_runtime::net::{clock, names};
use flockmq_server::Listeners;
use serde_json::Value;
use tokio::net::TcpStream;

pub(crate) use self::settings::shareable;
use super::check;
use super::identity_sources::ChainInForce;
use super::reload::ConfigInForce;
use crate::config::{Config, ConfigError, UncoveredLogin};

/// The beginning of 2026. A clock that shows an earlier time was never set.
const CLOCK_SET_MS: u64 = 1_767_225_600_000;
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// Examines a running node.
pub(super) struct NodeExaminer {
    pub(super) config: ConfigInForce,
    pub(super) broker: Arc<Broker>,
    pub(super) listeners: Listeners,
    pub(super) chain: ChainInForce,
    pub(super) bridges: Arc<Bridges>,
    pub(super) started: Instant,
}

impl Examiner for NodeExaminer {
    fn examine(&self) -> Vec<Finding> {
        let config = (self.config)();
        let mut findings = examine_machine(Some(&config));
        findings.extend(examine_logins(&config, self.broker.grants().has_managed_users()));
        findings
    }

    fn probe(&self, is_operator: bool) -> Pin<Box<dyn Future<Output = Vec<Finding>> + Send + '_>> {
        Box::pin(async move { systems::probe(&self.chain.get(), &self.bridges, is_operator).await })
    }

    fn vitals(&self) -> Vitals {
        vitals::measure(
            &(self.config)(),
            &self.listeners,
            clock::now().saturating_duration_since(self.started),
        )
    }

    fn compare(&self, nodes: Vec<Value>) -> Vec<Finding> {
        settings::compare(nodes)
    }
}

/// Examines this machine in place of a node that does not answer. The limits are those of this process.
pub(crate) async fn examine_without_node(config: Option<&Result<Config, ConfigError>>) -> Vec<Finding> {
    // A node raises its limit in the same way.
    _ = flockmq_runtime::net::descriptors::for_clients();
    let valid = config.and_then(|it| it.as_ref().ok());
    let mut findings = examine_machine(valid);
    findings.extend(valid.into_iter().flat_map(|config| examine_logins(config, false)));
    let remedy = "Correct the file or the machine. `flockmq check-config FILE` repeats this check.";
    let finding = |severity, text| Finding::new("configuration", severity, text, remedy);
    match config.map(|it| it.as_ref().map_err(ConfigError::clone).and_then(check)) {
        Some(Ok(notes)) => {
            findings.extend(notes.iter().map(|note| finding(Severity::Note, format!("{note}."))))
        }
        Some(Err(error)) => {
            findings.push(
                finding(Severity::Critical, format!("A node would not start: {error}.")).about(error.key()),
            );
        }
        None => {}
    }
    if let Some(cluster) = valid.and_then(|it| it.cluster.as_ref()) {
        let own = [Some(cluster.listen.to_string()), cluster.advertise.clone()];
        for seed in cluster.fixed_seeds().filter(|seed| own.iter().flatten().all(|own| own != seed)) {
            findings.push(try_seed(seed).await.about(seed));
        }
    }
    if let Some(config) = valid {
        findings.extend(systems::probe_without_node(config).await);
    }
    findings.into_iter().map(|it| it.at("this machine")).collect()
}

fn examine_machine(config: Option<&Config>) -> Vec<Finding> {
    let mut findings = resources::examine(config);
    findings.extend(config.map(certificates::examine).unwrap_or_default());
    findings.extend(config.into_iter().flat_map(systems::dead_letters));
    if clock::unix_ms() < CLOCK_SET_MS {
        let text = "The clock shows a time before this binary was built.".to_owned();
        findings.push(Finding::new(
            "clock",
            Severity::Critical,
            text,
            "Set it with NTP: `timedatectl set-ntp true`.",
        ));
    }
    findings
}

fn examine_logins(config: &Config, has_managed_users: bool) -> impl Iterator<Item = Finding> + use<> {
    UncoveredLogin::all_of(config, has_managed_users).into_iter().map(|login| {
        let (text, remedy) = (format!("A login is unrestricted: {login}."), format!("Set {}.", login.remedy));
        Finding::new("configuration", Severity::Warning, text, &remedy).about(&login.source)
    })
}

async fn try_seed(seed: &str) -> Finding {
    let connected = tokio::time::timeout(CONNECT_MAX, names::connect(seed, TcpStream::connect)).await;
    match connected.unwrap_or_else(|late| Err(late.into())) {
        Ok(_) => Finding::passed("tcp", format!("The seed {seed} accepts connections.")),
        Err(error) => {
            let text = format!("The seed {seed} cannot be reached over TCP: {error}.");
            Finding::new(
                "tcp",
                Severity::Warning,
                text,
                "Start that node, or allow TCP and UDP to that port.",
            )
        }
    }
}
