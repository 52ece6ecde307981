//! Checks the TLS files as the next start would read them.

use flockmq_api::doctor::{Finding, Severity};
use flockmq_runtime::net::clock;
use flockmq_runtime::tls::{FileError, Loaded};

use crate::config::Config;

const CHECK: &str = "certificate";
const WARNING_DAYS: u64 = 14;
const DAY_MS: u64 = 86_400_000;
const REPLACE: &str = "Replace the files. A running node loads new ones automatically within seconds.";

pub(super) fn examine(config: &Config) -> Vec<Finding> {
    let listeners = config.server.listeners.iter().map(|it| (it.name.as_str(), it.tls.as_ref()));
    let servers = listeners.chain([("http", config.http.tls.as_ref())]);
    let servers = servers.filter_map(|(name, tls)| Some((name, Loaded::read(tls?, &[]))));
    let cluster =
        config.cluster.iter().filter_map(|it| Some(("cluster", Loaded::read_for_node(it.tls.as_ref()?))));
    servers.chain(cluster).map(|(name, files)| judge(name, files, clock::unix_ms()).about(name)).collect()
}

fn judge(server: &str, files: Result<Loaded, FileError>, now_ms: u64) -> Finding {
    let files = match files {
        Ok(files) => files,
        Err(error) => {
            let text = format!("The TLS files of {server} would fail the next start: {error}.");
            return Finding::new(CHECK, Severity::Critical, text, REPLACE);
        }
    };
    let first =
        (0..=WARNING_DAYS).find_map(|days| Some((days, files.expired(now_ms + days * DAY_MS).next()?)));
    let Some((days, path)) = first else {
        return Finding::passed(
            CHECK,
            format!("The certificates of {server} are valid for more than {WARNING_DAYS} days."),
        );
    };
    let (severity, end) = match days {
        0 => (Severity::Critical, "has expired".to_owned()),
        1 => (Severity::Warning, "expires within a day".to_owned()),
        _ => (Severity::Warning, format!("expires within {days} days")),
    };
    Finding::new(CHECK, severity, format!("The certificate {} of {server} {end}.", path.display()), REPLACE)
}
