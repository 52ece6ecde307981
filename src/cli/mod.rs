//! The command line: one file per command, plus shared helpers.

mod access;
mod alarms;
mod api;
mod archives;
mod auth;
mod backup;
mod bans;
mod bench;
mod bridges;
mod broker_address;
mod cert;
mod check_config;
mod client;
mod clients;
mod cluster;
mod configuration;
mod console;
mod convergence;
mod demo;
mod doctor;
mod drain;
mod explain;
mod health;
mod import;
mod installed;
mod invite;
mod ledger;
mod listing;
mod log;
mod logging;
mod login;
mod manual;
mod message;
mod passwd;
mod plan;
mod probe_tls;
mod prompt;
mod publish;
mod raft;
mod rebalance;
mod reload;
mod restart;
mod retained;
mod seeds;
mod serve;
mod service_manager;
mod signal;
mod status;
mod store;
mod streams;
mod subscribe;
mod subscriptions;
mod table;
mod threads;
mod trace;
mod verify;
mod why;

use std::process::ExitCode;

pub use backup::read_backup;
use clap::error::ErrorKind;
use clap::{CommandFactory, Parser, Subcommand};
use console::{Failure, complain};

/// A highly available, leaderless clustered MQTT broker.
#[derive(Debug, Parser)]
#[command(name = "flockmq", version, arg_required_else_help = true)]
#[command(after_help = "Examples:
  flockmq serve                                    one node on loopback, in memory
  flockmq serve --config config/node1.toml         a node of a cluster
  flockmq demo                                     a three-node cluster in one process
  flockmq sub -t 'sensors/#' -v                    show what is published
  flockmq pub -t sensors/1 -m 21.5                 publish
  flockmq cluster status                           the state of each node
  flockmq clients                                  connected clients of all nodes
  flockmq explain sensors/1                        which clients would receive a message, and why")]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node until it receives SIGINT or SIGTERM
    Serve(serve::Arguments),
    /// Check that a node would start with a configuration file
    #[command(name = "check-config")]
    CheckConfig(check_config::Arguments),
    /// Run three nodes in this process, send a message through them, and leave them running to try out
    Demo(demo::Arguments),
    /// Exit with 0 if a node is ready for clients, for health checks
    Health(health::Arguments),
    /// Publish a message and wait until the broker has acknowledged it
    Pub(publish::Arguments),
    /// Subscribe, and print the messages that arrive
    Sub(subscribe::Arguments),
    /// Set or remove a user's password in a password file
    Passwd(passwd::Arguments),
    /// Import the configuration, users and data of another broker
    Import(import::Arguments),
    /// Create certificates for testing TLS
    Cert(cert::Arguments),
    /// Reload the configuration of a running node
    Reload(reload::Arguments),
    /// Show, compare or change the configuration of a running cluster
    Config(configuration::Arguments),
    /// Show or change the log level of all nodes
    Log(log::Arguments),
    /// Inspect or change a cluster
    Cluster(cluster::Arguments),
    /// Print a command that adds a new node to this cluster
    Invite(invite::Arguments),
    /// Check the limits, disks, clocks, ports, certificates and settings of all nodes
    Doctor(doctor::Arguments),
    /// List the alarms of all nodes, each with its remedy
    Alarms(alarms::Arguments),
    /// List the connected clients of all nodes, or show or disconnect one
    Clients(clients::Arguments),
    /// List the sessions of all nodes, including those of offline clients
    Sessions(clients::SessionArguments),
    /// List the subscriptions of all clients
    Subscriptions(subscriptions::Arguments),
    /// List the retained messages, or remove one
    Retained(retained::Arguments),
    /// List, add, change or remove the MQTT users of all nodes
    Users(access::users::Arguments),
    /// List, add or remove the ACL rules of all nodes
    Rules(access::rules::Arguments),
    /// List, create or revoke keys for the HTTP API of all nodes
    Keys(access::keys::Arguments),
    /// Show the auth sources, test a login, or refresh the permissions of clients
    Auth(auth::Arguments),
    /// List, add or remove bans
    Bans(bans::Arguments),
    /// Show the bridges and webhooks of all nodes, or pause, resume, purge or move one
    Bridges(bridges::Arguments),
    /// Show the streams, which store messages for replay, or purge one
    Streams(streams::Arguments),
    /// Show which clients would receive a message on a topic, and why the others would not
    Explain(explain::Arguments),
    /// Show for each subscriber whether a past message was delivered, is queued or was dropped, and why
    Why(why::Arguments),
    /// Show each step of a client or a topic across all nodes, as it happens
    Trace(trace::Arguments),
    /// Account for every message on a node, and report any that are missing
    Ledger(ledger::Arguments),
    /// Back up a running cluster to a file, or restore a backup
    Backup(backup::Arguments),
    /// Check, export or import the data directory of a stopped node
    Store(store::Arguments),
    /// Generate load, and measure a broker
    Bench(bench::Arguments),
    /// Print the completions for a shell
    Completions(manual::CompletionArguments),
    /// Print the manual page, or write those of all commands
    Man(manual::ManArguments),
}

