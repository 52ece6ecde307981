//! A shell on a new machine, for commands as the documentation prints them.

use std::fs;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

use parking_lot::Mutex;
use tempfile::TempDir;

use crate::process::Process;
use crate::support::log::wait_written;
use crate::support::node::PROGRAM;

const REPOSITORY: &str = env!("CARGO_MANIFEST_DIR");
/// The answer to every prompt.
pub(crate) const PASSWORD: &str = "secret";

/// A shell whose home, `/etc`, `/var/lib` and `/usr/share/flockmq` are in a temporary directory.
pub(crate) struct Terminal {
    root: TempDir,
    /// Printed paths and addresses, each with the test's own.
    replacements: Vec<(String, String)>,
    environment: Vec<(String, String)>,
    /// The ids of the background processes.
    started: Mutex<Vec<u32>>,
}

impl Terminal {
    pub(crate) fn new() -> Self {
        let root = tempfile::tempdir().expect("a directory");
        let mut terminal =
            Self { root, replacements: Vec::new(), environment: Vec::new(), started: Mutex::default() };
        for directory in ["etc/", "var/lib/", "usr/share/flockmq/"] {
            let own = terminal.path(directory);
            fs::create_dir_all(&own).expect("a writable directory");
            terminal.replace(&format!("/{directory}"), own.display());
        }
        let programs = Path::new(PROGRAM).parent().expect("a directory").display();
        terminal
            .export("PATH", format!("{programs}:{}:/usr/sbin", std::env::var("PATH").unwrap_or_default()));
        terminal.export("HOME", terminal.path("").display());
        terminal
    }

    pub(crate) fn path(&self, relative: &str) -> PathBuf {
        self.root.path().join(relative)
    }

    /// Puts `own` in the place of `printed` in all later commands and files.
    pub(crate) fn replace(&mut self, printed: &str, own: impl ToString) {
        self.replacements.retain(|(known, _)| known != printed);
        self.replacements.push((printed.to_owned(), own.to_string()));
    }

    pub(crate) fn export(&mut self, name: &str, value: impl ToString) {
        self.environment.push((name.to_owned(), value.to_string()));
    }

    pub(crate) fn save(&self, file: &str, text: &str) {
        fs::write(self.path(file), self.localize(text)).expect("a writable directory");
    }

    /// Runs a command that must succeed, and returns its stdout followed by its stderr.
    #[track_caller]
    pub(crate) fn run(&self, command: &str) -> String {
        let output = self.output(command);
        assert!(output.status.success(), "{command}: {output:?}");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    }

    /// Runs a command that must exit with 1, and returns its stderr.
    #[track_caller]
    pub(crate) fn fail(&self, command: &str) -> String {
        let output = self.output(command);
        assert_eq!(output.status.code(), Some(1), "{command}: {output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    }

    /// Runs every command of the documented block that contains `marker`.
    #[track_caller]
    pub(crate) fn follow(&self, marker: &str) {
        for command in documented(marker) {
            self.run(&command);
        }
    }

    /// Starts a command in the background, with its output in the file `log`.
    pub(crate) fn start(&self, command: &str, log: &str) -> Process {
        self.save(log, "");
        let mut shell = self.shell(Command::new("bash"), &format!("exec >{log} 2>&1 {command}"));
        let process = Process(shell.spawn().expect("bash starts"));
        self.started.lock().push(process.0.id());
        process
    }

    /// The text of a file. A node's log has all lines so far.
    pub(crate) fn read(&self, file: &str) -> String {
        self.started.lock().iter().copied().for_each(wait_written);
        fs::read_to_string(self.path(file)).expect("the file is there")
    }

    pub(crate) fn output(&self, command: &str) -> Output {
        let mut bash = Command::new("timeout");
        bash.args(["120", "bash"]).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = self.shell(bash, command).spawn().expect("bash starts");
        // A command that asks nothing may have ended already.
        _ = writeln!(child.stdin.take().expect("a pipe"), "{PASSWORD}");
        child.wait_with_output().expect("bash can be waited for")
    }

    fn shell(&self, mut bash: Command, command: &str) -> Command {
        let command = self.localize(command);
        let mut paths = command.split_whitespace().filter(|word| word.starts_with('/'));
        let is_contained = paths.all(|path| Path::new(path).starts_with(&self.root) || path == "/dev/stdin");
        assert!(
            is_contained && !command.contains("10.0.0."),
            "a path or address is not the test's own: {command}"
        );
        bash.args(["-c", &format!("umask 022; {command}")]).current_dir(&self.root).stdin(Stdio::piped());
        bash.env_clear().envs(self.environment.iter().cloned());
        bash
    }

    /// Applies the replacements in one pass, so that port 18840 is not taken for the printed 1884.
    fn localize(&self, mut text: &str) -> String {
        let mut localized = String::new();
        while let Some(first) = text.chars().next() {
            let unchanged = &text[..first.len_utf8()];
            let found = self.replacements.iter().find(|(printed, _)| text.starts_with(printed));
            let (printed, own) = found.map_or((unchanged, unchanged), |(printed, own)| (printed, own));
            localized.push_str(own);
            text = &text[printed.len()..];
        }
        localized
    }
}

pub(crate) fn repository_file(path: &str) -> String {
    fs::read_to_string(Path::new(REPOSITORY).join(path)).expect("the file is in the repository")
}

/// The README and all pages for users, as one text.
fn pages() -> String {
    let entries = fs::read_dir(Path::new(REPOSITORY).join("docs")).expect("the pages are there").flatten();
    let mut names: Vec<String> =
        entries.map(|entry| format!("docs/{}", entry.file_name().display())).collect();
    names.retain(|name| name.ends_with(".md"));
    names.push("README.md".to_owned());
    names.sort();
    names.iter().map(|name| repository_file(name) + "\n").collect()
}

/// The first documented block of TOML that contains `marker`.
#[track_caller]
pub(crate) fn documented_toml(marker: &str) -> String {
    let pages = pages();
    let mut blocks = pages.split("```toml\n").skip(1).filter_map(|rest| rest.split("```").next());
    blocks
        .find(|block| block.contains(marker))
        .unwrap_or_else(|| panic!("no block has {marker:?}"))
        .to_owned()
}

/// The commands of the first documented block that contains `marker`.
#[track_caller]
pub(crate) fn documented(marker: &str) -> Vec<String> {
    commands(&pages(), marker)
}

/// The commands of the first indented block of `page` that contains `marker`. A line that is indented further continues a
/// command. In a block with `$` prompts the other lines are output.
#[track_caller]
pub(crate) fn commands(page: &str, marker: &str) -> Vec<String> {
    let is_wanted =
        |block: &&str| block.contains(marker) && block.lines().all(|line| line.starts_with("    "));
    let block = page.split("\n\n").find(is_wanted).unwrap_or_else(|| panic!("no block has {marker:?}"));
    let indent = block.len() - block.trim_start().len();
    let lines = block.lines().map(|line| &line[indent..]);
    if block.trim_start().starts_with("$ ") {
        return lines.filter_map(|line| line.strip_prefix("$ ")).map(str::to_owned).collect();
    }
    let lines: Vec<&str> = lines.collect();
    lines.chunk_by(|_, next| next.starts_with(' ')).map(|command| command.join("\n")).collect()
}

#[track_caller]
pub(crate) fn assert_has(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is missing in:\n{text}");
}
