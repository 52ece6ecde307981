//! A persistent client that keeps subscribing to new topics, also during faults. At each SUBACK a client at every node
//! publishes there. The subscriptions stay to the end, so each acknowledged message is owed.

use std::time::Duration;

use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::JoinSet;

use super::prober::{close, open, publish, receive};
use super::receiver::Receiver;
use super::subscriber::subscribe;
use super::{Identity, Phase, World, other_node};
use crate::client::codec;
use crate::history::{Client, Node, What};

/// The topics that wait for a publisher. One that is held up for longer skips some.
const TOPICS_MAX: usize = 4;
/// Range of the pause between a SUBACK and the next SUBSCRIBE.
const PAUSE_MS: [u64; 2] = [50, 400];

/// Starts a subscriber and a publisher at each node.
pub(super) fn start(world: &World, next: &mut dyn FnMut() -> Client, tasks: &mut JoinSet<()>) {
    let (topics, _) = broadcast::channel(TOPICS_MAX * usize::from(world.nodes));
    for node in 0..world.nodes {
        tasks.spawn(run_publisher(world.clone(), next(), node, topics.subscribe()));
    }
    for node in 0..world.nodes {
        tasks.spawn(run_subscriber(world.clone(), next(), node, topics.clone()));
    }
}

async fn run_subscriber(world: World, client: Client, mut node: Node, topics: broadcast::Sender<String>) {
    let (identity, mut chance, mut round) = (Identity::new(client, false), world.chance(client), 0_u64);
    while world.phase() != Phase::Over {
        if let Some((mut link, connection, _)) = identity.connect(&world, node).await {
            let receiver = Receiver::new(&world, client, connection);
            let mut outcome = Ok(());
            while outcome.is_ok() && world.phase() != Phase::Over {
                if world.phase() == Phase::Work {
                    round += 1;
                    let topic = format!("l/{client}/{round}");
                    outcome =
                        subscribe(&mut link, &receiver, 1, &topic, 1).await.map(|_| _ = topics.send(topic));
                }
                if outcome.is_ok() {
                    outcome =
                        receive(&mut link, &receiver, "", Duration::from_millis(chance.within(PAUSE_MS)))
                            .await;
                }
                if outcome.is_ok() && world.phase() != Phase::Work {
                    outcome = link.send(&codec::PINGREQ).await.map_err(|_| None);
                }
            }
            let (reason, by_client) = (outcome.err().flatten(), outcome.is_ok());
            world.history.note(What::Closed { client, connection, reason, by_client });
        }
        world.pause(Duration::from_millis(chance.within([50, 250]))).await;
        node = other_node(&mut chance, world.nodes, node);
    }
}

async fn run_publisher(world: World, client: Client, node: Node, mut topics: broadcast::Receiver<String>) {
    let mut messages = 0;
    while world.phase() == Phase::Work {
        let Some(mut end) = open(&world, client, node).await else {
            world.pause(Duration::from_millis(100)).await;
            continue;
        };
        let mut is_whole = true;
        while is_whole {
            let topic = tokio::select! {
                topic = topics.recv() => topic,
                () = world.until(Phase::Drain) => break,
            };
            is_whole = match topic {
                Ok(topic) => publish(&world, &mut end, &topic, &mut messages).await.is_ok(),
                Err(RecvError::Lagged(_)) => true,
                Err(RecvError::Closed) => break,
            };
        }
        close(&world, end, is_whole).await;
    }
}
