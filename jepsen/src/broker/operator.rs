//! Operator actions on a node, through the CLI.

use std::ffi::OsStr;
use std::fs;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::process::Signal;

use super::{Brokers, name, status};
use crate::history::Node;
use crate::net;

/// Timeout for peers to declare a node down, so that it can be forgotten.
const DOWN_PATIENCE: Duration = Duration::from_secs(15);

/// The ways to stop a node gracefully.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    Signal,
    Leave,
    Drain,
}

impl Brokers {
    /// Stops a node and waits up to `patience` for its exit. Returns whether the exit code was 0.
    pub(crate) fn stop(&mut self, node: Node, how: Stop, patience: Duration) -> Result<bool> {
        let told = match how {
            Stop::Signal => self.signal(node, Signal::TERM),
            Stop::Leave => self.ask(node, &["cluster", "leave"]),
            Stop::Drain => self.ask(node, &["cluster", "drain"]),
        };
        let ended_well = self.wait_end(node, patience)?;
        told?;
        Ok(ended_well)
    }

    /// Makes the cluster forget a killed node, and deletes the node's data.
    pub(crate) fn forget(&self, node: Node, keeps_seeds: bool) -> Result<()> {
        let other = self.any_other(node)?;
        let id = self.wait_down(node, other)?;
        self.ask(other, &["cluster", "forget", &id])?;
        self.delete_data(node)?;
        if keeps_seeds { Ok(()) } else { self.configure(node, &[]) }
    }

    /// Empties the data directory of a node that does not run.
    pub(crate) fn delete_data(&self, node: Node) -> Result<()> {
        // The directory itself may be a mount point.
        for entry in fs::read_dir(self.data(node))? {
            let path = entry?.path();
            if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
        }
        Ok(())
    }

    /// Joins a node without seeds to the cluster.
    pub(crate) fn join(&self, node: Node) -> Result<()> {
        self.ask(node, &["cluster", "join", &self.mesh(self.any_other(node)?)])
    }

    pub(super) fn any_other(&self, node: Node) -> Result<Node> {
        let others = (0..self.plan.nodes).filter(|other| *other != node);
        others.into_iter().find(|other| self.runs(*other)).context("no other node runs")
    }

    /// Waits until `observer` reports `node` as down. Returns the id of `node`.
    fn wait_down(&self, node: Node, observer: Node) -> Result<String> {
        let deadline = Instant::now() + DOWN_PATIENCE;
        while Instant::now() < deadline {
            let peers = status(observer).map(|status| status.nodes).unwrap_or_default();
            if let Some(peer) = peers.into_iter().find(|peer| peer.name == name(node) && peer.state == "down")
            {
                return Ok(peer.id);
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        bail!("{} does not take {} for down after {DOWN_PATIENCE:?}", name(observer), name(node))
    }

    /// From its next start on the node runs the other release: a newer or an older one.
    pub(crate) fn change_release(&mut self, node: Node) -> Result<()> {
        let other = self.directory.join("other");
        if !other.exists() {
            let program =
                std::env::var_os("FLOCKMQ_OTHER").context("FLOCKMQ_OTHER names no other release")?;
            fs::copy(program, &other)?;
        }
        if !self.changed.remove(&node) {
            self.changed.insert(node);
        }
        Ok(())
    }

    /// Checks a damaged store, exports the readable entries and imports them into a new store. Returns the
    /// amount saved, as text.
    pub(crate) fn save_store(&self, node: Node) -> Result<String> {
        let (data, saved) = (self.data(node), self.file(node, "saved"));
        let found = self.run(&["store".as_ref(), "check".as_ref(), data.as_os_str()]);
        ensure!(found.is_err(), "{} refuses its store, and `store check` finds nothing wrong", name(node));
        // Remove the export from an earlier recovery.
        let _ = fs::remove_file(&saved);
        let exported =
            self.run(&["store".as_ref(), "export".as_ref(), data.as_os_str(), saved.as_os_str()]).is_ok();
        fs::remove_dir_all(data.join("store"))?;
        fs::remove_file(data.join("last-commit"))?;
        if !exported {
            return Ok("nothing".to_owned());
        }
        self.run(&["store".as_ref(), "import".as_ref(), data.as_os_str(), saved.as_os_str()])?;
        let lines = fs::read_to_string(&saved)?.lines().count();
        Ok(format!("{} entries", lines.saturating_sub(2)))
    }

    /// The last line of the node's log.
    pub(crate) fn last_words(&self, node: Node) -> String {
        let log = fs::read(self.log(node)).unwrap_or_default();
        String::from_utf8_lossy(&log).lines().last().unwrap_or_default().to_owned()
    }

    /// Runs a CLI command against a running node.
    pub(super) fn ask(&self, node: Node, arguments: &[&str]) -> Result<()> {
        let address = format!("{}:8080", net::client_address(node));
        let arguments: Vec<&OsStr> =
            arguments.iter().copied().chain(["--node", &address]).map(OsStr::new).collect();
        self.run(&arguments)
    }

    fn run(&self, arguments: &[&OsStr]) -> Result<()> {
        let output = Command::new(&self.program).args(arguments).output()?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "{arguments:?}: {}, {}", output.status, error.trim());
        Ok(())
    }
}
