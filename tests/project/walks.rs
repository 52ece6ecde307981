//! Checks the walks of the architecture page, and the files named for the rules on late messages, against the code.
//!
//! A reference is a path below `src/` in backticks. A colon and a function's name in backticks may follow. The file must
//! exist and define that function before its tests. The order of the stops is not checked.

use std::fs;
use std::path::Path;

const ARCHITECTURE: &str = include_str!("../../docs/internals/architecture.md");
const LATE_MESSAGES: &str = include_str!("../../docs/internals/late-messages.md");

const WALKS: [&str; 5] =
    ["a PUBLISH to another node", "a SUBSCRIBE", "a CONNECT", "a takeover", "a node's death"];

/// Returns each source file that the text names, with its function if one follows.
fn references(text: &str) -> Vec<(&str, Option<&str>)> {
    let parts: Vec<&str> = text.split('`').collect();
    let reference = |at: usize| match parts[at..] {
        [file, ": ", function, ..] => (file, Some(function)),
        _ => (parts[at], None),
    };
    let is_source = |file: &str| file.starts_with("src/") && file.ends_with(".rs");
    (1..parts.len()).step_by(2).map(reference).filter(|(file, _)| is_source(file)).collect()
}

/// Returns true if the source defines the function outside comments and before its test module.
fn defines(source: &str, function: &str) -> bool {
    source
        .lines()
        .take_while(|line| !line.ends_with("mod tests {"))
        .filter_map(|line| line.split("//").next()?.split_once("fn ")?.1.strip_prefix(function))
        .any(|rest| rest.starts_with(['(', '<']))
}

/// Returns one line for each reference that does not match the code.
fn stale_references(text: &str) -> Vec<String> {
    let check = |(file, function): (&str, Option<&str>)| match fs::read_to_string(
        Path::new(env!("CARGO_MANIFEST_DIR")).join(file),
    ) {
        Ok(source) => function.filter(|it| !defines(&source, it)).map(|it| format!("{file}: no fn {it}")),
        Err(error) => Some(format!("{file}: {error}")),
    };
    references(text).into_iter().filter_map(check).collect()
}

#[test]
fn files_and_functions_named_in_the_pages_exist() {
    for (name, page) in [("architecture.md", ARCHITECTURE), ("late-messages.md", LATE_MESSAGES)] {
        assert!(!references(page).is_empty(), "{name} names no file");
        let stale = stale_references(page);
        assert!(stale.is_empty(), "update {name}:\n{}", stale.join("\n"));
    }
}

#[test]
fn every_stop_of_a_walk_names_a_file_and_a_function() {
    for walk in WALKS {
        let heading = format!("## Walk: {walk}");
        let section = ARCHITECTURE.lines().skip_while(|line| *line != heading).skip(1);
        let stops: Vec<&str> = section
            .take_while(|line| !line.starts_with('#'))
            .filter(|line| line.split_once(". ").is_some_and(|(number, _)| number.parse::<u8>().is_ok()))
            .collect();
        assert!(!stops.is_empty(), "no stops below \"{heading}\"");
        for stop in stops {
            assert!(matches!(references(stop)[..], [(_, Some(_))]), "expected `file`: `function` in {stop}");
        }
    }
}

#[test]
fn missing_file_or_function_is_found() {
    for text in ["`src/gone.rs`", "`src/gone.rs`: `main`", "`src/main.rs`: `gone`"] {
        assert_eq!(stale_references(text).len(), 1, "{text}");
    }
}

#[test]
fn calls_comments_and_tests_do_not_define_a_function() {
    assert!(defines("pub(super) async fn take<T>() {}", "take"));
    for source in ["take();", "// fn take() {}", "fn take_all() {}", "mod tests {\n    fn take() {}\n}"] {
        assert!(!defines(source, "take"), "{source}");
    }
}
