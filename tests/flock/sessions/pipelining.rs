//! Clients that do not wait for the server: they reconnect immediately after DISCONNECT, or pipeline all
//! packets behind CONNECT.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};

use crate::support::flock::Flock;
use crate::support::inbox::Message;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Spec;
use crate::support::{PATIENCE, wait_for, wire};

const ROUNDS: usize = 60;

/// PUBLISH at QoS 0, then DISCONNECT.
fn last_words(version: Version, topic: &str, number: usize) -> Vec<u8> {
    let publish = wire::Publish::new(version, topic, number.to_string().as_bytes()).encode();
    [publish, wire::packet(wire::DISCONNECT, &[])].concat()
}

fn watcher(at: SocketAddr) -> Client {
    let mut watcher = Client::connect(at, &Options::new(Version::V5, &format!("watcher at {at}")));
    watcher.subscribe("#", 1);
    watcher
}

fn numbers(messages: &[Message]) -> Vec<usize> {
    messages.iter().map(|it| String::from_utf8_lossy(&it.payload).parse().expect("no Will")).collect()
}

/// Clients of all versions, with clean and persistent sessions.
fn kinds() -> impl Iterator<Item = Options> {
    Version::ALL.into_iter().flat_map(|version| {
        let options = Options::new(version, &format!("hasty {}", version.name()));
        [options.clone(), options.persistent()].map(|it| it.will("will", b"gone without a word", 0))
    })
}

/// [MQTT5-3.1.4-3] [MQTT5-3.14.4-3]: packets of the old connection are handled before the new connection is
/// accepted, at the same node or another.
#[test]
fn takeover_loses_nothing_of_a_client_that_left_in_order() {
    let flock = Flock::start(2);
    let mut watchers: Vec<Client> = flock.nodes.iter().map(|node| watcher(node.mqtt())).collect();
    for (options, nodes) in kinds().flat_map(|options| [(options.clone(), 1), (options, 2)]) {
        for number in 0..ROUNDS {
            let mut stream =
                TcpStream::connect(flock.nodes[number % nodes].mqtt()).expect("the node listens");
            stream.write_all(&options.connect_packet()).expect("the node reads");
            // The rest of a CONNACK of version 5 stays unread, so that the system resets the connection at its end.
            let mut answer = [0; 4];
            stream.read_exact(&mut answer).expect("the node answers");
            assert_eq!((answer[0], answer[3]), (wire::CONNACK, 0));
            stream.write_all(&last_words(options.version, "said", number)).expect("the node reads");
        }
        for watcher in &mut watchers {
            let seen: Vec<Message> = (0..ROUNDS).map(|_| watcher.expect_message()).collect();
            assert_eq!(numbers(&seen), (0..ROUNDS).collect::<Vec<_>>(), "{options:?} at {nodes} nodes");
        }
    }
    expect_nothing_more(&flock, watchers);
}

/// Section 3.1.4: a client need not wait for the CONNACK, and may have closed its side when its session has been found.
#[test]
fn packets_pipelined_after_connect_are_handled() {
    for nodes in [1, 3] {
        let flock = Flock::start(nodes);
        let mut watcher = watcher(flock.nodes[nodes - 1].mqtt());
        for options in kinds() {
            for number in 0..ROUNDS {
                let mut stream = TcpStream::connect(flock.nodes[0].mqtt()).expect("the node listens");
                let options =
                    Options { client_id: format!("{} {number}", options.client_id), ..options.clone() };
                let words = [options.connect_packet(), last_words(options.version, "said", number)].concat();
                stream.write_all(&words).expect("the node reads");
                if number % 3 > 0 {
                    stream.shutdown(Shutdown::Write).expect("it is open");
                }
                if number % 3 > 1 {
                    continue; // It reads no answer at all.
                }
                let mut answer = Vec::new();
                stream.read_to_end(&mut answer).expect("the node closes in order");
                assert_eq!((answer[0], answer[3]), (wire::CONNACK, 0), "{options:?}");
            }
            let seen: Vec<Message> = (0..ROUNDS).map(|_| watcher.expect_message()).collect();
            let mut seen = numbers(&seen);
            seen.sort_unstable();
            assert_eq!(seen, (0..ROUNDS).collect::<Vec<_>>(), "{options:?} at one of {nodes} nodes");
        }
        expect_nothing_more(&flock, vec![watcher]);
    }
}

