//! Secret files as Windows tools and editors save them.

use std::fs;

use serde_json::json;

use super::tokens::Signer;
use super::{ACCEPTED, REFUSED, log_in};
use crate::fixtures::terminal::Terminal;
use crate::membership::secret_rotation::reload;
use crate::monitoring::refusal_logs::{line, start};
use crate::support::flock::Flock;
use crate::support::node::SECRET;

/// Saves a file that only its owner may write, and returns its path in TOML.
fn save(terminal: &Terminal, name: &str, bytes: impl AsRef<[u8]>) -> String {
    fs::write(terminal.path(name), bytes).unwrap();
    terminal.run(&format!("chmod 600 {name}"));
    format!("{:?}", terminal.path(name))
}

#[test]
fn a_secret_is_accepted_with_and_without_its_byte_order_mark() {
    let terminal = Terminal::new();
    let (jwt, key) = (save(&terminal, "jwt", "\u{feff}quill\r\n"), save(&terminal, "key", "\u{feff}key \n"));
    let hmac = |key: &str| {
        let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, key.as_bytes());
        aws_lc_rs::hmac::sign(&key, b"feather")
            .as_ref()
            .iter()
            .map(|it| format!("{it:02x}"))
            .collect::<String>()
    };
    let users = save(&terminal, "users", format!("ann:{}\nbob:{}\n", hmac("key "), hmac("\u{feff}key ")));
    let flock = start(&format!(
        "[[auth.source]]\ntype = 'jwt'\nsecret_file = {jwt}\n\
         [[auth.source]]\ntype = 'file'\npath = {users}\nhash = 'hmac-sha256'\nhash_key_file = {key}\n"
    ));
    let node = &flock.nodes[0];
    let outcome = |secret| log_in(node, "", &Signer::of_secret(secret).token(json!({})));
    assert_eq!(["quill", "\u{feff}quill", "\u{feff}"].map(outcome), [ACCEPTED, ACCEPTED, REFUSED]);
    assert_eq!(["ann", "bob"].map(|user| log_in(node, user, "feather")), [ACCEPTED; 2]);
    line(node, &["auth.source.1.hash_key_file", "ends with a space"]);
    assert!(!node.log().contains("auth.source.0.secret_file"), "a line end is no blank");

    save(&terminal, "jwt", Vec::from_iter("\u{feff}wide\r\n".encode_utf16().flat_map(u16::to_le_bytes)));
    reload(node);
    assert_eq!(["wide", "quill"].map(outcome), [ACCEPTED, REFUSED]);
}

/// `keyring` in the crate `cluster` checks that the key with the mark is that of release 0.3.
#[test]
fn nodes_with_and_without_a_mark_in_their_secret_form_one_cluster() {
    let terminal = Terminal::new();
    let file = save(&terminal, "secret", format!("\u{feff}{SECRET}\r\n"));
    let flock = Flock::start_with(2, |number, spec| {
        // A rotation is under way, so the second key is taken.
        spec.cluster_lines = "accepted_secret = 'the secret that follows the first one'\n".to_owned();
        if number == 1 {
            spec.secret = None;
            spec.cluster_lines += &format!("secret_file = {file}");
        }
    });
    flock.wait_converged(2);
    line(&flock.nodes[1], &["cluster.secret_file", "byte order mark", "release 0.3"]);
}
