//! Only the module `os` knows which operating system it runs on.

use std::fs;
use std::path::Path;

use regex::Regex;

use super::collect;
use super::tokens::tokens;

/// The macros and attributes that take a condition.
const CONDITIONALS: [&str; 4] = ["cfg", "cfg_attr", "cfg_select", "cfg_if"];
/// The conditions that name a system. `target_arch` is not among them, because it names a processor.
const SYSTEMS: [&str; 7] =
    ["unix", "windows", "target_os", "target_family", "target_env", "target_vendor", "target_abi"];

#[test]
fn only_the_module_os_has_gates_for_a_system_or_paths_in_proc_and_sys() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    collect(&root, &mut files);
    let system_path = system_path();
    let mut broken = Vec::new();
    for file in files.iter().filter(|file| !file.starts_with(root.join("runtime/os"))) {
        let text = fs::read_to_string(file).unwrap();
        for line in lines_with_gates(&text).into_iter().chain(lines_with_paths(&text, &system_path)) {
            broken.push(format!("{}:{line}: this belongs in src/runtime/os", file.display()));
        }
    }
    assert!(broken.is_empty(), "\n{}\n", broken.join("\n"));
}

#[test]
fn no_crate_has_dependencies_for_one_system() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let folders = fs::read_dir(root.join("src")).unwrap().map(|entry| entry.unwrap().path());
    let manifests = folders.chain([root.to_owned()]).map(|folder| folder.join("Cargo.toml"));
    for manifest in manifests.filter(|manifest| manifest.exists()) {
        let table: toml::Table = fs::read_to_string(&manifest).unwrap().parse().unwrap();
        assert!(!table.contains_key("target"), "{}", manifest.display());
    }
}

/// The numbers of the lines in which a condition names a system.
fn lines_with_gates(text: &str) -> Vec<usize> {
    let tokens = tokens(text);
    let mut lines = Vec::new();
    for (at, token) in tokens.iter().enumerate() {
        if !CONDITIONALS.contains(&token.text.as_str()) {
            continue;
        }
        let mut depth = 0;
        for inner in tokens[at + 1..].iter().skip_while(|next| next.text == "!") {
            match inner.text.as_str() {
                "(" | "{" => depth += 1,
                ")" | "}" => depth -= 1,
                word if 0 < depth && SYSTEMS.contains(&word) => lines.push(inner.line),
                _ => {}
            }
            if depth <= 0 {
                break;
            }
        }
    }
    lines
}

/// Matches an absolute path in /proc or /sys, and a literal that begins with a relative one.
fn system_path() -> Regex {
    Regex::new(r#"(^|[\s"'=])/(proc|sys)\b|"(proc/|sys/(fs|class|devices|kernel|block)\b)"#).unwrap()
}

/// The numbers of the lines, other than comments, that have such a path.
fn lines_with_paths(text: &str, system_path: &Regex) -> Vec<usize> {
    let has_path = |line: &str| !line.trim_start().starts_with("//") && system_path.is_match(line);
    (1..).zip(text.lines()).filter(|(_, line)| has_path(line)).map(|(number, _)| number).collect()
}

#[test]
fn gate_for_a_system_is_found_in_any_syntax() {
    let check = |text, expected: &[usize]| assert_eq!(lines_with_gates(text), expected, "{text}");
    check("#[cfg(unix)] fn f() {}", &[1]);
    check("#![cfg(not(windows))]", &[1]);
    check("#[cfg(all(\n    test,\n    target_os = \"linux\"\n))] mod tests;", &[3]);
    check("#[cfg_attr(target_env = \"musl\", inline)] fn f() {}", &[1]);
    check("const A: bool = cfg!(target_family = \"unix\");", &[1]);
    check("cfg_select! { unix => {} _ => {} }", &[1]);
    check("#[cfg(test)] use std::os::unix::fs;", &[]);
    check("#[cfg(target_arch = \"x86_64\")] mod unix;", &[]);
    check("// #[cfg(unix)]\nlet cfg = unix;", &[]);
}

#[test]
fn path_in_proc_or_sys_is_found() {
    let system_path = system_path();
    let check =
        |text, expected: &[usize]| assert_eq!(lines_with_paths(text, &system_path), expected, "{text}");
    check("read(\"/proc/meminfo\")", &[1]);
    check("\nread_dir(\"/proc\")", &[2]);
    check("format!(\"/sys/fs/cgroup/{group}\")", &[1]);
    check("root.join(\"proc/self/status\")", &[1]);
    check("/// Reads /proc/meminfo.", &[]);
    check("[\"/process\", \"/system\", \"/api/sys\", \"$SYS/broker\", \"sys.interval\"]", &[]);
}
