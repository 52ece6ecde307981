//! Starts, repeats and heals each kind of fault.

use std::time::{Duration, Instant};

use anyhow::Result;
use rustix::process::Signal;

use super::errors::Errors;
use super::{Active, Field, Kind, Return, harm, machine};
use crate::broker::Stop;
use crate::chance::Chance;
use crate::history::{Node, What};
use crate::net::Traffic;

/// Timeout for a graceful stop.
const STOP_PATIENCE: Duration = Duration::from_secs(15);

/// The time for which the other nodes serve before a late one starts. Its sessions fail over meanwhile.
const LATE_BY: Duration = Duration::from_secs(5);

/// Starts a fault.
pub(super) fn begin(active: &mut Active, field: &mut Field<'_>, chance: &mut Chance) -> Result<()> {
    match &active.kind {
        Kind::Partition { traffic, .. } => field.network.cut(*traffic, &active.pairs)?,
        Kind::Air { air, .. } => field.network.set_air(&active.pairs, Some(*air))?,
        Kind::Kill { .. } | Kind::Replace { .. } => {
            for node in &active.nodes {
                field.brokers.kill(*node)?;
                field.history.note(What::Died { node: *node });
            }
        }
        Kind::Destroy { cut_ms, .. } => destroy(&active.nodes, Duration::from_millis(*cut_ms), field)?,
        Kind::Reject => field.network.reject_peers(active.nodes[0])?,
        Kind::Power { .. } => {
            // Pause all nodes first, so that none acknowledges a message after its disk has lost power.
            for node in &active.nodes {
                field.brokers.signal(*node, Signal::STOP)?;
            }
            for node in &active.nodes {
                field.brokers.disk(*node)?.fail_power()?;
                field.brokers.kill(*node)?;
                field.history.note(What::Died { node: *node });
            }
        }
        Kind::DiskFull => field.brokers.disk(active.nodes[0])?.fill()?,
        Kind::DiskSlow { writes_per_s } => field.brokers.disk(active.nodes[0])?.limit(Some(*writes_per_s))?,
        Kind::DiskErrors { calls } => {
            let node = active.nodes[0];
            active.errors = Some(Errors::new(field.brokers.pid(node)?, *calls, &field.brokers.data(node))?);
        }
        Kind::DiskDies => field.brokers.disk(active.nodes[0])?.fail_power()?,
        Kind::Damage { only_ends } => {
            let node = active.nodes[0];
            field.brokers.kill(node)?;
            field.history.note(What::Died { node });
            let detail = harm::damage(&field.brokers.data(node).join("store"), *only_ends, chance)?;
            field.history.note(What::Damaged { node, detail });
        }
        Kind::Restart | Kind::Upgrade { drains: false } => stop(active.nodes[0], Stop::Signal, field)?,
        Kind::Leave => stop(active.nodes[0], Stop::Leave, field)?,
        Kind::Drain | Kind::Upgrade { drains: true } => stop(active.nodes[0], Stop::Drain, field)?,
        Kind::Stop => field.brokers.signal(active.nodes[0], Signal::STOP)?,
        Kind::Cpu { percent } => {
            active.quota = Some(machine::slow_down(field.brokers.pid(active.nodes[0])?, *percent)?);
        }
        Kind::Descriptors => machine::exhaust_descriptors(field.brokers.pid(active.nodes[0])?)?,
        Kind::Clock { jump_s } => {
            let low_and_high = [0, jump_s.unsigned_abs() * 2];
            let jump = chance.within(low_and_high).cast_signed() - jump_s;
            machine::set_clock(&field.brokers.clock_file(active.nodes[0]), &format!("{jump:+}"))?;
        }
        Kind::ClockRate { times } => {
            machine::set_clock(&field.brokers.clock_file(active.nodes[0]), &format!("+0 x{times}"))?;
        }
        Kind::RemoteRestart => field.order("stop")?,
        Kind::RemoteSilence => field.order("mute")?,
        Kind::Flap { .. } | Kind::Reset { .. } | Kind::Garbage => repeat(active, field, chance)?,
    }
    Ok(())
}

