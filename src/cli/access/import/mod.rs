//! `flockmq users import`: reads and checks whole files, and then sends their users and rules in batches.

mod csv;
mod file;
mod fleet;
mod hashing;
mod record;

use std::iter::Peekable;
use std::num::NonZeroUsize;
use std::path::PathBuf;

use flockmq_api::released;
use flockmq_auth::managed::{ImportedRule, hash_password};
use serde_json::value::to_raw_value;
use serde_json::{Value, json};

use self::fleet::{Credential, Fleet, User};
use self::hashing::HashOptions;
use super::report;
use crate::cli::api::{Target, parse, post};
use crate::cli::console::{Failure, Progress, complain, say, say_json};
use crate::cli::serve::runtime;
use crate::node::{UserFile, UserFileContents};

/// Bytes of users and rules in one request, below the limit of a request's body.
const BATCH_BYTES_MAX: usize = 60 << 10;
/// Room for a hash that is not computed yet, in bytes.
const NEW_HASH_BYTES: usize = 140;
/// Most users and sets of rules in an import, which is all that a cluster stores.
const ENTRIES_MAX: usize = 1_000_000;
/// The same for a file that a node reads beside its other work.
const UPLOADED_ENTRIES_MAX: usize = 200_000;

#[derive(Debug, clap::Args)]
pub(super) struct Arguments {
    /// A CSV or JSON file with users or their rules, or a FlockMQ or mosquitto password file
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    #[command(flatten)]
    hash: HashOptions,
    /// Accept names and passwords that look corrupted by a spreadsheet, and keep spaces around passwords
    #[arg(long)]
    verbatim: bool,
    /// Only check the files, without contacting a node
    #[arg(long)]
    dry_run: bool,
}

/// A user with its rules, or only the rules of a user or a client. It is never split between requests.
struct Item<'a> {
    user: Option<(Value, &'a Credential)>,
    rule_set: Option<Value>,
    /// Whether a cluster with a node of an earlier release refuses it.
    needs_upgrade: bool,
}

pub(super) fn run(arguments: &Arguments, target: &Target, is_json: bool) -> Result<(), Failure> {
    let fleet = read(arguments)?;
    let (users, rules) = (fleet.users.len(), fleet.rule_count());
    let contents =
        if rules == 0 { format!("{users} users") } else { format!("{users} users and {rules} rules") };
    if arguments.dry_run {
        if is_json {
            return say_json(&json!({ "users": users, "rules": rules, "warnings": fleet.notes() }));
        }
        fleet.notes().iter().for_each(|note| complain(&format!("note: {note}")));
        return say(format!("{contents} can be imported"));
    }
    let address = target.address()?;
    let mut answer = runtime()?.block_on(send(&address, &fleet))?;
    (answer["imported"], answer["imported_rules"]) = (users.into(), rules.into());
    report(&address, answer, &format!("{contents} imported"), is_json)
}

fn read(arguments: &Arguments) -> Result<Fleet, Failure> {
    let (mut fleet, mut progress) = (
        Fleet::new(&arguments.hash, arguments.verbatim, ENTRIES_MAX).map_err(Failure::new)?,
        Progress::new(),
    );
    for path in &arguments.files {
        progress.show(&format!("checking {}", path.display()));
        let read = file::load(path).and_then(|bytes| fleet.read(path, bytes));
        read.map_err(|problem| Failure::new(format!("{problem}; nothing was imported")))?;
    }
    Ok(fleet)
}

/// Reads a file that the dashboard has uploaded. Its plain passwords are hashed batch by batch, as they are imported.
pub(in crate::cli) fn read_upload(file: &UserFile, bytes: Vec<u8>) -> Result<UserFileContents, String> {
    let options = HashOptions::named(file.hash.as_deref(), file.salt_position.as_deref())?;
    let mut fleet = Fleet::new(&options, false, UPLOADED_ENTRIES_MAX)?;
    fleet.read(file.name.as_ref(), bytes)?;
    let mut items = items(&fleet).peekable();
    let mut batches = Vec::new();
    while items.peek().is_some() {
        let mut batch = next_batch(&mut items);
        for (user, credential) in batch.iter_mut().filter_map(|it| it.user.as_mut()) {
            if let Credential::Password(password) = credential {
                user["password"] = password.expose().into();
            }
        }
        batches.push(to_raw_value(&body(batch)).map_err(|error| error.to_string())?);
    }
    Ok(UserFileContents {
        users: fleet.users.len(),
        rules: fleet.rule_count(),
        warnings: fleet.notes(),
        batches,
    })
}

