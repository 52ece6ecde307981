//! Invariants, checked against the recorded history and the state of the nodes.

pub mod devices;
pub mod retained;
pub mod sessions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use flockmq_mqtt::codec::Qos;
use flockmq_mqtt::topic::{TopicFilter, TopicRef};
use flockmq_runtime::metrics::ReasonLabel;

use crate::device::is_retained;
use crate::history::{Delivery, Forgetting, History, Life, Message, NodeAt, Subscription};
use crate::host::Slot;
use crate::roamer::Roamers;

/// Checks that every node not in `down` is running, sees all others as live and reports convergence.
pub fn convergence(slots: &[Arc<Slot>], down: &BTreeSet<NodeAt>) -> Result<(), String> {
    let up: Vec<&Arc<Slot>> = slots.iter().filter(|slot| !down.contains(&slot.node)).collect();
    for slot in &up {
        let node = slot.node;
        let running = slot.running().ok_or_else(|| format!("node{node} is not up"))?;
        let status = running.cluster.admin().status();
        let strange = status.nodes.iter().find(|it| it.state != "live");
        if let Some(it) = strange {
            return Err(format!("node{node} sees {} as {} ({})", it.name, it.state, it.reason));
        }
        if status.nodes.len() != up.len() {
            return Err(format!("node{node} knows {} nodes", status.nodes.len()));
        }
        if !status.converged {
            return Err(format!("node{node} does not agree: {:?}", status.nodes));
        }
        if !running.cluster.is_ready() {
            return Err(format!("node{node} is not ready"));
        }
    }
    Ok(())
}

/// Copies to peers that wait for their acknowledgement, on all nodes.
pub fn unacknowledged(slots: &[Arc<Slot>]) -> u64 {
    slots.iter().filter_map(|slot| Some(slot.running()?.unacknowledged())).sum()
}

/// Checks that a forgotten incarnation does not reappear at the node that forgot it, until that node
/// restarts.
pub fn forgotten(slots: &[Arc<Slot>], history: &History) -> Result<(), String> {
    for Forgetting { by, floor } in &history.forgotten {
        let Some(running) = slots[by.node].running().filter(|running| running.life == *by) else { continue };
        let back = running.view().get(&floor.node).copied();
        if let Some((incarnation, state)) = back
            && incarnation <= floor.incarnation
        {
            return Err(format!("{by:?} had {floor:?} forgotten, and has {incarnation} as {state}"));
        }
    }
    Ok(())
}

/// Checks that every node's route table matches the subscriptions of all clients exactly.
pub fn routes(slots: &[Arc<Slot>], history: &History, roamers: &Roamers) -> Result<(), String> {
    let lives: BTreeSet<Life> = slots.iter().filter_map(|slot| Some(slot.running()?.life)).collect();
    let mut wanted: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for subscription in &history.subscriptions {
        if subscription.ending.is_none() && lives.contains(&subscription.life) {
            wanted.entry(&subscription.filter).or_default().insert(format!("node{}", subscription.life.node));
        }
    }
    for number in 0..roamers.len() {
        let filter = roamers.with(number, |roamer| roamer.filter);
        for (life, _) in roamers.holders(number) {
            wanted.entry(filter).or_default().insert(format!("node{}", life.node));
        }
    }
    for slot in slots {
        let Some(running) = slot.running() else { continue };
        let listing = running.cluster.route_inspector().routes();
        let mut found: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
        for route in &listing {
            // A filter has two routes if both persistent and clean sessions subscribe to it.
            found.entry(&route.filter).or_default().extend(route.nodes.iter().cloned());
        }
        if found != wanted {
            return Err(format!("node{} has the routes {found:?}, not {wanted:?}", slot.node));
        }
    }
    Ok(())
}

/// Nothing is lost between nodes without being counted: what was forwarded has arrived, was given up, or was still
/// waiting when its node ended.
pub fn ledger(slots: &[Arc<Slot>], history: &History) -> Result<(), String> {
    let (mut forwarded, mut arrived, mut given_up) = (0, 0, 0);
    let running = slots.iter().filter_map(|slot| Some(slot.running()?.counted()));
    for counted in history.ends.values().map(|end| end.counted).chain(running) {
        forwarded += counted.forwarded;
        arrived += counted.arrived;
        given_up += counted.given_up;
    }
    let went_along: u64 = history.ends.values().map(|end| end.unacknowledged).sum();
    // A copy counted as given up may still have arrived, with its acknowledgement in flight. Copies that a
    // crashed receiver left unacknowledged are resent to its next incarnation.
    let is_explained = arrived <= forwarded || !history.ends.is_empty();
    if is_explained && forwarded <= arrived + given_up + went_along {
        return Ok(());
    }
    Err(format!(
        "{forwarded} copies were forwarded, {arrived} arrived, {given_up} were given up and {went_along} waited \
         where a node ended"
    ))
}

