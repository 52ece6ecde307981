//! Generates the reference pages in docs/reference from the code, and checks that the committed ones are current.
//!
//! `UPDATE_MANUAL=1 cargo test --test project generated` rewrites them.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::process::Command;

use regex::Regex;

/// The sections of the metrics page, each with its introduction and the prefixes of its names. The first match wins.
const METRIC_SECTIONS: [(&str, &str, &str); 9] = [
    ("Authentication", "", "auth_ http_logins_ tls_"),
    ("Storage and retained messages", "", "storage_ retained disk_"),
    ("Cluster", "", "cluster_ routes directory_ held_will takeover sessions_presumed"),
    (
        "Replication and failover",
        "",
        "session_cop session_log standby_ replica adopt seal own_pauses sessions_given_up",
    ),
    ("Raft", "All are 0 outside [Raft mode](../raft.md).", "raft_"),
    (
        "Bridges",
        "Each node counts the workers that it runs, so sum over the nodes. A bridge's queues are not included in the \
         gauges and limits for client queues.",
        "bridge_",
    ),
    (
        "Streams",
        "The node that stores a stream counts its messages, and each node counts its own readers. Sum over the nodes.",
        "stream_",
    ),
    ("Alarms and the process", "", "alarm build_ log_ spans_ process_"),
    ("Clients, traffic and queues", "", ""),
];

#[test]
fn the_page_of_configuration_keys_is_current() {
    let mut page = heading("Configuration keys")
        + "[Configuration](../configuration.md) explains the file, environment variables, value formats and \
           reloading.\nA value marked *example* is not a default. `flockmq config reference` prints the same as a \
           commented file.\n\n## Top-level keys\n";
    let line_pattern = Regex::new(r"^#?(?:(\[+[\w.]+\]+)|(\w+) = (.*?)( +# no default)?)$").unwrap();
    let reference = flockmq(&["config", "reference"]);
    let (_, sections) = reference.split_once("\n\n").expect("an introduction");
    let (mut help, mut has_table) = (Vec::new(), false);
    for line in sections.lines().filter(|line| !line.is_empty()) {
        let Some(found) = line_pattern.captures(line) else {
            help.push(line.trim_start_matches("# "));
            continue;
        };
        let text = markdown(&std::mem::take(&mut help).join(" "));
        if let Some(section) = found.get(1) {
            writeln!(page, "\n## `{}`{}{text}", section.as_str(), if text.is_empty() { "" } else { "\n\n" })
                .unwrap();
            has_table = false;
            continue;
        }
        if !std::mem::replace(&mut has_table, true) {
            page += "\n| Key | Default | Description |\n|---|---|---|\n";
        }
        let example = if found.get(4).is_some() { "*example:* " } else { "" };
        writeln!(page, "| `{}` | {example}`{}` | {text} |", &found[2], found[3].replace('|', r"\|")).unwrap();
    }
    assert_current("keys.md", &page);
}

#[test]
fn the_page_of_commands_is_current() {
    let mut helps = Vec::new();
    collect_helps(&[], &mut helps);
    // Many commands share the options for reaching a node. Those of `alarms` that most others have are shown once.
    let options_of = |name: &str| options(&helps.iter().find(|it| it.0 == name).expect("a command").1);
    let mut common = options_of("flockmq alarms");
    common.retain(|it| !it.contains("--json") && !it.contains("--help"));
    let mut page = heading("Commands")
        + "This is the output of `flockmq --help` and of each command's `--help`.\n\n## Connection options\n\n\
           Commands that query a node accept these options, which are abbreviated below as `CONNECTION OPTIONS`.\n\n";
    writeln!(page, "```text\n{}\n```", common.join("\n")).unwrap();
    for (name, help) in &helps {
        let own = options(help);
        let mut help = help.clone();
        if common.iter().all(|option| own.contains(option)) {
            let kept: Vec<&str> = own.iter().filter(|it| !common.contains(it)).map(String::as_str).collect();
            let (before, rest) = help.split_once("\nOptions:\n").expect("options");
            let after = rest.find("\n\n").map_or("", |at| &rest[at..]);
            help = format!("{before}\nOptions:\n{}\n      CONNECTION OPTIONS{after}", kept.join("\n"));
        }
        let level = "#".repeat(name.split(' ').count().max(2));
        writeln!(page, "\n{level} {name}\n\n```text\n{}\n```", help.trim_end()).unwrap();
    }
    assert_current("commands.md", &page);
}

