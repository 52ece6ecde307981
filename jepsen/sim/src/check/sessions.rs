//! Invariants of session takeover: the location of sessions and the delivery of their messages.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeBounds;
use std::sync::Arc;
use std::time::Duration;

use flockmq_mqtt::codec::Qos;

use crate::history::{History, Life, Message};
use crate::host::Slot;
use crate::roamer::{FIRST, Place, Roamers};

/// Minimum number of acknowledged messages in a session's dedup window. Older messages may be duplicated if a
/// link between nodes stalls that long (docs/cluster.md).
const REMEMBERED_MIN: usize = 300;

/// Checks that each roamer has at most one session, at the node where it believes it is connected. The newer
/// of two connections wins.
pub fn single(slots: &[Arc<Slot>], roamers: &Roamers) -> Result<(), String> {
    let lives: BTreeSet<Life> = slots.iter().filter_map(|slot| Some(slot.running()?.life)).collect();
    for number in 0..roamers.len() {
        let (place, holders) = (roamers.with(number, |roamer| roamer.place), roamers.holders(number));
        match place {
            _ if 1 < holders.len() => {
                return Err(format!("roamer{number}, {place:?}, has sessions at {holders:?}"));
            }
            Place::There(life) if lives.contains(&life) && holders != [(life, true)] => {
                return Err(format!("roamer{number} is {place:?}, and its session at {holders:?}"));
            }
            Place::Away | Place::Coming(..) | Place::There(_) => {}
        }
    }
    Ok(())
}

/// Checks that a roamer has at most one connection in each network partition.
pub fn single_in(parts: &[Vec<usize>], roamers: &Roamers) -> Result<(), String> {
    for number in 0..roamers.len() {
        let connected: Vec<Life> = roamers
            .holders(number)
            .into_iter()
            .filter(|(_, connected)| *connected)
            .map(|(it, _)| it)
            .collect();
        for part in parts {
            if 1 < connected.iter().filter(|life| part.contains(&life.node)).count() {
                return Err(format!("roamer{number} is connected at {connected:?}, twice among {part:?}"));
            }
        }
    }
    Ok(())
}

/// Checks that no roamer was told of a takeover on its only connection.
fn evictions(history: &History) -> Result<(), String> {
    match history.evicted.first() {
        Some((number, place, at)) => {
            Err(format!("roamer{number} was {place:?}, and at {at:?} was told that it is elsewhere"))
        }
        None => Ok(()),
    }
}

/// Checks that no new session started from index `first` on: every CONNACK had Session Present.
pub fn present(history: &History, first: usize) -> Result<(), String> {
    match history.sessions.get(first) {
        Some(start) => Err(format!("a session began at {:?} that was not to: {start:?}", start.life)),
        None => Ok(()),
    }
}

/// Checks the invariants that must hold during faults.
pub fn moves(slots: &[Arc<Slot>], history: &History) -> Result<(), String> {
    evictions(history)?;
    vanished(history)?;
    history.reused.first().map_or(Ok(()), |reused| Err(reused.clone()))?;
    kept(history)?;
    repetitions(history, 0, went_in_time(slots, history))
}

/// Checks that a session is lost only when a node stops or crashes.
fn vanished(history: &History) -> Result<(), String> {
    for start in &history.sessions {
        if let Some(before) = start.before
            && start.others.is_empty()
            && !may_be_lost(history, start.roamer, history.sessions[before].at..)
        {
            return Err(format!(
                "nobody has the session {:?} any longer: {start:?}",
                history.sessions[before]
            ));
        }
    }
    Ok(())
}

/// Checks that every message queued in a session reached its client.
fn kept(history: &History) -> Result<(), String> {
    let came: BTreeSet<(usize, usize)> =
        history.copies.iter().map(|copy| (copy.message, copy.roamer)).collect();
    let is_lost = |(number, roamer): &&(usize, usize)| {
        let message = &history.messages[*number];
        // A session merge drops the in-flight QoS 2 messages of one of the two sessions.
        let is_excused = history.doubled.contains(roamer) && message.qos == Qos::ExactlyOnce;
        let may_be_missing = is_excused
            || may_be_lost(history, *roamer, message.sent..)
            || went_with_its_session(history, *roamer, message.sent);
        !may_be_missing && !came.contains(&(*number, *roamer))
    };
    let lost: Vec<&(usize, usize)> = history.taken.iter().filter(is_lost).collect();
    let Some((number, roamer)) = lost.first() else { return Ok(()) };
    let kind = if history.doubled.contains(roamer) { "one of two sessions" } else { "a session" };
    let message = &history.messages[*number];
    Err(format!(
        "{} messages were in {kind} and never came, as {number} for roamer{roamer}: {message:?}",
        lost.len()
    ))
}

