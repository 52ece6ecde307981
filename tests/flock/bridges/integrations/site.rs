//! A node with bridges, the examples of the manual, and `flockmq bridges test`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use crate::fixtures::terminal::repository_file;
use crate::fixtures::tls_node::Door;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::flockmq;
use crate::support::{PATIENCE, wait_until};

/// The first code block of docs/bridges.md that contains `marker`, with other addresses. Its files are in `DIR`.
#[track_caller]
pub(super) fn example(marker: &str, addresses: &[(&str, &str)]) -> String {
    let page = repository_file("docs/bridges.md");
    let block = page.split("```").skip(1).step_by(2).find(|block| block.contains(marker));
    let (_, text) = block.and_then(|block| block.split_once('\n')).expect("the page has the example");
    let text = text.replace("/run/secrets", "DIR").replace("/var/log/flockmq", "DIR");
    addresses.iter().fold(text, |text, (printed, own)| {
        assert!(text.contains(printed), "{printed} is not in {text}");
        text.replace(printed, own)
    })
}

/// Writes `DIR/name` as an editor of Windows does.
pub(super) fn write_secret(door: &Door, name: &str, secret: &str) {
    fs::write(door.path(name), format!("\u{feff}{secret}\r\n")).expect("a writable directory");
    fs::set_permissions(door.path(name), fs::Permissions::from_mode(0o600)).expect("an own file");
}

pub(super) fn client(door: &Door, id: &str) -> Client {
    Client::connect(door.node().mqtt(), &Options::new(Version::V5, id))
}

/// A persistent subscriber of `rejected/#`, for which no bridge keeps its dead letters.
pub(super) struct DeadLetters(pub(super) Client);

impl DeadLetters {
    pub(super) fn subscribe(door: &Door) -> Self {
        let mut client =
            Client::connect(door.node().mqtt(), &Options::new(Version::V5, "undertaker").persistent());
        client.subscribe("rejected/#", 1);
        Self(client)
    }

    /// Asserts that the next dead letter has this payload, and these words in its error.
    #[track_caller]
    pub(super) fn expect(&mut self, payload: &str, words: &str) {
        let letter = self.0.expect_message();
        let has_error =
            letter.properties.user.iter().any(|(name, it)| name == "flockmq-error" && it.contains(words));
        assert!(
            has_error && letter.payload == payload.as_bytes(),
            "expected {payload} with {words}: {letter:?}"
        );
    }
}

/// Waits until the node's bridges have sent exactly this many events.
#[track_caller]
pub(super) fn wait_sent(door: &Door, count: u32) {
    let sent = || door.node().metric("flockmq_bridge_sent_total");
    wait_until(&format!("{count} events are sent"), PATIENCE, sent, |sent| *sent == f64::from(count));
}

/// Waits until `flockmq bridges` shows a worker that retries after an error with these words.
#[track_caller]
pub(super) fn wait_error(door: &Door, words: &str) {
    let listing = || run(&["bridges", "--json", "--node", &door.node().http().to_string()]).1;
    wait_until(words, PATIENCE, listing, |listing| listing.contains("retrying") && listing.contains(words));
}

/// Runs a command, and returns whether it has succeeded, and all that it has printed.
pub(super) fn run(arguments: &[&str]) -> (bool, String) {
    let output = flockmq(arguments);
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

/// Runs `flockmq bridges test` on a configuration. The first argument is the bridge's name.
pub(super) fn probe(door: &Door, config: &str, arguments: &[&str]) -> (bool, String) {
    fs::write(door.path("probe.toml"), door.fill(config)).expect("a writable directory");
    run(&[&["bridges", "test"], arguments, &["--config", &door.fill("DIR/probe.toml")]].concat())
}

/// Asserts that a configuration passes its test. Each case then replaces a text by another, and names the step that
/// fails and words of the cause. No output may have `s3cret`.
#[track_caller]
pub(super) fn check_probes(door: &Door, config: &str, arguments: &[&str], cases: &[[&str; 4]]) {
    let (has_passed, output) = probe(door, config, arguments);
    assert!(has_passed && !output.contains("s3cret"), "{output}");
    for [right, wrong, step, words] in cases {
        let (has_passed, output) = probe(door, &config.replace(right, wrong), arguments);
        let verdict = output.lines().last().unwrap_or_default();
        let is_named = verdict.contains(&format!("the {step} step ")) && verdict.contains(words);
        assert!(!has_passed && is_named && !output.contains("s3cret"), "{wrong}: {output}");
    }
}
