//! `flockmq keys`: lists, creates and revokes the API keys of all nodes.

use std::time::Duration;

use clap::Subcommand;
use flockmq_auth::http_users::Role;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{Spread, date, report};
use crate::cli::api::{Target, delete, get, parse, post};
use crate::cli::cluster::parse_seconds;
use crate::cli::console::{Failure, complain, say, say_json, say_list, visible};
use crate::cli::listing::path;
use crate::cli::serve::runtime;

const KEYS: &str = "/api/v1/keys";

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq keys
  flockmq keys create grafana --role viewer > grafana.token
  flockmq keys revoke grafana")]
pub(in crate::cli) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Print JSON instead of text
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a key for the HTTP API of all nodes, and print its token once
    #[command(after_help = "Examples:
  flockmq keys create grafana --role viewer > grafana.token
  flockmq keys create deploy --role operator --for 30d > deploy.token

Pass the token to commands with --token-file. Other applications send it as `Authorization: Bearer TOKEN`.")]
    Create {
        /// A name for listings and the audit log
        name: String,
        /// A viewer reads everything except payloads; an operator may do everything
        #[arg(long, value_name = "viewer|operator")]
        role: Role,
        /// Lifetime of the key: seconds, or a duration such as 12h or 30d; unlimited if omitted
        #[arg(long = "for", value_name = "TIME", value_parser = parse_seconds)]
        time: Option<Duration>,
    },
    /// Revoke a key on all nodes
    #[command(after_help = "Examples:
  flockmq keys revoke grafana")]
    Revoke {
        /// The key's name
        name: String,
    },
}

#[derive(Deserialize)]
struct Key {
    name: String,
    role: String,
    created_ms: u64,
    expires_ms: Option<u64>,
    expired: bool,
}

pub(in crate::cli) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let address = arguments.target.address()?;
    runtime()?.block_on(async {
        match &arguments.command {
            None => {
                let answer = get(&address, KEYS).await?;
                if arguments.json {
                    say_json(&answer)
                } else {
                    show(parse(&address, answer["keys"].clone())?)
                }
            }
            Some(Command::Create { name, role, time }) => {
                let seconds =
                    time.map(|time| time.as_secs().saturating_add(u64::from(0 < time.subsec_nanos())));
                let order = json!({ "name": name, "role": role.to_string(), "seconds": seconds });
                let answer = post(&address, KEYS, &order).await?;
                if arguments.json { say_json(&answer) } else { show_token(&address, name, answer) }
            }
            Some(Command::Revoke { name }) => {
                let answer = delete(&address, &path(KEYS, &[("name", name)])).await?;
                report(&address, answer, &format!("{name}: revoked"), arguments.json)
            }
        }
    })
}

/// Prints the token alone on stdout, so that it can be sent to a file.
fn show_token(address: &str, name: &str, answer: Value) -> Result<(), Failure> {
    let token: String = parse(address, answer["token"].clone())?;
    let spread: Spread = parse(address, answer)?;
    complain(&format!("{}; the token is shown only once", spread.line(&format!("{name}: created"))));
    spread.complain();
    say(visible(&token))
}

fn show(keys: Vec<Key>) -> Result<(), Failure> {
    let row = |key: Key| {
        let end = key.expires_ms.map_or_else(|| "never".to_owned(), date);
        vec![
            key.name,
            key.role,
            date(key.created_ms),
            if key.expired { format!("{end} (expired)") } else { end },
        ]
    };
    say_list(&["key", "role", "created", "expires"], keys.into_iter().map(row).collect(), "there are no keys")
}