/// Performs the next step of a repeating fault, if due.
pub(super) fn repeat(active: &mut Active, field: &mut Field<'_>, chance: &mut Chance) -> Result<()> {
    let now = Instant::now();
    if now < active.next {
        return Ok(());
    }
    let each = match &active.kind {
        Kind::Flap { each_ms, .. } => {
            if active.is_cut {
                field.network.mend(Traffic::All)?;
            } else {
                field.network.cut(Traffic::All, &active.pairs)?;
            }
            active.is_cut = !active.is_cut;
            *each_ms
        }
        Kind::Reset { each_ms } => {
            field.network.reset(chance.below(usize::from(field.nodes)) as Node)?;
            *each_ms
        }
        Kind::Garbage => {
            machine::throw_garbage(active.nodes[0], chance);
            [20, 60]
        }
        _ => return Ok(()),
    };
    active.next = now + Duration::from_millis(chance.within(each));
    Ok(())
}

/// Ends a fault and waits until its nodes are ready.
pub(super) fn heal(mut active: Active, field: &mut Field<'_>) -> Result<()> {
    match &active.kind {
        Kind::Partition { traffic, .. } => field.network.mend(*traffic)?,
        Kind::Flap { .. } => field.network.mend(Traffic::All)?,
        Kind::Air { .. } => field.network.set_air(&active.pairs, None)?,
        Kind::Damage { .. } => start_damaged(active.nodes[0], field)?,
        Kind::Destroy { renames, .. } => start_empty(&active.nodes, *renames, field)?,
        Kind::Reject => field.network.accept_peers(active.nodes[0])?,
        Kind::Power { one_returns: how @ (Return::Late | Return::Empty), .. } => {
            start_after_power_failure(&active.nodes, *how, field)?;
        }
        Kind::Replace { has_seeds } => {
            let node = active.nodes[0];
            field.brokers.forget(node, *has_seeds)?;
            field.brokers.spawn(node)?;
            field.history.note(What::Started { node });
            field.brokers.wait_ready(node)?;
            if !has_seeds {
                field.brokers.join(node)?;
            }
            field.history.note(What::Ready { node });
        }
        Kind::Kill { .. }
        | Kind::Power { .. }
        | Kind::DiskDies
        | Kind::Restart
        | Kind::Leave
        | Kind::Drain
        | Kind::Upgrade { .. } => {
            // A new process would hold the mounts of the other dead disks.
            active.nodes.iter().try_for_each(|node| make_ready(&active.kind, *node, field))?;
            start(&active.nodes, field)?;
        }
        Kind::Stop => field.brokers.signal(active.nodes[0], Signal::CONT)?,
        Kind::Cpu { .. } => active.quota = None,
        Kind::DiskFull => field.brokers.disk(active.nodes[0])?.empty()?,
        Kind::DiskSlow { .. } => field.brokers.disk(active.nodes[0])?.limit(None)?,
        Kind::DiskErrors { .. } => active.errors = None,
        Kind::Descriptors => machine::return_descriptors(field.brokers.pid(active.nodes[0])?)?,
        Kind::Clock { .. } | Kind::ClockRate { .. } => {
            machine::set_clock(&field.brokers.clock_file(active.nodes[0]), "+0")?;
        }
        Kind::RemoteRestart => field.order("start")?,
        Kind::RemoteSilence => field.order("unmute")?,
        Kind::Reset { .. } | Kind::Garbage => {}
    }
    field.history.note(What::Healed { id: active.id });
    Ok(())
}

