//! The backup file of each release, restored into an empty node.

use std::process::Command;

use super::contents::check_contents;
use super::release::Release;
use super::requests::run;
use super::upgraded::Upgraded;
use crate::support::flock::Flock;
use crate::support::node::PROGRAM;

for_releases! { [v0_3_0: V0_3_0], [the_backup_is_restored_whole] }

fn the_backup_is_restored_whole(release: &Release) {
    let upgraded = Upgraded::start(Flock::empty(), &release.read("node.toml"), Vec::new());
    let node = upgraded.node().http().to_string();
    run(Command::new(PROGRAM).args(["backup", "restore", "--node", &node]).arg(release.path("node.backup")));
    check_contents(release, &upgraded);
}