/// Returns the last answer, which holds for all, with the warnings of all.
async fn send(address: &str, fleet: &Fleet) -> Result<Value, Failure> {
    let (mut progress, mut warnings) = (Progress::new(), fleet.notes());
    let mut items = items(fleet).peekable();
    let total = fleet.users.len() + fleet.unlisted_user_rules().count() + fleet.client_rules.len();
    let mut done = 0;
    loop {
        progress.show(&format!("{done} of {total} imported"));
        let batch = next_batch(&mut items);
        let count = batch.len();
        let needs_upgrade = batch.iter().any(|item| item.needs_upgrade);
        let answered = post(address, "/api/v1/users/import", &body(hashed(batch))).await;
        let mut answer = answered.map_err(|failure| explained(failure, needs_upgrade, done, total))?;
        for warning in parse::<Vec<String>>(address, answer["warnings"].clone())? {
            if !warnings.contains(&warning) {
                warnings.push(warning);
            }
        }
        done += count;
        if items.peek().is_none() {
            answer["warnings"] = warnings.into();
            return Ok(answer);
        }
    }
}

fn explained(failure: Failure, needs_upgrade: bool, done: usize, total: usize) -> Failure {
    match failure {
        Failure::Message(error) if 0 < done => Failure::new(format!(
            "{error}; {done} of {total} users and clients were imported, and you can run the command again"
        )),
        // The files are checked, so only a node of an earlier release expects another form.
        Failure::Message(error)
            if released::lacks_import_fields(&error) || needs_upgrade && released::refuses_hash(&error) =>
        {
            Failure::new("this node's release imports only FlockMQ password files: upgrade all nodes first")
        }
        failure => failure,
    }
}

/// The items in the order in which they are sent. Those that a cluster may refuse come first, so that it refuses before
/// anything has changed. Each is made only when it is needed, because its JSON takes many times the size of its row.
fn items(fleet: &Fleet) -> impl Iterator<Item = Item<'_>> {
    let set = |field: &str, name: &str, rules: &[ImportedRule]| json!({ field: name, "rules": rules });
    let rules_only = |rule_set| Item { user: None, rule_set: Some(rule_set), needs_upgrade: true };
    let users = move |wanted: bool| {
        fleet.users.iter().filter_map(move |(name, User { credential, is_superuser, .. })| {
            let rules = fleet.user_rules.get(name);
            let is_foreign = matches!(credential, Credential::Hash(hash) if hash.is_foreign());
            let needs_upgrade = is_foreign || rules.is_some() || *is_superuser == Some(true);
            if needs_upgrade != wanted {
                return None;
            }
            let mut user = json!({ "name": name });
            if let Some(is_superuser) = is_superuser {
                user["superuser"] = json!(is_superuser);
            }
            if let Credential::Hash(hash) = credential {
                user["hash"] = hash.text().into();
            }
            let rule_set = rules.map(|rules| set("user", name, rules));
            Some(Item { user: Some((user, credential)), rule_set, needs_upgrade })
        })
    };
    let of_clients =
        fleet.client_rules.iter().map(move |(id, rules)| rules_only(set("client_id", id, rules)));
    let of_unlisted_users =
        fleet.unlisted_user_rules().map(move |(name, rules)| rules_only(set("user", name, rules)));
    of_clients.chain(of_unlisted_users).chain(users(true)).chain(users(false))
}

fn next_batch<'a>(items: &mut Peekable<impl Iterator<Item = Item<'a>>>) -> Vec<Item<'a>> {
    let mut bytes = 0;
    let mut fits = |item: &Item<'_>| {
        let values = item.user.iter().map(|(user, _)| user).chain(&item.rule_set);
        bytes += values.map(|value| value.to_string().len() + 1).sum::<usize>();
        if let Some((_, Credential::Password(password))) = item.user {
            bytes += NEW_HASH_BYTES.max(2 * password.expose().len());
        }
        bytes <= BATCH_BYTES_MAX
    };
    std::iter::from_fn(|| items.next_if(&mut fits)).collect()
}

/// Hashes the plain passwords on all cores, so that none of them leaves this machine.
fn hashed(mut batch: Vec<Item<'_>>) -> Vec<Item<'_>> {
    let threads = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
    let share = batch.len().div_ceil(threads).max(1);
    std::thread::scope(|scope| {
        for items in batch.chunks_mut(share) {
            scope.spawn(|| {
                for (user, credential) in items.iter_mut().filter_map(|it| it.user.as_mut()) {
                    if let Credential::Password(password) = credential {
                        user["hash"] = hash_password(password, &rand::random()).into();
                    }
                }
            });
        }
    });
    batch
}

fn body(batch: Vec<Item<'_>>) -> Value {
    let (users, rule_sets): (Vec<_>, Vec<_>) = batch.into_iter().map(|it| (it.user, it.rule_set)).unzip();
    let mut body = json!({});
    body["users"] = users.into_iter().flatten().map(|(user, _)| user).collect();
    // An earlier release refuses the field.
    if rule_sets.iter().any(Option::is_some) {
        body["rule_sets"] = rule_sets.into_iter().flatten().collect();
    }
    body
}
