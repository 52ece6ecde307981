//! Tables that fit the terminal: the least important columns are dropped first, and long cells wrap. No text is cut.

use std::io::{self, IsTerminal as _};

use comfy_table::presets::{NOTHING, UTF8_HORIZONTAL_ONLY};
use comfy_table::{ContentArrangement, Table};
use flockmq_mqtt::visible::visible;
use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

/// Columns dropped on a narrow terminal, in this order. A wider terminal or `--json` shows them all.
const EXPENDABLE: &[&str] = &[
    "epoch",
    "incarnation",
    "digest",
    "clean",
    "keep alive",
    "awaiting rel",
    "bytes",
    "expiry",
    "version",
    "in sync",
    "unacked",
    "in flight",
    "seen",
    "lag",
    "link",
];
/// Columns dropped only if wrapping would leave the others too narrow.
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
        columns = fit(columns, width.saturating_sub(usize::from(has_rules)));
    }
    let mut table = Table::new();
    table.load_style(if has_rules { UTF8_HORIZONTAL_ONLY } else { NOTHING });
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

/// A column's cells, the first of which is its heading, and the width of the widest.
struct Column {
    cells: Vec<String>,
    width: usize,
}

impl Column {
    fn new(cells: Vec<String>) -> Self {
        Self { width: cells.iter().map(|cell| cell.width()).max().unwrap_or_default(), cells }
    }

    /// The width when cells wrap at `limit`. A heading of ordinary length stays on one line.
    fn width_at(&self, limit: usize) -> usize {
        self.width.min(limit.max(self.cells[0].width().min(NARROW)))
    }
}

/// Drops columns and wraps the widest ones, until a line has at most `width` characters.
fn fit(columns: Vec<Vec<String>>, width: usize) -> Vec<Vec<String>> {
    let mut columns: Vec<Column> = columns.into_iter().map(Column::new).collect();
    let fits = |columns: &[Column], limit| {
        columns.iter().map(|column| column.width_at(limit) + GAP).sum::<usize>().saturating_sub(GAP) <= width
    };
    for (expendable, limit) in [(EXPENDABLE, usize::MAX), (EXPENDABLE_AT_LAST, NARROW)] {
        for name in expendable {
            if fits(&columns, limit) || columns.len() < 3 {
                break;
            }
            columns.retain(|column| column.cells[0] != *name);
        }
    }
    let limit = (NARROWEST..=width).rev().find(|limit| fits(&columns, *limit)).unwrap_or(NARROWEST);
    let wrapped =
        |column: &Column| column.cells.iter().map(|cell| wrap(cell, column.width_at(limit))).collect();
    columns.iter().map(wrapped).collect()
}

/// Breaks a text into lines of at most `width`: at a blank, else behind a level or part of a name, else anywhere.
fn wrap(mut text: &str, width: usize) -> String {
    if text.width() <= width {
        return text.to_owned();
    }
    let mut lines = Vec::new();
    while let Some(end) = overflow(text, width) {
        let (head, tail) = text.split_at(end);
        let blank = if tail.starts_with(' ') { Some(end) } else { head.rfind(' ') };
        let behind = |marks: &[char]| head.rfind(marks).map(|at| at + 1);
        let cut = blank.or_else(|| behind(&['/'])).or_else(|| behind(&['_', '-', '.', ':'])).unwrap_or(end);
        lines.push(&text[..cut]);
        text = &text[cut + usize::from(blank.is_some())..];
    }
    lines.push(text);
    lines.join("\n")
}

/// The position of the first character beyond `width`, which is never the first of the text.
fn overflow(text: &str, width: usize) -> Option<usize> {
    let mut used = 0;
    text.char_indices().find_map(|(at, character)| {
        used += character.width().unwrap_or_default();
        (width < used && 0 < at).then_some(at)
    })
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

    proptest::proptest! {
        #[test]
        fn a_table_fits_and_loses_no_character(topic in "[a-c/_温]{0,150}", why in "[x-z ]{0,150}", width in 20_usize..130) {
            let shown = render(&["1", "2"], [vec![topic.clone(), why.clone()]], Some(width), true);
            assert!(shown.lines().all(|line| line.width() <= width), "{shown}");
            let only = |wanted: &str| shown.chars().filter(|it| wanted.contains(*it)).collect::<String>();
            assert_eq!((only("abc/_温"), only("xyz")), (topic, why.replace(' ', "")));
        }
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
