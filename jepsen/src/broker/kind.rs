//! The broker implementations, their programs and their versions.

use std::path::PathBuf;
use std::process::Command;
use std::{env, fs};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};

use super::rabbitmq;
use crate::needs;

/// The broker implementation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    #[default]
    Flockmq,
    Mosquitto,
    Rumqttd,
    Nats,
    Rabbitmq,
}

impl Kind {
    /// The path of the broker's program. `is_seeded` selects the build of FlockMQ with seeded bugs.
    pub(crate) fn program(self, is_seeded: bool) -> Result<PathBuf> {
        let path = match self {
            Self::Flockmq if is_seeded => env::var_os("FLOCKMQ_SEEDED")
                .context("FLOCKMQ_SEEDED names no broker that was built with --features seeded-bugs")?
                .into(),
            Self::Flockmq => env::var_os("FLOCKMQ").context("FLOCKMQ names no broker")?.into(),
            Self::Mosquitto => {
                needs::program("mosquitto").context("there is no mosquitto: jepsen/setup installs it")?
            }
            Self::Rumqttd => installed("rumqttd/bin/rumqttd", "cargo")?,
            Self::Nats => match env::var_os("NATS_SERVER") {
                Some(path) => path.into(),
                None => installed("nats/bin/nats-server", "go")?,
            },
            Self::Rabbitmq => installed("rabbitmq/lib/rabbitmq/sbin/rabbitmq-server", "micromamba")?,
        };
        fs::canonicalize(&path).with_context(|| format!("there is no {}", path.display()))
    }

    /// The version that the broker's program reports.
    pub(crate) fn version(self) -> Option<String> {
        let program = self.program(false).ok()?;
        let output = match self {
            Self::Mosquitto => Command::new(program).arg("-h").output(),
            Self::Rabbitmq => return rabbitmq::version(&program),
            _ => Command::new(program).arg("--version").output(),
        };
        version_in(&String::from_utf8_lossy(&output.ok()?.stdout))
    }
}

/// The folder into which `jepsen/setup report` installs other brokers.
pub(super) fn peers() -> PathBuf {
    needs::home().join("target/peers")
}

fn installed(file: &str, tool: &str) -> Result<PathBuf> {
    Some(peers().join(file))
        .filter(|path| path.exists())
        .with_context(|| format!("not installed: `jepsen/setup report` installs it with {tool}"))
}

/// The first word that looks like a version number.
fn version_in(text: &str) -> Option<String> {
    let mut words = text.split_whitespace().map(|word| word.trim_start_matches('v'));
    let is_version = |word: &&str| word.starts_with(|it: char| it.is_ascii_digit()) && word.contains('.');
    words.find(is_version).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::version_in;

    #[test]
    fn a_version_is_found_among_other_words() {
        assert_eq!(version_in("mosquitto version 2.0.11\n\nan MQTT v5.0 broker").as_deref(), Some("2.0.11"));
        assert_eq!(version_in("nats-server: v2.9.10").as_deref(), Some("2.9.10"));
        assert_eq!(version_in("unknown option"), None);
    }
}
