//! Devices that show their presence by a retained Will, and by a retained message after each CONNACK. They run beside
//! every workload, and enter the history only with what the nodes show of them in the end.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::{Phase, World, other_node};
use crate::client::codec::{self, Connect, Packet, Publish, Version, Will};
use crate::client::connection::Link;
use crate::history::{Client, Node, What};
use crate::net;

/// Devices that start at each node. One has a persistent session.
const AT_EACH: Client = 2;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
/// Pause between two PINGREQ, by which a device notices that its node was replaced.
const PING_PAUSE: Duration = Duration::from_secs(1);
/// Time in which the status at all nodes must become true.
const TRUE_WITHIN: Duration = Duration::from_secs(15);
/// Silence after which a reader has all retained messages.
const REPLAY_SILENCE: Duration = Duration::from_millis(200);
const ONLINE: &[u8] = b"online";

/// The number of events that the devices add to the history of a run.
pub(crate) fn looks(nodes: Node) -> usize {
    2 * usize::from(nodes)
}

/// Runs the devices. In [`Phase::Presence`], records their status while they are connected, and after they have vanished.
pub(crate) async fn run(world: World) {
    let (count, connected) = (AT_EACH * Client::from(world.nodes), Arc::new(AtomicUsize::new(0)));
    let mut devices = JoinSet::new();
    for number in 0..count {
        devices.spawn(device(world.clone(), number, Arc::clone(&connected)));
    }
    world.until(Phase::Presence).await;
    for are_connected in [true, false] {
        let deadline = Instant::now() + TRUE_WITHIN;
        for node in (0..world.nodes).take_while(|_| world.phase() == Phase::Presence) {
            let wrong = loop {
                let shown = look(&world, node).await;
                let is_settled = !are_connected || connected.load(Ordering::Relaxed) == usize::from(count);
                let is_right = |number: &Client| {
                    shown
                        .as_ref()
                        .is_some_and(|it| it.get(&topic(*number)).is_some_and(|it| *it) == are_connected)
                };
                let wrong: Vec<Client> = (0..count).filter(|number| !is_right(number)).collect();
                if wrong.is_empty() && is_settled || deadline < Instant::now() {
                    break wrong;
                }
                sleep(REPLAY_SILENCE).await;
            };
            world.history.note(What::Presence { node, devices: count, are_connected, wrong });
        }
        devices.shutdown().await;
    }
}

fn topic(number: Client) -> String {
    format!("presence/{number}")
}

fn request(world: &World, id: String, clean: bool, will: Option<Will>) -> Connect {
    let (version, expiry_s, user) = (Version::V5, if clean { 0 } else { 3_600 }, world.user);
    Connect { version, id, clean, keep_alive_s: 120, expiry_s, receive_maximum: 64, will, user }
}

/// Stays connected until it is dropped.
async fn device(world: World, number: Client, connected: Arc<AtomicUsize>) {
    let mut chance = world.chance(Client::MAX - number);
    let mut node = (number / AT_EACH) as Node;
    let will = Will { topic: topic(number), payload: b"offline".to_vec(), qos: 1, retain: true };
    let connect = request(&world, format!("beacon-{number}"), number.is_multiple_of(2), Some(will));
    let online =
        Publish { topic: topic(number), payload: ONLINE.to_vec(), qos: 1, retain: true, dup: false, id: 1 };
    loop {
        if let Ok((mut link, _)) = Link::open(net::mqtt(node), &connect, CONNECT_TIMEOUT).await {
            connected.fetch_add(1, Ordering::Relaxed);
            let mut outcome = link.send(&codec::publish(Version::V5, &online)).await;
            while outcome.is_ok() {
                outcome = match timeout(PING_PAUSE, link.next()).await {
                    // A device that could not announce itself starts over.
                    Ok(Ok(Packet::Ack { reason: 0x80.., .. })) => break,
                    Ok(packet) => packet.map(drop),
                    Err(_) => link.send(&codec::PINGREQ).await,
                };
            }
            connected.fetch_sub(1, Ordering::Relaxed);
        }
        sleep(Duration::from_millis(chance.within([50, 500]))).await;
        if chance.happens(0.5) {
            node = other_node(&mut chance, world.nodes, node);
        }
    }
}

/// Whether the node shows each topic as online. `None` if it does not serve.
async fn look(world: &World, node: Node) -> Option<BTreeMap<String, bool>> {
    let connect = request(world, format!("beacon-reader-{node}"), true, None);
    let (mut link, _) = Link::open(net::mqtt(node), &connect, CONNECT_TIMEOUT).await.ok()?;
    link.send(&codec::subscribe(Version::V5, 1, "presence/+", 0)).await.ok()?;
    let (mut shown, mut silence) = (BTreeMap::new(), CONNECT_TIMEOUT);
    while let Ok(packet) = timeout(silence, link.next()).await {
        silence = REPLAY_SILENCE;
        if let Packet::Publish(publish) = packet.ok()? {
            shown.insert(publish.topic, publish.payload == ONLINE);
        }
    }
    link.disconnect().await;
    (silence == REPLAY_SILENCE).then_some(shown)
}
