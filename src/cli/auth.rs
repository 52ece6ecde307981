//! `flockmq auth`: shows the identity sources, tries a login, and refreshes the caches.

use std::net::IpAddr;

use clap::Subcommand;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::api::{Target, get, parse, post};
use super::console::{Failure, say, say_json, say_list, say_table, visible};
use super::listing::span;
use super::log::{Silent, fail_for_silent};
use super::login::without_user_flag;
use super::prompt;
use super::serve::runtime;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq auth status
  flockmq auth try --user fin --client pump-7 --topic plant/fin/flow
  flockmq auth refresh --user fin")]
#[command(mut_arg("login", without_user_flag))]
pub(super) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Show the auth sources of all nodes, each with its last error
    #[command(after_help = "Examples:
  flockmq auth status")]
    Status,
    /// Test a login and an action, and show the source and the rule that decide
    #[command(after_help = "Examples:
  flockmq auth try --user fin --client pump-7 --topic plant/fin/flow
  flockmq auth try --topic 'plant/#' < token.jwt

The command prompts for the password, or reads it from stdin. The exit code is 0 only if everything is allowed.")]
    Try(Trial),
    /// Clear the caches of all nodes, and fetch the permissions of connected clients again
    #[command(after_help = "Examples:
  flockmq auth refresh
  flockmq auth refresh --user fin")]
    Refresh {
        /// Only this MQTT user
        #[arg(id = "mqtt_user", long = "user", value_name = "NAME")]
        user: Option<String>,
    },
}

#[derive(Debug, clap::Args, Serialize)]
struct Trial {
    /// The MQTT user
    #[arg(id = "mqtt_user", long = "user", value_name = "NAME")]
    user: Option<String>,
    /// Log in with a certificate whose Common Name is the user, without a password
    #[arg(long, requires = "mqtt_user")]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    certificate: bool,
    /// The client ID
    #[arg(long, value_name = "ID", default_value = "auth-try")]
    client: String,
    /// The client's address
    #[arg(long, value_name = "IP", default_value = "127.0.0.1")]
    address: IpAddr,
    /// The client's listener; the first one if omitted
    #[arg(long, value_name = "NAME")]
    listener: Option<String>,
    /// Also test an action on this topic or filter, as rules see it
    #[arg(long, value_name = "TOPIC")]
    topic: Option<String>,
    /// The action; publish if omitted, unless the topic has a wildcard
    #[arg(long, value_parser = ["publish", "subscribe"], requires = "topic")]
    action: Option<String>,
    /// The QoS of the action
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=2))]
    qos: u8,
    /// Publish with the RETAIN flag
    #[arg(long, requires = "topic")]
    retain: bool,
}

#[derive(Deserialize)]
struct OfNodes<T> {
    nodes: Vec<T>,
    unreachable: Vec<Silent>,
}

#[derive(Deserialize)]
struct NodeSources {
    node: String,
    sources: Vec<Value>,
}

#[derive(Deserialize)]
struct Refreshed {
    node: String,
    clients: Option<usize>,
    failed: Option<usize>,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let address = arguments.target.address()?;
    match &arguments.command {
        None | Some(Command::Status) => status(&address, arguments.json),
        Some(Command::Try(trial)) => try_login(&address, trial, arguments.json),
        Some(Command::Refresh { user }) => refresh(&address, user.as_deref(), arguments.json),
    }
}

fn status(address: &str, is_json: bool) -> Result<(), Failure> {
    let value = runtime()?.block_on(get(address, "/api/v1/auth/status"))?;
    let OfNodes::<NodeSources> { nodes, unreachable } = parse(address, value.clone())?;
    if is_json {
        return say_json(&value).and(fail_for_silent(&unreachable));
    }
    let header = ["node", "source", "type", "state", "allowed", "denied", "ignored", "failed", "cached"];
    let (mut rows, mut errors) = (Vec::new(), Vec::new());
    for NodeSources { node, sources } in &nodes {
        for source in sources {
            let [name, location, error] =
                ["name", "location", "last_error"].map(|field| text(&source[field]));
            let ago = source["last_error_seconds_ago"].as_u64().map(span);
            errors.extend(ago.map(|ago| format!("{node}: {name} ({location}) failed {ago} ago: {error}")));
            rows.push(
                [node.clone(), name]
                    .into_iter()
                    .chain(header[2..].iter().map(|field| text(&source[field])))
                    .collect(),
            );
        }
    }
    say_list(&header, rows, "no node has an [[auth.source]]")?;
    errors.iter().try_for_each(|error| say(visible(error)))?;
    fail_for_silent(&unreachable)
}

