//! The arrows between the folders inside one module of the top level.
//!
//! A file belongs to the row with the longest path that contains it, and so does an import. Files without a row, such as
//! the module's own `mod.rs`, compose the folders: they may import every row, and no row may import them.

use super::imports::Import;

/// A folder or file inside a module, and the other rows that it may import. Paths are relative to the module.
pub(crate) struct Folder {
    path: &'static str,
    may_import: &'static [&'static str],
}

pub(crate) const fn folder(path: &'static str, may_import: &'static [&'static str]) -> Folder {
    Folder { path, may_import }
}

/// The rows of one module, from the top down: a row may name rows below it only.
pub(crate) struct Folders {
    pub(crate) module: &'static str,
    pub(crate) rows: &'static [Folder],
    /// Rows that every row above them may import without naming them.
    pub(crate) open: &'static [&'static str],
}

impl Folders {
    /// Checks an import of the file that is the module `from`. Tests may import anything of their own module.
    pub(crate) fn check(&self, from: &[String], import: &Import) -> Result<(), String> {
        let is_inside = |path: &[String]| path.first().is_some_and(|first| first == self.module);
        if import.test || !is_inside(from) || !is_inside(&import.path) {
            return Ok(());
        }
        let Some(at) = self.row_of(&from[1..]) else { return Ok(()) };
        let row = &self.rows[at];
        let is_allowed = self.row_of(&import.path[1..]).is_some_and(|to| {
            let path = self.rows[to].path;
            at == to || (at < to && (row.may_import.contains(&path) || self.open.contains(&path)))
        });
        // The module's name alone is a visibility, as in `pub(in crate::cluster)`.
        if is_allowed || import.path.len() == 1 {
            return Ok(());
        }
        Err(format!("{}::{} -> {} is not in the table", self.module, row.path, import.path.join("::")))
    }

    fn row_of(&self, path: &[String]) -> Option<usize> {
        let path = path.join("::") + "::";
        let rows = self.rows.iter().enumerate();
        let containing = rows.filter(|(_, row)| path.starts_with(&format!("{}::", row.path)));
        containing.max_by_key(|(_, row)| row.path.len()).map(|(at, _)| at)
    }
}

#[test]
fn a_folder_imports_only_named_or_open_rows_below_it() {
    const ROWS: &[Folder] =
        &[folder("a::driver", &["a"]), folder("b", &[]), folder("open", &[]), folder("a", &["b"])];
    let folders = Folders { module: "m", rows: ROWS, open: &["open"] };
    let path = |text: &str| text.split("::").map(str::to_owned).collect::<Vec<_>>();
    for (from, to, is_allowed) in [
        ("m::a::driver::x", "m::a::X", true),
        ("m::a::x", "m::a::y::X", true),
        ("m::b", "m::open::X", true),
        ("m", "m::a::driver::X", true),
        ("m::a", "other::X", true),
        ("m::a::x", "m::a::driver::X", false),
        ("m::a::driver", "m::b::X", false),
        ("m::a", "m::b::X", false),
        ("m::a", "m::open::X", false),
        ("m::b", "m::opener::X", false),
        ("m::b", "m::X", false),
    ] {
        let import = Import { path: path(to), line: 1, test: false };
        assert_eq!(folders.check(&path(from), &import).is_ok(), is_allowed, "{from} -> {to}");
    }
}
