//! Files that are below their limits, and too large for the memory of a small machine.

use std::fs::{self, File};
use std::process::Command;

use crate::fixtures::terminal::{Terminal, assert_has};
use crate::support::flock::Flock;
use crate::support::node::{Spec, flockmq};
use crate::support::skip;

/// The node's own `/proc/meminfo` says that it has 128 MiB.
#[test]
fn a_reload_refuses_a_file_that_would_not_fit_in_the_memory() {
    let terminal = Terminal::new();
    let path = |name: &str| terminal.path(name).display().to_string();
    terminal.save("meminfo", "MemTotal: 131072 kB\n");
    terminal.save("small", &format!("mount --bind {} /proc/meminfo && exec \"$@\"", path("meminfo")));
    let wrapper = format!("unshare -rm sh {}", path("small")).leak();
    if !Command::new("sh")
        .args(["-c", &format!("{wrapper} true")])
        .output()
        .is_ok_and(|it| it.status.success())
    {
        return skip("no mount namespace can be made");
    }
    terminal.run("touch users acl source && chmod 600 users source");
    let [users, acl, source] = ["users", "acl", "source"].map(path);
    let auth_lines = format!(
        "password_file = {users:?}\nacl_file = {acl:?}\n[[auth.source]]\ntype = 'file'\nhash = 'plain'\npath = {source:?}\n"
    );
    let mut flock = Flock::empty();
    flock.spawn_ready(Spec { auth_lines, wrapper, ..Spec::standalone("small") });
    let node = &flock.nodes[0];
    let check_refused = |file: &str| {
        let output = flockmq(&["reload", "--node", &node.http().to_string()]);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains("MiB of memory") && said.contains(file), "{said}");
        fs::write(file, "").unwrap();
    };
    let before = node.peak_mib();
    for file in [&users, &acl, &source] {
        File::options().write(true).open(file).unwrap().set_len(200 << 20).unwrap();
        check_refused(file);
    }
    // These are small, but not once they are parsed.
    for (file, line) in [(&acl, "topic read a/"), (&source, "feather:")] {
        fs::write(
            file,
            (0..300_000).map(|n| format!("{}\n", line.replace(':', &format!("{n}:x")))).collect::<String>(),
        )
        .unwrap();
        check_refused(file);
    }
    assert!(node.peak_mib() < before + 40, "from {before} to {} MiB", node.peak_mib());

    terminal.run("truncate -s 200M huge");
    assert_has(&terminal.fail(&format!("{wrapper} flockmq store import data huge")), "MiB of memory");
}
