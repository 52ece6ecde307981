//! `flockmq bridges test`: tries a bridge of a configuration file from this machine, or one of the cluster configuration
//! from a node.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cli::api::{Target, get, parse, post};
use crate::cli::console::{Failure, say, say_json, say_table, visible};
use crate::cli::serve::{environment, runtime};
use crate::config::{self, Config, ConfigError, ConfiguredBridge, Overrides};
use crate::node;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq bridges test cloud
  flockmq bridges test cloud --config node.toml
  flockmq bridges test alarm --config node.toml --topic sensors/kitchen --payload '{\"temp\":31.5}'

A bridge in the file of --config is tested from this machine, and one in the cluster-wide configuration from \
the node. The exit code is 0 when every step passes for every server.")]
pub(super) struct Arguments {
    /// The name of the bridge or webhook
    name: String,
    /// Also print the record for a message with this topic, without sending it
    #[arg(long)]
    topic: Option<String>,
    /// The payload of that message
    #[arg(long, requires = "topic", allow_hyphen_values = true)]
    payload: Option<String>,
}

/// The steps, and the named parts of the record.
struct Report {
    steps: Vec<Step>,
    record: Vec<(String, String)>,
}

#[derive(Serialize, Deserialize)]
struct Step {
    server: Option<String>,
    step: String,
    error: Option<String>,
}

pub(super) fn run(arguments: &Arguments, target: &Target, as_json: bool) -> Result<(), Failure> {
    let failed = |error: ConfigError| Failure::new(error.to_string());
    let config = config::load(target.config_file(), environment(), &Overrides::default()).map_err(failed)?;
    let report = match find(&config, &arguments.name) {
        Ok(bridge) => {
            let sample = arguments
                .topic
                .clone()
                .map(|topic| (topic, arguments.payload.clone().unwrap_or_default().into()));
            let report = runtime()?.block_on(node::probe_bridge(&config, bridge, sample)).map_err(failed)?;
            let steps = report.steps.into_iter().map(|it| Step {
                server: it.server,
                step: it.step.to_owned(),
                error: it.error,
            });
            Report {
                steps: steps.collect(),
                record: report.record.into_iter().map(|(name, text)| (name.to_string(), text)).collect(),
            }
        }
        Err(unknown) => runtime()?.block_on(at_node(arguments, target)).ok_or(unknown)??,
    };
    let failure = report.steps.iter().find_map(|it| {
        let place = it.server.as_ref().map(|server| format!(" at {server}")).unwrap_or_default();
        Some(format!("the {} step failed{place}: {}", it.step, it.error.as_ref()?))
    });
    if as_json {
        let record: Value = report.record.into_iter().collect();
        say_json(
            &json!({ "name": arguments.name, "ok": failure.is_none(), "steps": report.steps, "record": record }),
        )?;
    } else {
        let rows = report.steps.into_iter().map(|it| {
            let result = it.error.map_or_else(|| "ok".to_owned(), |error| format!("failed: {error}"));
            vec![it.server.unwrap_or_default(), it.step, result]
        });
        say_table(&["server", "step", "result"], rows)?;
        if !report.record.is_empty() {
            say("\nThe record, which was not sent:")?;
        }
        report.record.iter().try_for_each(|(name, value)| say(visible(&format!("  {name}: {value}"))))?;
    }
    failure.map_or(Ok(()), |failure| Err(Failure::new(failure)))
}

/// Returns `None` unless a node has the bridge in the cluster configuration.
async fn at_node(
    Arguments { name, topic, payload }: &Arguments,
    target: &Target,
) -> Option<Result<Report, Failure>> {
    let address = target.address().ok()?;
    let export = get(&address, "/api/v1/config/export").await.ok()?;
    let keys = ["bridge", "webhook"].map(|section| format!("{section}.{name}"));
    let key = keys
        .iter()
        .find(|key| export["entries"].as_array().into_iter().flatten().any(|it| it["key"] == **key))?;
    let answer =
        post(&address, "/api/v1/config/test", &json!({ "key": key, "topic": topic, "payload": payload }))
            .await;
    Some(answer.and_then(|mut answer| {
        let parts: Vec<String> = parse(&address, answer["record"].take())?;
        let parts =
            parts.iter().filter_map(|it| it.split_once(": ")).map(|(name, text)| (name.into(), text.into()));
        Ok(Report { steps: parse(&address, answer["steps"].take())?, record: parts.collect() })
    }))
}

fn find<'a>(config: &'a Config, name: &str) -> Result<&'a ConfiguredBridge, Failure> {
    config.bridges.iter().find(|bridge| bridge.settings.name == name).ok_or_else(|| {
        let names: Vec<&str> = config.bridges.iter().map(|bridge| bridge.settings.name.as_str()).collect();
        let remedy = match names.is_empty() {
            true => "pass the file that defines it with --config".to_owned(),
            false => format!("it has {}", names.join(", ")),
        };
        Failure::new(format!("the configuration has no bridge or webhook {name:?}: {remedy}"))
    })
}
