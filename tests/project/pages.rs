//! The README's quick-start sections work as printed on a fresh machine.
//!
//! A section's first TOML block is the file that the reader saves; its indented lines are the commands.
#![cfg(unix)]
#![expect(clippy::disallowed_methods, reason = "process tests run in real time against real processes")]

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;

const PROGRAM: &str = env!("CARGO_BIN_EXE_flockmq");
const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const PATIENCE: Duration = Duration::from_secs(60);

/// A section of the README as its reader follows it.
struct Section {
    /// The file to save.
    file: String,
    commands: Vec<String>,
}

impl Section {
    fn read(title: &str) -> Self {
        let page = std::fs::read_to_string(Path::new(ROOT).join("README.md")).unwrap();
        let (_, rest) = page.split_once(&format!("\n## {title}\n")).unwrap();
        let section = rest.split("\n## ").next().unwrap();
        let file = section.split_once("```toml\n").and_then(|(_, rest)| rest.split("```").next());
        // Commands are the indented lines that start with `flockmq`.
        let commands = section.lines().filter(|line| line.starts_with("    ") && !line.starts_with("    $"));
        let commands = commands.filter(|line| line.trim_start().starts_with("flockmq"));
        Self {
            file: file.unwrap_or_default().to_owned(),
            commands: commands.map(|line| line.trim().to_owned()).collect(),
        }
    }
}

/// Commands that run on until the end of the test.
#[derive(Default)]
struct Background(Vec<Child>);

impl Drop for Background {
    fn drop(&mut self) {
        for child in &mut self.0 {
            _ = child.kill();
            _ = child.wait();
        }
    }
}

fn shell(directory: &Path, line: &str) -> Command {
    let programs = Path::new(PROGRAM).parent().unwrap().display().to_string();
    let path = std::env::var("PATH").unwrap_or_default();
    let mut command = Command::new("bash");
    // `exec` replaces the shell, so that killing the child kills the program.
    command.args(["-c", &format!("exec {line}")]).current_dir(directory);
    command.env("PATH", format!("{programs}:{path}")).stdin(Stdio::piped()).stdout(Stdio::piped());
    command
}

/// Runs the commands in order, as a reader would. Returns the subscriber's output.
fn follow(section: &Section, directory: &Path, ports: &[u16], expected: &str) -> String {
    let mut background = Background::default();
    let mut subscriber = None;
    for line in &section.commands {
        let (command, runs_on) = match line.split(" #").next().unwrap().trim().strip_suffix('&') {
            Some(command) => (command.trim(), true),
            None => (line.split(" #").next().unwrap().trim(), false),
        };
        if command.starts_with("flockmq pub") {
            wait_for_subscriber(directory, expected.split(' ').next().unwrap());
        }
        let mut child = shell(directory, command).spawn().unwrap();
        if !runs_on {
            // The password for `passwd`.
            _ = child.stdin.take().unwrap().write_all(b"secret\n");
            let output = child.wait_with_output().unwrap();
            assert!(output.status.success(), "{command}: {output:?}");
            continue;
        }
        if command.starts_with("flockmq sub") {
            subscriber = child.stdout.take();
            background.0.push(child);
            continue;
        }
        let at = background.0.len();
        background.0.push(child);
        let begun = Instant::now();
        while TcpStream::connect(("127.0.0.1", ports[at])).is_err() {
            assert!(begun.elapsed() < PATIENCE, "{command} does not listen on port {}", ports[at]);
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    let mut printed = Vec::new();
    let mut subscriber = subscriber.unwrap();
    while printed.len() < expected.len() {
        let mut byte = [0];
        assert_eq!(subscriber.read(&mut byte).unwrap(), 1, "{:?}", String::from_utf8_lossy(&printed));
        printed.push(byte[0]);
    }
    String::from_utf8(printed).unwrap()
}

/// Waits until a message that is published at the first node would reach a subscriber.
fn wait_for_subscriber(directory: &Path, topic: &str) {
    let begun = Instant::now();
    loop {
        let explained = shell(directory, &format!("flockmq explain {topic}")).output().unwrap();
        if explained.stdout.starts_with(b"1 client") {
            return;
        }
        assert!(begun.elapsed() < PATIENCE, "nobody subscribes to {topic}: {explained:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Both sections use the default ports, so they run in sequence.
#[test]
fn one_node_for_a_home_and_three_nodes_work_as_printed() {
    let directory = tempfile::tempdir().unwrap();
    let home = Section::read("One node for your home");
    let settings = home.file.lines().filter(|line| !line.trim().is_empty()).count();
    assert_eq!((settings, home.commands.len()), (6, 4), "{:?}", home.commands);
    std::fs::write(directory.path().join("flockmq.toml"), &home.file).unwrap();
    let expected = "home/lamp on\n";
    assert_eq!(follow(&home, directory.path(), &[1883], expected), expected);

    let three = Section::read("Three nodes");
    assert_eq!(three.commands.len(), 6, "{:?}", three.commands);
    std::fs::create_dir(directory.path().join("config")).unwrap();
    for number in 1..=3 {
        let name = format!("config/node{number}.toml");
        std::fs::copy(Path::new(ROOT).join(&name), directory.path().join(&name)).unwrap();
    }
    let expected = "weather/oslo sunny\n";
    assert_eq!(follow(&three, directory.path(), &[1883, 1884, 1885], expected), expected);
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
