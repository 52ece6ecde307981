//! The `impl` blocks of one type stand in at most three files.
//!
//! A call between methods of one type needs no import, so the tables of arrows cannot see it. A type that is spread over
//! many files hides the dependencies between them. The `compat.rs` of a crate does not count: it holds the old names of
//! methods, which no code of the broker calls.

use std::collections::{BTreeMap, BTreeSet};

use super::crates::MODULES;
use super::imports::{Scan, scan};
use super::tokens::{Token, tokens};

const FILES_MAX: usize = 3;

/// Types that are older than the rule, each with its number of files. A number may only shrink, and no type may be added.
pub(crate) const EXCEPTIONS: &[(&str, usize)] = &[
    ("cluster::routing::table::Routes", 4),
    ("cluster::takeover::Takeover", 7),
    ("session::Session", 6),
    ("session::outbound::Outbound", 6),
];

/// One source file that is not only for tests.
pub(crate) struct File<'a> {
    pub(crate) module: Vec<String>,
    pub(crate) tokens: &'a [Token],
    pub(crate) scan: &'a Scan,
}

/// Returns one line for each type that is in too many files, or in fewer than its exception says, and for each exception
/// whose type is gone.
pub(crate) fn violations(files: &[File<'_>], exceptions: &[(&str, usize)]) -> Vec<String> {
    let mut broken = Vec::new();
    let types = modules_by_type(files);
    for (name, _) in exceptions.iter().filter(|(name, _)| !types.contains_key(*name)) {
        broken.push(format!("{name}: no such type has an impl block: remove its exception"));
    }
    for (name, modules) in types {
        let count = modules.len();
        let exception = exceptions.iter().find(|(it, _)| *it == name).map(|(_, max)| *max);
        let max = exception.unwrap_or(FILES_MAX);
        if max < count {
            broken.push(format!("{name}: impl blocks in {count} files, at most {max}: {modules:?}"));
        } else if exception.is_some() && count < max {
            broken.push(format!("{name}: impl blocks in only {count} files: lower or remove its exception"));
        }
    }
    broken
}

/// Maps the path of each type of the crate to the modules that have an `impl` block for it.
fn modules_by_type(files: &[File<'_>]) -> BTreeMap<String, BTreeSet<String>> {
    let mut definitions: BTreeMap<&str, Vec<&[String]>> = BTreeMap::new();
    for file in files {
        for at in file.positions_of(&["struct", "enum"]) {
            definitions.entry(&file.tokens[at + 1].text).or_default().push(&file.module);
        }
    }
    let mut modules: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for file in files.iter().filter(|file| !file.is_compat()) {
        for name in file.positions_of(&["impl"]).filter_map(|at| implemented_type(file.tokens, at)) {
            if let Some(home) = definitions.get(name).and_then(|homes| file.resolve(name, homes)) {
                modules
                    .entry(format!("{}::{name}", home.join("::")))
                    .or_default()
                    .insert(file.module.join("::"));
            }
        }
    }
    modules
}

impl File<'_> {
    /// Whether this is the `compat.rs` at the top of a crate.
    fn is_compat(&self) -> bool {
        match &self.module[..] {
            [name] => name == "compat",
            [folder, name] => name == "compat" && MODULES.contains(&folder.as_str()),
            _ => false,
        }
    }

    /// The positions of these keywords outside tests.
    fn positions_of(&self, keywords: &[&str]) -> impl Iterator<Item = usize> {
        (0..self.tokens.len())
            .filter(|at| !self.scan.in_test[*at] && keywords.contains(&&*self.tokens[*at].text))
    }

    /// Picks among the modules that define a `name`: this one, or else the one nearest to the path of the import.
    fn resolve<'h>(&self, name: &str, homes: &[&'h [String]]) -> Option<&'h [String]> {
        let import = self.scan.imports.iter().find(|it| it.path.last().is_some_and(|last| last == name));
        let near = import.map_or(&self.module, |import| &import.path);
        let distance = |home: &&[String]| {
            let shared = home.iter().zip(near).take_while(|(a, b)| a == b).count();
            (**home != self.module, near.len() - shared, home.len())
        };
        homes.iter().copied().min_by_key(distance)
    }
}

/// The type of the block that begins with the `impl` at this position; `None` for an `impl Trait` in a signature.
fn implemented_type(tokens: &[Token], at: usize) -> Option<&str> {
    if 0 < at && !matches!(&*tokens[at - 1].text, "}" | "{" | ";" | "]") {
        return None;
    }
    let (mut depth, mut name) = (0, None);
    for pair in tokens[at..].windows(2) {
        match &*pair[1].text {
            "{" | "where" => break,
            "<" => depth += 1,
            ">" if pair[0].text != "-" => depth -= 1,
            text if depth == 0 => name = Some(text),
            _ => {}
        }
    }
    name
}

/// Checks a type `a::T` that has three files, together with a fourth file.
fn check(fourth: &str, exceptions: &[(&str, usize)], expected: Option<&str>) {
    let import = "use crate::a::T; impl T {}";
    let scanned = [("a", "struct T; impl T {} impl X for T {}"), ("b", import), ("c", import), ("d", fourth)]
        .map(|(name, text)| {
            let (module, tokens) = (vec![name.to_owned()], tokens(text));
            (scan(&module, &tokens), module, tokens)
        });
    let files =
        scanned.each_ref().map(|(scan, module, tokens)| File { module: module.clone(), tokens, scan });
    let found = violations(&files, exceptions).join("\n");
    assert!(expected.map_or(found.is_empty(), |it| found.contains(it)), "{fourth}: {found}");
}

#[test]
fn impl_block_in_a_fourth_file_is_found() {
    for text in [
        "impl T {}",
        "impl crate::a::T {}",
        "#[cfg(unix)] impl<'a> From<&'a U> for T<'a> {}",
        "impl<F: Fn() -> u8> T<F> where F: Send {}",
    ] {
        check(text, &[], Some("a::T: impl blocks in 4 files, at most 3"));
    }
}

#[test]
fn impl_blocks_of_tests_and_of_other_types_do_not_count() {
    for text in
        ["#[cfg(test)] impl T {}", "struct T; impl T {}", "impl From<T> for U {}", "fn f() -> impl T {}"]
    {
        check(text, &[], None);
    }
}

#[test]
fn only_the_compat_file_of_a_crate_does_not_count() {
    for (path, is_compat) in [
        ("compat", true),
        ("broker::compat", true),
        ("session::compat", false),
        ("broker::bans::compat", false),
        ("broker", false),
    ] {
        let module = path.split("::").map(str::to_owned).collect();
        assert_eq!(File { module, tokens: &[], scan: &Scan::default() }.is_compat(), is_compat, "{path}");
    }
}

#[test]
fn impl_exception_has_the_exact_number_of_files() {
    check("impl T {}", &[("a::T", 4)], None);
    check("impl T {}", &[("a::T", 5)], Some("lower or remove"));
}

#[test]
fn impl_exception_for_a_missing_type_is_found() {
    check("", &[("a::Gone", 4)], Some("a::Gone: no such type"));
}
