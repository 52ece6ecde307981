//! `flockmq backup`: a restored flock gives its clients everything that was acknowledged before the backup.

mod bridges;
mod concurrent_changes;
mod contents;
mod refusals;
mod waiting;

use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Output;
use std::thread;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use flockmq_broker::backup::BackupStep;
use serde_json::Value;

use crate::support::flock::Flock;
use crate::support::http;
use crate::support::inbox::Message;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec, flockmq};

/// Starts a flock with these further sections. One node stands alone.
fn start(nodes: usize, sections: &str) -> Flock {
    Flock::start_with(nodes, |_, spec| {
        configure(spec, sections);
        spec.in_cluster = 1 < nodes;
    })
}

fn configure(spec: &mut Spec, sections: &str) {
    // A busy machine must not make a node look dead.
    spec.cluster_lines.push_str("dead_after = \"30s\"\n");
    spec.auth_lines = sections.to_owned();
}

/// Starts a flock whose nodes wait for a restore, or only those that are `waiting`.
fn start_waiting(waiting: &[bool], sections: &str) -> Flock {
    let (mut flock, mut seeds) = (Flock::empty(), Vec::new());
    for (number, waits) in waiting.iter().enumerate() {
        let mut spec = Spec { in_cluster: 1 < waiting.len(), ..Spec::new(&format!("node{}", number + 1)) };
        configure(&mut spec, sections);
        seeds.push(spec.mesh_address());
        spec.seeds.clone_from(&seeds);
        spec.environment.push(("FLOCKMQ__NODE__WAIT_FOR_RESTORE".to_owned(), waits.to_string()));
        flock.spawn(spec);
    }
    flock.wait_converged(waiting.len());
    flock
}

fn command(verb: &str, file: &Path, at: SocketAddr, flags: &[&str]) -> Output {
    flockmq(&[&["backup", verb, file.to_str().unwrap(), "--json", "--node", &at.to_string()], flags].concat())
}

#[track_caller]
fn succeeded(output: &Output) -> Value {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

#[track_caller]
fn assert_failed(output: &Output, parts: &[&str]) {
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && parts.iter().all(|part| error.contains(part)), "{parts:?}: {error}");
}

#[track_caller]
fn run(verb: &str, file: &Path, node: &Node) -> Value {
    succeeded(&command(verb, file, node.http(), &[]))
}

/// Runs the command through a proxy, which calls `before` ahead of each step.
fn run_in_steps(verb: &str, file: &Path, at: SocketAddr, mut before: impl FnMut(&BackupStep)) -> Output {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (proxy, verb, file) = (listener.local_addr().unwrap(), verb.to_owned(), file.to_owned());
    let running = thread::spawn(move || {
        let output = std::panic::catch_unwind(|| command(&verb, &file, proxy, &[]));
        // A connection without a request ends the proxy.
        drop(TcpStream::connect(proxy));
        output.unwrap()
    });
    loop {
        let mut stream = BufReader::new(listener.accept().unwrap().0);
        let (head, body) = read_request(&mut stream);
        if head.is_empty() {
            return running.join().unwrap();
        }
        if let Some(step) = serde_json::from_slice::<Value>(&body).unwrap_or_default()["step"].as_str() {
            before(&BackupStep::decode(&BASE64_STANDARD.decode(step).unwrap()).unwrap());
        }
        let mut node = TcpStream::connect(at).unwrap();
        node.write_all(&[head.join("\r\n").as_bytes(), b"\r\nconnection: close\r\n\r\n", &body].concat())
            .unwrap();
        io::copy(&mut node, stream.get_mut()).unwrap();
    }
}

/// The lines of the head of an HTTP request, and its body.
fn read_request(stream: &mut BufReader<TcpStream>) -> (Vec<String>, Vec<u8>) {
    let head: Vec<String> =
        (&mut *stream).lines().map(Result::unwrap).take_while(|it| !it.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    stream.read_exact(&mut body).unwrap();
    (head, body)
}

#[track_caller]
fn post(node: &Node, path: &str, body: &str) -> Value {
    let answer = http::post(node.http(), &format!("/api/v1/{path}"), body).unwrap();
    assert!(answer.status < 300, "{answer:?}");
    serde_json::from_str(&answer.body).unwrap()
}

fn persistent(name: &str) -> Options {
    Options::new(Version::V5, name).persistent()
}

fn visitor(node: &Node, name: &str) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, name))
}

/// Leaves a session that subscribes to the filter, and to the topic with which [`queue_of`] marks its end.
fn leave(node: &Node, options: &Options, filter: &str) {
    let mut client = Client::connect(node.mqtt(), options);
    client.subscribe(filter, 2);
    client.subscribe(&format!("end/{}", options.client_id), 1);
    client.disconnect();
}

/// Resumes a session, and returns all that waited in it.
#[track_caller]
fn queue_of(node: &Node, options: &Options) -> Vec<Message> {
    let (mut client, end) = (Client::connect(node.mqtt(), options), format!("end/{}", options.client_id));
    assert!(client.session_present, "{} has no session", options.client_id);
    client.publish(&end, b"", 1);
    client.messages_before(&end)
}

/// The payloads as texts, without the dots that pad them.
fn texts<'a>(messages: impl IntoIterator<Item = &'a Message>) -> Vec<String> {
    let text = |it: &Message| {
        it.payload.iter().take_while(|byte| **byte != b'.').map(|byte| char::from(*byte)).collect()
    };
    messages.into_iter().map(text).collect()
}

fn numbers(count: usize) -> Vec<String> {
    (0..count).map(|number| number.to_string()).collect()
}

fn padded(text: &str, bytes: usize) -> Vec<u8> {
    [text.as_bytes(), &b".".repeat(bytes)].concat()
}