#[test]
fn the_page_of_metrics_is_current() {
    let mut rows: BTreeMap<&str, String> = BTreeMap::new();
    for metric in flockmq::node::all_metrics().descriptions() {
        let short = metric.name.trim_start_matches("flockmq_");
        let has = |prefixes: &str| prefixes.split(' ').any(|prefix| short.starts_with(prefix));
        let (section, ..) = METRIC_SECTIONS.iter().find(|it| has(it.2)).expect("the last takes all");
        let kind = metric.kind.as_str();
        let suffix = if kind == "counter" { "_total" } else { "" };
        let row = format!("| `{}{suffix}` | {kind} | {}. |\n", metric.name, metric.help);
        rows.entry(section).or_default().push_str(&row);
    }
    let mut page = heading("Metrics")
        + "`GET /metrics` returns OpenMetrics, or Prometheus text format 0.0.4 if the `Accept` header asks for it. A \
           metric with labels appears\nwith its first sample. The values of `reason` are listed under \
           [drop reasons](../alarms.md#drop-reasons),\n[connection refusal reasons](../alarms.md#connection-refusal-reasons) \
           and [rejection reasons](../internals/protocol.md#rejection-reasons).\n";
    let (rest, specific) = METRIC_SECTIONS.split_last().unwrap();
    for (section, introduction, _) in [rest].into_iter().chain(specific) {
        let gap = if introduction.is_empty() { "" } else { "\n\n" };
        let table = &rows[section];
        write!(
            page,
            "\n## {section}\n\n{introduction}{gap}| Metric | Type | Meaning |\n|---|---|---|\n{table}"
        )
        .unwrap();
    }
    assert_current("metrics.md", &page);
}

fn heading(title: &str) -> String {
    format!("<!-- Generated by tests/project/generated.rs. Do not edit. -->\n\n# {title}\n\n")
}

/// Turns the plain text of a key's help into Markdown, with links to the pages that it names.
fn markdown(help: &str) -> String {
    let special = Regex::new(r"[\\*_<\[\]$]").unwrap();
    let page = Regex::new(r"docs/([a-z-]+\.md)").unwrap();
    let escape = |(at, part): (usize, &str)| match at % 2 {
        0 => page.replace_all(&special.replace_all(part, r"\$0"), "[$1](../$1)").into_owned(),
        _ => part.to_owned(),
    };
    help.split('`').enumerate().map(escape).collect::<Vec<_>>().join("`").replace('|', r"\|")
}

/// Collects the name and the help of a command, and then those of its subcommands.
fn collect_helps(words: &[&str], helps: &mut Vec<(String, String)>) {
    let help = flockmq(&[words, &["--help"]].concat());
    helps.push(([&["flockmq"], words].concat().join(" "), help.clone()));
    let listed = help.split_once("\nCommands:\n").map_or("", |(_, rest)| rest.split("\n\n").next().unwrap());
    let names = listed.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    for name in names.filter(|name| !["", "help"].contains(name)) {
        collect_helps(&[words, &[name]].concat(), helps);
    }
}

/// The options of a help text, each as its flags with its description below them, so that alignment does not matter.
fn options(help: &str) -> Vec<String> {
    let listed = help.split_once("\nOptions:\n").map_or("", |(_, rest)| rest.split("\n\n").next().unwrap());
    let lines: Vec<&str> = listed.lines().collect();
    let is_continued = |line: &str| line.starts_with("       ");
    let option = |lines: &[&str]| {
        let text = lines.join("  ");
        let (flags, description) = text.trim_start().split_once("  ").unwrap_or((text.trim_start(), ""));
        let indent = if flags.starts_with("--") { "      " } else { "  " };
        let mut wrapped = vec![format!("{indent}{flags}"), " ".repeat(9)];
        for word in description.split_whitespace() {
            if 100 <= wrapped[wrapped.len() - 1].len() + word.len() {
                wrapped.push(" ".repeat(9));
            }
            write!(wrapped.last_mut().unwrap(), " {word}").unwrap();
        }
        wrapped.join("\n")
    };
    lines.chunk_by(|_, next| is_continued(next)).map(option).collect()
}

fn flockmq(arguments: &[&str]) -> String {
    let output = Command::new(env!("CARGO_BIN_EXE_flockmq")).args(arguments).env_clear().output().unwrap();
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn assert_current(name: &str, generated: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference").join(name);
    if std::env::var_os("UPDATE_MANUAL").is_some() {
        fs::write(&path, generated).unwrap();
    }
    let committed = fs::read_to_string(&path).unwrap_or_default();
    let difference = committed.lines().zip(generated.lines()).find(|(old, new)| old != new);
    assert!(
        committed == generated,
        "docs/reference/{name} is outdated: run `UPDATE_MANUAL=1 cargo test --test project generated`\n{difference:#?}"
    );
}
