//! The answers of a node before a restore: whether it is empty, how much it can hold, and what has run on it.

use std::sync::Arc;

use flockmq_auth::managed::{RULE, USER};
use flockmq_cluster::AccessRegistry;
use flockmq_mqtt::session::Settings;
use flockmq_runtime::workers::WORKER_PREFIX;
use flockmq_storage::Moment;

use super::parts::Parts;
use super::step::{Amount, NodeCapacity, NodeSurvey};
use crate::capture::{ConfiguredBridge, ConfiguredWorker, WorkerAddress};
use crate::clients::Client;
use crate::events::is_of_worker;

/// API keys do not count, because the restore may need one. Neither do the sessions of bridges, or the
/// retained messages that these have published.
pub(super) fn check_empty(parts: &Parts, registry: &AccessRegistry, at: Moment) -> Result<(), String> {
    let clients = parts.clients.select(|id, _| !id.as_str().starts_with(WORKER_PREFIX));
    let contents = [
        (
            "persistent sessions",
            clients.iter().any(|it| it.with_state(|state| state.session.is_persistent())),
        ),
        ("retained messages", has_retained_of_clients(parts)),
        ("delayed messages", 0 < parts.delayed.bytes()),
        ("users", 0 < registry.count(USER)),
        ("rules", 0 < registry.count(RULE)),
        ("bans", !parts.bans.list(at.now).is_empty()),
    ];
    let found: Vec<&str> = contents.into_iter().filter_map(|(name, has)| has.then_some(name)).collect();
    match found.is_empty() {
        true => Ok(()),
        false => {
            Err(format!("it is not empty: it has {}; a restore needs an empty cluster", found.join(", ")))
        }
    }
}

fn has_retained_of_clients(parts: &Parts) -> bool {
    parts.retained.read().messages.iter_from("").any(|(topic, entry)| match entry.message.publisher() {
        Some(publisher) => !is_of_worker(publisher),
        None => !topic.as_ref().is_reserved(),
    })
}

pub(super) fn capacity(parts: &Parts) -> NodeCapacity {
    let (sessions, queue) = (parts.clients.settings(), parts.clients.away_limits());
    let (retained, delayed) = (parts.retained.settings(), parts.delayed.settings());
    let room = |worker: &Arc<Client>| {
        worker.with_state(|state| {
            let (limits, (count, bytes)) = (state.session.settings(), state.session.queued());
            Amount::of(
                limits.queue_capacity().0.saturating_sub(count),
                limits.queue_capacity().1.saturating_sub(bytes),
            )
        })
    };
    let workers = parts.clients.select(|id, _| id.as_str().starts_with(WORKER_PREFIX));
    NodeCapacity {
        sessions: sessions.sessions_max as u64,
        queue: Amount::of(queue.queue_ceiling().0, queue.queue_ceiling().1),
        queues: Amount::of(sessions.queued_max, sessions.queued_bytes_max),
        retained: Amount::of(retained.messages_max, retained.bytes_max),
        retained_payload: retained.payload_max as u64,
        delayed: Amount::of(delayed.messages_max, delayed.bytes_max),
        copies: sessions.copies as u64,
        copy_bytes: sessions.copy_bytes_max as u64,
        fetches_retained: parts.retained.is_fetched(),
        has_disk: parts.context.disk().is_some(),
        workers: workers.iter().map(|worker| (worker.id().as_str().to_owned(), room(worker))).collect(),
        stamp: parts.context.stamp(),
    }
}

pub(super) fn survey(parts: &Parts, record_bytes: usize) -> NodeSurvey {
    let (bridges, queues) = (parts.capture.bridges(), &parts.capture.queues);
    let most = |limits: &Settings| Amount::of(limits.queue_capacity().0, limits.queue_capacity().1);
    let has_waited = parts.context.backup_watch.awaits_restore();
    // On a node that waits, only a run before its last start can have connected the worker.
    let has_started = |it: &ConfiguredWorker| {
        let is_unused = has_waited && queues.is_provisional(&it.address);
        queues.find(&it.address).is_some() && !is_unused && !queues.is_subscribed(&it.address.paused)
    };
    let has_run = |it: &&Arc<ConfiguredBridge>| {
        !it.is_stream() && (0 < it.bridge.received() || it.workers.iter().any(has_started))
    };
    let limits = |it: &WorkerAddress| {
        (it.client_id().as_str().to_owned(), most(&parts.clients.limits_of(it.client_id())))
    };
    let workers = bridges.iter().flat_map(|it| &it.workers);
    let early = bridges.iter().filter(has_run);
    NodeSurvey {
        has_waited,
        clients: parts.clients.connected().len() as u64,
        bridges: early.map(|it| (it.name().to_owned(), it.bridge.received())).collect(),
        worker_queues: workers.flat_map(|it| [&it.address, &it.dead_letters]).map(limits).collect(),
        reserved_queue: most(&Settings {
            queue_never_drops: true,
            ..Settings::clone(&parts.clients.away_limits())
        }),
        record_bytes: record_bytes as u64,
    }
}
