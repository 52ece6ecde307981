//! `flockmq health`: a health check for images and scripts that have no HTTP client.

use serde::Deserialize;

use super::api::{self, Target};
use super::console::{Failure, say, visible};
use super::serve::runtime;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq health --config /etc/flockmq/flockmq.toml
  flockmq health --live --node 10.0.0.5:8080

Without --node it queries the node at http.bind on this machine, even if cli.node is set. That needs no login, \
and the node's certificate is not checked.")]
pub(super) struct Arguments {
    /// Succeed if the node responds at all, even while it waits for peers or drains
    #[arg(long)]
    live: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Deserialize)]
struct Readiness {
    ready: bool,
    reasons: Vec<String>,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let (address, runtime) = (arguments.target.probe_address()?, runtime()?);
    if arguments.live {
        runtime.block_on(check_live(&address))
    } else {
        runtime.block_on(check_ready(&address))
    }
}

async fn check_live(address: &str) -> Result<(), Failure> {
    match api::text(address, "/health/live").await?.as_str() {
        "live" => say("live"),
        _ => Err(Failure::new(format!("{address} does not look like a FlockMQ node"))),
    }
}

async fn check_ready(address: &str) -> Result<(), Failure> {
    let (answer, refusal) = api::look_up(address, "/health/ready").await?;
    let Readiness { ready, reasons } =
        api::parse(address, answer).map_err(|error| refusal.unwrap_or(error))?;
    if ready {
        say("ready")
    } else {
        Err(Failure::new(format!("not ready: {}", visible(&reasons.join("; ")))))
    }
}
