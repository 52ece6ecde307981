//! The README works as printed on a fresh machine, from top to bottom in one shell.
//!
//! Its first TOML block is the file that the reader saves; its indented lines are the commands.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use serde_json::Value;

const PROGRAM: &str = env!("CARGO_BIN_EXE_flockmq");
const ROOT: &str = env!("CARGO_MANIFEST_DIR");

/// Runs every command below the first heading, without a pause. Those above it install, test and start the demo.
#[test]
fn one_node_for_a_home_and_three_nodes_work_as_printed() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let page = fs::read_to_string(Path::new(ROOT).join("README.md")).unwrap();
    let (_, sections) = page.split_once("\n## ").unwrap();
    let file = sections.split("```toml\n").nth(1).unwrap().split("```").next().unwrap();
    let commands: Vec<&str> = sections.lines().filter_map(|line| line.strip_prefix("    ")).collect();
    assert_eq!((file.lines().count(), commands.len()), (5, 18), "the quick start stays short: {commands:?}");
    fs::write(path("flockmq.toml"), file).unwrap();
    fs::write(path("keyboard"), "secret\n").unwrap();
    std::os::unix::fs::symlink(Path::new(ROOT).join("config"), path("config")).unwrap();

    // The last `wait` returns only if the README has stopped all that it has started.
    let script = format!("trap 'jobs -pr | xargs -r kill -9' EXIT\n{}\nwait", commands.join("\n"));
    let programs = Path::new(PROGRAM).parent().unwrap().display();
    let screen = File::options().create(true).append(true).open(path("screen")).unwrap();
    let mut shell = Command::new("timeout");
    shell.args(["180", "bash", "-exc", &script]).current_dir(&directory);
    shell.env("PATH", format!("{programs}:{}", std::env::var("PATH").unwrap_or_default()));
    shell.stdin(File::open(path("keyboard")).unwrap()).stdout(screen.try_clone().unwrap()).stderr(screen);
    let (status, screen) = (shell.status().unwrap(), fs::read_to_string(path("screen")).unwrap());
    assert!(status.success(), "{status}:\n{screen}");
    for answer in ["home/lamp on\n", "weather/oslo sunny\n", "3 of 3 nodes live", "on weather/oslo from"] {
        assert!(screen.contains(answer), "{answer:?} is missing in:\n{screen}");
    }
}

/// The names of the programs that the packages in and below `folder` build.
fn programs_below(folder: &Path) -> BTreeSet<String> {
    let mut programs = BTreeSet::new();
    if folder.join("Cargo.toml").is_file() {
        let mut cargo = Command::new(env!("CARGO"));
        cargo.args(["metadata", "--no-deps", "--offline", "--format-version", "1"]).current_dir(folder);
        let output = cargo.output().unwrap();
        assert!(output.status.success(), "{}: {output:?}", folder.display());
        let metadata: Value = serde_json::from_slice(&output.stdout).unwrap();
        let packages = metadata["packages"].as_array().unwrap();
        let targets = packages.iter().flat_map(|package| package["targets"].as_array().unwrap());
        let binaries = targets.filter(|target| target["kind"][0] == "bin");
        programs.extend(binaries.map(|target| target["name"].as_str().unwrap().to_owned()));
    }
    for entry in std::fs::read_dir(folder).unwrap().map(Result::unwrap) {
        // Cargo does not search hidden folders either.
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_searched = !name.starts_with('.') && !["target", "node_modules"].contains(&&*name);
        if is_searched && entry.file_type().unwrap().is_dir() {
            programs.extend(programs_below(&entry.path()));
        }
    }
    programs
}

/// `cargo install --git URL` needs a package name as soon as two packages of the repository have a program.
#[test]
fn cargo_install_finds_one_program_in_the_repository() {
    assert_eq!(programs_below(Path::new(ROOT)), BTreeSet::from(["flockmq".to_owned()]));
}
