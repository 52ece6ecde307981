//! Checks that every promise of the manual has tests in docs/guarantees.toml and that those tests exist. Also
//! checks that docs/internals/protocol.md explains every reason for which the cluster rejects traffic.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

fn collect(folder: &Path, names: &mut BTreeSet<String>) {
    for entry in fs::read_dir(folder).expect("the folder can be read") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            collect(&path, names);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).expect("a source can be read");
            let mut is_test = false;
            for line in text.lines().map(str::trim_start) {
                // Attributes stand above the function, in any number of lines.
                is_test |= line.starts_with("#[test]") || line.starts_with("#[tokio::test");
                let name =
                    line.trim_start_matches("pub(crate) ").trim_start_matches("async ").strip_prefix("fn ");
                if let Some(name) = name.and_then(|rest| rest.split('(').next()) {
                    if is_test {
                        names.insert(name.to_owned());
                    }
                    is_test = false;
                }
            }
        }
    }
}

fn read(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(path)).expect("the file can be read")
}

/// One table of docs/guarantees.toml.
#[derive(Default)]
struct Promise {
    title: String,
    tests: Vec<String>,
    simulation: Vec<String>,
}

/// Reads docs/guarantees.toml, which holds only tables of string arrays. Any other line is an error.
fn promises() -> Vec<Promise> {
    let table = read("docs/guarantees.toml");
    let mut promises: Vec<Promise> = Vec::new();
    let mut key = "";
    for line in table.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        if let Some(title) = line.strip_prefix("[\"").and_then(|rest| rest.strip_suffix("\"]")) {
            promises.push(Promise { title: title.to_owned(), ..Promise::default() });
            key = "";
            continue;
        }
        if !line.starts_with(['"', ']']) {
            key = line.split_once(" = [").map_or("", |(key, _)| key);
        }
        let names = line.split('"').skip(1).step_by(2).map(str::to_owned);
        match (promises.last_mut(), key) {
            (Some(promise), "tests") => promise.tests.extend(names),
            (Some(promise), "simulation") => promise.simulation.extend(names),
            _ => panic!("unexpected line in docs/guarantees.toml: {line}"),
        }
    }
    promises
}

/// The text of the page at `path` from `heading` to the next heading.
fn section(path: &str, heading: &str) -> String {
    let page = read(path);
    let (_, rest) = page.split_once(heading).unwrap_or_else(|| panic!("{path} lacks {heading:?}"));
    rest.split_once("\n#").map_or(rest, |(section, _)| section).to_owned()
}

#[test]
fn the_page_and_the_table_have_the_same_promises() {
    let pages = [
        read("docs/guarantees.md"),
        read("docs/exceptions.md"),
        read("docs/cluster.md"),
        section("docs/bridges.md", "\n## Delivery\n"),
        section("docs/raft.md", "\n## Guarantees\n"),
    ];
    let mut titles = BTreeSet::new();
    for item in pages.iter().flat_map(|page| page.lines()).filter_map(|line| line.strip_prefix("- ")) {
        let title = item.strip_prefix("**").and_then(|rest| rest.split_once(".**"));
        let (title, _) = title.unwrap_or_else(|| panic!("this promise has no bold title: {item}"));
        assert!(titles.insert(title), "two promises have the title {title:?}");
    }
    for Promise { title, .. } in promises() {
        assert!(titles.remove(title.as_str()), "{title:?} is on no page, or is in the table twice");
    }
    assert!(titles.is_empty(), "{titles:?} are missing from docs/guarantees.toml");
}

#[test]
fn every_promise_names_what_tests_it() {
    let promises = promises();
    assert!(promises.len() > 20, "{} promises", promises.len());
    for Promise { title, tests, simulation } in promises {
        assert!(!tests.is_empty() || !simulation.is_empty(), "nothing tests this: {title}");
    }
}

#[test]
fn every_test_that_the_promises_name_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut tests = BTreeSet::new();
    collect(&root.join("src"), &mut tests);
    collect(&root.join("tests"), &mut tests);
    let named: Vec<String> = promises().into_iter().flat_map(|promise| promise.tests).collect();
    assert!(named.len() > 20, "{named:?}");
    let missing: Vec<&String> = named.iter().filter(|name| !tests.contains(*name)).collect();
    assert!(missing.is_empty(), "{missing:?} are named and not there");
}

#[test]
fn every_simulation_check_that_the_promises_name_is_documented() {
    let page = read("docs/internals/testing.md");
    for check in promises().into_iter().flat_map(|promise| promise.simulation) {
        assert!(page.contains(&format!("\n| {check} |")), "testing.md lists no check {check:?}");
    }
}

/// The snake_case string literals in `source` that start with `prefix` and are longer than it.
fn words<'a>(source: &'a str, prefix: &'a str) -> impl Iterator<Item = &'a str> {
    let is_word = |text: &&str| text.chars().all(|c| c.is_ascii_lowercase() || c == '_');
    source
        .match_indices(&format!("\"{prefix}"))
        .filter_map(|(at, _)| source[at + 1..].split('"').next())
        .filter(is_word)
        .filter(|word| *word != prefix)
        .collect::<Vec<_>>()
        .into_iter()
}

fn sources(folder: &Path, texts: &mut Vec<String>) {
    for entry in fs::read_dir(folder).expect("the folder can be read") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            sources(&path, texts);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            texts.push(fs::read_to_string(&path).expect("a source can be read"));
        }
    }
}

#[test]
fn every_reason_of_a_refusal_between_nodes_is_explained() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(root.join("docs/internals/protocol.md")).expect("the page can be read");
    let mut texts = Vec::new();
    sources(&root.join("src/cluster"), &mut texts);
    let reasons: BTreeSet<&str> =
        texts.iter().flat_map(|text| words(text, "mesh_").chain(words(text, "gossip_"))).collect();
    assert!(reasons.len() > 20, "{reasons:?}");
    let unexplained: Vec<&&str> =
        reasons.iter().filter(|reason| !page.contains(&format!("`{reason}`"))).collect();
    assert!(unexplained.is_empty(), "{unexplained:?}");
}
