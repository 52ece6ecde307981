//! New users, rules and secrets without a restart, also from another machine.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};

use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, PROGRAM, Spec, flockmq};
use crate::support::{PATIENCE, http, wait_until};

const TOKEN: &str = "a-token-of-more-than-sixteen-characters";

#[track_caller]
pub(crate) fn set_password(file: &Path, user: &str, password: &str) {
    let mut command = Command::new(PROGRAM);
    command.arg("passwd").arg(file).arg(user).stdin(Stdio::piped()).stdout(Stdio::null());
    let mut passwd = command.spawn().expect("flockmq starts");
    writeln!(passwd.stdin.take().expect("a pipe"), "{password}").expect("it reads the password");
    assert!(passwd.wait().expect("it ends").success());
}

fn may_connect(node: &Node, user: &str) -> bool {
    Client::try_connect(node.mqtt(), &Options::new(Version::V311, user).user(user, "feather")).is_ok()
}

#[test]
fn a_new_user_gets_in_after_a_reload_and_others_stay_connected() {
    let directory = tempfile::tempdir().expect("a directory");
    let passwords = directory.path().join("etc/flockmq/passwords");
    set_password(&passwords, "first", "feather");
    let mut flock = Flock::empty();
    let auth_lines = format!("password_file = {passwords:?}\n");
    let at = flock.spawn_ready(Spec { auth_lines, ..Spec::standalone("alone") });
    let node = &flock.nodes[at];
    let mut first = Client::connect(node.mqtt(), &Options::new(Version::V5, "lamp").user("first", "feather"));

    set_password(&passwords, "second", "feather");
    assert!(!may_connect(node, "second"), "nobody has told the node");
    let reloaded = flockmq(&["reload", "--node", &node.http().to_string()]);
    assert!(reloaded.status.success(), "{reloaded:?}");
    assert!(may_connect(node, "second"));

    set_password(&passwords, "third", "feather");
    let signal = format!("kill -HUP {}", node.pid());
    assert!(Command::new("sh").args(["-c", &signal]).status().expect("a shell").success());
    wait_until("the signal does the same", PATIENCE, || may_connect(node, "third"), |may| *may);

    // A file with a fault changes nothing, and the command says why.
    fs::write(&passwords, "no line of a password file\n").expect("the file can be written");
    let refused = flockmq(&["reload", "--node", &node.http().to_string()]);
    assert!(!refused.status.success() && !refused.stderr.is_empty(), "{refused:?}");
    assert!(may_connect(node, "first"));
    first.ping();

    // A client whose password is no longer valid is disconnected.
    fs::remove_file(&passwords).expect("the file can be removed");
    for (user, password) in [("first", "quill"), ("second", "feather")] {
        set_password(&passwords, user, password);
    }
    assert!(flockmq(&["reload", "--node", &node.http().to_string()]).status.success());
    assert!(first.wait_closed(PATIENCE));
    assert!(!may_connect(node, "first") && may_connect(node, "second") && !may_connect(node, "third"));
}

#[test]
fn http_token_authorizes_changes_and_is_reloaded() {
    let directory = tempfile::tempdir().expect("a directory");
    let [right, wrong] = ["right", "wrong"].map(|name| directory.path().join(name));
    fs::write(&right, format!("{TOKEN}\n")).expect("the file can be written");
    fs::write(&wrong, "another-token-of-somebody-else\n").expect("the file can be written");
    let mut flock = Flock::empty();
    let mut spec = Spec::standalone("alone");
    spec.environment = vec![
        ("FLOCKMQ__HTTP__ALLOW_CHANGES".to_owned(), "false".to_owned()),
        ("FLOCKMQ__HTTP__TOKEN_FILE".to_owned(), right.display().to_string()),
    ];
    let at = flock.spawn_ready(spec);
    let node = &flock.nodes[at];
    let address = node.http().to_string();
    let ban = |more: &[&str]| flockmq(&[&["bans", "add", "client:x", "--node", &address], more].concat());
    assert!(!ban(&[]).status.success());
    assert!(!ban(&["--token-file", wrong.to_str().expect("text")]).status.success());
    let done = ban(&["--token-file", right.to_str().expect("text")]);
    assert!(done.status.success(), "{done:?}");
    // A reload also rereads the token file.
    let old = directory.path().join("old");
    fs::copy(&right, &old).expect("the file can be copied");
    fs::write(&right, "the-next-token-of-this-node\n").expect("the file can be written");
    let reload = flockmq(&["reload", "--node", &address, "--token-file", old.to_str().expect("text")]);
    assert!(reload.status.success(), "{reload:?}");
    assert!(ban(&["--token-file", right.to_str().expect("text")]).status.success());
    assert!(!ban(&["--token-file", old.to_str().expect("text")]).status.success());
    let answer = http::post(node.http(), "/api/v1/bans", r#"{"who":"client:y"}"#).expect("an answer");
    assert_eq!(answer.status, 403, "{answer:?}");
}
