//! The archive of `flockmq doctor --bundle`.
//!
//! The archive holds chosen answers of the API, and copies no file. Logs, clients, topics and messages are never asked for.

use std::io;
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;
use flockmq_runtime::net::clock;
use serde_json::{Value, json};

use super::reason_of;
use crate::cli::api::{get, text};
use crate::cli::console::Failure;
use crate::config::Config;
use crate::node::doctor::{Diagnosis, shareable};

/// The checks whose sentences may quote a file or the error of another system, and so a secret or a payload.
const QUOTING_CHECKS: &[&str] = &["alarm", "bridge", "configuration", "dead_letter", "node", "source"];

/// The names and contents of the archive's files.
#[derive(Default)]
pub(super) struct Bundle(Vec<(String, String)>);

impl Bundle {
    /// Adds the settings, the cluster status and the ledger of each node, and the metrics of the one that is asked.
    pub(super) async fn fetch(&mut self, address: &str, diagnosis: &Diagnosis) {
        self.add("config.json", get(address, "/api/v1/config").await.map(without_secrets));
        self.add("metrics.txt", text(address, "/metrics").await);
        for (number, node) in diagnosis.nodes.iter().enumerate() {
            // The first node is the one that is asked.
            let way = if number == 0 { String::new() } else { format!("at/{}/", node.node_id) };
            for route in ["cluster", "ledger"] {
                let answer = get(address, &format!("/api/v1/{way}{route}")).await;
                self.add(
                    &format!("nodes/{}/{route}.json", node.node_id),
                    answer.map(|it| format!("{it:#}\n")),
                );
            }
        }
    }

    /// Adds the settings of a node that does not run.
    pub(super) fn add_config(&mut self, config: &Config) {
        let values = config.effective();
        let settings =
            values.iter().map(|(key, value, from)| json!({ "key": key, "value": value, "from": from }));
        let node = json!({ "node": config.node_name, "settings": settings.collect::<Vec<_>>() });
        self.add("config.json", Ok(without_secrets(json!({ "nodes": [node] }))));
    }

    /// Writes a compressed tar archive. It replaces only an empty file or another archive.
    pub(super) fn write(mut self, diagnosis: &Diagnosis, path: &Path) -> io::Result<()> {
        let is_archive = path.extension().is_some_and(|it| it == "gz" || it == "tgz");
        if !is_archive && path.metadata().is_ok_and(|it| 0 < it.len()) {
            return Err(io::Error::other("it exists, and its name does not end with .tar.gz"));
        }
        let mut report = json!(diagnosis);
        for finding in report["findings"].as_array_mut().into_iter().flatten() {
            if QUOTING_CHECKS.iter().any(|check| finding["check"] == *check) {
                (finding["text"], finding["remedy"]) = (json!("(not shown)"), json!("(not shown)"));
            }
        }
        self.add("doctor.json", Ok(format!("{report:#}\n")));
        let (system, processor) = (std::env::consts::OS, std::env::consts::ARCH);
        self.add(
            "version.txt",
            Ok(format!("flockmq {} on {system} {processor}\n", env!("CARGO_PKG_VERSION"))),
        );
        let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
        for (name, contents) in &self.0 {
            let mut header = tar::Header::new_gnu();
            header.set_size(contents.len() as u64);
            header.set_mode(0o644);
            header.set_mtime(clock::unix_ms() / 1_000);
            archive.append_data(&mut header, format!("flockmq-doctor/{name}"), contents.as_bytes())?;
        }
        std::fs::write(path, archive.into_inner()?.finish()?)
    }

    /// Adds a file, or the reason why it is missing.
    fn add(&mut self, name: &str, contents: Result<String, Failure>) {
        self.0.push(match contents {
            Ok(contents) => (name.to_owned(), contents),
            Err(failure) => (format!("{name}.error"), reason_of(failure)),
        });
    }
}

/// Prints an answer of `GET /api/v1/config` with only those values that strangers may see.
fn without_secrets(mut answer: Value) -> String {
    let nodes = answer.get_mut("nodes").and_then(Value::as_array_mut).into_iter().flatten();
    let settings = nodes.filter_map(|node| node.get_mut("settings")?.as_array_mut()).flatten();
    for setting in settings.filter(|setting| setting.is_object()) {
        let [key, value] = ["key", "value"].map(|field| setting[field].as_str().unwrap_or_default());
        setting["value"] = json!(shareable(key, value));
    }
    format!("{answer:#}\n")
}