/// Whether every takeover completed without a timeout or peer failure.
fn went_in_time(slots: &[Arc<Slot>], history: &History) -> bool {
    let running = slots.iter().filter_map(|slot| Some(slot.running()?.counted()));
    let mut counted = history.ends.values().map(|end| end.counted).chain(running);
    counted.all(|counted| counted.takeovers_failed == 0)
}

/// Checks messages from `first` on: QoS 2 arrives once, and with `is_ordered` each publisher's messages are
/// in order.
///
/// If a takeover times out, the client does not wait for the rest of its session, which then arrives after
/// newer messages. So order is checked only if all takeovers succeeded.
fn repetitions(history: &History, first: usize, is_ordered: bool) -> Result<(), String> {
    let mut came = BTreeMap::new();
    let mut counts: BTreeMap<usize, usize> = BTreeMap::new();
    let mut last: BTreeMap<(usize, usize, Life, u32, &str, u8), usize> = BTreeMap::new();
    for copy in &history.copies {
        if copy.message < first || copy.qos == Qos::AtMostOnce {
            continue; // No session has it, so none knows it again when another node's copy comes late.
        }
        let message = &history.messages[copy.message];
        if message.connection.is_some_and(|it| history.connections[it].will == copy.message) {
            continue; // Several nodes may publish a Will: `devices::wills` knows when.
        }
        let count = counts.entry(copy.roamer).or_default();
        *count += 1;
        let earlier = came.insert((copy.roamer, copy.session, copy.message), (copy.at, *count));
        // Exception: messages for a session that existed at two nodes may be duplicated and reordered.
        let is_excused = copy.is_doubled || was_published_twice(history, message);
        if is_excused {
            continue;
        }
        if let Some((earlier, place)) = earlier {
            // A crashed node loses its record of acknowledgements.
            let is_explained = copy.is_again && copy.qos != Qos::ExactlyOnce
                || place + REMEMBERED_MIN <= *count
                || may_be_lost(history, copy.roamer, earlier..=copy.at);
            if !is_explained {
                return Err(format!("{copy:?} came twice, at last at {:?}: {message:?}", copy.at));
            }
            continue;
        }
        // Messages published before the SUBACK have no guarantee. After a stalled link they may reach the
        // client at its new node, behind newer messages (docs/cluster.md).
        let subscribed = history.sessions.get(copy.session).and_then(|session| session.subscribed);
        let is_owed = subscribed.is_some_and(|subscribed| subscribed < message.sent);
        if !is_ordered || !is_owed {
            continue;
        }
        let stream =
            (copy.roamer, copy.session, message.life, message.client, &*message.topic, copy.qos as u8);
        if let Some(before) = last.insert(stream, copy.message)
            && copy.message < before
        {
            let earlier = &history.messages[before];
            return Err(format!("{copy:?} came out of order: {message:?}, after {before}, {earlier:?}"));
        }
    }
    Ok(())
}

/// Without faults each message from `first` on comes to all roamers that want it, those of QoS 2 once.
pub fn strict(history: &History, roamers: &Roamers, first: usize) -> Result<(), String> {
    let came: BTreeSet<(usize, usize)> =
        history.copies.iter().map(|copy| (copy.message, copy.roamer)).collect();
    for (number, message) in history.messages.iter().enumerate().skip(first) {
        for roamer in 0..roamers.len() {
            let is_wanted = message.is_owed
                && message.qos != Qos::AtMostOnce
                && roamers.with(roamer, |it| it.wants(&message.topic));
            if is_wanted && !came.contains(&(number, roamer)) {
                return Err(format!("without faults {number} did not come to roamer{roamer}: {message:?}"));
            }
        }
    }
    repetitions(history, first, true)
}

/// Whether a node that may have held the roamer's session stopped during `time`, losing its state.
fn may_be_lost(history: &History, roamer: usize, time: impl RangeBounds<Duration>) -> bool {
    let lives = history.visits.iter().filter(|(visitor, _)| *visitor == roamer);
    lives.filter_map(|(_, life)| history.ends.get(life)).any(|end| time.contains(&end.at))
}

/// Whether the roamer's session at time `then` was lost with a node. Other nodes may have kept collecting
/// messages for it until they noticed.
fn went_with_its_session(history: &History, roamer: usize, then: Duration) -> bool {
    let next = history.sessions.iter().find(|start| start.roamer == roamer && then < start.at);
    next.is_some_and(|next| {
        let began = next.before.map(|before| history.sessions[before].at);
        began.is_some_and(|began| may_be_lost(history, roamer, began..next.at))
    })
}

/// Whether a retransmission counts as a new publish: at QoS 1, or if the publisher had two sessions.
fn was_published_twice(history: &History, message: &Message) -> bool {
    let publisher = message.client.checked_sub(FIRST).map(|number| number as usize);
    message.is_repeated
        && (message.qos == Qos::AtLeastOnce
            || publisher.is_some_and(|number| history.doubled.contains(&number)))
}
