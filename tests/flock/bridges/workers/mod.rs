//! The broker's side of bridges, seen through a web-hook: queues, placement, events, guards and orders.

mod events;
mod failures;
mod guards;
mod incoming_rules;
mod large_messages;
mod operations;
mod placement;
mod queues;

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec, flockmq};
use crate::support::service::{Reply, Service};
use crate::support::{PATIENCE, http, wait_until, wire};

/// The receiver of a web-hook. It rejects the topic `t/bad`.
struct Target {
    service: Service,
    accepted: Arc<Mutex<Vec<Value>>>,
}

impl Target {
    /// Starts a target that answers no request until it is opened.
    fn silent() -> Self {
        Self { service: Service::start(|_| Reply::Hang), accepted: Arc::default() }
    }

    fn start() -> Self {
        let target = Self::silent();
        target.open();
        target
    }

    fn open(&self) {
        let accepted = Arc::clone(&self.accepted);
        self.service.answer(move |request| {
            if request.field("topic") == "t/bad" {
                return Reply::status(400);
            }
            accepted.lock().extend((request.method != "HEAD").then(|| request.fields.clone()));
            Reply::status(200)
        });
    }

    /// The table of a web-hook to this target, with further lines.
    fn hook(&self, name: &str, lines: &str) -> String {
        let address = self.service.address;
        format!("[[webhook]]\nname = '{name}'\nurl = 'http://{address}/'\nmax_retry_delay = '1s'\n{lines}\n")
    }

    fn all(&self) -> Vec<Value> {
        self.accepted.lock().clone()
    }

    /// Waits for `count` different ids, and returns the first arrival of each.
    #[track_caller]
    fn events(&self, count: usize) -> Vec<Value> {
        let (mut firsts, mut ids, mut seen) = (Vec::new(), BTreeSet::new(), 0);
        // Each event is copied once, because the target needs this lock to answer.
        let collect = || {
            let accepted = self.accepted.lock();
            let new = &accepted[std::mem::replace(&mut seen, accepted.len())..];
            firsts.extend(new.iter().filter(|event| ids.insert(event["id"].to_string())).cloned());
            (firsts.len(), firsts.last().cloned())
        };
        wait_until(&format!("{count} events arrive"), PATIENCE, collect, |(len, _)| count <= *len);
        firsts
    }

    /// Waits for these payloads, which must first arrive in this order. A repeat with another id would be among them.
    #[track_caller]
    fn expect_numbers(&self, numbers: impl IntoIterator<Item = usize>) {
        let numbers: Vec<String> = numbers.into_iter().map(|it| it.to_string()).collect();
        assert_eq!(texts(&self.events(numbers.len()), "payload"), numbers);
    }
}

fn texts<'a>(events: &'a [Value], field: &str) -> Vec<&'a str> {
    events.iter().map(|event| event[field].as_str().unwrap_or_default()).collect()
}

/// Starts a standalone node whose configuration ends with these lines.
pub(crate) fn alone(lines: &str) -> Flock {
    Flock::start_standalone("node1", |spec| lines.clone_into(&mut spec.auth_lines))
}

fn flock_with(nodes: usize, lines: &str) -> Flock {
    Flock::start_replicated(nodes, |_, spec| lines.clone_into(&mut spec.auth_lines))
}

/// Replaces the last lines of a node's configuration, and reloads it.
pub(crate) fn reconfigure(flock: &Flock, node: usize, lines: &str) {
    let spec = Spec { auth_lines: lines.to_owned(), ..flock.nodes[node].spec.clone() };
    let data_dir = flock.directory().join(&spec.name);
    std::fs::write(data_dir.with_extension("toml"), spec.config(&data_dir)).expect("the file is ours");
    command(&flock.nodes[node], &["reload"]);
}

pub(crate) fn client(node: &Node, name: &str) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, name))
}

/// Publishes the numbers to `t/1`, at QoS 1 and 2 in turn.
fn publish(node: &Node, numbers: Range<usize>) {
    let mut publisher = client(node, "publisher");
    numbers
        .for_each(|number| publisher.publish("t/1", number.to_string().as_bytes(), 1 + (number % 2) as u8));
    publisher.disconnect();
}

/// Publishes at QoS 1, and returns the code of the PUBACK, or of the DISCONNECT in its place.
fn code_of(client: &mut Client, topic: &str, payload: &str) -> u8 {
    client.send(&wire::Publish::new(Version::V5, topic, payload.as_bytes()).qos(1, 1).encode());
    let answer = client.next_packet(PATIENCE).expect("an answer");
    answer.body.get(if answer.kind() == wire::DISCONNECT { 0 } else { 2 }).copied().unwrap_or(0)
}

/// Runs a command that must succeed, and returns its output.
#[track_caller]
pub(crate) fn command(node: &Node, arguments: &[&str]) -> String {
    let output = flockmq(&[arguments, &["--node", &node.http().to_string()]].concat());
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8(output.stdout).expect("text")
}

pub(crate) fn json(node: &Node, path: &str) -> Value {
    serde_json::from_str(&http::get(node.http(), path).expect("an answer").body).expect("JSON")
}

/// Waits until the bridge `hook` has one session that passes the test, and returns the index of its node.
#[track_caller]
fn wait_worker(asked: &Node, is_wanted: impl Fn(&Value) -> bool) -> usize {
    let look = || json(asked, "/api/v1/bridges/hook")["bridges"][0]["workers"].clone();
    let workers = wait_until("the worker is as expected", PATIENCE, look, |it| {
        it[0].is_object() && it[1].is_null() && is_wanted(&it[0])
    });
    workers[0]["node"].as_str().and_then(|name| name["node".len()..].parse::<usize>().ok()).expect("a name")
        - 1
}

#[track_caller]
fn wait_alarm(node: &Node, name: &str) {
    let has_it =
        |answer: &Value| answer["alarms"].as_array().is_some_and(|all| texts(all, "name").contains(&name));
    wait_until(name, PATIENCE, || json(node, "/api/v1/alarms"), has_it);
}

fn dropped(node: &Node, reason: &str) -> usize {
    node.metric_of("flockmq_messages_dropped_total", reason) as usize
}
