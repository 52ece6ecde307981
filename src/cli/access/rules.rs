//! `flockmq rules`: lists, adds and removes the access rules of all nodes.

use std::num::NonZeroUsize;

use clap::Subcommand;
use serde_json::{Value, json};

use super::report;
use crate::cli::api::{Target, delete, get, parse, post};
use crate::cli::console::{Failure, complain, say_json, say_list};
use crate::cli::listing::path;
use crate::cli::login::without_user_flag;
use crate::cli::serve::runtime;

const RULES: &str = "/api/v1/rules";
/// Rows of a page without the parameter `limit`, which an earlier release refuses.
const PAGE_ROWS: usize = 2_000;

#[derive(Debug, clap::Args)]
#[command(mut_arg("login", without_user_flag))]
#[command(after_help = "Examples:
  flockmq rules
  flockmq rules --user fin
  flockmq rules add deny --topic 'keys/#' --priority 10
  flockmq rules remove 5d1f09ab

The first matching rule decides. These rules are checked in the listed order, and before those in the \
configuration files. `flockmq users import` adds the rules of many users or clients at once.")]
pub(in crate::cli) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// List only the rules for this one user, and the general rules
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// List only the rules for this one client ID, and the general rules
    #[arg(long, value_name = "ID")]
    client_id: Option<String>,
    /// List only the general rules, which are not for one user or one client
    #[arg(long)]
    general: bool,
    /// List at most this many rules
    #[arg(long, value_name = "N", default_value = "2000")]
    limit: NonZeroUsize,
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

A rule matches if all its conditions do. A condition that is given several times needs one match. The command \
lists the earlier rules that shadow the new one.")]
    Add(Box<Rule>),
    /// Remove a rule from all nodes
    #[command(after_help = "Examples:
  flockmq rules remove 5d1f09ab
  flockmq rules remove user:fin

The imported rules of a user or a client share one id, and are removed together.")]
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
    /// A client ID; * matches any text
    #[arg(long, value_name = "ID")]
    client_id: Vec<String>,
    /// An address or a network of clients
    #[arg(long, value_name = "NETWORK")]
    address: Vec<String>,
    /// A topic filter, with %u for the user name and %c for the client ID
    #[arg(long, value_name = "FILTER")]
    topic: Vec<String>,
    /// A topic filter that is compared as text
    #[arg(long, value_name = "FILTER")]
    topic_eq: Vec<String>,
    /// A QoS level
    #[arg(long, value_parser = clap::value_parser!(u8).range(0..=2))]
    qos: Vec<u8>,
    /// The RETAIN flag of a publish
    #[arg(long, value_name = "true|false")]
    retain: Option<bool>,
    /// The rule's position: lower numbers are checked first, and among equal ones the older rule
    #[arg(long, value_name = "N", default_value = "100")]
    priority: u16,
    /// A note for other operators
    #[arg(long, value_name = "TEXT", default_value = "")]
    comment: String,
}

pub(in crate::cli) fn run(arguments: &Arguments) -> Result<(), Failure> {
    // Ignoring a condition in the wrong place would add a rule for everyone.
    if arguments.command.is_some() && (arguments.user.is_some() || arguments.client_id.is_some()) {
        return Err(Failure::new("--user and --client-id of a new rule come after `add`"));
    }
    let address = arguments.target.address()?;
    runtime()?.block_on(async {
        let (answer, done) = match &arguments.command {
            None => {
                let answer = list(&address, arguments).await?;
                return if arguments.json { say_json(&answer) } else { show(&answer) };
            }
            Some(Command::Add(rule)) => (post(&address, RULES, &body(rule)).await?, "added"),
            Some(Command::Remove { id }) => (delete(&address, &path(RULES, &[("id", id)])).await?, "removed"),
        };
        let done = format!("rule {}: {done}", text(&answer["rule"]));
        report(&address, answer, &done, arguments.json)
    })
}

/// Returns the last page with the rules of all pages.
async fn list(address: &str, arguments: &Arguments) -> Result<Value, Failure> {
    let (mut rules, mut after) = (Vec::<Value>::new(), None::<String>);
    loop {
        let missing = arguments.limit.get() - rules.len();
        let limit = (missing < PAGE_ROWS).then(|| missing.to_string());
        let parameters = [
            ("user", arguments.user.as_deref()),
            ("client_id", arguments.client_id.as_deref()),
            ("general", arguments.general.then_some("true")),
            ("limit", limit.as_deref()),
            ("after", after.as_deref()),
        ];
        let parameters: Vec<_> = parameters.into_iter().filter_map(|(name, it)| Some((name, it?))).collect();
        let mut answer = get(address, &path(RULES, &parameters)).await?;
        rules.extend(parse::<Vec<Value>>(address, answer["rules"].take())?);
        after = answer["next"].as_str().map(str::to_owned);
        if after.is_none() || arguments.limit.get() <= rules.len() {
            answer["rules"] = rules.into();
            return Ok(answer);
        }
    }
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
    say_list(&header, rows, "there are no built-in rules")?;
    if answer["next"].is_string() {
        complain(&format!(
            "there are {} rules in total; --user, --client-id and --general filter them, and --limit N lists up to N",
            answer["total"]
        ));
    }
    let acl_file = if answer["acl_file"] == true { " and auth.acl_file" } else { "" };
    let (configured, no_match) = (&answer["file_rules"], text(&answer["no_match"]));
    complain(&format!(
        "this node then checks its own [[auth.rule]] sections ({configured}){acl_file}; if no rule matches, the result \
         is {no_match}"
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
