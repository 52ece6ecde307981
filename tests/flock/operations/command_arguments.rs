//! Commands and files take what people type first.

use crate::fixtures::terminal::{PASSWORD, Terminal, assert_has};
use crate::monitoring::refusal_logs::start;
use crate::operations::status_output::{terminal_at, words};
use crate::support::flock::Flock;
use crate::support::http;
use crate::support::mqtt::{Client, Options, Version};

#[test]
fn clients_takes_a_user_name() {
    let files = Terminal::new();
    for user in ["hall", "hallway"] {
        files.run(&format!("flockmq passwd passwords {user}"));
    }
    let flock = start(&format!("password_file = {:?}", files.path("passwords")));
    let (mqtt, terminal) = (flock.nodes[0].mqtt(), terminal_at(&flock.nodes[0]));
    let login = |client, user, password| Options::new(Version::V5, client).user(user, password);
    assert_eq!(Client::refusal(mqtt, &login("shelly-1", "hall", "wrong")), Some(0x86));
    assert_has(&terminal.fail("flockmq clients hall"), r#"client "shelly-1" of user "hall": refused"#);
    let _clients = [("lamp", "hall"), ("bell", "hallway")]
        .map(|(client, user)| Client::connect(mqtt, &login(client, user, PASSWORD)));
    for command in ["clients hall", "sessions hall", "clients hall --json"] {
        let shown = terminal.run(&format!("flockmq {command}"));
        assert!(shown.contains("lamp") && !shown.contains("bell"), "{shown}");
    }
    assert_has(&terminal.run("flockmq clients hall"), "BadUserNameOrPassword");
    assert_has(&terminal.fail("flockmq clients hall --kick"), "there is no client");
}

#[test]
fn users_lists_the_password_files_too() {
    let files = Terminal::new();
    for arguments in ["passwords ann", "passwords cid", "devices dot"] {
        files.run(&format!("flockmq passwd {arguments}"));
    }
    let [main, own] = ["passwords", "devices"].map(|name| format!("password_file = {:?}", files.path(name)));
    let flock = start(&format!("{main}\n[[listener]]\nbind = '127.0.0.1:0'\n[listener.auth]\n{own}"));
    let terminal = terminal_at(&flock.nodes[0]);
    terminal.run("flockmq users add bob");
    let shown = words(&terminal.run("flockmq users"));
    assert_has(&shown, "ann in auth.password_file bob 2");
    assert_has(&shown, "cid in auth.password_file dot in the file of listener tcp-2");
    let listed = |query: &str| {
        let page = http::get(flock.nodes[0].http(), &format!("/api/v1/users?{query}")).unwrap().body;
        ["ann", "bob", "cid", "dot"].map(|name| page.contains(&format!("\"{name}\"")))
    };
    assert_eq!(listed("files=true&after=ann&limit=2"), [false, true, true, false]);
    assert_eq!(listed("files=true&name=d"), [false, false, true, true]);
    assert_eq!(listed(""), [false, true, false, false]);
}

#[test]
fn drain_and_leave_take_a_node_name() {
    let mut flock = Flock::start(3);
    let terminal = terminal_at(&flock.nodes[0]);
    let options = Options::new(Version::V5, "lamp").persistent();
    Client::connect(flock.nodes[2].mqtt(), &options).disconnect();
    assert_has(&terminal.fail("flockmq cluster drain node4"), "no live node has the name");
    assert_has(&terminal.run("flockmq cluster drain node3"), "is drained and has left");
    assert!(flock.nodes[2].wait_exit().success());
    assert!(Client::connect(flock.nodes[0].mqtt(), &options).session_present);
    terminal.run("flockmq cluster leave node2");
    assert!(flock.nodes[1].wait_exit().success());
    flock.nodes[0].assert_alive();
}

#[test]
fn urls_clients_and_filters_need_no_flag() {
    let flock = start("");
    let (mqtt, terminal) = (flock.nodes[0].mqtt(), terminal_at(&flock.nodes[0]));
    let mut lamp = Client::connect(mqtt, &Options::new(Version::V5, "lamp-7"));
    lamp.subscribe("hall/#", 1);
    terminal.run(&format!("flockmq pub -h mqtt://{mqtt} -t hall/lamp -m on -r -q 1"));
    assert_eq!(lamp.expect_message().payload, b"on");
    for (command, answer) in [
        ("trace lamp-7 --for 1", "follows client lamp-7"),
        ("trace hall/+ --for 1", "follows topic hall/+"),
        ("retained hall/+", "hall/lamp"),
        ("retained cellar/+", "no matching"),
        ("subscriptions lamp-7", "hall/#"),
        ("subscriptions bell", "no matching"),
    ] {
        assert_has(&terminal.run(&format!("flockmq {command}")), answer);
    }
}

#[test]
fn a_rewrite_takes_counted_word_characters() {
    let flock = start("[[rewrite]]\nsource = 'id/#'\npattern = 'id/(\\w{8})/(\\w{1,64})'\ntarget = '$2/$1'");
    let mut client = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "lamp"));
    client.subscribe("#", 0);
    for (topic, rewritten) in [("id/0a1b2c3d/küche", "küche/0a1b2c3d"), ("id/0a1b/hall", "id/0a1b/hall")] {
        client.publish(topic, b"on", 0);
        assert_eq!(client.expect_message().topic, rewritten);
    }
}

#[test]
fn plan_for_a_dead_node_points_to_forget() {
    let mut flock = Flock::start(2);
    flock.nodes[1].kill();
    flock.wait_state(0, "node2", &["down"]);
    let terminal = terminal_at(&flock.nodes[0]);
    assert_has(&terminal.fail("flockmq cluster plan remove node2"), "flockmq cluster forget");
}
