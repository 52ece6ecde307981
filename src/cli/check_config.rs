//! `flockmq check-config`: checks that a node would start with a file, and shows the effective settings.

use std::path::PathBuf;

use super::console::{Failure, complain, say, say_table, visible};
use super::serve::environment;
use crate::config::{self, Config, Machine, Overrides};
use crate::node;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq check-config config/node1.toml
  flockmq check-config /etc/flockmq/node.toml --show

The check includes the environment (FLOCKMQ__SECTION__KEY), this machine's paths and addresses, and this \
user's permissions. The exit code is 0 when a node would start.")]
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
    let row = |(key, value, from): (&str, &str, String)| vec![key.to_owned(), value.to_owned(), from];
    say_table(&["key", "value", "from"], config.effective().iter().map(row))
}
