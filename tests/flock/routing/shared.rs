//! Shared subscriptions with members on several nodes: one member gets each message, even if members or nodes
//! fail.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::support::flock::Flock;
use crate::support::inbox::Message;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, flockmq};
use crate::support::wire::{self, Fields};
use crate::support::{PATIENCE, wait_until};

fn at(node: &Node, name: &str) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, name))
}

fn persistent(node: &Node, name: &str) -> Client {
    Client::connect(node.mqtt(), &Options::new(Version::V5, name).persistent())
}

fn number(message: &Message) -> u32 {
    String::from_utf8_lossy(&message.payload).parse().expect("a number")
}

fn flock(strategy: &str) -> Flock {
    Flock::start_with(3, |_, spec| spec.auth_lines = format!("[shared]\nstrategy = \"{strategy}\"\n"))
}

/// Collects `count` messages from all members, then waits briefly to catch surplus ones.
#[track_caller]
fn take(members: &mut [Client], count: usize) -> Vec<Vec<u32>> {
    let mut taken: Vec<Vec<u32>> = vec![Vec::new(); members.len()];
    let deadline = Instant::now() + PATIENCE;
    let mut is_over = false;
    while !is_over {
        is_over = taken.iter().map(Vec::len).sum::<usize>() >= count;
        let limit = Duration::from_millis(if is_over { 200 } else { 5 });
        for (member, taken) in members.iter_mut().zip(&mut taken) {
            while let Some(message) = member.message(limit) {
                taken.push(number(&message));
            }
        }
        assert!(Instant::now() < deadline, "of {count} messages came {taken:?}");
    }
    taken
}

#[track_caller]
fn assert_each_once(taken: &[Vec<u32>], count: u32) {
    let mut all: Vec<u32> = taken.iter().flatten().copied().collect();
    all.sort_unstable();
    assert_eq!(all, (0..count).collect::<Vec<_>>());
}

/// Publishers and members at all nodes. Strategies without affinity spread the messages evenly.
#[test]
fn shared_subscription_delivers_to_one_member_in_the_flock() {
    const MESSAGES: u32 = 600;
    // `least_inflight` depends on how fast each client reads, so it only has to give every member some
    // messages.
    for (strategy, ratio_max) in [("round_robin", 1.2), ("random", 2.0), ("least_inflight", f64::MAX)] {
        let flock = flock(strategy);
        let homes = [0, 0, 1, 2, 2, 2];
        let mut members: Vec<Client> = homes
            .iter()
            .enumerate()
            .map(|(n, home)| at(&flock.nodes[*home], &format!("member {n}")))
            .collect();
        for member in &mut members {
            member.subscribe("$share/g/jobs/#", 2);
        }
        let mut plain = at(&flock.nodes[2], "plain");
        plain.subscribe("jobs/+", 1);
        // Member counts reach the peers shortly after the route.
        std::thread::sleep(Duration::from_millis(300));
        let mut publishers: Vec<Client> =
            (0..3).map(|n| at(&flock.nodes[n], &format!("publisher {n}"))).collect();
        for n in 0..MESSAGES {
            let publisher = &mut publishers[n as usize % 3];
            publisher.publish("jobs/now", n.to_string().as_bytes(), (n / 3 % 3) as u8);
        }
        let taken = take(&mut members, MESSAGES as usize);
        assert_each_once(&taken, MESSAGES);
        let counts: Vec<usize> = taken.iter().map(Vec::len).collect();
        let (min, max) = (counts.iter().min().unwrap(), counts.iter().max().unwrap());
        assert!(*max as f64 / *min as f64 <= ratio_max, "{strategy}: {counts:?}");
        let plain = take(std::slice::from_mut(&mut plain), MESSAGES as usize);
        assert_eq!(plain[0].len(), MESSAGES as usize, "who shares with nobody gets them all");
        flock.wait_route("jobs/#", &["node1", "node2", "node3"]);
    }
}

