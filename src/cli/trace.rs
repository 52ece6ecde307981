//! `flockmq trace`: shows each step of a client or a topic over all nodes.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use flockmq_mqtt::visible::quoted;
use flockmq_runtime::net::ask::encode_segment;
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::{Target, delete, get, parse, post};
use super::cluster::parse_seconds;
use super::console::{Failure, complain, say, say_json, say_list, visible};
use super::listing::{path, span};
use super::log::{Silent, whole_seconds};
use super::serve::runtime;
use super::signal::StopSignals;

const PATH: &str = "/api/v1/traces";
/// Interval at which the node is asked for new steps.
const PAUSE: Duration = Duration::from_millis(200);
/// Failed requests in a row after which the command gives up.
const FAILURES_MAX: usize = 5;

#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flockmq trace lamp-7
  flockmq trace --topic 'sensors/#' --for 1h --output sensors.trace
  flockmq trace --list

The trace ends after its duration or at Ctrl-C, and can be read again for an hour. It shows no passwords and \
no payloads.")]
#[command(group = clap::ArgGroup::new("subject").required(true).args(["name", "client", "topic", "list", "read", "stop"]))]
pub(super) struct Arguments {
    /// A client to follow, or a topic filter if it has /, + or #
    #[arg(value_name = "CLIENT|FILTER")]
    name: Option<String>,
    /// Follow the packets and messages of this client, on whichever node it connects
    #[arg(long, value_name = "ID")]
    client: Option<String>,
    /// Follow the messages whose topics match this filter
    #[arg(long, value_name = "FILTER")]
    topic: Option<String>,
    /// Duration of the trace: seconds, or a duration such as 30m; at most 24h
    #[arg(long = "for", value_name = "TIME", value_parser = parse_seconds, default_value = "5m")]
    #[arg(conflicts_with_all = ["list", "read", "stop"])]
    time: Duration,
    /// Append the steps to this file instead of printing them
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["list", "stop"])]
    output: Option<PathBuf>,
    /// Print JSON, with one object per line for each step
    #[arg(long)]
    json: bool,
    /// List the traces of the last hour
    #[arg(long)]
    list: bool,
    /// Show a trace from its start, and follow it if it is still running
    #[arg(long, value_name = "TRACE")]
    read: Option<String>,
    /// Stop a trace
    #[arg(long, value_name = "TRACE")]
    stop: Option<String>,
    #[command(flatten)]
    target: Target,
}

#[derive(Deserialize)]
struct Trace {
    id: String,
    client: Option<String>,
    topic: Option<String>,
    seconds_left: u64,
    steps: u64,
    nodes: Vec<String>,
}

#[derive(Deserialize)]
struct Page {
    steps: Vec<Value>,
    cursor: String,
    more: bool,
    done: bool,
    missed: u64,
    unreachable: Vec<Silent>,
}

impl Trace {
    fn subject(&self) -> String {
        let client = self.client.as_ref().map(|client| format!("client {}", quoted(client)));
        client.unwrap_or_else(|| format!("topic {}", quoted(self.topic.as_deref().unwrap_or_default())))
    }
}

pub(super) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let address = arguments.target.address()?;
    let path_of = |id: &str| format!("{PATH}/{}", encode_segment(id));
    runtime()?.block_on(async {
        if arguments.list {
            return list(&address, arguments.json).await;
        }
        if let Some(id) = &arguments.stop {
            let value = delete(&address, &path_of(id)).await?;
            warn_of_silent(&address, &value)?;
            return if arguments.json { say_json(&value) } else { say(format_args!("trace {id} has ended")) };
        }
        let mut output = Output::open(arguments)?;
        let mut signals = StopSignals::listen();
        if let Some(id) = &arguments.read {
            return output.follow(&address, &path_of(id), &mut signals).await.map(drop);
        }
        let seconds = whole_seconds(arguments.time);
        let (client, topic) = match &arguments.name {
            Some(name) if name.contains(['/', '+', '#']) => (None, Some(name)),
            Some(name) => (Some(name), None),
            None => (arguments.client.as_ref(), arguments.topic.as_ref()),
        };
        let order = json!({ "client": client, "topic": topic, "seconds": seconds });
        let trace: Trace = parse(&address, post(&address, PATH, &order).await?["trace"].take())?;
        let (subject, nodes, path) = (trace.subject(), trace.nodes.join(", "), path_of(&trace.id));
        complain(&format!("trace {} follows {subject} for {} on {nodes}", trace.id, span(seconds)));
        let has_ended = output.follow(&address, &path, &mut signals).await;
        if matches!(has_ended, Ok(true)) {
            return Ok(());
        }
        let stopped = delete(&address, &path).await;
        has_ended.and(stopped)?;
        output.follow(&address, &path, &mut signals).await.map(drop)
    })
}

