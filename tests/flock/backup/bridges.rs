//! The queue of a web-hook, whose worker has its session before the restore begins.

use std::io::{BufReader, Write as _};
use std::net::TcpListener;

use super::{numbers, run, start, visitor};
use crate::support::flock::Flock;
use crate::support::ports::free_port;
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