/// Strategies with affinity map each key to one member across the whole flock.
#[test]
fn shared_subscription_affinity_strategies_work_across_nodes() {
    // The hash includes the random node ids. So many topics leave a node without any once in 10^10 runs.
    for (strategy, topics) in [("sticky", 1), ("hash_topic", 60), ("hash_clientid", 1), ("local", 1)] {
        let flock = flock(strategy);
        let mut members: Vec<Client> = (0..3).map(|n| at(&flock.nodes[n], &format!("member {n}"))).collect();
        for member in &mut members {
            member.subscribe("$queue/jobs/+", 1);
        }
        std::thread::sleep(Duration::from_millis(300));
        let mut homes: BTreeMap<String, BTreeSet<usize>> = BTreeMap::new();
        for (n, node) in flock.nodes[..3].iter().enumerate() {
            let mut publisher = at(node, &format!("publisher {}", n % 2));
            for message in 0..120 {
                let topic = format!("jobs/{}", message % topics);
                publisher.publish(&topic, format!("{message}").as_bytes(), 1);
            }
            let mut left = 120;
            let deadline = Instant::now() + PATIENCE;
            while left > 0 {
                assert!(Instant::now() < deadline, "{strategy}: {left} left");
                for (place, member) in members.iter_mut().enumerate() {
                    while let Some(message) = member.message(Duration::from_millis(5)) {
                        let key = match strategy {
                            "hash_topic" => message.topic,
                            "hash_clientid" => (n % 2).to_string(),
                            "local" => n.to_string(),
                            _ => String::new(),
                        };
                        homes.entry(key).or_default().insert(place);
                        left -= 1;
                    }
                }
            }
            publisher.disconnect();
        }
        assert!(homes.values().all(|homes| homes.len() == 1), "{strategy}: {homes:?}");
        if strategy == "hash_topic" {
            let used: BTreeSet<usize> = homes.values().flatten().copied().collect();
            assert_eq!(used.len(), 3, "{homes:?}");
        }
        if strategy == "local" {
            assert!(homes.iter().all(|(n, homes)| homes.contains(&n.parse().unwrap())), "{homes:?}");
        }
    }
}

/// The payload of the next PUBLISH, which is not acknowledged.
fn hold(client: &mut Client, limit: Duration) -> Option<u32> {
    let packet = client.next_packet(limit).ok()?;
    assert_eq!(packet.kind(), wire::PUBLISH, "{packet:?}");
    let mut fields = Fields(&packet.body);
    fields.string();
    fields.two_bytes();
    fields.publish_properties();
    Some(String::from_utf8_lossy(fields.0).parse().expect("a number"))
}

/// emqx #12257, #1036: messages that a dead node had not delivered are redispatched to other members.
#[test]
fn shared_subscription_redispatches_after_a_node_dies() {
    const MESSAGES: u32 = 60;
    let mut flock = flock("round_robin_per_group");
    let mut silent = persistent(&flock.nodes[1], "silent");
    let mut passing = at(&flock.nodes[1], "passing");
    let mut steady = at(&flock.nodes[2], "steady");
    for member in [&mut silent, &mut passing, &mut steady] {
        member.subscribe("$share/g/jobs", 1);
    }
    std::thread::sleep(Duration::from_millis(300));
    let mut publisher = at(&flock.nodes[0], "publisher");
    for n in 0..MESSAGES {
        publisher.publish("jobs", n.to_string().as_bytes(), 1);
    }
    let (mut held, mut others) = (Vec::new(), Vec::new());
    let arrived = || {
        let limit = Duration::from_millis(5);
        held.extend([&mut silent, &mut passing].into_iter().filter_map(|member| hold(member, limit)));
        others.extend(steady.message(limit).as_ref().map(number));
        held.len() + others.len()
    };
    wait_until("each message is at a member", PATIENCE, arrived, |count| *count == MESSAGES as usize);
    assert!((30..=50).contains(&held.len()), "{}", held.len());
    let mut taken = vec![others];
    let open = || flock.nodes[0].metric("flockmq_cluster_group_orders_open");
    wait_until("as many are open as are held", PATIENCE, open, |open| *open == held.len() as f64);
    flock.nodes[1].kill();
    taken.extend(take(std::slice::from_mut(&mut steady), held.len()));
    assert_each_once(&taken, MESSAGES);
    let node = &flock.nodes[0];
    assert_eq!(node.metric("flockmq_cluster_group_orders_lost_total"), held.len() as f64);
    let open = || node.metric("flockmq_cluster_group_orders_open");
    wait_until("nothing is open", PATIENCE, open, |open| *open == 0.0);
}

/// When a member with a clean session disconnects, its messages are redispatched to members at any node.
#[test]
fn shared_subscription_redispatches_after_a_member_disconnects() {
    const MESSAGES: u32 = 40;
    let flock = flock("round_robin_per_group");
    let mut passing = at(&flock.nodes[1], "passing");
    let mut steady = at(&flock.nodes[2], "steady");
    for member in [&mut passing, &mut steady] {
        member.subscribe("$share/g/jobs", 1);
    }
    std::thread::sleep(Duration::from_millis(300));
    let mut publisher = at(&flock.nodes[0], "publisher");
    for n in 0..MESSAGES {
        publisher.publish("jobs", n.to_string().as_bytes(), 1);
    }
    assert_eq!((0..20).map_while(|_| hold(&mut passing, PATIENCE)).count(), 20);
    assert_eq!(hold(&mut passing, Duration::from_millis(500)), None);
    passing.die();
    assert_each_once(&take(std::slice::from_mut(&mut steady), MESSAGES as usize), MESSAGES);
}

