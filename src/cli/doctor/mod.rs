//! `flockmq doctor`: checks the flock, or this machine if no node answers.

mod bundle;

use std::path::{Path, PathBuf};

use flockmq_runtime::net::clock;
use serde_json::json;

use self::bundle::Bundle;
use super::api::{Target, get, parse};
use super::console::{Failure, complain, say, say_json, visible};
use super::serve::{environment, runtime};
use crate::config::{self, Machine, Overrides};
use crate::node::doctor::{Diagnosis, Finding, Severity, examine_without_node};

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq doctor                          check all nodes of the cluster
  flockmq doctor --config flockmq.toml    if that node does not respond, check its file and machine
  flockmq doctor --bundle report.tar.gz   also write an archive for a bug report

The exit code is 0 when every node has responded and no finding is critical or a warning.")]
pub(super) struct Arguments {
    /// Also write an archive without secrets or payloads; FILE defaults to flockmq-doctor-TIME.tar.gz
    #[arg(long, value_name = "FILE")]
    bundle: Option<Option<PathBuf>>,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let mut bundle = arguments.bundle.as_ref().map(|_| Bundle::default());
    let diagnosis = runtime()?.block_on(diagnose(&arguments.target, bundle.as_mut()));
    let shown = if arguments.json { say_json(&json!(diagnosis)) } else { show(&diagnosis) };
    if let Some(bundle) = bundle {
        let by_time = || format!("flockmq-doctor-{}.tar.gz", clock::unix_ms() / 1_000).into();
        let path = arguments.bundle.clone().flatten().unwrap_or_else(by_time);
        let failed = |error| Failure::new(format!("cannot write {}: {error}", path.display()));
        bundle.write(&diagnosis, &path).map_err(failed)?;
        complain(&format!(
            "note: wrote {}; it contains the names, addresses and paths of the nodes",
            path.display()
        ));
    }
    match diagnosis.findings.iter().filter(|it| it.severity <= Severity::Warning).count() {
        0 => shown,
        1 => Err(Failure::new("1 problem")),
        count => Err(Failure::new(format!("{count} problems"))),
    }
}

/// Writes the bundle of a flock whose node answers.
pub(super) async fn write_bundle(address: &str, path: &Path) -> Result<(), String> {
    let diagnosis =
        get(address, "/api/v1/doctor").await.and_then(|it| parse(address, it)).map_err(reason_of)?;
    let mut bundle = Bundle::default();
    bundle.fetch(address, &diagnosis).await;
    bundle.write(&diagnosis, path).map_err(|error| format!("cannot write {}: {error}", path.display()))
}

async fn diagnose(target: &Target, bundle: Option<&mut Bundle>) -> Diagnosis {
    let reason = match ask(target).await {
        Ok((address, diagnosis)) => {
            if let Some(bundle) = bundle {
                bundle.fetch(&address, &diagnosis).await;
            }
            return diagnosis;
        }
        Err(failure) => reason_of(failure),
    };
    let load = |file| config::load_for(Machine::here, Some(file), environment(), &Overrides::default());
    let config = target.config_file().map(load);
    if let (Some(bundle), Some(Ok(config))) = (bundle, &config) {
        bundle.add_config(config);
    }
    let mut findings = examine_without_node(config.as_ref()).await;
    let text = format!("Only this machine was checked: {reason}.");
    let remedy = "If the node is starting, try again when it is ready. Otherwise start it, or give its address with \
                  --node and a login if it needs one. With --config FILE, its configuration, disk, certificates and \
                  seeds are checked without it.";
    findings.push(Finding::new("node", Severity::Critical, text, remedy));
    Diagnosis::new(Vec::new(), findings)
}

async fn ask(target: &Target) -> Result<(String, Diagnosis), Failure> {
    let address = target.address()?;
    let diagnosis = parse(&address, get(&address, "/api/v1/doctor").await?)?;
    Ok((address, diagnosis))
}

fn reason_of(failure: Failure) -> String {
    match failure {
        Failure::Message(message) => message,
        Failure::OutputClosed => "the output is closed".to_owned(),
    }
}

/// Prints the problems last, where a terminal shows them.
fn show(diagnosis: &Diagnosis) -> Result<(), Failure> {
    for Finding { check, severity, node, text, remedy, .. } in
        diagnosis.passed.iter().chain(&diagnosis.findings)
    {
        let place = if node.is_empty() { String::new() } else { format!(" on {node}") };
        let head = visible(&format!("{}: {check}{place}", json!(severity).as_str().unwrap_or_default()));
        match severity {
            Severity::Ok => say(format_args!("{head}: {}", visible(text)))?,
            _ => say(format_args!("{head}\n  {}\n  {}", visible(text), visible(remedy)))?,
        }
    }
    if diagnosis.healthy { say("no problems") } else { Ok(()) }
}
