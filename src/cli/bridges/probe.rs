//! `flockmq bridges test`: tries a bridge of a configuration file from this machine, without a node.

use std::path::Path;

use serde_json::{Value, json};

use crate::cli::console::{Failure, say, say_json, say_table, visible};
use crate::cli::serve::{environment, runtime};
use crate::config::{self, Config, ConfigError, ConfiguredBridge, Overrides};
use crate::node;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq bridges test cloud --config node.toml
  flockmq bridges test alarm --config node.toml --topic sensors/kitchen --payload '{\"temp\":31.5}'

The bridge is read from the file of --config. The exit code is 0 when every step passes for every server.")]
pub(super) struct Arguments {
    /// The name of the bridge or web-hook
    name: String,
    /// Also print the record for a message with this topic, without sending it
    #[arg(long)]
    topic: Option<String>,
    /// The payload of that message
    #[arg(long, requires = "topic", allow_hyphen_values = true)]
    payload: Option<String>,
}

pub(super) fn run(arguments: &Arguments, file: Option<&Path>, as_json: bool) -> Result<(), Failure> {
    let failed = |error: ConfigError| Failure::new(error.to_string());
    let config = config::load(file, environment(), &Overrides::default()).map_err(failed)?;
    let bridge = find(&config, &arguments.name)?;
    let sample =
        arguments.topic.clone().map(|topic| (topic, arguments.payload.clone().unwrap_or_default().into()));
    let report = runtime()?.block_on(node::probe_bridge(&config, bridge, sample)).map_err(failed)?;
    let failure = report.steps.iter().find_map(|it| {
        let place = it.server.as_ref().map(|server| format!(" at {server}")).unwrap_or_default();
        Some(format!("the step {} has failed{place}: {}", it.step, it.error.as_ref()?))
    });
    if as_json {
        let record: Value = report.record.into_iter().collect();
        say_json(
            &json!({ "name": arguments.name, "ok": failure.is_none(), "steps": report.steps, "record": record }),
        )?;
    } else {
        let rows = report.steps.into_iter().map(|it| {
            let result = it.error.map_or_else(|| "ok".to_owned(), |error| format!("failed: {error}"));
            vec![it.server.unwrap_or_default(), it.step.to_owned(), result]
        });
        say_table(&["server", "step", "result"], rows)?;
        if !report.record.is_empty() {
            say("\nThe record, which was not sent:")?;
        }
        report.record.iter().try_for_each(|(name, value)| say(visible(&format!("  {name}: {value}"))))?;
    }
    failure.map_or(Ok(()), |failure| Err(Failure::new(failure)))
}

fn find<'a>(config: &'a Config, name: &str) -> Result<&'a ConfiguredBridge, Failure> {
    config.bridges.iter().find(|bridge| bridge.settings.name == name).ok_or_else(|| {
        let names: Vec<&str> = config.bridges.iter().map(|bridge| bridge.settings.name.as_str()).collect();
        let remedy = match names.is_empty() {
            true => "name the file that has it with --config".to_owned(),
            false => format!("it has {}", names.join(", ")),
        };
        Failure::new(format!("the configuration has no bridge or web-hook {name:?}: {remedy}"))
    })
}