/// Runs the command given on the command line. Any error is printed as one line on stderr.
pub fn run() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => return not_understood(&error),
    };
    let failure = match dispatch(arguments.command) {
        // The reader may close the pipe, as in `flockmq sub | head -1`.
        Ok(()) | Err(Failure::OutputClosed) => None,
        Err(Failure::Message(message)) => Some(message),
    };
    logging::finish(failure.as_deref());
    if failure.is_some() { ExitCode::FAILURE } else { ExitCode::SUCCESS }
}

/// Reads a file of users as a node does when the dashboard uploads it, for tests.
///
/// # Errors
/// The file is invalid.
pub fn check_uploaded_users(name: &str, bytes: Vec<u8>) -> Result<(), String> {
    let file = crate::node::UserFile {
        name: name.to_owned(),
        base64: String::new(),
        hash: None,
        salt_position: None,
    };
    access::read_upload(&file, bytes).map(drop)
}

fn dispatch(command: Command) -> Result<(), Failure> {
    match command {
        Command::Serve(arguments) => serve::run(arguments),
        Command::CheckConfig(arguments) => check_config::run(&arguments),
        Command::Demo(arguments) => demo::run(&arguments),
        Command::Health(arguments) => health::run(&arguments),
        Command::Pub(arguments) => publish::run(&arguments),
        Command::Sub(arguments) => subscribe::run(&arguments),
        Command::Passwd(arguments) => passwd::run(&arguments),
        Command::Import(arguments) => import::run(&arguments),
        Command::Cert(arguments) => cert::run(&arguments),
        Command::Reload(arguments) => reload::run(&arguments),
        Command::Config(arguments) => configuration::run(&arguments),
        Command::Log(arguments) => log::run(&arguments),
        Command::Cluster(arguments) => cluster::run(&arguments),
        Command::Invite(arguments) => invite::run(&arguments),
        Command::Doctor(arguments) => doctor::run(&arguments),
        Command::Alarms(arguments) => alarms::run(&arguments),
        Command::Clients(arguments) => clients::run(&arguments),
        Command::Sessions(arguments) => clients::run_sessions(&arguments),
        Command::Subscriptions(arguments) => subscriptions::run(&arguments),
        Command::Retained(arguments) => retained::run(&arguments),
        Command::Users(arguments) => access::users::run(&arguments),
        Command::Rules(arguments) => access::rules::run(&arguments),
        Command::Keys(arguments) => access::keys::run(&arguments),
        Command::Auth(arguments) => auth::run(&arguments),
        Command::Bans(arguments) => bans::run(&arguments),
        Command::Bridges(arguments) => bridges::run(&arguments),
        Command::Streams(arguments) => streams::run(&arguments),
        Command::Explain(arguments) => explain::run(&arguments),
        Command::Why(arguments) => why::run(&arguments),
        Command::Trace(arguments) => trace::run(&arguments),
        Command::Ledger(arguments) => ledger::run(&arguments),
        Command::Backup(arguments) => backup::run(&arguments),
        Command::Store(arguments) => store::run(&arguments),
        Command::Bench(arguments) => bench::run(&arguments),
        Command::Completions(arguments) => manual::completions(&arguments, &mut Arguments::command()),
        Command::Man(arguments) => manual::man(&arguments, Arguments::command()),
    }
}