fn try_login(address: &str, trial: &Trial, is_json: bool) -> Result<(), Failure> {
    let password = match prompt::can_ask() {
        _ if trial.certificate => Vec::new(),
        true => prompt::ask("Password or token of the client")?,
        false => prompt::read_line(std::io::stdin().lock())?,
    };
    let password = String::from_utf8(password).map_err(|_| Failure::new("the password is not UTF-8"))?;
    let mut body = json!(trial);
    body["password"] = json!(Some(password).filter(|password| !password.is_empty()));
    let outcome = runtime()?.block_on(post(address, "/api/v1/auth/try", &body))?;
    match is_json {
        true => say_json(&outcome)?,
        false => describe(&outcome)
            .iter()
            .try_for_each(|(label, text)| say(visible(&format!("{label:<11}{text}"))))?,
    }
    match (outcome["login"].as_str(), outcome["access"]["result"].as_str()) {
        (Some("allow"), Some("allow") | None) => Ok(()),
        (Some("allow"), _) => Err(Failure::new("the action would be refused")),
        _ => Err(Failure::new("the login would be refused")),
    }
}

/// The labelled lines for the outcome of a trial.
fn describe(outcome: &Value) -> Vec<(&str, String)> {
    let verdict = |result: &Value, by: String| match (result.as_str(), by.is_empty()) {
        (Some("allow"), _) => format!("allowed by {by}"),
        (Some("deny"), false) => format!("denied by {by}"),
        (Some("deny"), true) => "denied".to_owned(),
        (_, false) => format!("failed: {by}"),
        (_, true) => "failed".to_owned(),
    };
    let source = match outcome["source"].as_str() {
        Some("local") => "the node's own users and settings".to_owned(),
        source => source.map(|name| format!("source {name}")).unwrap_or_default(),
    };
    let list = |field: &str| outcome[field].as_array().into_iter().flatten().map(text).collect::<Vec<_>>();
    let mut lines = vec![
        ("login", verdict(&outcome["login"], source)),
        ("cause", text(&outcome["cause"])),
        ("user", text(&outcome["user"])),
        ("groups", list("groups").join(", ")),
        ("superuser", if outcome["superuser"] == true { "yes" } else { "" }.to_owned()),
        ("expires in", outcome["seconds_left"].as_u64().map(span).unwrap_or_default()),
    ];
    lines.extend(list("rules").into_iter().map(|rule| ("rule", rule)));
    let access = &outcome["access"];
    lines.extend(
        access["action"].as_str().map(|action| (action, verdict(&access["result"], text(&access["by"])))),
    );
    lines.retain(|(_, text)| !text.is_empty());
    lines
}

fn refresh(address: &str, user: Option<&str>, is_json: bool) -> Result<(), Failure> {
    let value = runtime()?.block_on(post(address, "/api/v1/auth/refresh", &json!({ "user": user })))?;
    let OfNodes::<Refreshed> { nodes, unreachable } = parse(address, value.clone())?;
    let row = |it: &Refreshed| {
        let clients = match it.clients.zip(it.failed) {
            Some((clients, failed)) => format!("{} of {clients} renewed", clients.saturating_sub(failed)),
            None => "still being refreshed".to_owned(),
        };
        vec![it.node.clone(), "emptied".to_owned(), clients]
    };
    match is_json {
        true => say_json(&value)?,
        false => say_table(&["node", "cache", "connected clients"], nodes.iter().map(row))?,
    }
    fail_for_silent(&unreachable)?;
    if nodes.iter().all(|it| it.failed == Some(0)) {
        return Ok(());
    }
    Err(Failure::new(
        "some clients keep their previous permissions until their auth source responds: see `flockmq auth status`",
    ))
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
