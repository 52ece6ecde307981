//! The output of a run: a JSON summary, an HTML page with a timeline, and the full history after a failure.

mod page;

use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::Path;

use anyhow::Result;

use crate::history::Log;
use crate::run::{Outcome, Summary};

pub(crate) use page::overview;

/// Writes everything into the run's directory.
pub(crate) fn write(summary: &Summary, log: &Log, directory: &Path) -> Result<()> {
    fs::write(directory.join("summary.json"), serde_json::to_vec_pretty(summary)?)?;
    fs::write(directory.join("report.html"), page::page(summary, log))?;
    if summary.outcome != Outcome::Green || std::env::var_os("JEPSEN_KEEP").is_some() {
        let mut file = BufWriter::new(File::create(directory.join("history.jsonl"))?);
        serde_json::to_writer(&mut file, &serde_json::json!({ "texts": log.texts }))?;
        for event in &log.events {
            file.write_all(b"\n")?;
            serde_json::to_writer(&mut file, event)?;
        }
        file.flush()?;
    }
    Ok(())
}
