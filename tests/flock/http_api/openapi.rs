//! The OpenAPI document against the answers of real nodes. `tests/api/check_api.py` sends the requests.
//!
//! `FLOCKMQ_API_EXAMPLES=200` generates more requests for each operation, and `FLOCKMQ_API_SEED=N` other ones.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use crate::raft::wait_unready;
use crate::support::flock::Flock;
use crate::support::http;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec};
use crate::support::ports::free_port;

/// Random requests for each operation in the gate, besides those at the limits of each parameter.
const EXAMPLES: &str = "3";

/// Connects clients so that every list has rows, and every optional part of a row occurs.
fn populate(first: &Node, second: &Node) -> Vec<Client> {
    let connect = |node: &Node, name, filters: &[&str]| {
        let mut client = Client::connect(node.mqtt(), &Options::new(Version::V5, name).persistent());
        filters.iter().for_each(|filter| client.subscribe(filter, 1));
        client
    };
    connect(second, "away", &["lights/#"]).disconnect();
    let mut meter = connect(first, "meter-7", &["lights/+", "meters/7", "$share/g/lights/#"]);
    meter.retain("binary", &[0xff, 0xfe]);
    let panel = connect(second, "panel", &["lights/hall", "$share/g/lights/#"]);
    let ban = http::post(first.http(), "/api/v1/bans", r#"{"who": "client:refused"}"#).expect("an answer");
    assert_eq!(ban.status, 200, "{}", ban.body);
    assert!(Client::refusal(first.mqtt(), &Options::new(Version::V5, "refused")).is_some());
    vec![meter, panel]
}

#[test]
fn the_document_describes_every_answer() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let python = root.join("target/schemathesis/bin/python");
    assert!(python.exists(), "{} is missing: run scripts/setup-tests first", python.display());
    let hook =
        format!("[[webhook]]\nname = 'cloud'\nurl = 'http://127.0.0.1:{}'\nsource = 'cloud/#'", free_port());
    // A busy machine must not make a node look dead.
    let mut flock = Flock::start_with(2, |_, spec| {
        spec.cluster_lines = "dead_after = \"30s\"".to_owned();
        spec.auth_lines = format!("{hook}\n[[stream]]\nname = 'climate'\nsource = 'sensors/#'");
    });
    let token = flock.directory().join("token");
    std::fs::write(&token, "t".repeat(32)).expect("the directory is writable");
    std::fs::set_permissions(&token, Permissions::from_mode(0o600)).expect("the file is ours");
    let environment = vec![("FLOCKMQ__HTTP__TOKEN_FILE".to_owned(), token.display().to_string())];
    flock.spawn(Spec { environment, ..Spec::new("spare") });
    let mut raft = Spec::new("raft");
    (raft.seeds, raft.cluster_lines) = (vec![raft.mesh_address()], "consistency = \"raft\"".to_owned());
    flock.spawn(raft);
    flock.nodes.iter_mut().for_each(Node::wait_ready);
    let [first, second, spare, raft] = &flock.nodes[..] else { unreachable!("four nodes are started") };
    let _clients = populate(first, second);
    let mut minority = Flock::start_with(3, |_, spec| spec.cluster_lines += "minority_wait = \"forever\"");
    minority.nodes[1..].iter_mut().for_each(Node::kill);
    wait_unready(&minority.nodes[0], "cannot reach a majority");

    let examples = std::env::var("FLOCKMQ_API_EXAMPLES");
    let phases = if examples.is_ok() { "examples,coverage,fuzzing" } else { "coverage,fuzzing" };
    let output = Command::new(python)
        .arg(root.join("tests/api/check_api.py"))
        .args(["--first", &first.http().to_string(), "--second", &second.http().to_string()])
        .args(["--spare", &spare.http().to_string(), "--spare-mesh", &spare.mesh().to_string()])
        .args(["--raft", &raft.http().to_string(), "--phases", phases])
        .args(["--survivor", &minority.nodes[0].http().to_string()])
        .args(["--examples", examples.as_deref().unwrap_or(EXAMPLES)])
        .args(["--seed", std::env::var("FLOCKMQ_API_SEED").as_deref().unwrap_or("1")])
        .env("no_proxy", "*")
        .current_dir(flock.directory())
        .output()
        .expect("Python starts");
    let (report, failure) =
        (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{failure}\n{report}");
}
