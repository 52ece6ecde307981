//! The state of bridges, on nodes whose workers have their sessions before the restore begins and on nodes that wait.

use std::io::{BufReader, Write as _};
use std::net::TcpListener;

use serde_json::Value;

use super::{leave, numbers, persistent, run, start, start_waiting, texts, visitor};
use crate::bridges::workers::{command, json};
use crate::support::flock::Flock;
use crate::support::mqtt::Client;
use crate::support::node::Node;
use crate::support::ports::free_port;
use crate::support::service::{Reply, Service};
use crate::support::{PATIENCE, wait_for, wait_until};

fn start_with_webhook(nodes: usize, port: u16) -> Flock {
    let webhook = format!(
        "[mqtt]\nmax_queue = 2\n[[webhook]]\nname = 'hook'\nurl = 'http://127.0.0.1:{port}/${{topic}}'\nsource = 'load/#'\n\
         max_inflight = 1\n"
    );
    let flock = start(nodes, &webhook);
    let sessions = || flock.nodes.iter().map(|node| node.metric("flockmq_sessions")).sum::<f64>();
    wait_until("the worker has its session", PATIENCE, sessions, |count| *count == 1.0);
    flock
}

/// Answers the next request, and returns the last level of its path.
fn next_request(listener: &TcpListener) -> String {
    let (stream, _) = wait_for("the web-hook is called", PATIENCE, || listener.accept().ok());
    stream.set_nonblocking(false).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut stream = BufReader::new(stream);
    let (head, _) = super::read_request(&mut stream);
    if head.is_empty() {
        // An idle web-hook checks its target with a connection that carries no request.
        return next_request(listener);
    }
    stream.get_mut().write_all(b"HTTP/1.1 204 No Content\r\nconnection: close\r\n\r\n").unwrap();
    head[0].split(' ').nth(1).unwrap().replace("%2F", "/").rsplit('/').next().unwrap().to_owned()
}

#[test]
fn queue_of_a_webhook_is_restored_into_its_running_worker() {
    let source = start_with_webhook(1, free_port());
    let file = source.directory().join("flock.backup");
    let mut publisher = visitor(&source.nodes[0], "publisher");
    numbers(10).iter().for_each(|number| publisher.publish(&format!("load/{number}"), b"", 1));
    assert_eq!(run("create", &file, &source.nodes[0])["queued"], 10);

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let target = start_with_webhook(2, listener.local_addr().unwrap().port());
    let called = std::thread::spawn(move || [(); 10].map(|()| next_request(&listener)).to_vec());
    run("restore", &file, &target.nodes[0]);
    assert_eq!(called.join().unwrap(), numbers(10));
}

/// Waits until the bridge has one worker, with this state and so many queued messages and dead letters.
#[track_caller]
fn wait_bridge(node: &Node, state: &str, queued: u64, failed: u64) {
    let is_wanted = |bridge: &Value| {
        let (worker, second) = (&bridge["workers"][0], &bridge["workers"][1]);
        worker["state"] == state
            && worker["queued"] == queued
            && bridge["failed"] == failed
            && second.is_null()
    };
    wait_until(state, PATIENCE, || json(node, "/api/v1/bridges/hook")["bridges"][0].clone(), is_wanted);
}

#[test]
fn pause_dead_letters_streams_and_full_queues_come_back() {
    let service =
        Service::start(|request| Reply::status(if request.field("payload") == "bad" { 422 } else { 200 }));
    let sections = format!(
        "[mqtt]\nmax_queue = 2\nqueue_drop = 'never'\n[sessions]\nmax_queued = 4\n\
         [[stream]]\nname = 'past'\nsource = 'load'\non_subscribe = true\n\
         [[webhook]]\nname = 'hook'\nurl = 'http://{}/'\nsource = 'load'\ndead_letter = 'failed'\nmax_queue = 8\n\
         max_inflight = 2\n",
        service.address
    );
    let mut source = start(1, &sections);
    let (node, file) = (&source.nodes[0], source.directory().join("flock.backup"));
    let mut publisher = visitor(node, "publisher");
    // Messages that have been accepted go into the reserve of a queue that never drops.
    leave(node, &persistent("sleeper"), "late");
    numbers(6).iter().for_each(|number| publisher.publish("$delayed/1/late", number.as_bytes(), 1));
    publisher.publish("load", b"bad", 1);
    wait_bridge(node, "connected", 0, 1);
    service.answer(|_| Reply::Hang);
    numbers(10).iter().for_each(|number| publisher.publish("load", number.as_bytes(), 1));
    command(node, &["bridges", "pause", "hook"]);
    wait_bridge(node, "paused", 10, 1);
    wait_until("the delays end", PATIENCE, || node.metric("flockmq_delayed"), |count| *count == 0.0);
    run("create", &file, node);
    source.nodes[0].kill();
    service.answer(|_| Reply::status(200));

    for waiting in [&[false][..], &[true, true]] {
        let target = start_waiting(waiting, &sections);
        let node = &target.nodes[0];
        if !waiting[0] {
            wait_bridge(node, "connected", 0, 0);
        }
        run("restore", &file, node);
        wait_bridge(node, "paused", 10, 1);
        let mut sleeper = Client::connect(node.mqtt(), &persistent("sleeper"));
        assert_eq!(texts(&[(); 6].map(|()| sleeper.expect_message())), numbers(6));
        let mut reader = visitor(node, "reader");
        reader.subscribe("load", 1);
        assert_eq!(texts(&[(); 11].map(|()| reader.expect_message()))[1..], numbers(10));
        service.take_requests();
        command(node, &["bridges", "resume", "hook"]);
        wait_bridge(node, "connected", 0, 1);
        command(node, &["bridges", "retry", "hook"]);
        wait_bridge(node, "connected", 0, 0);
        let posts = service.take_requests().into_iter().filter(|it| it.method == "POST");
        let payloads: Vec<String> = posts.map(|it| it.field("payload").to_owned()).collect();
        assert_eq!(payloads, [numbers(10), vec!["bad".to_owned()]].concat(), "{waiting:?}");
    }
}

#[test]
fn an_added_worker_of_a_paused_bridge_is_paused_and_a_queue_without_a_bridge_is_reported() {
    let hook = format!("[[webhook]]\nname = 'hook'\nurl = 'http://127.0.0.1:{}/'\n", free_port());
    let source = start(1, &hook);
    let (node, file) = (&source.nodes[0], source.directory().join("flock.backup"));
    wait_until(
        "it has a worker",
        PATIENCE,
        || json(node, "/api/v1/bridges").to_string(),
        |it| it.contains("number"),
    );
    command(node, &["bridges", "pause", "hook"]);
    visitor(node, "publisher").publish("load", b"", 1);
    run("create", &file, node);

    let wider = start_waiting(&[true], &format!("{hook}workers = 3"));
    run("restore", &file, &wider.nodes[0]);
    let states = || json(&wider.nodes[0], "/api/v1/bridges/hook").to_string().matches("\"paused\"").count();
    wait_until("all workers are paused", PATIENCE, states, |count| *count == 3);
    let warnings = run("restore", &file, &start(1, "").nodes[0])["warnings"].to_string();
    assert!(warnings.contains("are not configured on any node stay queued: 1"), "{warnings}");
}
