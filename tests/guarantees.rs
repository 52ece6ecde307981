//! Every promise of docs/guarantees.md names a test, and every test that it names is there. Every word under which the
//! cluster counts a refusal stands in docs/internals/protocol.md.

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
                let name = line.trim_start_matches("async ").strip_prefix("fn ");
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

/// Names of tests are the only code on the page that is made of several words joined like this.
fn is_name(code: &&str) -> bool {
    code.matches('_').count() >= 3 && !code.contains([' ', '.', ':', '/'])
}

fn page() -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    fs::read_to_string(root.join("docs/guarantees.md")).expect("the page can be read")
}

#[test]
fn every_promise_names_what_tests_it() {
    let page = page();
    let promises = page.split("\n- ").skip(1).map(|rest| rest.split("\n\n").next().unwrap_or_default());
    let mut count = 0;
    for promise in promises {
        let is_tested = promise.split('`').skip(1).step_by(2).any(|code| is_name(&code));
        let is_simulated = promise.contains("simulation (\"");
        assert!(is_tested || is_simulated, "nothing tests this: {promise}");
        count += 1;
    }
    assert!(count > 20, "{count} promises");
}

#[test]
fn every_test_that_the_promises_name_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut tests = BTreeSet::new();
    collect(&root.join("src"), &mut tests);
    collect(&root.join("tests"), &mut tests);
    let page = page();
    let named: Vec<&str> = page.split('`').skip(1).step_by(2).filter(is_name).collect();
    assert!(named.len() > 20, "{named:?}");
    let missing: Vec<&&str> = named.iter().filter(|name| !tests.contains(**name)).collect();
    assert!(missing.is_empty(), "{missing:?} are named and not there");
}

/// The texts of a source that are one word with this beginning, and something after it.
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
