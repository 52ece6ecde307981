//! Tables that fit the terminal: the least important columns are dropped first, and cells never wrap.

use std::io::{self, IsTerminal as _};

use comfy_table::presets::{NOTHING, UTF8_HORIZONTAL_ONLY};
use comfy_table::{ContentArrangement, Table};
use flockmq_mqtt::visible::visible;
use unicode_width::UnicodeWidthStr as _;

/// Columns dropped on a narrow terminal, in this order. A wider terminal or `--json` shows them all.
const EXPENDABLE: &[&str] = &[
    "epoch",
    "incarnation",
    "digest",
    "clean",
    "keep alive",
    "from it",
    "bytes",
    "expiry",
    "version",
    "agrees",
    "unacked",
    "in flight",
    "seen",
    "lag",
    "link",
];
/// Columns dropped only after the remaining cells have been shortened.
const EXPENDABLE_AT_LAST: &[&str] = &["subs", "qos", "publisher", "queued", "connected", "user", "address"];
/// Spaces between two columns.
const GAP: usize = 2;
/// Smallest column widths: the first while other columns can still be dropped, the second after that.
const NARROW: usize = 24;
const NARROWEST: usize = 8;

/// The terminal's width; `None` if unknown, as when writing to a file.
pub(super) fn width() -> Option<usize> {
    if io::stdout().is_terminal()
        && let Some(width) = Table::new().width()
    {
        return Some(width.into());
    }
    // Programs such as `watch` set this variable.
    std::env::var("COLUMNS").ok()?.parse().ok()
}

/// The table as lines without blanks at their ends. `has_rules` draws lines between head and body.
pub(super) fn render(
    header: &[&str],
    rows: impl IntoIterator<Item = Vec<String>>,
    width: Option<usize>,
    has_rules: bool,
) -> String {
    let mut columns: Vec<Vec<String>> = header.iter().map(|name| vec![(*name).to_owned()]).collect();
    for row in rows {
        for (column, cell) in columns.iter_mut().zip(row) {
            column.push(visible(&cell).into_owned());
        }
    }
    if let Some(width) = width {
        // A horizontal rule extends across the padding after the last column.
        fit(&mut columns, width.saturating_sub(usize::from(has_rules)));
    }
    let mut table = Table::new();
    table.load_preset(if has_rules { UTF8_HORIZONTAL_ONLY } else { NOTHING });
    table.set_content_arrangement(ContentArrangement::Disabled);
    let lines = columns.first().map_or(0, Vec::len);
    let line = |n: usize| columns.iter().map(move |column| column[n].as_str());
    table.set_header(line(0));
    for n in 1..lines {
        table.add_row(line(n));
    }
    // The ruled style adds one blank of its own between columns.
    let padding = GAP as u16 - u16::from(has_rules);
    table.column_iter_mut().for_each(|column| _ = column.set_padding((0, padding)));
    let text = table.to_string();
    text.lines().map(str::trim_end).collect::<Vec<_>>().join("\n")
}

fn width_of(column: &[String]) -> usize {
    column.iter().map(|cell| cell.width()).max().unwrap_or_default()
}

fn fit(columns: &mut Vec<Vec<String>>, width: usize) {
    for (expendable, narrowest) in [(EXPENDABLE, NARROW), (EXPENDABLE_AT_LAST, NARROWEST)] {
        for name in expendable {
            if excess(columns, width) == 0 || columns.len() < 3 {
                break;
            }
            columns.retain(|column| column[0] != *name);
        }
        narrow(columns, width, narrowest);
    }
}

/// Number of characters by which a line exceeds the width.
fn excess(columns: &[Vec<String>], width: usize) -> usize {
    let all = columns.iter().map(|column| width_of(column) + GAP).sum::<usize>();
    all.saturating_sub(width + GAP)
}

/// Shortens the widest texts.
fn narrow(columns: &mut [Vec<String>], width: usize, narrowest: usize) {
    loop {
        let excess = excess(columns, width);
        let Some(widest) = columns.iter_mut().max_by_key(|column| width_of(column)) else { return };
        let own = width_of(widest);
        // Shorten in small steps, since other columns may be equally wide.
        let wanted = own.saturating_sub(excess.min(4)).max(narrowest);
        if excess == 0 || own <= wanted {
            return;
        }
        widest.iter_mut().skip(1).for_each(|cell| shorten(cell, wanted));
        if width_of(widest) == own {
            return; // The header determines the width.
        }
    }
}

fn shorten(cell: &mut String, width: usize) {
    if cell.width() <= width {
        return;
    }
    while width <= cell.width() && cell.pop().is_some() {}
    cell.push('…');
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENTS: &[&str] = &[
        "node",
        "client",
        "user",
        "address",
        "version",
        "connected",
        "keep alive",
        "subs",
        "queued",
        "epoch",
    ];

    fn rows() -> Vec<Vec<String>> {
        [
            [
                "node1",
                "kitchen-lamp",
                "home",
                "192.168.1.17:50412",
                "3.1.1",
                "3days 4h 2m 17s",
                "1m",
                "2",
                "0",
                "0193f0c2a1b2c3d4-0a1b2c3d",
            ],
            [
                "node2",
                "zigbee2mqtt_0x00158d0001a2b3c4_living_room",
                "",
                "[2001:db8::17]:50412",
                "5.0",
                "12s",
                "1m",
                "131",
                "20",
                "0193f0c2a1b2c3d5-0a1b2c3e",
            ],
            ["node2", "тепло\u{202e}", "", "10.0.0.9:1024", "5.0", "12s", "off", "0", "0", ""],
        ]
        .map(|row| row.map(str::to_owned).to_vec())
        .to_vec()
    }

    #[test]
    fn a_narrow_terminal_has_the_columns_that_matter_most() {
        let screens = [60, 80, 120].map(|width| {
            let shown = render(CLIENTS, rows(), Some(width), false);
            assert!(shown.lines().all(|line| line.width() <= width), "{shown}");
            let ruled = render(CLIENTS, rows(), Some(width), true);
            assert!(ruled.lines().all(|line| line.width() <= width), "{ruled}");
            format!("{width} columns:\n{shown}\n")
        });
        assert_eq!(screens.join("\n"), include_str!("table/screens.txt"), "\n{}", screens.join("\n"));
    }

    #[test]
    fn table_without_a_width_is_not_truncated() {
        let shown = render(CLIENTS, rows(), None, false);
        assert!(
            shown.contains("zigbee2mqtt_0x00158d0001a2b3c4_living_room")
                && shown.contains("0193f0c2a1b2c3d5-0a1b2c3e")
        );
    }
}