async fn list(address: &str, json: bool) -> Result<(), Failure> {
    let value = get(address, PATH).await?;
    warn_of_silent(address, &value)?;
    if json {
        return say_json(&value);
    }
    let row = |trace: Trace| {
        let left = if trace.seconds_left == 0 { "ended".to_owned() } else { span(trace.seconds_left) };
        vec![trace.id.clone(), trace.subject(), left, trace.steps.to_string(), trace.nodes.join(", ")]
    };
    let rows = parse::<Vec<Trace>>(address, value["traces"].clone())?.into_iter().map(row).collect();
    say_list(&["trace", "follows", "left", "steps", "nodes"], rows, "there are no traces")
}

fn warn_of_silent(address: &str, value: &Value) -> Result<(), Failure> {
    for Silent { name, reason } in parse::<Vec<Silent>>(address, value["unreachable"].clone())? {
        complain(&format!("{name} does not respond: {reason}"));
    }
    Ok(())
}

/// The destination of the steps, and the place in the trace that it has reached.
struct Output {
    file: Option<(File, PathBuf)>,
    json: bool,
    cursor: String,
    /// The nodes that did not answer for the last page.
    silent: BTreeSet<String>,
}

impl Output {
    fn open(arguments: &Arguments) -> Result<Self, Failure> {
        let open = |path: &PathBuf| match File::options().create(true).append(true).open(path) {
            Ok(file) => Ok((file, path.clone())),
            Err(error) => Err(Failure::new(format!("cannot write {}: {error}", path.display()))),
        };
        let file = arguments.output.as_ref().map(open).transpose()?;
        Ok(Self { file, json: arguments.json, cursor: String::new(), silent: BTreeSet::new() })
    }

    /// Writes steps until the trace ends or a signal comes. Returns whether the trace has ended.
    async fn follow(
        &mut self,
        address: &str,
        trace: &str,
        signals: &mut StopSignals,
    ) -> Result<bool, Failure> {
        let (mut pause, mut failures) = (Duration::ZERO, 0);
        loop {
            let path = path(trace, &[("cursor", &self.cursor), ("limit", "2000")]);
            let answer = tokio::select! {
                answer = async { tokio::time::sleep(pause).await; get(address, &path).await } => answer,
                () = signals.requested() => return Ok(false),
            };
            failures = if answer.is_ok() { 0 } else { failures + 1 };
            pause = PAUSE;
            if answer.is_err()
                && !self.cursor.is_empty()
                && failures < FAILURES_MAX
                && !super::api::is_turned_away()
            {
                continue;
            }
            let page: Page = parse(address, answer?)?;
            self.write(&page)?;
            if page.done {
                return Ok(true);
            }
            if page.more {
                pause = Duration::ZERO;
            }
        }
    }

    fn write(&mut self, page: &Page) -> Result<(), Failure> {
        let mut gaps = Vec::new();
        if 0 < page.missed {
            gaps.push(format!(
                "{} steps are missing here: they were overwritten before they were read",
                page.missed
            ));
        }
        for Silent { name, reason } in page.unreachable.iter().filter(|it| !self.silent.contains(&it.name)) {
            gaps.push(format!("the steps of {name} are missing from here on: {reason}"));
        }
        self.silent = page.unreachable.iter().map(|it| it.name.clone()).collect();
        let gaps: Vec<Value> = gaps.iter().map(|detail| json!({ "kind": "gap", "detail": detail })).collect();
        let line = |step: &Value| if self.json { step.to_string() } else { line(step) } + "\n";
        let text: String = gaps.iter().chain(&page.steps).map(line).collect();
        self.cursor.clone_from(&page.cursor);
        match &mut self.file {
            Some((file, path)) => file
                .write_all(text.as_bytes())
                .map_err(|error| Failure::new(format!("cannot write {}: {error}", path.display()))),
            None => Ok(io::stdout().write_all(text.as_bytes())?),
        }
    }
}

/// Formats a step for people.
fn line(step: &Value) -> String {
    let text = |name: &str| step[name].as_str().unwrap_or_default();
    // Later times have no notation.
    let Some(time_us) = step["time_us"].as_u64().filter(|us| *us < 1 << 57) else {
        return format!("... {}", visible(text("detail")));
    };
    let time = humantime::format_rfc3339_micros(UNIX_EPOCH + Duration::from_micros(time_us));
    let what = match text("kind") {
        "packet_in" => format!("-> {}", text("packet")),
        "packet_out" => format!("<- {}", text("packet")),
        kind => kind.to_owned(),
    };
    let field = |name: &&str| step[*name].as_str().map(|value| format!("{name}={}", quoted(value)));
    let mut fields: Vec<String> = ["client", "peer", "topic", "message"].iter().filter_map(field).collect();
    fields.push(text("detail").to_owned());
    visible(format!("{time} {} {what:<14} {}", quoted(text("node")), fields.join(" ")).trim_end())
}
