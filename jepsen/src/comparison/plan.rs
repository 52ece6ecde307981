//! The plan of the report (`scenarios/report/plan.toml`), and its expansion into one cell per row.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use toml::{Table, Value};

use crate::cell::Cell;
use crate::needs;

/// The systems, faults and seeded bugs of the report. Each `cell` holds keys of a [`Cell`].
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Plan {
    /// The keys that all rows share.
    cell: Table,
    system: Vec<System>,
    fault: Vec<Fault>,
    bug: Vec<Bug>,
}

/// A broker with its setup and its own promise.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct System {
    pub(super) name: String,
    pub(super) title: String,
    /// Systems with the same lane run one after the other.
    pub(super) lane: u8,
    /// The levels that the system supports.
    qos: Vec<u8>,
    pub(super) setup: String,
    /// A quotation with its source.
    pub(super) promise: String,
    /// The faults that the promise does not cover.
    outside: Vec<String>,
    cell: Table,
}

/// A fault that every system gets.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Fault {
    name: String,
    pub(super) title: String,
    #[serde(default)]
    needs_cluster: bool,
    #[serde(default)]
    cell: Table,
}

/// A seeded bug, and the row of the first system in which it must show.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Bug {
    name: String,
    fault: String,
    qos: u8,
    must_fail: String,
}

/// One run of the report.
#[derive(Debug)]
pub(crate) struct Row<'a> {
    pub(super) system: &'a System,
    pub(super) fault: &'a Fault,
    pub(crate) cell: Cell,
}

impl Row<'_> {
    /// Whether the system's promise covers the fault.
    pub(super) fn is_promised(&self) -> bool {
        !self.system.outside.contains(&self.fault.name)
    }
}

impl Plan {
    pub(crate) fn read(home: &Path) -> Result<Self> {
        let path = home.join("scenarios/report/plan.toml");
        let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        toml::from_str(&text).with_context(|| path.display().to_string())
    }

    /// All rows, in the order of the table.
    pub(crate) fn rows(&self) -> Result<Vec<Row<'_>>> {
        let mut rows = Vec::new();
        for system in &self.system {
            for name in &system.outside {
                self.fault(name)?;
            }
            for fault in &self.fault {
                for qos in &system.qos {
                    let row = self.row(system, fault, *qos)?;
                    if row.cell.in_cluster() || !fault.needs_cluster {
                        rows.push(row);
                    }
                }
            }
        }
        for bug in &self.bug {
            let system = self.system.first().context("there is no system")?;
            let mut row = self.row(system, self.fault(&bug.fault)?, bug.qos)?;
            row.cell.name = format!("report-bug-{}", bug.name.replace('_', "-"));
            row.cell.about += &format!(", with the bug {}", bug.name);
            (row.cell.bug, row.cell.must_fail) = (Some(bug.name.clone()), vec![bug.must_fail.clone()]);
            row.cell.validate()?;
            rows.push(row);
        }
        Ok(rows)
    }

    /// The rows of the named systems, or of all, that can run on this machine, and a reason for each system that
    /// cannot.
    pub(crate) fn runnable(&self, names: &[&str]) -> Result<(Vec<Row<'_>>, Vec<String>)> {
        let known: Vec<&str> = self.system.iter().map(|system| system.name.as_str()).collect();
        ensure!(names.iter().all(|name| known.contains(name)), "the systems are {}", known.join(", "));
        let (mut rows, mut notes) = (self.rows()?, BTreeSet::new());
        rows.retain(|row| names.is_empty() || names.contains(&row.system.name.as_str()));
        rows.retain(|row| {
            let Some(why) = needs::missing(&row.cell) else { return true };
            notes.insert(format!("{}: {why}", row.system.title));
            false
        });
        Ok((rows, notes.into_iter().collect()))
    }

    fn fault(&self, name: &str) -> Result<&Fault> {
        self.fault.iter().find(|it| it.name == name).with_context(|| format!("there is no fault {name:?}"))
    }

    fn row<'a>(&self, system: &'a System, fault: &'a Fault, qos: u8) -> Result<Row<'a>> {
        let name = format!("report-{}-{}-qos{qos}", system.name, fault.name);
        let mut keys = self.cell.clone();
        merge(&mut keys, &system.cell);
        merge(&mut keys, &fault.cell);
        let mut cell: Cell = keys.try_into().with_context(|| name.clone())?;
        cell.about = format!("{} at QoS {qos}, fault: {}", system.title, fault.title);
        cell.load.qos = qos;
        cell.floor.faults = u64::from(!cell.nemesis.is_empty());
        if qos == 2 {
            cell.terms.checks.push("C3".to_owned());
        }
        cell.validate().with_context(|| name.clone())?;
        cell.name = name;
        Ok(Row { system, fault, cell })
    }
}

/// Copies the keys of `from` over those of `into`, table by table.
fn merge(into: &mut Table, from: &Table) {
    for (key, value) in from {
        match (into.get_mut(key), value) {
            (Some(Value::Table(old)), Value::Table(new)) => merge(old, new),
            _ => _ = into.insert(key.clone(), value.clone()),
        }
    }
}
