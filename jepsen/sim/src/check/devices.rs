//! Guarantees for devices (clients that pipeline their packets) and their subscribers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::device::{FOLLOWED, is_retained};
use crate::history::{Close, Connection, History, Life};

/// A CONNECT that takes this long was accepted on timeout, before every node had confirmed the device's
/// earlier messages.
const SLOW: Duration = Duration::from_millis(1_400);
/// Interval for sampling the links and sessions of all nodes. A clean session may last only a millisecond.
const LOOK_PAUSE: Duration = Duration::from_millis(1);
/// The time after a pause in which a node cannot tell a new connection from one that has waited for it.
const SUSPICION: Duration = Duration::from_millis(1_200);
/// The time for which a link is silent before it closes. A node that claims a client does not wait as long for the old node.
const LINK_TIMEOUT: Duration = Duration::from_millis(2_500);

/// Checks that no message or Will of a device's connection reaches a subscriber after one from a later
/// connection.
///
/// Exceptions (docs/cluster.md): the connection's node lost a link or stopped, a CONNECT was slow, or the
/// device still had unmerged sessions at several nodes. A retained message can also come again as a correction, if
/// the later one may have been dated to a pause.
pub fn in_order(history: &History) -> Result<(), String> {
    let mut last: BTreeMap<(Life, u32, usize, u8), usize> = BTreeMap::new();
    for delivery in &history.deliveries {
        let Some(place) = history.messages[delivery.message].connection else { continue };
        let connection = &history.connections[place];
        let newest =
            last.entry((delivery.life, delivery.client, connection.device, delivery.qos as u8)).or_default();
        if *newest <= delivery.message {
            *newest = delivery.message;
            continue;
        }
        let Some(later) = history.messages[*newest].connection else { continue };
        let was_slow = |later: &Connection| {
            later.device == connection.device
                && later.accepted.is_none_or(|accepted| SLOW <= accepted - later.began)
        };
        // A Will can overtake the messages of its own connection if the node was partitioned and other nodes
        // published the Will.
        let let_in = history.connections[later].accepted.filter(|_| later != place).unwrap_or(delivery.at);
        // No node had a link to a subscriber's node that was dead. The peers buffered for it, each on its own.
        let was_dead = history.starts.get(&delivery.life).is_some_and(|start| let_in < *start);
        let is_excused = was_apart(history, connection, let_in)
            || was_dead
            || history.connections[place..=later].iter().any(was_slow)
            || was_split(history, connection, let_in)
            || is_retained(connection.device) && may_be_backdated(history, &history.connections[later]);
        if !is_excused {
            let what = if delivery.message == connection.will { "the Will" } else { "a message" };
            let later = &history.connections[later];
            return Err(format!("{what} of {connection:?} came after {newest} of {later:?}: {delivery:?}"));
        }
    }
    Ok(())
}

/// Checks that a Will reaches a subscriber at most once, and never after a DISCONNECT.
///
/// Exception: the connection's node lost a link or stopped, so that other nodes may publish the Will too. A
/// retained Will also comes again as a correction, after an older message that it has overtaken or a later one that
/// was dated to a pause.
pub fn wills(history: &History) -> Result<(), String> {
    let mut came = BTreeSet::new();
    let mut shown = BTreeMap::new();
    for delivery in &history.deliveries {
        let Some(connection) = history.messages[delivery.message].connection else { continue };
        let connection = &history.connections[connection];
        let previous = shown.insert((delivery.life, delivery.client, connection.device), delivery.message);
        if delivery.message != connection.will {
            continue;
        }
        let is_first = came.insert((delivery.life, delivery.client, delivery.message));
        let counts_as_older = |previous: usize| {
            let later = history.messages[previous].connection.map(|place| &history.connections[place]);
            previous < delivery.message
                || delivery.message < previous && later.is_some_and(|later| may_be_backdated(history, later))
        };
        let is_correction = is_retained(connection.device) && previous.is_some_and(counts_as_older);
        let is_wanted = (is_first || is_correction) && connection.close != Some(Close::Disconnect);
        // The revocation of a Will is lost as soon as the link is silent, which the history shows only later.
        let noticed_by = if is_first { delivery.at + LINK_TIMEOUT } else { delivery.at };
        if !is_wanted && !was_apart(history, connection, noticed_by) {
            let fault = if is_first { "after its DISCONNECT" } else { "twice" };
            return Err(format!("the Will of {connection:?} came {fault}: {delivery:?}"));
        }
    }
    Ok(())
}

