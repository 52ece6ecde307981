//! The self-contained HTML report of a run: verdicts, and a timeline of operations, latencies and faults.

use std::collections::{BTreeMap, HashMap};
use std::fmt::Write;

use crate::history::{Log, MS, Message, Nanos, What};
use crate::run::{Outcome, Summary};

/// Width of the drawing.
const WIDTH: f64 = 1_100.0;
/// Height of one lane.
const LANE: f64 = 120.0;
/// Time that one column stands for.
const COLUMN: Nanos = 250 * MS;

const STYLE: &str = "body{font:14px/1.45 system-ui,sans-serif;max-width:1140px;margin:2em auto;padding:0 1em;color:#222}\
    table{border-collapse:collapse;margin:1em 0}td,th{padding:.25em .8em;border-bottom:1px solid #ddd;text-align:left;\
    vertical-align:top}code{background:#f3f3f3;padding:.1em .3em}.green{color:#1a7f37}.red{color:#c62828}\
    .invalid{color:#9a6700}svg{display:block;margin:.3em 0 1.2em}svg text{font-size:11px;fill:#555}\
    @media(prefers-color-scheme:dark){body{background:#161616;color:#ddd}td,th{border-color:#333}code{background:#2a2a2a}\
    svg text{fill:#aaa}}";

/// The page of one run.
pub(super) fn page(summary: &Summary, log: &Log) -> String {
    let mut html = head(&format!("{} · seed {}", summary.cell, summary.seed));
    let _ = write!(
        html,
        "<h1>{} <span class={}>{}</span></h1><p>{}</p><p><code>{}</code></p>",
        escape(&summary.cell),
        name(summary.outcome),
        name(summary.outcome),
        escape(&summary.about),
        escape(&summary.command),
    );
    for why in &summary.why {
        let _ = write!(html, "<p class={}>{}</p>", name(summary.outcome), escape(why));
    }
    let _ = write!(
        html,
        "<p>{} published, {} acknowledged, {} delivered, {} faults in {} s.</p>",
        summary.published, summary.acked, summary.delivered, summary.faults, summary.fault_seconds
    );
    html.push_str(&timeline(log));
    html.push_str("<table><tr><th>check<th>looked at<th>violations<th>figures<th>such as</tr>");
    for verdict in &summary.verdicts {
        let figures: Vec<String> =
            verdict.figures.iter().map(|(name, value)| format!("{name} {value}")).collect();
        let told: Vec<String> = verdict.told.iter().map(|it| escape(it)).collect();
        let _ = write!(
            html,
            "<tr><td>{}<td>{}<td>{}<td>{}<td>{}</tr>",
            verdict.check,
            verdict.checked,
            verdict.violations,
            figures.join("<br>"),
            told.join("<br>")
        );
    }
    html.push_str("</table>");
    html
}

/// The page of several runs.
pub(crate) fn overview(title: &str, summaries: &[Summary], notes: &[String]) -> String {
    let mut html = head(title);
    let _ = write!(html, "<h1>{}</h1>", escape(title));
    for note in notes {
        let _ = write!(html, "<p class=invalid>{}</p>", escape(note));
    }
    html.push_str(
        "<table><tr><th>cell<th>seed<th>outcome<th>acknowledged<th>delivered<th>faults<th>seconds<th></tr>",
    );
    for summary in summaries {
        let folder = summary.files.file_name().unwrap_or_default().to_string_lossy();
        let _ = write!(
            html,
            "<tr><td><a href=\"{}/report.html\">{}</a><td>{}<td class={}>{}<td>{}<td>{}<td>{}<td>{:.0}<td>{}</tr>",
            escape(&folder),
            escape(&summary.cell),
            summary.seed,
            name(summary.outcome),
            name(summary.outcome),
            summary.acked,
            summary.delivered,
            summary.faults,
            summary.seconds,
            summary.why.iter().map(|it| escape(it)).collect::<Vec<_>>().join("<br>"),
        );
    }
    html.push_str("</table>");
    html
}

fn head(title: &str) -> String {
    let title = escape(title);
    format!("<!doctype html><html lang=en><meta charset=utf-8><title>{title}</title><style>{STYLE}</style>")
}

fn name(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Green => "green",
        Outcome::Red => "red",
        Outcome::Invalid => "invalid",
    }
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
}

/// Numbers of one column of time.
#[derive(Default)]
struct Column {
    acked: u64,
    delivered: u64,
    latencies: Vec<Nanos>,
}

