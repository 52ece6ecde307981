//! `flockmq bans`: lists, adds and lifts cluster-wide bans.

use std::time::Duration;

use clap::Subcommand;
use serde::Deserialize;
use serde_json::json;

use super::api::{Target, delete, get, parse, post};
use super::cluster::parse_seconds;
use super::console::{Failure, say, say_json, say_list, visible};
use super::listing::{path, span};
use super::serve::runtime;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq bans
  flockmq bans add client:meter-7 --for 1h --reason 'floods the line'
  flockmq bans remove client:meter-7")]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Print JSON instead of a table
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Ban a client, a user or an address from all nodes, and disconnect the matching clients
    #[command(after_help = "Examples:
  flockmq bans add client:meter-7 --for 1h
  flockmq bans add user:fin --reason 'left the company'
  flockmq bans add address:10.7.0.0/16

Sessions are kept: flockmq clients ID --kick --session deletes one.")]
    Add {
        /// client:ID, user:NAME, or address:ADDRESS, which may be a network; client-of:USER:ID or client-at:ADDRESS:ID
        /// for one client of a user or an address
        who: String,
        /// Length of the ban: seconds, or a duration such as 30m or 7d; permanent if omitted
        #[arg(long = "for", value_name = "TIME", value_parser = parse_seconds)]
        time: Option<Duration>,
        /// Reason for the ban, shown to other operators
        #[arg(long, value_name = "TEXT", default_value = "")]
        reason: String,
    },
    /// Remove a ban on all nodes
    #[command(after_help = "Examples:
  flockmq bans remove address:10.7.0.0/16")]
    Remove {
        /// The ban's target, as shown by flockmq bans
        who: String,
    },
}

#[derive(Deserialize)]
struct Ban {
    who: String,
    seconds_left: Option<u64>,
    reason: String,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let address = arguments.target.address()?;
    runtime()?.block_on(async {
        let (value, told) = match &arguments.command {
            None => {
                let value = get(&address, "/api/v1/bans").await?;
                if !arguments.json {
                    return show(parse(&address, value["bans"].clone())?);
                }
                (value, String::new())
            }
            Some(Command::Add { who, time, reason }) => {
                // Round up, so that the ban is never shorter than requested.
                let seconds = time.map(|time| time.as_secs() + u64::from(0 < time.subsec_nanos()));
                let order = json!({ "who": who, "seconds": seconds, "reason": reason });
                let value = post(&address, "/api/v1/bans", &order).await?;
                let told = format!("{} is banned", value["banned"].as_str().unwrap_or(who));
                (value, told)
            }
            Some(Command::Remove { who }) => {
                let value = delete(&address, &path("/api/v1/bans", &[("who", who)])).await?;
                let told = format!("{} is no longer banned", value["lifted"].as_str().unwrap_or(who));
                (value, told)
            }
        };
        if arguments.json { say_json(&value) } else { say(visible(&told)) }
    })
}

fn show(bans: Vec<Ban>) -> Result<(), Failure> {
    let row = |ban: Ban| vec![ban.who, ban.seconds_left.map_or_else(|| "ever".to_owned(), span), ban.reason];
    say_list(&["banned", "for", "reason"], bans.into_iter().map(row).collect(), "there are no bans")
}
