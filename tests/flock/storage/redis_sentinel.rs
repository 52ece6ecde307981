//! A node whose store and users are in a Redis that Sentinel fails over.

use std::fs;
use std::process::{Command, Stdio};

use flockmq_redis_store::test_server::TestServer;

use crate::fixtures::process::Process;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec, flockmq};
use crate::support::ports::free_port;
use crate::support::{PATIENCE, http, wait_for, wait_until};

/// The answer to a command, which is empty if the server is away.
fn ask(port: u16, words: &str) -> String {
    let mut client = Command::new("redis-cli");
    client
        .args(["-h", "127.0.0.1", "-p", &port.to_string()])
        .args(words.split(' '))
        .env("REDISCLI_AUTH", "hush");
    String::from_utf8_lossy(&client.output().expect("redis-cli starts").stdout).into_owned()
}

#[track_caller]
fn wait_answer(port: u16, words: &str, part: &str) {
    wait_until(&format!("{words} gives {part}"), PATIENCE, || ask(port, words), |it| it.contains(part));
}

fn sleeper(node: &Node) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, "sleeper").persistent())
}

/// Checks that the node uses this server: it finds a user who is only there, and its next commit arrives there.
#[track_caller]
fn check_uses(node: &Node, redis: &TestServer, name: &str) {
    wait_answer(redis.port, "ROLE", "master");
    redis.run(&format!("HSET mqtt_user:{name} password_hash feather"));
    let options = Options::new(Version::V5, "").user(name, "feather");
    wait_for("the new user gets in", PATIENCE, || {
        Client::refusal(node.mqtt(), &options).is_none().then_some(())
    });
    let commit = || ask(redis.port, "HGET flockmq:{a}:meta commit");
    let (before, message) = (commit(), format!(r#"{{"topic": "q/{name}", "qos": 1}}"#));
    wait_for("a message is stored there", PATIENCE, || {
        let is_stored = http::post(node.http(), "/api/v1/publish", &message).ok()?.status == 200;
        (is_stored && commit() != before).then_some(())
    });
}

#[test]
fn the_store_and_a_source_follow_two_failovers_and_lose_no_message() {
    let mut flock = Flock::empty();
    let ports = [(); 3].map(|()| free_port());
    let [mut first, mut second, third] = [0, 1, 2].map(|number| {
        let directory = flock.directory().join(format!("redis{number}"));
        fs::create_dir(&directory).unwrap();
        let replica = format!("--replicaof 127.0.0.1 {} --replica-priority {number}", ports[0]);
        let flags = format!("--repl-diskless-sync-delay 0 {}", if number == 0 { "" } else { &replica });
        TestServer::start(&directory, ports[number], &flags)
    });
    ports[1..].iter().for_each(|port| wait_answer(*port, "ROLE", "connected"));
    let (port, file) = (free_port(), flock.directory().join("sentinel.conf"));
    let lines = format!(
        "bind 127.0.0.1\nport {port}\nrequirepass hush\nsentinel monitor main 127.0.0.1 {} 1\n\
         sentinel down-after-milliseconds main 1500\nsentinel failover-timeout main 3000\n",
        first.port
    );
    fs::write(&file, lines).unwrap();
    let mut sentinel = Command::new("redis-server");
    sentinel.arg(&file).arg("--sentinel").current_dir(flock.directory()).stdout(Stdio::null());
    let sentinel = Process(sentinel.spawn().expect("redis-server starts"));
    wait_answer(port, "SENTINEL MASTER main", "num-slaves\n2");

    // The first sentinel is down.
    let keys = format!(
        "type = 'redis'\nurl = 'redis+sentinel://127.0.0.1:{},127.0.0.1:{port}/main'\nsentinel_password = 'hush'\n",
        free_port()
    );
    let auth_lines = format!("[[auth.source]]\n{keys}hash = 'plain'\ncache = '0s'\n[store]\n{keys}");
    flock.spawn(Spec { in_memory: true, auth_lines, ..Spec::standalone("a") });
    let node = &mut flock.nodes[0];
    node.wait_ready();
    let mut client = sleeper(node);
    client.subscribe("q/#", 1);
    client.disconnect();
    check_uses(node, &first, "ann");

    // A new replica gets no writes for up to a second.
    wait_answer(second.port, "EXISTS flockmq:{a}:meta", "1");
    first.kill();
    check_uses(node, &second, "bob");

    // This primary is never told of the failover and goes on taking writes, as on the wrong side of a partition.
    wait_answer(third.port, "ROLE", &format!("{}\nconnected", second.port));
    second.run("ACL SETUSER default -replicaof -slaveof");
    wait_answer(port, "SENTINEL FAILOVER main", "OK");
    check_uses(node, &third, "cid");
    second.kill();

    let shown = flockmq(&["config", "show", "--node", &node.http().to_string()]).stdout;
    assert!(!(node.log() + &String::from_utf8_lossy(&shown)).contains("hush"));
    node.kill();
    node.restart();
    node.wait_ready();
    check_uses(node, &third, "dan");
    drop(sentinel);
    check_uses(node, &third, "end");
    let mut topics: Vec<String> =
        sleeper(node).messages_before("q/end").into_iter().map(|it| it.topic).collect();
    topics.dedup();
    assert_eq!(topics, ["q/ann", "q/bob", "q/cid", "q/dan"]);
}
