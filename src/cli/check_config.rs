//! `flockmq check-config`: checks that a node would start with a file, and shows the effective settings.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::console::{Failure, complain, say, say_table, visible};
use super::serve::environment;
use crate::config::{self, Config, Machine, Overrides};
use crate::node;

/// Describes every key, with the defaults.
const REFERENCE: &str = include_str!("../../config/flockmq.toml");

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq check-config config/node1.toml
  flockmq check-config /etc/flockmq/node.toml --show

The environment (FLOCKMQ__SECTION__KEY) is taken into account, as `serve` does, and so are this machine's paths, addresses and \
the rights of this user. The exit code is 0 when a node would start.")]
pub(super) struct Arguments {
    /// Configuration file
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Print the effective value of every key, and its source
    #[arg(long)]
    show: bool,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let failed = |error: config::ConfigError| Failure::new(error.to_string());
    let config = config::load_for(Machine::here, Some(&arguments.file), environment(), &Overrides::default())
        .map_err(failed)?;
    if arguments.show {
        show(&config)?;
    }
    let notes = node::check(&config).map_err(failed)?;
    for note in config.warnings.iter().chain(&notes) {
        complain(&format!("note: {note}"));
    }
    if arguments.show {
        Ok(())
    } else {
        say(format_args!("{}: ok", visible(&arguments.file.display().to_string())))
    }
}

fn show(config: &Config) -> Result<(), Failure> {
    let mut rows: BTreeMap<String, (String, String)> = defaults().collect();
    rows.extend((0..config.server.listeners.len()).flat_map(listener_defaults));
    for limit in &config.chosen_limits {
        if let Some((key, value)) = limit.split_once('=') {
            rows.insert(key.to_owned(), (value.to_owned(), "chosen for this machine".to_owned()));
        }
    }
    for (key, value, from) in config.values.iter() {
        // For "auto", keep the value that the node chose.
        if value != "\"auto\"" || !rows.contains_key(key) {
            rows.insert(key.to_owned(), (value.to_owned(), from));
        }
    }
    if config.cluster.is_none() {
        rows.retain(|key, _| !key.starts_with("cluster."));
    }
    say_table(&["key", "value", "from"], rows.into_iter().map(|(key, (value, from))| vec![key, value, from]))
}

/// Every key that has a default, except those in repeatable sections.
fn defaults() -> impl Iterator<Item = (String, (String, String))> {
    let mut section = String::new();
    let mut is_single = true;
    REFERENCE.lines().filter_map(move |line| {
        let bare = line.strip_prefix('#').unwrap_or(line);
        if bare.starts_with('[') {
            is_single = !bare.starts_with("[[") && !bare.starts_with("[listener.");
            section = bare.trim_matches(['[', ']']).to_owned();
            return None;
        }
        let is_key = line.starts_with('#') && !bare.is_empty() && !bare.starts_with([' ', '#']);
        let (key, value) =
            bare.split_once('=').filter(|_| is_key && is_single && !bare.ends_with("# no default"))?;
        let key = key.trim();
        let key = if section.is_empty() { key.to_owned() } else { format!("{section}.{key}") };
        Some((key, (value.trim().to_owned(), "default".to_owned())))
    })
}

/// The defaults of the listener with this number. Its session limits are those of `[mqtt]`.
fn listener_defaults(number: usize) -> impl Iterator<Item = (String, (String, String))> {
    let section = REFERENCE.lines().skip_while(|line| *line != "#[[listener]]").skip(1);
    let lines = section.map(|line| line.trim_start_matches('#')).take_while(|line| !line.starts_with('['));
    let keys = lines.filter(|line| !line.starts_with(' ')).filter_map(|line| line.split_once(" = "));
    keys.filter(|(key, _)| *key != "mqtt").map(move |(key, value)| {
        (format!("listener.{number}.{key}"), (value.to_owned(), "default".to_owned()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_those_of_the_reference() {
        let defaults: BTreeMap<_, _> = defaults().collect();
        assert_eq!(defaults["mqtt.max_topic_levels"].0, "128");
        assert_eq!(defaults["http.bind"].0, "\"127.0.0.1:8080\"");
        assert!(
            !defaults.contains_key("listener.max_connections") && !defaults.contains_key("cluster.secret")
        );
        assert!(50 < defaults.len());
    }
}
