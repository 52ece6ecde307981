//! Every alarm that a node can raise is in the manual, and fires in a test.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

/// The alarms whose tests call neither `wait_alarm` nor `assert_alarm`, each with its file in `tests/flock`.
const CHECKED_OTHERWISE: [(&str, &str); 5] = [
    ("auth_source_down", "access_control/external_auth/commands.rs"),
    ("messages_dropped", "http_api/history/mod.rs"),
    ("restart_needed", "http_api/history/mod.rs"),
    ("seed_source_down", "membership/discovery/kubernetes.rs"),
    ("slow_subscribers", "http_api/history/mod.rs"),
];

#[test]
fn the_manual_lists_the_alarms_of_the_code() {
    let page = read("docs/alarms.md");
    let (_, table) = page.split_once("| Name | Severity |").expect("the page has the table");
    let rows = table.lines().skip(2).map_while(|row| row.strip_prefix("| `")?.split('`').next());
    assert_eq!(rows.map(str::to_owned).collect::<BTreeSet<_>>(), built_in());
}

#[test]
fn every_alarm_fires_in_a_test() {
    let mut fired = first_literals(
        &(read("tests/flock") + &read("src/http/resources/monitor")),
        ["wait_alarm(", "assert_alarm("],
    );
    for (name, file) in CHECKED_OTHERWISE {
        assert!(read(format!("tests/flock/{file}")).contains(&format!("\"{name}")), "{file} lacks {name}");
        fired.insert(name.to_owned());
    }
    let untested = &built_in() - &fired;
    assert!(
        untested.is_empty(),
        "no test calls wait_alarm for {untested:?}: see tests/flock/monitoring/alarms.rs"
    );
}

fn built_in() -> BTreeSet<String> {
    first_literals(&read("src/http/resources/monitor"), ["Condition::warning(", "advice("])
}

/// The first string of each of these calls, unless a parenthesis comes before it.
fn first_literals(code: &str, calls: [&str; 2]) -> BTreeSet<String> {
    let literal = |rest: &str| {
        let (before, rest) = rest.split_once('"')?;
        rest.split('"').next().filter(|_| !before.contains(['(', ')'])).map(str::to_owned)
    };
    calls.into_iter().flat_map(|call| code.split(call).skip(1)).filter_map(literal).collect()
}

/// The text of a file, or of all Rust files below a folder.
fn read(path: impl AsRef<Path>) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    let Ok(entries) = fs::read_dir(&path) else {
        return fs::read_to_string(path).expect("the file can be read");
    };
    let paths = entries.map(|entry| entry.expect("an entry").path());
    paths.filter(|path| path.is_dir() || path.extension().is_some_and(|it| it == "rs")).map(read).collect()
}
