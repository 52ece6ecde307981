//! A session belongs to the user that its client authenticated as. Every node enforces this.

use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::support::flock::{Flock, wait_copies};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::PROGRAM;

const PASSWORDS: [(&str, &str); 2] = [("fin", "feather"), ("ann", "down")];

fn write_passwords(file: &Path) {
    for (user, password) in PASSWORDS {
        let mut passwd =
            Command::new(PROGRAM).arg("passwd").arg(file).arg(user).stdin(Stdio::piped()).spawn().unwrap();
        writeln!(passwd.stdin.take().unwrap(), "{password}").unwrap();
        assert!(passwd.wait().unwrap().success());
    }
}

fn start(lines: &str) -> Flock {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("passwords");
    write_passwords(&file);
    // The nodes read the file at startup, so it can be deleted on return.
    Flock::start_with(2, |_, spec| spec.auth_lines = format!("password_file = {file:?}\n{lines}"))
}

#[test]
fn takeover_by_another_user_is_refused_and_leaves_the_session_intact() {
    let flock = start("");
    let [home, other] = [0, 1].map(|n| flock.nodes[n].mqtt());
    for version in [Version::V311, Version::V5] {
        let name = format!("lamp-{}", version.name());
        let options = Options::new(version, &name).persistent();
        let mine = options.clone().user("fin", "feather").will(&format!("{name}/gone"), b"", 1);
        let mut lamp = Client::connect(home, &mine);
        lamp.subscribe(&name, 1);
        let mut watcher = Client::connect(other, &Options::new(version, "watcher"));
        watcher.subscribe(&format!("{name}/gone"), 1);
        let refused = if version == Version::V5 { 0x87 } else { 5 };
        let check_strangers = |when: &str| {
            for at in [home, other] {
                for stranger in [options.clone(), options.clone().user("ann", "down")] {
                    for clean_start in [false, true] {
                        let stranger = Options { clean_start, ..stranger.clone() };
                        let answer = Client::refusal(at, &stranger);
                        assert_eq!(answer, Some(refused), "{when}, {at}, {stranger:?}");
                    }
                }
            }
        };
        check_strangers("the client is connected");
        watcher.publish(&name, b"1", 1);
        assert_eq!(lamp.expect_message().payload, b"1");
        assert_eq!(watcher.message(Duration::from_millis(200)), None, "no Will");
        lamp.disconnect();
        watcher.publish(&name, b"2", 1);
        check_strangers("the client is away");
        // The owner can resume the session at any node.
        let mut lamp = Client::connect(other, &mine);
        assert!(lamp.session_present);
        assert_eq!(lamp.expect_message().payload, b"2");
    }
}

#[test]
fn adopted_session_still_belongs_to_its_user() {
    let mut flock = start("");
    wait_copies(&flock, 0..2, 2);
    let options = Options::new(Version::V311, "lamp").persistent();
    let mine = options.clone().user("fin", "feather");
    Client::connect(flock.nodes[0].mqtt(), &mine).subscribe("keys/#", 1);
    flock.nodes[0].kill();
    let other = flock.nodes[1].mqtt();
    assert_eq!(Client::refusal(other, &options.user("ann", "down")), Some(5));
    assert!(Client::connect(other, &mine).session_present);
}

#[test]
fn takeover_by_another_user_is_allowed_without_bind_sessions() {
    let flock = start("bind_sessions = false\n");
    let options = Options::new(Version::V5, "lamp").persistent();
    Client::connect(flock.nodes[0].mqtt(), &options.clone().user("fin", "feather")).disconnect();
    for (at, options) in [(1, options.clone().user("ann", "down")), (0, options)] {
        let client = Client::connect(flock.nodes[at].mqtt(), &options);
        assert!(client.session_present, "{options:?}");
        client.disconnect();
    }
}

#[test]
fn takeover_of_an_anonymous_session_binds_it_to_the_user() {
    let flock = start("");
    let options = Options::new(Version::V5, "lamp").persistent();
    Client::connect(flock.nodes[0].mqtt(), &options).disconnect();
    let lamp = Client::connect(flock.nodes[1].mqtt(), &options.clone().user("fin", "feather"));
    assert!(lamp.session_present, "the device has got a password since");
    assert_eq!(Client::refusal(flock.nodes[0].mqtt(), &options), Some(0x87), "and is fin's from now on");
}

/// The node may still be handling the first connection when it reads the second.
#[test]
fn authenticated_connect_right_after_a_refusal_is_accepted() {
    let flock = start("");
    let options = Options::new(Version::V311, "lamp");
    let (mine, at) = (options.clone().user("fin", "feather"), flock.nodes[0].mqtt());
    let mut lamp = Client::connect(at, &mine);
    for _ in 0..50 {
        assert_eq!(Client::refusal(at, &options), Some(5));
        let next = Client::connect(at, &mine);
        lamp.die();
        lamp = next;
    }
    lamp.disconnect();
}
