//! Tenants, which are the clients of different mountpoints, cannot touch each other, whatever names they share.

use std::net::SocketAddr;
use std::time::Duration;

use crate::access_control::reload::set_password;
use crate::monitoring::refusal_logs::line;
use crate::support::flock::{Flock, wait_copies};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Spec, flockmq};
use crate::support::ports::free_port;
use crate::support::{PATIENCE, wait_until};

const NOT_AUTHORIZED: Option<u8> = Some(0x87);
const BANNED: Option<u8> = Some(0x8A);
const MOUNTED: &str = "[mqtt]\nmount_client_ids = true\n";

/// Nodes with the mountpoints `a/` and `b/` beside their plain listener, and the addresses of these on each node.
struct Tenants {
    flock: Flock,
    a: Vec<SocketAddr>,
    b: Vec<SocketAddr>,
}

fn start(nodes: usize, lines: &str) -> Tenants {
    start_by(nodes, lines, |adapt| {
        if 1 < nodes {
            return Flock::start_with(nodes, adapt);
        }
        Flock::start_standalone("alone", |spec| adapt(0, spec))
    })
}

fn start_by(nodes: usize, lines: &str, start: impl Fn(&dyn Fn(usize, &mut Spec)) -> Flock) -> Tenants {
    let [a, b]: [Vec<SocketAddr>; 2] =
        [0; 2].map(|_| (0..nodes).map(|_| ([127, 0, 0, 1], free_port()).into()).collect());
    let listener =
        |at: SocketAddr, name: &str| format!("[[listener]]\nbind = '{at}'\nmountpoint = '{name}/'\n");
    let flock =
        start(&|n, spec| spec.auth_lines = [lines, &listener(a[n], "a"), &listener(b[n], "b")].concat());
    Tenants { flock, a, b }
}

fn client(name: &str) -> Options {
    Options::new(Version::V5, name)
}

#[track_caller]
fn check_refused(addresses: &[SocketAddr], options: &Options) {
    for (at, clean_start) in addresses.iter().flat_map(|at| [(at, false), (at, true)]) {
        let answer = Client::refusal(*at, &Options { clean_start, ..options.clone() });
        assert_eq!(answer, NOT_AUTHORIZED, "{at}, clean start {clean_start}");
    }
}

/// Checks that a session of `a/` is safe from `b/`, connected or away, and then moves to the second node.
fn check_kept_apart(Tenants { a, b, .. }: &Tenants, options: &Options) {
    let mut gateway = Client::connect(a[0], options);
    gateway.subscribe("orders", 1);
    check_refused(b, options);
    gateway.ping();
    gateway.disconnect();
    Client::connect(a[0], &client("sender")).publish("orders", b"kept", 1);
    check_refused(b, options);
    assert_eq!(Client::connect(a[1], options).expect_message().payload, b"kept");
    check_refused(b, options);
}

#[test]
fn tenant_is_refused_the_session_of_another_on_every_node() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("passwords");
    set_password(&file, "admin", "feather");
    let tenants = start(2, &format!("password_file = {file:?}\n"));
    check_kept_apart(&tenants, &client("gateway").persistent().user("admin", "feather"));
    check_kept_apart(&tenants, &client("anonymous").persistent());
    for (node, reason) in tenants.flock.nodes.iter().zip(["other_tenant", "other_user_or_tenant"]) {
        line(node, &["client refused", "gateway", reason, "mqtt.mount_client_ids"]);
    }
}

#[test]
fn refused_tenant_displaces_nobody_in_raft_mode() {
    let tenants = start_by(3, "", |adapt| {
        crate::raft::start(3, |n, spec| {
            spec.cluster_lines.push_str("session_timeout = '2s'\n");
            adapt(n, spec);
        })
    });
    let mut lamp = Client::connect(tenants.a[0], &client("lamp"));
    check_refused(&tenants.b, &client("lamp"));
    check_kept_apart(&tenants, &client("gateway").persistent());
    assert!(!lamp.wait_closed(Duration::from_secs(3)), "a displaced client is closed after session_timeout");
}

#[test]
fn sessions_and_wills_keep_their_tenant_over_a_crash() {
    let Tenants { mut flock, a, b } = start(1, "[sessions]\nwill_after_restart = '3s'\n");
    let (silent, watcher) = (client("silent").persistent(), client("watcher").persistent());
    Client::connect(a[0], &silent).disconnect();
    Client::connect(a[0], &watcher).subscribe("state", 1);
    let _lamp = Client::connect(a[0], &client("lamp").will("state", b"gone", 1));
    flock.nodes[0].kill();
    flock.nodes[0].restart();
    flock.nodes[0].wait_ready();
    let _namesake = Client::connect(b[0], &client("lamp"));
    check_refused(&b, &silent);
    assert!(Client::connect(a[0], &silent).session_present);
    assert_eq!(Client::connect(a[0], &watcher).expect_message().payload, b"gone");
}

