//! The workload `moving`: most clients change nodes at any moment, whatever fault is active.

use tokio::task::JoinSet;

use super::publisher::Publisher;
use super::retained::{self, Reader};
use super::subscriber::{Habit, Subscriber};
use super::{Load, World};
use crate::history::{Client, Node};

/// Starts the clients that begin at `node`. All are persistent, except for one writer of retained messages.
pub(super) fn start(
    world: &World,
    load: &Load,
    node: Node,
    next: &mut dyn FnMut() -> Client,
    tasks: &mut JoinSet<()>,
) {
    let publisher = |client: Client, qos, moves: bool| Publisher {
        identity: load.identity(client, false),
        node,
        stay_ms: moves.then_some(load.stay_ms),
        fails_over: true,
        trusts_pubrec: true,
        retains: false,
        // With one topic, any two messages that change places are a violation.
        topics: vec![format!("t/{client}/0")],
        qos,
        rate: load.rate,
        bytes: load.bytes,
    };
    for (qos, moves) in [(2, false), (2, true), (1, true)] {
        tasks.spawn(publisher(next(), qos, moves).run(world.clone()));
    }
    let groups = [("$share/staying/t/#", Habit::Stays), ("$share/moving/t/#", Habit::Wanders)];
    let groups = groups.into_iter().filter(|_| load.groups);
    for (filter, habit) in [("t/#", Habit::Stays), ("t/#", Habit::Wanders)].into_iter().chain(groups) {
        let (identity, filters) = (load.identity(next(), false), vec![(filter.to_owned(), 2)]);
        let subscriber =
            Subscriber { identity, node, habit, fails_over: true, filters, stay_ms: load.stay_ms };
        tasks.spawn(subscriber.run(world.clone()));
    }
    if load.retained == 0 {
        return;
    }
    let (filter, topics) = retained::written(load.retained);
    let own = topics.iter().skip(node.into()).step_by(world.nodes.into()).cloned().collect();
    let client = next();
    let identity = load.identity(client, node == 2);
    let writer = Publisher { identity, retains: true, topics: own, ..publisher(client, 1 + node % 2, true) };
    tasks.spawn(writer.run(world.clone()));
    tasks.spawn(Reader { client: next(), node, filter, topics }.run(world.clone()));
}
