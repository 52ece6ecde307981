//! Invariants of retained messages.

use std::collections::BTreeMap;
use std::sync::Arc;

use flockmq_cluster::Stamp;

use crate::history::{History, Life, Write};
use crate::host::Slot;

/// Checks that all nodes have the same retained messages for these topics.
///
/// Compares the stores directly, because a node's view of a peer is only as fresh as the last digest.
pub fn same(slots: &[Arc<Slot>], topics: &[&str]) -> Result<(), String> {
    for topic in topics {
        let mut first: Option<(usize, Option<Stamp>)> = None;
        for slot in slots {
            let running = slot.running().ok_or_else(|| format!("node{} is not up", slot.node))?;
            let here = running.retained(topic).filter(|(_, is_dead)| !is_dead).map(|(stamp, _)| stamp);
            match first {
                Some((node, there)) if there != here => {
                    return Err(format!(
                        "node{node} has {there:?} for {topic}, node{} has {here:?}",
                        slot.node
                    ));
                }
                Some(_) => {}
                None => first = Some((slot.node, here)),
            }
        }
    }
    Ok(())
}

/// Checks that every node has the latest write, except for writes lost in a crash.
pub fn newest(slots: &[Arc<Slot>], history: &History, topics: &[&str]) -> Result<(), String> {
    for topic in topics {
        let writes: Vec<&Write> = history.writes.iter().filter(|write| write.topic == *topic).collect();
        let survived = |write: &&&Write| !history.ends.contains_key(&write.life);
        let least = writes.iter().filter(survived).map(|write| write.stamp).max();
        for running in slots.iter().filter_map(|slot| slot.running()) {
            let here = running.retained(topic).filter(|(_, is_dead)| !is_dead).map(|(stamp, _)| stamp);
            let is_right = match here {
                Some(stamp) => {
                    least <= Some(stamp) && writes.iter().any(|it| it.stamp == stamp && !it.is_removal)
                }
                None => least.is_none() || writes.iter().any(|it| it.is_removal && least <= Some(it.stamp)),
            };
            if !is_right {
                let newest = writes.iter().max_by_key(|write| write.stamp);
                return Err(format!("{:?} has {here:?} for {topic}, not {newest:?}", running.life));
            }
        }
    }
    Ok(())
}

/// Checks that the replays from `first` on are identical at `nodes` nodes, with each topic once. `last` gives
/// the lowest allowed message number and the expected count.
pub fn replays(
    history: &History,
    first: usize,
    nodes: usize,
    last: Option<(usize, usize)>,
) -> Result<(), String> {
    let mut by_client: BTreeMap<(Life, u32), BTreeMap<&str, usize>> = BTreeMap::new();
    for replay in &history.replays[first..] {
        let topic = &history.messages[replay.message].topic;
        let before = by_client.entry((replay.life, replay.client)).or_default().insert(topic, replay.message);
        if before.is_some() || *topic != replay.topic {
            return Err(format!("{replay:?} of {topic}, after {before:?}"));
        }
    }
    let mut maps: Vec<&BTreeMap<&str, usize>> = by_client.values().collect();
    let empty = BTreeMap::new();
    maps.resize(nodes.max(maps.len()), &empty);
    if maps.iter().any(|map| *map != maps[0]) {
        return Err(format!("new subscribers get different retained messages: {by_client:?}"));
    }
    match last {
        Some((number, count)) if maps[0].len() != count || maps[0].values().any(|it| *it < number) => {
            Err(format!("new subscribers get {:?}, not the {count} messages from {number} on", maps[0]))
        }
        _ => Ok(()),
    }
}
