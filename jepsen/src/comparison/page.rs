//! The report as Markdown: the systems with their promises, and the table of results.

use super::plan::Row;
use crate::check::Verdict;
use crate::run::{Outcome, Summary};

/// The whole page. `notes` name the systems that were skipped.
pub(crate) fn page(
    rows: &[Row<'_>],
    summaries: &[Summary],
    notes: &[String],
    seconds: u64,
    seed: u64,
) -> String {
    let mut lines = vec!["| system | setup | promise |".to_owned(), "|---|---|---|".to_owned()];
    for same in rows.chunk_by(|one, other| one.system.name == other.system.name) {
        let Some(Row { system, cell, .. }) = same.first().filter(|row| row.cell.bug.is_none()) else {
            continue;
        };
        let version = cell.broker.version().unwrap_or_else(|| "of unknown version".to_owned());
        lines.push(format!("| {} {version} | {} | {} |", system.title, system.setup, system.promise));
    }
    lines.push(format!(
        "\nEach row is one run with {seconds} s of faults and seed {seed}. Bold figures break MQTT's rules for that QoS.\n\
         A dagger (†) marks a fault outside the system's promise.\n"
    ));
    lines.push(
        "| system | fault | QoS | faults | acknowledged | owed | lost | duplicated | reordered |".to_owned(),
    );
    lines.push("|---|---|--:|--:|--:|--:|--:|--:|--:|".to_owned());
    let mut remarks: Vec<String> = notes.iter().map(|note| format!("- Skipped {note}")).collect();
    for row in rows {
        let summary = summaries.iter().find(|summary| summary.cell == row.cell.name);
        let bug = row.cell.bug.as_ref().map(|bug| format!(" with the bug `{bug}`")).unwrap_or_default();
        let (system, fault, qos) =
            (format!("{}{bug}", row.system.title), &row.fault.title, row.cell.load.qos);
        let dagger = if row.is_promised() { "" } else { " †" };
        let figures = summary.and_then(|it| figures(it, qos)).unwrap_or_else(|| ["-"; 6].join(" | "));
        lines.push(format!("| {system} | {fault}{dagger} | {qos} | {figures} |"));
        remarks
            .extend(remark(row, summary).map(|remark| format!("- {system}, {fault}, QoS {qos}: {remark}")));
    }
    if !remarks.is_empty() {
        lines.push(format!("\n{}", remarks.join("\n")));
    }
    lines.join("\n") + "\n"
}

fn verdict<'a>(summary: &'a Summary, check: &str) -> Option<&'a Verdict> {
    summary.verdicts.iter().find(|verdict| verdict.check == check)
}

/// The numeric columns of a run. `None` if it ended before its final drain, when nothing can be called lost.
fn figures(summary: &Summary, qos: u8) -> Option<String> {
    let (delivery, order) = (verdict(summary, "C1").filter(|_| summary.is_drained)?, verdict(summary, "C4")?);
    let figure = |name: &str| order.figures.get(name).map(|value| *value as u64);
    let marked = |count: u64| if count == 0 { grouped(count) } else { format!("**{}**", grouped(count)) };
    let doubled = figure("duplicates")?;
    let columns = [
        grouped(summary.faults),
        grouped(summary.acked),
        grouped(delivery.checked),
        marked(delivery.violations),
        if qos == 2 { marked(doubled) } else { grouped(doubled) },
        marked(figure("disordered")?),
    ];
    Some(columns.join(" | "))
}

/// The reason why a row has no figures, or why its figures need care.
fn remark(row: &Row<'_>, summary: Option<&Summary>) -> Option<String> {
    let Some(summary) = summary else { return Some("no time was left".to_owned()) };
    let broken = verdict(summary, "whole").and_then(|whole| whole.told.first());
    let is_unseen = row.cell.bug.is_some() && summary.outcome == Outcome::Red;
    let unproven = summary.why.iter().find(|why| why.starts_with("below the floor"));
    let other = summary.why.last().filter(|_| is_unseen || summary.outcome == Outcome::Invalid);
    broken.or(unproven).or(other).map(|why| why.replace('\n', " "))
}

/// A number with commas between its thousands.
fn grouped(number: u64) -> String {
    match number {
        ..1_000 => number.to_string(),
        _ => format!("{},{:03}", grouped(number / 1_000), number % 1_000),
    }
}