/// Checks that no node has detected a bug: a route digest mismatch at the same log position, or an unbalanced
/// ledger.
pub fn alarms(slots: &[Arc<Slot>]) -> Result<(), String> {
    for running in slots.iter().filter_map(|slot| slot.running()) {
        let label = ReasonLabel { reason: "digest" };
        let alarms = flockmq_cluster::ClusterMetrics::new(&running.metrics)
            .cluster_repairs
            .get_or_create(&label)
            .get();
        if alarms > 0 {
            return Err(format!("{:?} found {alarms} tables that differ at the same position", running.life));
        }
        let ledger = &running.metrics.ledger;
        if ledger.difference() != 0 {
            return Err(format!(
                "{:?} has lost copies, or counted them twice: {:?}",
                running.life,
                ledger.report()
            ));
        }
    }
    Ok(())
}

/// Checks the guarantees that hold even under faults: order, no duplicates, no unsolicited messages, and the
/// SUBACK barrier.
pub fn promises(slots: &[Arc<Slot>], history: &History) -> Result<(), String> {
    once_and_in_order(history)?;
    wanted(history)?;
    kept(slots, history)
}

fn once_and_in_order(history: &History) -> Result<(), String> {
    let mut arrived = BTreeSet::new();
    let mut last: BTreeMap<(Life, u32, Life, u32, &str, u8), usize> = BTreeMap::new();
    for delivery in &history.deliveries {
        let message = &history.messages[delivery.message];
        let is_first = arrived.insert((delivery.life, delivery.client, delivery.message));
        if message.is_repeated && message.qos == Qos::AtLeastOnce {
            continue; // Published twice, as QoS 1 allows.
        }
        if message.connection.is_some_and(|it| history.connections[it].will == delivery.message) {
            continue; // Other nodes may have published it, too, for one that seemed dead: see `devices::wills`.
        }
        let (to, from) = ((delivery.life, delivery.client), (message.life, message.client));
        // A message at QoS 0 may overtake those that wait for the client's acknowledgements [MQTT5-4.6.0-6].
        let stream = (to.0, to.1, from.0, from.1, message.topic.as_str(), delivery.qos as u8);
        let is_old = !is_first || last.get(&stream).is_some_and(|before| delivery.message <= *before);
        if is_old && may_be_correction(history, delivery) {
            continue;
        }
        if !is_first {
            return Err(format!("{delivery:?} came twice: {message:?}"));
        }
        if let Some(before) = last.insert(stream, delivery.message)
            && delivery.message <= before
        {
            let earlier = &history.messages[before];
            return Err(format!("{delivery:?} came out of order: {message:?}, after {before}, {earlier:?}"));
        }
    }
    Ok(())
}

/// Whether a node may have sent a retained message to correct a subscriber's value after a fault. It can then come again, or
/// after newer messages. [`calm`] allows neither.
fn may_be_correction(history: &History, delivery: &Delivery) -> bool {
    let message = &history.messages[delivery.message];
    let is_retained_by_device =
        message.connection.is_some_and(|place| is_retained(history.connections[place].device));
    message.is_retained || is_retained_by_device
}

/// Nothing comes to a client that has not asked for it.
fn wanted(history: &History) -> Result<(), String> {
    for delivery in &history.deliveries {
        let message = &history.messages[delivery.message];
        let is_wanted = history.subscriptions.iter().any(|subscription| {
            (subscription.life, subscription.client) == (delivery.life, delivery.client)
                && matches(subscription, message)
                && subscription.ended.is_none_or(|ended| delivery.at <= ended)
        });
        if !is_wanted {
            return Err(format!("nobody asked for this: {delivery:?} {message:?}"));
        }
    }
    Ok(())
}

