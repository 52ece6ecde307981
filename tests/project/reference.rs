//! Checks the manual's routes, metrics, drop reasons and keys against the code, and its index against its pages.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use flockmq_runtime::metrics::DROP_REASONS;
use regex::Regex;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

type Names = BTreeSet<String>;

#[test]
fn the_api_page_has_exactly_the_routes_of_the_code() {
    // The code writes a parameter as `{id}`, and the page also as `ID` or `…`.
    let parameter = Regex::new(r"/(\{[^}]*\}|[A-Z]+|…)").unwrap();
    let routes = |pattern: &str, text: &str| -> Names {
        let pattern = Regex::new(pattern).unwrap();
        let found = pattern.captures_iter(text);
        found.map(|it| format!("{} {}", it[1].to_uppercase(), parameter.replace_all(&it[2], "/*"))).collect()
    };
    let mut served = routes(r#"route = Route::(\w+)\(\s*"([^"]+)""#, &sources("src/api"));
    // It exists only on the links between nodes.
    assert!(served.remove("GET /fingerprints/*"));
    let documented = routes(r"`(GET|POST|PUT|DELETE) (/[^`?]*)", &read("docs/http-api.md"));
    assert_same(&served, &documented);
}

#[test]
fn the_api_page_has_exactly_the_error_codes_of_the_code() {
    let declared = captures(r#"\n    \w+ = \("(\w+)", [A-Z_]+\),"#, &read("src/api/error.rs"));
    assert_same(&declared, &first_column(&read("docs/http-api.md"), "Errors"));
}

/// Reads the sources, because a node shows no metric with labels before its first sample.
#[test]
fn the_metrics_page_has_exactly_the_metrics_of_the_code() {
    let code = sources("src");
    let mut registered = captures(r#"\.register(?:_handle)?\(\s*"(\w+)",\s*""#, &code);
    for declaration in captures(r"(?s)metrics! \{(.*?)\n\}", &code) {
        registered.extend(captures(r#"=\s+"(\w+)",\s+""#, &declaration));
    }
    let page = read("docs/reference/metrics.md");
    let mut documented = captures(r"\n\| `flockmq_(\w+?)(?:_total)?` \|", &page);
    documented.extend(captures(r"\n\| `(process_\w+?)(?:_total)?` \|", &page));
    assert_same(&registered, &documented);
}

#[test]
fn the_alarms_page_has_exactly_the_drop_reasons_of_the_code() {
    let counted = DROP_REASONS.iter().map(|(_, name)| (*name).to_owned()).collect();
    assert_same(&counted, &first_column(&read("docs/alarms.md"), "Drop reasons"));
}

/// The tests of `config` compare config/flockmq.toml with the code.
#[test]
fn every_key_that_the_manual_names_exists() {
    let keys = described_keys();
    let mut named = Names::new();
    // The pages about other brokers name the keys of those too.
    let other_brokers = Regex::new("^docs/(from-|comparison)").unwrap();
    for page in files("docs", "md").iter().filter(|it| !other_brokers.is_match(&it.to_string_lossy())) {
        named.extend(captures(r"`\[*([a-z_]+(?:\.[a-z0-9_]+)+)[\]` ]", &read(page)));
    }
    let file_name = Regex::new(r"\.(rs|js|md|toml|json|crt|key|pem|log)$").unwrap();
    named.retain(|name| keys.contains(name.split('.').next().unwrap()) && !file_name.is_match(name));
    assert!(named.len() > 100, "{named:?}");
    let unknown: Vec<&String> = named.difference(&keys).collect();
    assert!(unknown.is_empty(), "config/flockmq.toml lacks {unknown:?}");
}

#[test]
fn the_table_of_contents_links_every_page() {
    let linked = captures(r"\]\(([^)#]+)", &read("docs/SUMMARY.md"));
    let mut pages = files("docs", "md");
    pages.retain(|page| !linked.iter().any(|link| Path::new("docs").join(link) == *page));
    assert_eq!(pages, [PathBuf::from("docs/SUMMARY.md")], "only the table itself may be missing from it");
}

/// The sections and keys of config/flockmq.toml, such as `cluster` and `cluster.name`.
fn described_keys() -> Names {
    let pattern = Regex::new(r"(?m)^#?(?:\[+([\w.]+)\]|(\w+) = )").unwrap();
    let file = read("config/flockmq.toml");
    let (mut keys, mut prefix) = (Names::new(), String::new());
    for line in pattern.captures_iter(&file) {
        if let Some(section) = line.get(1) {
            prefix = format!("{}.", section.as_str());
            keys.insert(section.as_str().to_owned());
        } else {
            keys.insert(format!("{prefix}{}", &line[2]));
        }
    }
    keys
}

/// The names in the first column of the tables between this heading and the next.
fn first_column(page: &str, heading: &str) -> Names {
    let (_, rest) = page.split_once(&format!("# {heading}\n")).expect("the page has the heading");
    let cells = captures(r"\n\|([^|]+)", rest.split("\n#").next().unwrap());
    cells.iter().flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(str::to_owned).collect()
}

#[track_caller]
fn assert_same(code: &Names, page: &Names) {
    assert!(code.len() > 10, "only {code:?} found in the code");
    let missing: Vec<&String> = code.difference(page).collect();
    let surplus: Vec<&String> = page.difference(code).collect();
    assert!(code == page, "the page lacks {missing:?}, and the code lacks {surplus:?}");
}

/// The first group of each match.
fn captures(pattern: &str, text: &str) -> Names {
    Regex::new(pattern).unwrap().captures_iter(text).map(|found| found[1].to_owned()).collect()
}

/// The Rust files below a folder as one text, without their inline test modules.
fn sources(folder: &str) -> String {
    let without_tests = |text: String| text.split("\nmod tests {").next().unwrap().to_owned();
    files(folder, "rs").into_iter().map(read).map(without_tests).collect()
}

/// The paths of the files below a folder, relative to the repository.
fn files(folder: impl AsRef<Path>, extension: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(Path::new(ROOT).join(&folder)).unwrap().map(Result::unwrap) {
        let path = folder.as_ref().join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            found.extend(files(path, extension));
        } else if path.extension().is_some_and(|it| it == extension) {
            found.push(path);
        }
    }
    found
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(Path::new(ROOT).join(path)).expect("the file can be read")
}
