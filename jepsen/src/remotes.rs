//! The systems at the far end of bridges. The program in `remotes/` runs their servers and their own client libraries.
//!
//! That program reads one order from each line, and answers with its observations since the last order and the line `done`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context, Result, bail};
use serde::Deserialize;

use crate::cell::Cell;
use crate::client::payload;
use crate::history::{History, Message, What};
use crate::needs;

/// The table `[remotes]` of a cell. The systems are those of `terms.bridges`.
#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Settings {
    /// Whether messages come in from the systems, each at `load.rate`, instead of going out to them.
    pub(crate) inward: bool,
    /// For a control: whether a relay before mosquitto acknowledges each message before it passes it on.
    pub(crate) early_ack: bool,
}

/// The running program. Dropping it stops the servers.
#[derive(Debug)]
pub(crate) struct Remotes {
    child: Child,
    answers: BufReader<ChildStdout>,
    /// Tells messages of this run from those of others.
    run: u64,
}

impl Remotes {
    /// Starts the servers in the calling thread's namespace. Also returns the bridges' configuration for the nodes.
    pub(crate) fn start(cell: &Cell, run: u64, directory: &Path) -> Result<(Self, String)> {
        let mut command = Command::new(python());
        command.arg("-B").arg(needs::home().join("remotes/main.py")).arg(directory).args(&cell.terms.bridges);
        command.args([
            format!("--run={run}"),
            format!("--nodes={}", cell.nodes),
            format!("--rate={}", cell.load.rate),
        ]);
        command.args(cell.remotes.inward.then_some("--inward"));
        command.args(cell.remotes.early_ack.then_some("--early-ack"));
        command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(File::create(directory.join("remotes.log"))?);
        let mut child = command.spawn().context("remotes/main.py")?;
        let answers = BufReader::new(child.stdout.take().context("it was piped")?);
        let mut remotes = Self { child, answers, run };
        remotes.order("prepare", &History::new())?;
        Ok((remotes, fs::read_to_string(directory.join("bridges.toml"))?))
    }

    /// Gives an order, waits until it is carried out, and records the observations that come with the answer.
    pub(crate) fn order(&mut self, order: &str, history: &History) -> Result<()> {
        writeln!(self.child.stdin.as_mut().context("it was piped")?, "{order}")?;
        for line in (&mut self.answers).lines() {
            let line = line?;
            if line == "done" {
                return Ok(());
            }
            let what = observation(&line, self.run, history);
            history.note(
                what.unwrap_or_else(|| What::Broken { why: format!("at the order {order:?}: {line}") }),
            );
        }
        bail!("the order {order:?} failed: see remotes.log")
    }
}

impl Drop for Remotes {
    fn drop(&mut self) {
        // `wait` closes the program's input, at whose end it stops the servers and exits.
        let _ = self.child.wait();
    }
}

/// Parses `sourced BRIDGE PAYLOAD` or `bridged BRIDGE PAYLOAD ID`.
fn observation(line: &str, run: u64, history: &History) -> Option<What> {
    match line.split(' ').collect::<Vec<_>>()[..] {
        ["sourced", bridge, hex] => {
            Some(What::Sourced { bridge: history.text(bridge), message: message(hex, run)? })
        }
        ["bridged", bridge, hex, id] => Some(What::Bridged {
            bridge: history.text(bridge),
            message: message(hex, run)?,
            id: id.to_owned(),
        }),
        _ => None,
    }
}

/// Finds the message of a payload in hexadecimal, if that is intact and from this run.
fn message(hex: &str, run: u64) -> Option<Message> {
    let bytes = (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(hex.get(at..at + 2)?, 16).ok());
    let (message, is_sound) = payload::read(run, &bytes.collect::<Option<Vec<u8>>>()?)?;
    is_sound.then_some(message)
}

/// The interpreter that has the client libraries. `jepsen/setup bridges` installs it after the servers.
pub(crate) fn python() -> PathBuf {
    needs::home().join("../target/servers/clients/bin/python")
}
