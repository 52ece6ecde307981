//! `flockmq invite`: prints the line that starts a further node.

use std::time::Duration;

use serde::Deserialize;
use serde_json::json;

use super::api::{Target, parse, post};
use super::console::{Failure, complain, say, say_json, visible};
use super::serve::runtime;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq invite                        a command to run on the new machine
  flockmq invite --service              a file for the packaged service there
  flockmq invite --for 2h --json

The invitation works once. Keep it private until then, because its holder gets the cluster's settings and \
secret. You may add --listen, --cluster-listen, --http, --name and --data-dir to the command.")]
pub(super) struct Arguments {
    /// Validity period of the invitation, at most 24h
    #[arg(long = "for", value_name = "TIME", default_value = "15m", value_parser = humantime::parse_duration)]
    lifetime: Duration,
    /// Print the contents of /etc/flockmq/flockmq.toml for the packaged service, instead of the command
    #[arg(long, conflicts_with = "json")]
    service: bool,
    /// Print JSON instead of the command
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Deserialize)]
struct Invitation {
    command: String,
    #[serde(default)]
    arguments: Vec<String>,
    notes: Vec<String>,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let address = arguments.target.address()?;
    let order = json!({ "seconds": arguments.lifetime.as_secs() });
    let answer = runtime()?.block_on(post(&address, "/api/v1/cluster/invitations", &order))?;
    if arguments.json {
        return say_json(&answer);
    }
    let Invitation { command, arguments: words, notes } = parse(&address, answer)?;
    let lifetime = humantime::format_duration(arguments.lifetime);
    complain(&format!("note: the invitation works once, within {lifetime}; keep it private until then"));
    let is_for_line = |note: &&String| arguments.service && note.contains(" --");
    notes.iter().filter(|it| !is_for_line(it)).for_each(|note| complain(&format!("note: {note}")));
    match words.iter().skip_while(|word| *word != "--invitation").nth(1).filter(|_| arguments.service) {
        Some(invitation) => {
            complain(
                "note: save this as /etc/flockmq/flockmq.toml on the new machine, and run `systemctl restart flockmq`",
            );
            say(format_args!("data_dir = \"/var/lib/flockmq\"\ninvitation = {:?}", visible(invitation)))
        }
        None => say(visible(&command)),
    }
}