/// Help and version go to stdout as they are; a usage error becomes one line.
fn not_understood(error: &clap::Error) -> ExitCode {
    let is_asked_for = matches!(
        error.kind(),
        ErrorKind::DisplayHelp
            | ErrorKind::DisplayVersion
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    );
    if is_asked_for {
        // A closed stdout is nothing to complain about.
        let _ = error.print();
        return if error.exit_code() == 0 { ExitCode::SUCCESS } else { ExitCode::from(2) };
    }
    complain(&usage_error(&error.render().to_string()));
    ExitCode::from(2)
}

fn usage_error(rendered: &str) -> String {
    let lines = rendered.lines().map(str::trim).filter(|line| !line.is_empty());
    let is_advice = |line: &str| line.starts_with("Usage:") || line.starts_with("For more information");
    // clap suggests passing an unknown flag as a value, which is rarely what was meant.
    let is_wanted = |line: &&str| !line.starts_with("tip: to pass");
    let said: Vec<&str> = lines.take_while(|line| !is_advice(line)).filter(is_wanted).collect();
    let said = said.join(" ").replace(" tip: ", "; ");
    format!("{}; see --help", said.strip_prefix("error: ").unwrap_or(&said).trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn every_command_shows_an_example() {
        fn check(command: &clap::Command) {
            for command in command.get_subcommands() {
                if command.has_subcommands() {
                    check(command);
                } else {
                    assert!(command.get_after_help().is_some(), "{} has no example", command.get_name());
                }
            }
        }
        check(&Arguments::command());
    }

    /// Help is wrapped for display, so hard line breaks in a paragraph, or an overlong example, come out
    /// ragged.
    #[test]
    fn help_fits_the_width_at_which_it_is_shown() {
        const COLUMNS: usize = 100;
        fn check(command: &clap::Command) {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let mut before = "";
            for line in help.lines() {
                let is_text = |line: &str| !line.is_empty() && !line.starts_with(' ') && line != "Examples:";
                assert!(!(is_text(before) && is_text(line)), "{}: {before:?} is broken", command.get_name());
                let fits = is_text(line) || line.chars().count() <= COLUMNS;
                assert!(fits, "{}: {line:?} is too long", command.get_name());
                before = line;
            }
            command.get_subcommands().for_each(check);
        }
        check(&Arguments::command());
    }

    #[test]
    fn a_usage_error_is_one_line() {
        let check = |arguments: &[&str], expected: &[&str]| {
            let error = Arguments::try_parse_from(arguments).unwrap_err();
            let line = usage_error(&error.render().to_string());
            assert!(!line.contains('\n'), "{line}");
            for part in expected {
                assert!(line.contains(part), "{part:?} is not in {line:?}");
            }
        };
        check(&["flockmq", "serve", "--confg", "x"], &["--confg", "--config", "; see --help"]);
        check(&["flockmq", "sreve"], &["'sreve'; ", "serve"]);
        check(&["flockmq", "check-config", "--config"], &["'--config' found; see --help"]);
        check(&["flockmq", "pub", "-m", "x"], &["--topic"]);
        check(&["flockmq", "pub", "-t", "a", "-m", "x", "-q", "3"], &["3", "--qos"]);
        check(&["flockmq", "pub", "-t", "a"], &["--message"]);
        check(&["flockmq", "cluster", "wait"], &["--converged", "--nodes", "; see --help"]);
        check(&["flockmq", "cluster", "wait", "--timeout", "3"], &["--converged", "--nodes"]);
        check(&["flockmq", "cluster", "wait", "--nodes", "0"], &["'0'", "--nodes", "zero"]);
        check(&["flockmq", "cluster", "status", "--node", "node1"], &["--node", "the port is missing"]);
        check(&["flockmq", "cluster", "wait", "--nodes", "x"], &["'x'", "--nodes", "string; see --help"]);
    }
}
