//! `flockmq users`: lists, adds, changes and removes the MQTT users of all nodes.

use std::num::NonZeroUsize;

use clap::Subcommand;
use flockmq_api::released;
use serde::Deserialize;
use serde_json::{Value, json};

use super::{date, import, report};
use crate::cli::api::{Target, delete, look_up, parse, post};
use crate::cli::console::{Failure, complain, say_json, say_list};
use crate::cli::listing::path;
use crate::cli::passwd::read_password;
use crate::cli::serve::runtime;

const USERS: &str = "/api/v1/users";
/// Rows requested per page.
const PAGE_ROWS: usize = 5_000;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq users --match 'meter-*'
  flockmq users add fin
  flockmq users remove fin

The list includes the password files of the queried node, which `flockmq passwd` changes.")]
pub(in crate::cli) struct Arguments {
    #[command(subcommand)]
    command: Option<Command>,
    /// List only the names that contain this text, or match it if it has * or ?
    #[arg(long = "match", value_name = "PATTERN")]
    pattern: Option<String>,
    /// List at most this many users
    #[arg(long, value_name = "N", default_value = "1000")]
    limit: NonZeroUsize,
    /// Print JSON instead of text
    #[arg(long, global = true)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Add a user on all nodes; prompts for the password, or reads it from stdin
    #[command(after_help = "Examples:
  flockmq users add fin
  pwgen 20 1 | tee fin.txt | flockmq users add fin")]
    Add {
        /// The user name
        name: String,
    },
    /// Set a user's password on all nodes, and disconnect the user's clients
    #[command(after_help = "Examples:
  flockmq users passwd fin
  flockmq users passwd fin < fin.txt")]
    Passwd {
        /// The user name
        name: String,
    },
    /// Remove a user from all nodes, and disconnect the user's clients
    #[command(after_help = "Examples:
  flockmq users remove fin")]
    Remove {
        /// The user name
        name: String,
    },
    /// Add or replace users and their rules on all nodes, from CSV, JSON or password files
    #[command(after_help = "Examples:
  flockmq users import /etc/mosquitto/passwd
  flockmq users import devices.csv rules.csv
  flockmq users import emqx-users.csv --hash sha256 --salt-position suffix

Users have the columns username or user_id, password or password_hash, and optionally salt and is_superuser. \
Rules have username or clientid, permission, action, topic, and optionally qos and retain.

Nothing changes if a row is invalid. An interrupted import can be run again.")]
    Import(import::Arguments),
}

#[derive(Deserialize)]
struct User {
    name: String,
    created_ms: Option<u64>,
    changed_ms: Option<u64>,
    in_file: bool,
    #[serde(default)]
    listeners: Vec<String>,
}

impl User {
    fn row(self) -> Vec<String> {
        let file = if self.created_ms.is_some() {
            "auth.password_file takes precedence"
        } else {
            "in auth.password_file"
        };
        let listeners = self.listeners.iter().map(|name| format!("in the file of listener {name}"));
        let notes: Vec<String> = self.in_file.then(|| file.to_owned()).into_iter().chain(listeners).collect();
        let [added, changed] = [self.created_ms, self.changed_ms].map(|ms| ms.map(date).unwrap_or_default());
        vec![self.name, added, changed, notes.join(", ")]
    }
}

pub(in crate::cli) fn run(arguments: &Arguments) -> Result<(), Failure> {
    if let Some(Command::Import(files)) = &arguments.command {
        return import::run(files, &arguments.target, arguments.json);
    }
    let address = arguments.target.address()?;
    let with_password =
        |name: &str| read_password().map(|password| json!({ "name": name, "password": password.expose() }));
    runtime()?.block_on(async {
        let (answer, done) = match &arguments.command {
            None | Some(Command::Import(_)) => return list(&address, arguments).await,
            Some(Command::Add { name }) => {
                (post(&address, USERS, &with_password(name)?).await?, format!("{name}: added"))
            }
            Some(Command::Passwd { name }) => {
                let answer = post(&address, "/api/v1/users/password", &with_password(name)?).await?;
                (answer, format!("{name}: changed"))
            }
            Some(Command::Remove { name }) => {
                (delete(&address, &path(USERS, &[("name", name)])).await?, format!("{name}: removed"))
            }
        };
        report(&address, answer, &done, arguments.json)
    })
}

async fn list(address: &str, arguments: &Arguments) -> Result<(), Failure> {
    let (mut rows, mut after) = (Vec::<Value>::new(), None::<String>);
    let mut has_files = true;
    let mut answer = loop {
        let limit = arguments.limit.get().saturating_sub(rows.len()).clamp(1, PAGE_ROWS).to_string();
        let mut parameters = vec![("limit", limit.as_str())];
        parameters.extend(arguments.pattern.as_deref().map(|pattern| ("name", pattern)));
        parameters.extend(after.as_deref().map(|after| ("after", after)));
        parameters.extend(has_files.then_some(("files", "true")));
        let answer = match look_up(address, &path(USERS, &parameters)).await? {
            (answer, None) => answer,
            (answer, Some(_))
                if has_files
                    && answer["error"].as_str().is_some_and(released::cannot_list_password_files) =>
            {
                has_files = false;
                continue;
            }
            (_, Some(failure)) => return Err(failure),
        };
        rows.extend(parse::<Vec<Value>>(address, answer["users"].clone())?);
        after = answer["next"].as_str().map(str::to_owned);
        if after.is_none() || arguments.limit.get() <= rows.len() {
            break answer;
        }
    };
    if arguments.json {
        answer["users"] = rows.into();
        return say_json(&answer);
    }
    let rows = parse::<Vec<User>>(address, rows.into())?.into_iter().map(User::row).collect();
    say_list(&["user", "added", "password set", "note"], rows, "no matching users")?;
    if after.is_some() {
        complain("there are more users; --limit N lists up to N");
    }
    if let Some(count) = answer["file_users"].as_u64().filter(|count| 0 < *count && !has_files) {
        complain(&format!("auth.password_file has {count} users, which this node's release cannot list"));
    }
    Ok(())
}