/// Copies that must arrive, as pairs of message index and subscription index.
///
/// The subscription was acknowledged before the message was sent. Either both are on one node, or the SUBACK
/// barrier reached every live peer, including the publisher's node, which did not consider the subscriber's
/// node down, left or forgotten when forwarding. The subscriber's node is still in the same incarnation, and
/// the client has not unsubscribed.
pub fn promised(history: &History) -> Vec<(usize, usize)> {
    let mut promised = Vec::new();
    for (number, message) in history.messages.iter().enumerate() {
        let mut clients: BTreeSet<(Life, u32)> = BTreeSet::new();
        for (place, subscription) in history.subscriptions.iter().enumerate() {
            let is_promised = message.is_owed
                && subscription.ending.is_none()
                && subscription.acknowledged.is_some_and(|at| at < message.sent)
                && !history.ends.contains_key(&subscription.life)
                && matches(subscription, message)
                && (subscription.life == message.life || is_reachable(subscription, message));
            if is_promised && clients.insert((subscription.life, subscription.client)) {
                promised.push((number, place));
            }
        }
    }
    promised
}

fn is_reachable(subscription: &Subscription, message: &Message) -> bool {
    let was_reached = subscription
        .reached
        .get(&message.life.node)
        .is_some_and(|(incarnation, state)| *incarnation == message.life.incarnation && *state == "live");
    let is_forwarded = message.view.get(&subscription.life.node).is_some_and(|(incarnation, state)| {
        *incarnation == subscription.life.incarnation && !matches!(*state, "down" | "left")
    });
    was_reached && is_forwarded
}

/// Every promised copy arrived, or its publisher's node has counted that it did not, or ended with it in a buffer.
fn kept(slots: &[Arc<Slot>], history: &History) -> Result<(), String> {
    let arrived: BTreeSet<(Life, u32, usize)> =
        history.deliveries.iter().map(|it| (it.life, it.client, it.message)).collect();
    let mut missing: BTreeMap<Life, Vec<String>> = BTreeMap::new();
    // One copy travels for all clients of a node.
    let mut copies: BTreeSet<(usize, Life)> = BTreeSet::new();
    for (number, place) in promised(history) {
        let (message, subscription) = (&history.messages[number], &history.subscriptions[place]);
        let has_arrived = arrived.contains(&(subscription.life, subscription.client, number));
        if !has_arrived && copies.insert((number, subscription.life)) {
            let lost = format!("message {number} {message:?} for {subscription:?}");
            missing.entry(message.life).or_default().push(lost);
        }
    }
    for (life, missing) in missing {
        let running = || slots[life.node].running().filter(|running| running.life == life);
        let counted = match history.ends.get(&life) {
            Some(end) => end.counted.lost() + end.unacknowledged,
            None => running().map_or(0, |running| running.counted().lost()),
        };
        if counted < missing.len() as u64 {
            let (first, lost) = (&missing[0], missing.len());
            return Err(format!(
                "{lost} copies were promised and lost, {counted} counted by {life:?}: {first}"
            ));
        }
    }
    Ok(())
}

/// Checks the fault-free phase: every message from `first` on reaches every subscriber exactly once.
pub fn calm(history: &History, first: usize) -> Result<(), String> {
    let mut arrived: BTreeMap<usize, Vec<(Life, u32)>> = BTreeMap::new();
    for delivery in &history.deliveries {
        arrived.entry(delivery.message).or_default().push((delivery.life, delivery.client));
    }
    let lives: BTreeSet<Life> = history.messages[first..].iter().map(|message| message.life).collect();
    for (number, message) in history.messages.iter().enumerate().skip(first) {
        let wanted: BTreeSet<(Life, u32)> = history
            .subscriptions
            .iter()
            .filter(|it| it.ending.is_none() && lives.contains(&it.life) && matches(it, message))
            .map(|it| (it.life, it.client))
            .collect();
        let mut found = arrived.remove(&number).unwrap_or_default();
        found.sort_unstable();
        if found != wanted.iter().copied().collect::<Vec<_>>() {
            return Err(format!("in the calm {message:?} came to {found:?}, not {wanted:?}"));
        }
        if !message.acknowledged {
            return Err(format!("in the calm {message:?} was not acknowledged"));
        }
    }
    once_and_in_order(history)
}

fn matches(subscription: &Subscription, message: &Message) -> bool {
    let filter = TopicFilter::parse(&subscription.filter);
    let topic = TopicRef::parse(&message.topic);
    matches!((filter, topic), (Ok(filter), Ok(topic)) if filter.matches(topic))
}