/// Whether a connection began and ended so soon after a fault of its node that its writes may count as stale.
fn may_be_backdated(history: &History, connection: &Connection) -> bool {
    let Some(over) = connection.over else { return false };
    let is_recent = |at: &Duration| (over.saturating_sub(SUSPICION)..=connection.began).contains(at);
    let mut apart = history.apart.iter().filter(|(node, _)| *node == connection.life.node);
    // A pause can be too short to close a link.
    let mut pauses = history.pauses.iter().filter(|(life, _)| *life == connection.life);
    apart.any(|(_, at)| is_recent(at)) || pauses.any(|(_, end)| end.as_ref().is_some_and(is_recent))
}

/// Whether several nodes had a session of the device between the start of the connection and `until`. Each of
/// them accepts the device without asking the others.
fn was_split(history: &History, connection: &Connection, until: Duration) -> bool {
    let mut split = history.split.iter().filter(|(device, _)| *device == connection.device);
    split.any(|(_, at)| (connection.began.saturating_sub(LOOK_PAUSE)..=until).contains(at))
}

/// Whether the connection's node has stopped, or had a link down between the start of the connection and
/// `until`.
fn was_apart(history: &History, connection: &Connection, until: Duration) -> bool {
    let mut apart = history.apart.iter().filter(|(node, _)| *node == connection.life.node);
    history.ends.contains_key(&connection.life)
        || apart.any(|(_, at)| (connection.began.saturating_sub(LOOK_PAUSE)..=until).contains(at))
}

/// Checks the fault-free phase, from connection `first` on. Every CONNECT is accepted. Each message reaches
/// all device subscribers exactly once, and so does the Will of a connection that ended without DISCONNECT.
pub fn calm(history: &History, first: usize) -> Result<(), String> {
    let mut came: BTreeMap<(Life, u32), BTreeMap<usize, usize>> = BTreeMap::new();
    let lives: BTreeSet<Life> =
        history.connections[first..].iter().map(|connection| connection.life).collect();
    for subscription in history.subscriptions.iter().filter(|it| it.filter == FOLLOWED) {
        if lives.contains(&subscription.life) {
            came.insert((subscription.life, subscription.client), BTreeMap::new());
        }
    }
    for delivery in &history.deliveries {
        if let Some(came) = came.get_mut(&(delivery.life, delivery.client)) {
            *came.entry(delivery.message).or_default() += 1;
        }
    }
    for (place, connection) in history.connections.iter().enumerate().skip(first) {
        if connection.accepted.is_none() {
            return Err(format!("without faults a CONNECT was not answered: {connection:?}"));
        }
        let said =
            (0..connection.will).rev().take_while(|it| history.messages[*it].connection == Some(place));
        let has_will = connection.accepted.is_some() && connection.close == Some(Close::Broken);
        for (number, is_wanted) in
            said.map(|it| (it, history.messages[it].is_owed)).chain([(connection.will, has_will)])
        {
            for (follower, came) in &came {
                let times = came.get(&number).copied().unwrap_or_default();
                if times != usize::from(is_wanted) {
                    let what = if number == connection.will { "the Will" } else { "a message" };
                    return Err(format!(
                        "without faults {what}, {number}, of {connection:?} came to {follower:?} {times} times: {:?}",
                        history.messages[number]
                    ));
                }
            }
        }
    }
    Ok(())
}

/// Checks that new subscribers at `nodes` nodes received each device's latest retained message. Their replays
/// start at index `first`.
pub fn newest(history: &History, first: usize, nodes: usize) -> Result<(), String> {
    let mut last: BTreeMap<usize, usize> = BTreeMap::new();
    for connection in history.connections.iter().filter(|connection| is_retained(connection.device)) {
        last.insert(connection.device, connection.will - 1);
    }
    let wanted: BTreeSet<usize> = last.into_values().collect();
    let mut found: BTreeMap<(Life, u32), BTreeSet<usize>> = BTreeMap::new();
    for state in &history.states[first..] {
        found.entry((state.life, state.client)).or_default().insert(state.message);
    }
    if found.len() == nodes && found.values().all(|found| *found == wanted) {
        return Ok(());
    }
    Err(format!("devices have said {wanted:?} last, and new subscribers get {found:?}"))
}