fn timeline(log: &Log) -> String {
    let end = log.end().max(1);
    let mut columns: BTreeMap<u64, Column> = BTreeMap::new();
    let mut invoked: HashMap<Message, Nanos> = HashMap::new();
    for event in &log.events {
        let column = event.at / COLUMN;
        match event.what {
            What::Publish { message, .. } => {
                invoked.entry(message).or_insert(event.at);
            }
            What::Acked { message, .. } => {
                let column = columns.entry(column).or_default();
                column.acked += 1;
                column.latencies.extend(invoked.get(&message).map(|at| event.at - at));
            }
            What::Delivered { .. } => columns.entry(column).or_default().delivered += 1,
            _ => {}
        }
    }
    let x = |at: Nanos| at as f64 / end as f64 * WIDTH;
    let bands = bands(log, x);
    let lane = |title: &str, lines: &[(&str, Vec<(f64, f64)>)]| {
        let top = lines.iter().flat_map(|(_, points)| points.iter().map(|point| point.1)).fold(1.0, f64::max);
        let mut svg = format!("<svg viewBox=\"0 0 {WIDTH} {}\" width=\"100%\">{bands}", LANE + 14.0);
        for (colour, points) in lines {
            let path: Vec<String> =
                points.iter().map(|(x, y)| format!("{x:.1},{:.1}", 14.0 + LANE - y / top * LANE)).collect();
            let _ = write!(
                svg,
                "<polyline fill=none stroke=\"{colour}\" stroke-width=1.3 points=\"{}\"/>",
                path.join(" ")
            );
        }
        let _ = write!(svg, "<text x=4 y=11>{title}; top {top:.1}; {:.1} s</text></svg>", end as f64 / 1e9);
        svg
    };
    let points = |value: &dyn Fn(&Column) -> f64| -> Vec<(f64, f64)> {
        let empty = Column::default();
        (0..=end / COLUMN).map(|it| (x(it * COLUMN), value(columns.get(&it).unwrap_or(&empty)))).collect()
    };
    let per_second = 1e9 / COLUMN as f64;
    let quantile = |column: &Column, share: f64| {
        let mut latencies = column.latencies.clone();
        latencies.sort_unstable();
        let place = ((latencies.len() as f64 - 1.0) * share).round().max(0.0) as usize;
        latencies.get(place).map_or(0.0, |it| *it as f64 / 1e6)
    };
    let rates = lane(
        "each second: acknowledged (blue), delivered (green)",
        &[
            ("#1f6feb", points(&|column| column.acked as f64 * per_second)),
            ("#2da44e", points(&|column| column.delivered as f64 * per_second)),
        ],
    );
    let latencies = lane(
        "milliseconds to the acknowledgement: median (blue), 99 of 100 (orange)",
        &[
            ("#1f6feb", points(&|column| quantile(column, 0.5))),
            ("#d4761b", points(&|column| quantile(column, 0.99))),
        ],
    );
    format!("{rates}{latencies}")
}

/// Faults as bands over the whole height.
fn bands(log: &Log, x: impl Fn(Nanos) -> f64) -> String {
    let mut open: BTreeMap<u32, (Nanos, String, String)> = BTreeMap::new();
    let mut svg = String::new();
    let mut band = |begin: Nanos, end: Nanos, kind: &str, detail: &str| {
        let colour = match kind {
            "kill" | "restart" => "#c62828",
            "stop" | "cpu" => "#8250df",
            _ => "#e0a100",
        };
        let _ = write!(
            svg,
            "<rect x=\"{:.1}\" y=0 width=\"{:.1}\" height=\"100%\" fill=\"{colour}\" opacity=0.18>\
             <title>{} {}</title></rect>",
            x(begin),
            (x(end) - x(begin)).max(1.0),
            escape(kind),
            escape(detail)
        );
    };
    for event in &log.events {
        match &event.what {
            What::Fault { id, kind, detail, .. } => {
                open.insert(*id, (event.at, kind.clone(), detail.clone()));
            }
            What::Healed { id } => {
                if let Some((begin, kind, detail)) = open.remove(id) {
                    band(begin, event.at, &kind, &detail);
                }
            }
            _ => {}
        }
    }
    for (begin, kind, detail) in open.into_values() {
        band(begin, log.end(), &kind, &detail);
    }
    svg
}