#[test]
fn connack_that_waits_for_a_standby_outlasts_the_disconnect_behind_it() {
    let flock = Flock::start_replicated(2, |_, _| {});
    let options = Options::new(Version::V5, "hasty").persistent();
    Client::connect(flock.nodes[0].mqtt(), &options).disconnect();
    flock.nodes[1].pause();
    let (mut stream, mut answer) = (TcpStream::connect(flock.nodes[0].mqtt()).unwrap(), Vec::new());
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(&[options.connect_packet(), last_words(Version::V5, "said", 0)].concat()).unwrap();
    stream.read_to_end(&mut answer).expect("the node closes in order");
    assert!(matches!(answer[..], [wire::CONNACK, _, 1, 0, ..]), "{answer:x?}");
}

/// Connections of one client are served in accept order, however many are pending.
#[test]
fn connections_of_a_client_that_waits_for_no_connack_are_served_in_their_order() {
    let flock = Flock::start(1);
    let mut watcher = watcher(flock.nodes[0].mqtt());
    for options in kinds() {
        for number in 0..ROUNDS {
            let mut stream = TcpStream::connect(flock.nodes[0].mqtt()).expect("the node listens");
            let words = [options.connect_packet(), last_words(options.version, "said", number)].concat();
            stream.write_all(&words).expect("the node reads");
        }
        let seen: Vec<Message> = (0..ROUNDS).map(|_| watcher.expect_message()).collect();
        assert_eq!(numbers(&seen), (0..ROUNDS).collect::<Vec<_>>(), "{options:?}");
    }
    expect_nothing_more(&flock, vec![watcher]);
}

/// Two nodes with timeouts long enough to wait for a paused peer.
fn patient_flock() -> Flock {
    Flock::start_with(2, |_, spec| {
        spec.cluster_lines.push_str("dead_after = \"60s\"\nsession_timeout = \"60s\"\n");
        spec.listener_lines.push_str("connect_timeout = \"60s\"\n");
    })
}

/// [MQTT5-3.1.4-3]: the old connection's last packets are still unread when another node claims the session,
/// or when the node receives SIGTERM.
#[test]
fn unread_packets_at_a_paused_node_are_handled_before_takeover_or_shutdown() {
    let mut flock = patient_flock();
    for (number, options) in kinds().enumerate() {
        let mut watcher = watcher(flock.nodes[1].mqtt());
        let mut stream = TcpStream::connect(flock.nodes[0].mqtt()).expect("the node listens");
        stream.write_all(&options.connect_packet()).expect("the node reads");
        let mut answer = [0; 4];
        stream.read_exact(&mut answer).expect("the node answers");
        flock.nodes[0].pause();
        stream.write_all(&last_words(options.version, "said", number)).expect("there is room");
        drop(stream);
        let is_last = number + 1 == kinds().count();
        std::thread::scope(|scope| {
            let coming_back =
                (!is_last).then(|| scope.spawn(|| Client::connect(flock.nodes[1].mqtt(), &options)));
            if is_last {
                flock.nodes[0].terminate();
            }
            flock.nodes[0].resume();
            if let Some(it) = coming_back {
                it.join().expect("it comes back").disconnect();
            }
        });
        assert_eq!(numbers(&[watcher.expect_message()]), [number], "{options:?}");
        if is_last {
            assert!(flock.nodes[0].wait_exit().success());
        }
        let mut publisher = Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "publisher"));
        publisher.publish("end", b"", 1);
        assert_eq!(watcher.messages_before("end"), [], "{options:?}");
    }
}

/// Asserts that no duplicate and no Will arrived.
#[track_caller]
fn expect_nothing_more(flock: &Flock, watchers: Vec<Client>) {
    let mut publisher = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "publisher"));
    publisher.publish("end", b"", 1);
    for mut watcher in watchers {
        assert_eq!(watcher.messages_before("end"), []);
    }
}

#[test]
fn a_connect_that_waited_for_the_start_takes_no_session_from_another_node() {
    let mut flock = Flock::start(1);
    // The second seed never answers, so the node opens its port and then waits.
    let seeds = vec![flock.nodes[0].spec.mesh_address(), Spec::new("absent").mesh_address()];
    let late =
        flock.spawn(Spec { seeds, cluster_lines: "join_grace = '4s'".to_owned(), ..Spec::new("late") });
    let options = Options::new(Version::V311, "impatient");
    let mut given_up =
        wait_for("the port opens", PATIENCE, || TcpStream::connect(flock.nodes[late].mqtt()).ok());
    given_up
        .write_all(&[options.connect_packet(), last_words(options.version, "said", 0)].concat())
        .expect("a buffer");
    given_up.shutdown(Shutdown::Write).expect("a socket");
    let mut client = Client::connect(flock.nodes[0].mqtt(), &options);
    given_up.set_read_timeout(Some(PATIENCE)).expect("a socket");
    given_up.read_to_end(&mut Vec::new()).expect("the node closes the connection");
    client.ping();
}
