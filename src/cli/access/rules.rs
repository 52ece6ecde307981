//! `flockmq rules`: lists, adds and removes the access rules of all nodes.

use clap::Subcommand;
use serde_json::{Value, json};

use super::report;
use crate::cli::api::{Target, delete, get, post};
use crate::cli::console::{Failure, complain, say_json, say_list};
use crate::cli::listing::path;
use crate::cli::login::without_user_flag;
use crate::cli::serve::runtime;

const RULES: &str = "/api/v1/rules";

#[derive(Debug, clap::Args)]
#[command(mut_arg("login", without_user_flag))]
#[command(after_help = "Examples:
  flockmq rules
  flockmq rules add deny --topic 'keys/#'
  flockmq rules remove 5d1f09ab

The first matching rule decides. These rules are checked in the listed order, and before those of the files.")]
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
    /// Add a rule on all nodes, and apply it to the connected clients
    #[command(after_help = "Examples:
  flockmq rules add allow --action publish --topic 'plant/%u/#'
  flockmq rules add allow --user admin --priority 10
  flockmq rules add deny --priority 1000 --comment 'everything else'

A rule matches if all its conditions do. A condition that is given several times needs one match.")]
    Add(Box<Rule>),
    /// Remove a rule from all nodes
    #[command(after_help = "Examples:
  flockmq rules remove 5d1f09ab")]
    Remove {
        /// The rule's id, as shown by flockmq rules
        id: String,
    },
}

#[derive(Debug, clap::Args)]
struct Rule {
    /// The effect of the rule
    #[arg(value_parser = ["allow", "deny"])]
    permission: String,
    /// The kind of action
    #[arg(long, value_parser = ["all", "publish", "subscribe"], default_value = "all")]
    action: String,
    /// An authenticated user name; * matches any text
    #[arg(long, value_name = "NAME")]
    user: Vec<String>,
    /// A Client Identifier; * matches any text
    #[arg(long, value_name = "ID")]
    client_id: Vec<String>,
    /// An address or a network of clients
    #[arg(long, value_name = "NETWORK")]
    address: Vec<String>,
    /// A Topic Filter, with %u for the user name and %c for the Client Identifier
    #[arg(long, value_name = "FILTER")]
    topic: Vec<String>,
    /// A Topic Filter that is compared as text
    #[arg(long, value_name = "FILTER")]
    topic_eq: Vec<String>,
    /// A QoS level
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=2))]
    qos: Vec<u8>,
    /// The RETAIN flag of a publish
    #[arg(long, value_name = "true|false")]
    retain: Option<bool>,
    /// The place among the rules: lower numbers are checked first, and of equal ones the older rule
    #[arg(long, value_name = "N", default_value = "100")]
    priority: u16,
    /// A note for other operators
    #[arg(long, value_name = "TEXT", default_value = "")]
    comment: String,
}

pub(in crate::cli) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let address = arguments.target.address()?;
    runtime()?.block_on(async {
        let (answer, done) = match &arguments.command {
            None => {
                let answer = get(&address, RULES).await?;
                return if arguments.json { say_json(&answer) } else { show(&answer) };
            }
            Some(Command::Add(rule)) => (post(&address, RULES, &body(rule)).await?, "added"),
            Some(Command::Remove { id }) => (delete(&address, &path(RULES, &[("id", id)])).await?, "removed"),
        };
        let done = format!("rule {}: {done}", text(&answer["rule"]));
        report(&address, answer, &done, arguments.json)
    })
}

fn body(rule: &Rule) -> Value {
    json!({
        "permission": rule.permission, "action": rule.action, "priority": rule.priority, "comment": rule.comment,
        "user": rule.user, "client_id": rule.client_id, "address": rule.address,
        "topic": rule.topic, "topic_eq": rule.topic_eq, "qos": rule.qos, "retain": rule.retain,
    })
}

fn show(answer: &Value) -> Result<(), Failure> {
    let row = |rule: &Value| {
        let fields = ["user", "client_id", "address", "topic", "topic_eq", "qos", "retain"];
        let given =
            fields.iter().map(|name| (name, text(&rule[name]))).filter(|(_, value)| !value.is_empty());
        let conditions: Vec<String> = given.map(|(name, value)| format!("{name}={value}")).collect();
        let mut row = ["id", "priority", "permission", "action"].map(|name| text(&rule[name])).to_vec();
        row.extend([conditions.join(" "), text(&rule["comment"])]);
        row
    };
    let rows = answer["rules"].as_array().into_iter().flatten().map(row).collect();
    let header = ["id", "priority", "permission", "action", "conditions", "comment"];
    say_list(&header, rows, "there are no rules of the API")?;
    let acl_file = if answer["acl_file"] == true { " and auth.acl_file" } else { "" };
    let (configured, no_match) = (&answer["file_rules"], text(&answer["no_match"]));
    complain(&format!(
        "then this node checks {configured} of [[auth.rule]]{acl_file}; without a match: {no_match}"
    ));
    Ok(())
}

/// A field as text: a list with commas, and `null` as nothing.
fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(values) => values.iter().map(text).collect::<Vec<_>>().join(","),
        Value::Bool(_) | Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}