/// vernemq #1869: offline members get nothing while a member at any node is connected. If all are offline,
/// messages are queued and the first member to return gets them all.
#[test]
fn shared_subscription_queues_only_if_all_members_are_offline() {
    const MESSAGES: u32 = 30;
    let flock = flock("round_robin");
    for name in ["one", "two"] {
        let home = usize::from(name == "two") + 1;
        let mut member = persistent(&flock.nodes[home], name);
        member.subscribe("$share/g/jobs", 1);
        member.disconnect();
    }
    let mut publisher = at(&flock.nodes[0], "publisher");
    for n in 0..MESSAGES {
        publisher.publish("jobs", n.to_string().as_bytes(), 1);
    }
    // A member reconnects at its own node and also gets the messages queued at the other node.
    let mut two = persistent(&flock.nodes[2], "two");
    assert_each_once(&take(std::slice::from_mut(&mut two), MESSAGES as usize), MESSAGES);
    // While one member is connected, nothing is queued for offline members.
    for n in 0..MESSAGES {
        publisher.publish("jobs", n.to_string().as_bytes(), 1);
    }
    assert_each_once(&take(std::slice::from_mut(&mut two), MESSAGES as usize), MESSAGES);
    two.disconnect();
    // Both members are offline again. One resumes its session at a third node, where a new member also joins.
    for n in 0..MESSAGES {
        publisher.publish("jobs", n.to_string().as_bytes(), 1);
    }
    let mut three = at(&flock.nodes[0], "three");
    three.subscribe("$share/g/jobs", 1);
    let one = persistent(&flock.nodes[0], "one");
    assert!(one.session_present);
    let mut members = [three, one];
    assert_each_once(&take(&mut members, MESSAGES as usize), MESSAGES);
    flock.wait_route("jobs", &["node1", "node1", "node3"]);
    members.into_iter().for_each(Client::disconnect);
}

/// [MQTT5-4.8.2-4]: a QoS 2 delivery is completed with the same client, at whichever node it reconnects.
#[test]
fn shared_subscription_completes_qos_2_with_the_same_client() {
    let flock = flock("round_robin_per_group");
    let mut silent = persistent(&flock.nodes[1], "silent");
    silent.subscribe("$share/g/jobs", 2);
    let mut publisher = at(&flock.nodes[0], "publisher");
    publisher.publish("jobs", b"7", 2);
    assert_eq!(hold(&mut silent, PATIENCE), Some(7));
    let mut steady = at(&flock.nodes[2], "steady");
    steady.subscribe("$share/g/jobs", 2);
    silent.die();
    // A message sent before the node notices the disconnect would be bound to that member too.
    let connections = || flock.nodes[1].metric("flockmq_connections");
    wait_until("its node knows that it is away", PATIENCE, connections, |it| *it == 0.0);
    publisher.publish("jobs", b"8", 2);
    assert_eq!(number(&steady.expect_message()), 8);
    let mut silent = persistent(&flock.nodes[0], "silent");
    assert_eq!(number(&silent.expect_message()), 7, "it has moved with its session");
    assert!(steady.message(Duration::from_millis(300)).is_none());
    assert!(silent.message(Duration::from_millis(100)).is_none());
}

/// `explain` predicts the next member across all nodes without advancing the round robin.
#[test]
fn explain_predicts_the_next_shared_subscription_member_across_nodes() {
    let flock = flock("round_robin");
    let names = ["fin", "gus", "hal"];
    let mut members: Vec<Client> =
        names.iter().zip(&flock.nodes).map(|(name, node)| at(node, name)).collect();
    members.iter_mut().for_each(|member| member.subscribe("$share/g/jobs", 1));
    let mut publisher = at(&flock.nodes[0], "publisher");
    std::thread::sleep(Duration::from_millis(300));
    let address = flock.nodes[0].http().to_string();
    let explain = || {
        let output = flockmq(&["explain", "jobs", "--publisher", "publisher", "--node", &address]);
        String::from_utf8(output.stdout).expect("UTF-8")
    };
    for round in 0..6 {
        let text = explain();
        assert_eq!(text, explain(), "asking takes no turn");
        assert_eq!(text.lines().next(), Some("1 client on 1 node would receive it"), "{text}");
        let next = names.iter().position(|name| {
            let mut lines = text.lines();
            lines.any(|line| line.contains(&format!(" {name} ")) && line.contains(" sent "))
        });
        publisher.publish("jobs", round.to_string().as_bytes(), 1);
        let next = next.unwrap_or_else(|| panic!("nobody is next in {text}"));
        assert_eq!(number(&members[next].expect_message()), round, "{text}");
    }
}