/// Kills nodes and deletes their data. With a `cut`, their peers hear nothing from that long before.
fn destroy(nodes: &[Node], cut: Duration, field: &mut Field<'_>) -> Result<()> {
    if !cut.is_zero() {
        let peers = (0..field.nodes).filter(|peer| !nodes.contains(peer));
        let ways = peers.flat_map(|peer| nodes.iter().flat_map(move |node| [(*node, peer), (peer, *node)]));
        field.network.cut(Traffic::All, &ways.collect::<Vec<_>>())?;
        std::thread::sleep(cut);
    }
    // Pause all nodes first, so that none outlives another.
    for node in nodes {
        field.brokers.signal(*node, Signal::STOP)?;
    }
    for node in nodes {
        field.brokers.kill(*node)?;
        field.history.note(What::Died { node: *node });
        // The kernel would go on sending from the sockets of the dead process.
        field.network.reset(*node)?;
        field.brokers.delete_data(*node)?;
    }
    Ok(())
}

/// Starts nodes together, and waits until they are ready.
fn start(nodes: &[Node], field: &mut Field<'_>) -> Result<()> {
    for node in nodes {
        field.brokers.spawn(*node)?;
        field.history.note(What::Started { node: *node });
    }
    for node in nodes {
        field.brokers.wait_ready(*node)?;
        field.history.note(What::Ready { node: *node });
    }
    Ok(())
}

/// Starts empty nodes in the places of destroyed ones. Unless they are renamed, takes the steps that an operator would.
fn start_empty(nodes: &[Node], renames: bool, field: &mut Field<'_>) -> Result<()> {
    field.network.mend(Traffic::All)?;
    if renames {
        nodes.iter().try_for_each(|node| field.brokers.rename(*node))?;
        return start(nodes, field);
    }
    nodes.iter().try_for_each(|node| field.brokers.vacate(*node))?;
    start(nodes, field)?;
    nodes.iter().try_for_each(|node| field.brokers.take_place(*node))
}

/// Starts the nodes after a power failure, the first of them late or empty.
fn start_after_power_failure(nodes: &[Node], how: Return, field: &mut Field<'_>) -> Result<()> {
    nodes.iter().try_for_each(|node| field.brokers.disk(*node)?.return_power())?;
    let (first, others) = nodes.split_at(1);
    if how == Return::Empty {
        field.brokers.delete_data(first[0])?;
        return start(nodes, field);
    }
    start(others, field)?;
    std::thread::sleep(LATE_BY);
    start(first, field)
}

/// Prepares a node for its restart.
fn make_ready(kind: &Kind, node: Node, field: &mut Field<'_>) -> Result<()> {
    match kind {
        Kind::DiskDies => {
            field.brokers.kill(node)?;
            field.history.note(What::Died { node });
            field.brokers.disk(node)?.return_power()
        }
        Kind::Power { .. } => field.brokers.disk(node)?.return_power(),
        Kind::Upgrade { .. } => field.brokers.change_release(node),
        _ => Ok(()),
    }
}

/// Stops a node gracefully.
fn stop(node: Node, how: Stop, field: &mut Field<'_>) -> Result<()> {
    let ended_well = field.brokers.stop(node, how, STOP_PATIENCE)?;
    field.history.note(What::Died { node });
    if !ended_well {
        let why = format!("n{} did not end with code 0 within {STOP_PATIENCE:?} of {how:?}", node + 1);
        field.history.note(What::Broken { why });
    }
    Ok(())
}

/// Starts a node with a damaged store. If the node refuses to start, recovers the store by export and import,
/// as an operator would.
fn start_damaged(node: Node, field: &mut Field<'_>) -> Result<()> {
    field.brokers.spawn(node)?;
    field.history.note(What::Started { node });
    if !field.brokers.wait_ready_or_refused(node)? {
        let why = field.brokers.last_words(node);
        field.history.note(What::ToldDamage { node, why });
        let saved = field.brokers.save_store(node)?;
        field.history.note(What::Saved { node, saved });
        field.brokers.spawn(node)?;
        field.history.note(What::Started { node });
        field.brokers.wait_ready(node)?;
    }
    field.history.note(What::Ready { node });
    Ok(())
}