#[test]
fn sessions_and_wills_keep_their_tenant_when_their_node_dies() {
    let Tenants { mut flock, a, b } = start(3, "");
    wait_copies(&flock, 0..3, 2);
    let silent = client("silent").persistent();
    Client::connect(a[0], &silent).disconnect();
    let mut watcher = Client::connect(a[1], &client("watcher"));
    watcher.subscribe("state", 1);
    let _lamp = Client::connect(a[0], &client("lamp").will("state", b"gone", 1));
    let held = || flock.nodes.iter().map(|node| node.metric("flockmq_held_wills")).sum::<f64>();
    wait_until("both peers hold the Will", PATIENCE, held, |held| *held == 2.0);
    check_refused(&b, &client("lamp"));
    flock.nodes[0].kill();
    let _namesake = Client::connect(b[2], &client("lamp"));
    assert_eq!(watcher.expect_message().payload, b"gone");
    check_refused(&b[1..], &silent);
    assert!(Client::connect(a[2], &silent).session_present);
}

/// The plain listener makes the same session that release 0.2.0 and mosquitto have for a client of `a/`.
#[test]
fn session_that_names_no_tenant_belongs_to_that_of_its_subscriptions() {
    let Tenants { flock, a, b } = start(2, "");
    let options = client("gateway").persistent();
    let mut gateway = Client::connect(flock.nodes[0].mqtt(), &options);
    gateway.subscribe("a/orders", 1);
    gateway.disconnect();
    Client::connect(a[0], &client("sender")).publish("orders", b"kept", 1);
    check_refused(&b, &options);
    assert_eq!(Client::connect(a[1], &options).expect_message().payload, b"kept");
}

#[test]
fn flapping_bans_only_the_client_of_its_tenant() {
    for lines in ["", MOUNTED] {
        let Tenants { flock, a, b } = start(1, &format!("{lines}[flapping]\nmax_connects = 2\n"));
        let connect = || Client::refusal(b[0], &client("lamp"));
        wait_until("the client is banned", PATIENCE, connect, |code| *code == BANNED);
        wait_until(
            "its session ends",
            PATIENCE,
            || flock.nodes[0].metric("flockmq_sessions"),
            |it| *it == 0.0,
        );
        Client::connect(a[0], &client("lamp")).ping();
    }
}

#[test]
fn mounted_identifiers_give_each_tenant_its_own_session_on_every_node() {
    let Tenants { flock, a, b } = start(2, MOUNTED);
    let options = client("gateway").persistent();
    for (at, payload) in [(a[0], b"a"), (b[0], b"b")] {
        let mut gateway = Client::connect(at, &options);
        assert!(!gateway.session_present);
        gateway.subscribe("orders", 1);
        gateway.disconnect();
        Client::connect(at, &client("sender")).publish("orders", payload, 1);
    }
    Client::connect(flock.nodes[0].mqtt(), &client("gateway")).disconnect();
    assert_eq!(Client::refusal(flock.nodes[0].mqtt(), &client("tenant:a/+gateway")), Some(0x85));
    let mut both = [a[1], b[1]].map(|at| Client::connect(at, &options));
    assert_eq!(both.each_mut().map(|it| it.expect_message().payload), [b"a", b"b"]);

    let node = flock.nodes[1].http().to_string();
    let run = |words: &[&str]| {
        let output = flockmq(&[words, &["--node", &node]].concat());
        assert!(output.status.success(), "{output:?}");
    };
    run(&["clients", "tenant:a/+gateway"]);
    run(&["bans", "add", "client:tenant:a/+gateway"]);
    assert!(both[0].wait_closed(PATIENCE));
    both[1].ping();
    run(&["bans", "add", "client:gateway"]);
    assert!(both[1].wait_closed(PATIENCE));
    assert_eq!(Client::refusal(b[1], &options), BANNED);
}

#[test]
fn rules_and_subscriptions_see_a_mounted_identifier_as_its_client_does() {
    let rules = "[[auth.rule]]\npermission = 'allow'\nclient_id = ['lamp']\ntopic = ['+/${clientid}/#']\n\
                 [[auth.rule]]\npermission = 'deny'\n[[auto_subscribe]]\nfilter = '${clientid}/automatic'\n";
    let tenants = start(1, &[rules, MOUNTED].concat());
    let mut lamps = [tenants.a[0], tenants.b[0]].map(|at| Client::connect(at, &client("lamp")));
    for lamp in &mut lamps {
        assert_eq!(Some(lamp.try_subscribe("pump/x", 1)), NOT_AUTHORIZED);
        lamp.subscribe("$share/group/lamp/shared", 1);
        lamp.subscribe("$exclusive/lamp/exclusive", 1);
    }
    for (lamp, payload) in lamps.iter_mut().zip([b"a", b"b"]) {
        for topic in ["lamp/automatic", "lamp/shared", "lamp/shared", "lamp/exclusive"] {
            lamp.publish(topic, payload, 1);
            assert_eq!(lamp.expect_message().payload, payload, "{topic}");
        }
    }
}
