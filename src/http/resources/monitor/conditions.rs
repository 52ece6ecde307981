//! The conditions that raise alarms, each with its sentence and its remedy. A node judges itself, and its peers as far
//! as it sees them.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use flockmq_api::monitor::{Alarm, ClusterEvent};
use flockmq_broker::{BridgeReport, Streams, WorkerState};
use flockmq_cluster::{Cluster, ClusterMetrics, CopiesMetrics, NodeId, NodeStatus, SeedStatus, Status};
use flockmq_runtime::incidents::remedy;
use flockmq_runtime::metrics::{Fullness, ReasonLabel};
use flockmq_runtime::plural::counted;

use super::events::cut_off;
use crate::resources::access::earlier_releases;
use crate::state::State;
use crate::state::hooks::ConfigProblem;
use crate::state::monitor::series::{Series, add};

/// Time for which a loss or a refusal keeps its alarm raised.
const RECENT: Duration = Duration::from_secs(60);
/// The same for a repair or an incomplete failover, which comes once, and often before the monitoring is back from the same outage.
const FAILOVER_RECENT: Duration = Duration::from_secs(600);
/// Time for which a state that is normal at a start or after a change must last.
const SETTLING: Duration = Duration::from_secs(5);
/// Time for which a peer's routes must differ without progress.
const ROUTES_STUCK: Duration = Duration::from_secs(15);
/// Most slow subscribers that an alarm names, and most characters of each name.
const NAMED_MAX: usize = 3;
const NAME_CHARS_MAX: usize = 64;

/// The alarms whose beginning and end are events of the membership already.
const OF_MEMBERSHIP: [&str; 4] = ["node_down", "node_missing", "node_suspect", "partition"];

/// The identity of an alarm: name, node and subject.
pub(crate) type AlarmKey = (String, NodeId, String);

pub(super) fn alarm_key(alarm: &Alarm) -> AlarmKey {
    (alarm.name.clone(), alarm.node_id, alarm.subject.clone())
}

fn alarm_event(alarm: &Alarm, at_ms: u64, kind: &str, text: String) -> Option<ClusterEvent> {
    let event = ClusterEvent {
        at_ms,
        kind: kind.to_owned(),
        node: alarm.node.clone(),
        node_id: alarm.node_id,
        alarm: Some(alarm.name.clone()),
        text,
    };
    (!OF_MEMBERSHIP.contains(&alarm.name.as_str())).then_some(event)
}

/// A condition that holds now. It becomes an alarm once it has held for `delay`.
struct Condition {
    alarm: Alarm,
    delay: Duration,
}

impl Condition {
    fn warning(name: &str, node: &NodeStatus, text: String, remedy: impl Into<String>) -> Self {
        let alarm = Alarm {
            name: name.to_owned(),
            severity: "warning".to_owned(),
            node: node.name.clone(),
            node_id: node.id,
            subject: String::new(),
            since_ms: 0,
            seen_by: Vec::new(),
            text,
            remedy: remedy.into(),
        };
        Self { alarm, delay: Duration::ZERO }
    }

    fn critical_if(mut self, is_critical: bool) -> Self {
        if is_critical {
            "critical".clone_into(&mut self.alarm.severity);
        }
        self
    }

    fn critical(self) -> Self {
        self.critical_if(true)
    }

    fn about(mut self, subject: &str) -> Self {
        subject.clone_into(&mut self.alarm.subject);
        self
    }

    fn after(self, delay: Duration) -> Self {
        Self { delay, ..self }
    }
}

/// The conditions of the last look, and the memory that some of them need.
#[derive(Default)]
pub(crate) struct Conditions {
    holding: BTreeMap<AlarmKey, Holding>,
    /// The digest of each peer whose routes differ, and the time since which it has not changed.
    digests: BTreeMap<NodeId, (String, Instant)>,
    /// The counters that raise alarms, each with its value and the time of its last rise.
    counts: BTreeMap<&'static str, (u64, Option<Instant>)>,
}

struct Holding {
    alarm: Alarm,
    since: Instant,
    is_raised: bool,
}

impl Conditions {
    /// Returns this node's alarms, and the events of those that were raised or cleared since the last look.
    pub(crate) fn look(
        &mut self,
        (now, now_ms): (Instant, u64),
        state: &State,
        status: &Status,
        losses: &[(String, u32)],
    ) -> (Vec<Alarm>, Vec<ClusterEvent>) {
        let mut found = Vec::new();
        if let Some((own, peers)) = status.nodes.split_first() {
            self.of_peers(now, status, peers, &mut found);
            found.extend(peers.iter().filter_map(|peer| of_release(state, peer)));
            of_node(state, status, own, &mut found);
            found.extend(state.cluster.iter().flat_map(|it| it.seeds()).filter_map(|it| of_seed(own, it)));
            state.broker.workers().report().iter().for_each(|bridge| of_bridge(bridge, own, &mut found));
            found.extend(
                state.cluster_config.iter().flat_map(|it| it.problems()).map(|it| of_config(own, it)),
            );
            of_streams(state.broker.streams(), own, &mut found);
            self.of_limits(now, state, own, &mut found);
            if state.cluster.is_some() {
                self.of_replicas(now, state, own, &mut found);
            }
            found.extend(losses.iter().filter_map(|(reason, count)| of_loss(own, reason, *count)));
        }
        let (mut before, mut events) = (std::mem::take(&mut self.holding), Vec::new());
        for Condition { mut alarm, delay } in found {
            let known = before.remove(&alarm_key(&alarm));
            let since = known.as_ref().map_or(now, |it| it.since);
            alarm.since_ms = known.as_ref().map_or(now_ms, |it| it.alarm.since_ms);
            alarm.seen_by = vec![status.name.clone()];
            let is_raised = since + delay <= now;
            if is_raised && !known.is_some_and(|it| it.is_raised) {
                events.extend(alarm_event(&alarm, now_ms, "alarm_raised", alarm.text.clone()));
            }
            self.holding.insert(alarm_key(&alarm), Holding { alarm, since, is_raised });
        }
        for Holding { alarm, .. } in before.into_values().filter(|it| it.is_raised) {
            let text = format!("The alarm `{}` of {} has cleared.", alarm.name, alarm.node);
            events.extend(alarm_event(&alarm, now_ms, "alarm_cleared", text));
        }
        (self.holding.values().filter(|it| it.is_raised).map(|it| it.alarm.clone()).collect(), events)
    }

    fn of_peers(&mut self, now: Instant, status: &Status, peers: &[NodeStatus], found: &mut Vec<Condition>) {
        let mut digests = std::mem::take(&mut self.digests);
        for peer in peers {
            let name = &peer.name;
            let waiting = match peer.unacked {
                0 => String::new(),
                count => format!(" {} has spooled {} for it.", status.name, counted(count, "message")),
            };
            if peer.state == "down" {
                let short = peer.id.short();
                let remedy =
                    format!("Restart it. If it will not return, run `flockmq cluster forget {short}`.");
                let text = format!("{name} is down.{waiting}");
                found.push(Condition::warning("node_down", peer, text, remedy).critical());
            } else if peer.state == "left" && !is_replaced(status, peer) {
                let remedy = format!(
                    "Start it. If it will not return, run `flockmq cluster forget {}`.",
                    peer.id.short()
                );
                found.push(Condition::warning("node_missing", peer, format!("{name} has stopped."), remedy));
            } else if peer.state == "suspect" {
                let text = format!("{name} does not respond ({}).{waiting}", peer.reason);
                let remedy = "Check that its process is running and that its cluster port is reachable.";
                found.push(Condition::warning("node_suspect", peer, text, remedy));
            } else if peer.state == "live" && !peer.digest_agrees {
                let stuck = digests.remove(&peer.id).filter(|(digest, _)| *digest == peer.digest);
                let stuck = stuck.unwrap_or_else(|| (peer.digest.clone(), now));
                if stuck.1 + ROUTES_STUCK <= now {
                    let text = format!("{} has an outdated replica of the routes of {name}.", status.name);
                    let remedy =
                        "Subscribers there can miss messages. `flockmq cluster verify` lists the routes.";
                    found.push(Condition::warning("routes_disagree", peer, text, remedy));
                }
                self.digests.insert(peer.id, stuck);
            }
            if !peer.alarm.is_empty() {
                found.push(advice(
                    "link",
                    peer,
                    &format!("{name}, as seen by {}: ", status.name),
                    &peer.alarm,
                ));
            }
        }
        let missing = cut_off(status);
        if let Some(first) = missing.first() {
            let names: Vec<&str> = missing.iter().map(|node| node.name.as_str()).collect();
            let text =
                format!("{} cannot reach {}. The network may be partitioned.", status.name, names.join(", "));
            let remedy = "Check the network between the nodes, and that their processes are running. The cluster \
                 recovers automatically.";
            found.push(Condition::warning("partition", first, text, remedy).critical());
        }
    }

    fn of_limits(&mut self, now: Instant, state: &State, own: &NodeStatus, found: &mut Vec<Condition>) {
        let (metrics, name) = (&state.metrics, &own.name);
        for (level, key, things) in [
            (&metrics.queued, "sessions.max_queued", "queued messages"),
            (&metrics.queued_bytes, "sessions.max_queued_bytes", "bytes in queues"),
            (&metrics.outbox_bytes, "sessions.max_outbox_memory", "bytes in send buffers"),
        ] {
            if level.fullness() == Fullness::Full && 0 < level.get() {
                let text = format!("{name} has reached its limit with {} {things}.", level.get());
                let remedy = format!("Find the longest queues with `flockmq sessions`, or raise `{key}`.");
                found.push(Condition::warning("limit_reached", own, text, remedy).about(key));
            }
        }
        let refused =
            |reason| metrics.connections_refused.get(&ReasonLabel { reason }).map_or(0, |it| it.get());
        for (key, count, things) in [
            ("listener.max_connections", refused("connections_max"), "connections"),
            ("sessions.max_connections", refused("node_connections_max"), "connections"),
            ("listener.max_connect_rate", refused("ServerBusy"), "clients that exceeded the connection rate"),
            ("retained.max_messages", metrics.retained_refused.get(), "retained messages of other nodes"),
        ] {
            if self.has_risen(now, key, count, RECENT) {
                let text = format!("{name} has refused {things} in the last minute.");
                let remedy =
                    format!("If the load is expected, raise `{key}` or the limit that the log names.");
                found.push(Condition::warning("limit_reached", own, text, remedy).about(key));
            }
        }
    }

    fn of_replicas(&mut self, now: Instant, state: &State, own: &NodeStatus, found: &mut Vec<Condition>) {
        let name = &own.name;
        let copies = CopiesMetrics::new(&state.metrics);
        if 0 < copies.unstored.get() {
            let text =
                format!("{name} cannot store its replicas of other nodes, and has them only in memory.");
            let remedy = "Free space on the disk, or repair it. The node then stores them automatically.";
            found.push(Condition::warning("replicas_not_stored", own, text, remedy));
        }
        if self.has_risen(now, "incomplete_failovers", copies.incomplete_failovers.get(), FAILOVER_RECENT) {
            let text = format!("Sessions have failed over to {name} from a replica that may lack messages.");
            let remedy = "If the failed node still has its disk, start it, and its messages are merged. The log names it.";
            found.push(Condition::warning("incomplete_failover", own, text, remedy));
        }
        if state.broker.is_store_damaged() {
            let text =
                format!("A part of the store of {name} cannot be read, and no standby can take over now.");
            let remedy =
                "Restore the replication. If the alarm stays, drain the node, and move its store away.";
            found.push(Condition::warning("store_damaged", own, text, remedy).critical());
        }
        if self.has_risen(now, "storage_repairs", state.broker.store_repairs(), FAILOVER_RECENT) {
            let text = format!("{name} has replaced its damaged store, after its sessions had failed over.");
            let remedy = "Check the disk. The folder damaged-store in the data directory can be deleted.";
            found.push(Condition::warning("store_repaired", own, text, remedy));
        }
        let presumed_absent = ClusterMetrics::new(&state.metrics).sessions_presumed_absent.get();
        if self.has_risen(now, "sessions_presumed_absent", presumed_absent, RECENT) {
            let text = format!(
                "{name} has given clients new sessions in the last minute, although a missing node may have theirs."
            );
            let remedy = "Start that node, and the sessions are merged. If it will not return, run `flockmq cluster forget`.";
            found.push(Condition::warning("sessions_missing", own, text, remedy).critical());
        }
    }

    /// Takes the value of a counter. Returns true if it has risen within this time.
    fn has_risen(&mut self, now: Instant, key: &'static str, count: u64, within: Duration) -> bool {
        let (known, rose_at) = self.counts.entry(key).or_default();
        if std::mem::replace(known, count) < count {
            *rose_at = Some(now);
        }
        rose_at.is_some_and(|at| now < at + within)
    }
}

/// Whether a running node has taken the place of this one. A node without a data directory has a new id at each start.
fn is_replaced(status: &Status, stopped: &NodeStatus) -> bool {
    let mut running = status.nodes.iter().filter(|it| it.state != "left");
    running.any(|it| it.address == stopped.address || it.name == stopped.name)
}

/// The losses of the last minute, by reason.
pub(crate) fn recent_losses(seconds: &Series, now_ms: u64) -> Vec<(String, u32)> {
    let mut losses = Vec::new();
    let recent = seconds.since((now_ms / 1_000).saturating_sub(RECENT.as_secs()));
    recent.flat_map(|sample| &sample.losses).for_each(|(reason, count)| add(&mut losses, reason, *count));
    losses
}

fn of_release(state: &State, peer: &NodeStatus) -> Option<Condition> {
    let ignores_config = || {
        let is_old =
            state.cluster.as_ref()?.queries().can_operate(peer.id) == Some(false) && peer.state != "left";
        let is_used = || state.cluster_config.as_ref().is_some_and(|it| !it.export().entries.is_empty());
        (is_old && is_used()).then_some("ignores the cluster-wide configuration")
    };
    let consequence = earlier_releases::consequence(state, peer).or_else(ignores_config)?;
    let text = format!("{} runs an earlier release, which {consequence}.", peer.name);
    Some(Condition::warning("link", peer, text, "Upgrade it.").about("access").critical())
}

fn of_node(state: &State, status: &Status, own: &NodeStatus, found: &mut Vec<Condition>) {
    let (name, lead) = (&own.name, format!("{}: ", own.name));
    // Copies have alarms of their own.
    let of_copies = state.cluster.as_ref().map_or("", |cluster| cluster.standby().advice());
    if own.state == "forgotten" {
        found.push(advice("node", own, &lead, &own.reason).critical());
    } else if !own.alarm.is_empty() && own.alarm != of_copies {
        found.push(advice("node", own, &lead, &own.alarm));
    }
    if let Some(problem) = state.broker.storage_obstacle() {
        let text = format!("{lead}{problem}. Messages that need the disk are refused.");
        let remedy = "Free space on the disk, or repair it. The node then recovers automatically.";
        found.push(Condition::warning("storage_failing", own, text, remedy).critical());
    }
    if let Some(problem) = state.changes.access.as_ref().and_then(|access| access.store_error()) {
        let text = format!("{lead}{problem}. A restart would lose changes of users, rules or keys.");
        let remedy = "Free space on the disk, or repair it. The node then stores them automatically.";
        found.push(Condition::warning("storage_failing", own, text, remedy).about("access").critical());
    }
    if let Some(reason) = state.broker.backups().obstacle() {
        let text = format!("{name} accepts no clients and runs no bridges until a backup is restored.");
        let remedy = format!("Its state: {reason}.");
        found.push(Condition::warning("awaiting_restore", own, text, remedy).critical());
    }
    if status.copies.is_below() {
        let text = match (status.copies.present, status.copies.wanted) {
            (present, wanted) if present < wanted => {
                format!("The sessions of {name} have {present} of {wanted} replicas.")
            }
            _ => format!("{name} may have the last replica of an unresponsive node's sessions."),
        };
        let remedy = "Do not stop another node. Start the missing node or a new one, or give the others more \
             disk space or a higher `sessions.max_copy_bytes`.";
        found.push(Condition::warning("copies_below", own, text, remedy).after(SETTLING));
    }
    if state.cluster.as_ref().is_some_and(|cluster| cluster.standby().shares_zone()) {
        let text = format!("Replicas of the sessions of {name} share a zone, and could be lost together.");
        let remedy = "Start a node with a different `node.zone`, or bring the missing one back.";
        found.push(Condition::warning("copies_share_zone", own, text, remedy).after(SETTLING));
    }
    for it in state.changes.identity.iter().flat_map(|it| it.status()).filter(|it| it.state == "down") {
        let text =
            format!("{lead}the auth source {} is down: {}.", it.name, it.last_error.unwrap_or_default());
        let remedy =
            "Bring it back, or correct its `[[auth.source]]` and reload. `flockmq auth try` tests it.";
        found.push(Condition::warning("auth_source_down", own, text, remedy).about(&it.name).critical());
    }
    for it in state.certificates.concerns() {
        let remedy = "Replace the files. The node loads new ones automatically within seconds.";
        let condition = Condition::warning("certificate", own, format!("{lead}{}.", it.text), remedy);
        found.push(condition.about(&it.server).critical_if(it.has_expired));
    }
    // Raft mode has an alarm of its own, and so has a removed node.
    let is_in_minority = |cluster: &Cluster| {
        let membership = cluster.membership();
        cluster.raft().is_none() && membership.is_in_minority() && !membership.is_removed()
    };
    if state.cluster.as_deref().is_some_and(is_in_minority) {
        let (effect, command) = match state.broker.is_fenced() {
            true => ("refuses clients", "serve-alone"),
            false => ("serves alone", "forget NODE"),
        };
        let text = format!("{name} cannot reach a majority of the cluster, and {effect}.");
        let remedy = format!(
            "Repair the network, or start the missing nodes. If they are lost, run `flockmq cluster {command}`."
        );
        found.push(Condition::warning("no_majority", own, text, &remedy).critical());
    }
    if let Some(raft) = state.cluster.as_ref().and_then(|cluster| cluster.raft()) {
        if let Some(reason) = raft.operator().obstacle() {
            let text = format!("{name} has no Raft lease and refuses clients: {reason}.");
            let remedy = "Bring a majority of the voters back. `flockmq cluster raft status` lists them.";
            found.push(Condition::warning("raft_no_quorum", own, text, remedy).critical().after(SETTLING));
        }
        if let Some(zone) = raft.operator().majority_zone() {
            let text = format!("Most Raft voters are in the zone `{zone}`. Its loss would end the quorum.");
            let remedy = "Run nodes with a `data_dir` in three zones, and allow them to vote. `flockmq cluster raft \
                 status` lists the voters.";
            found.push(Condition::warning("voters_share_zone", own, text, remedy).after(SETTLING));
        }
        let alarm = raft.operator().alarm();
        found.extend((!alarm.is_empty()).then(|| advice("raft", own, "", &alarm).critical()));
    }
    let difference = state.metrics.ledger.difference();
    if difference != 0 {
        let text = format!(
            "The ledger of {name} cannot account for {}.",
            counted(difference.unsigned_abs(), "message")
        );
        let remedy = "This is a bug. Please report it with the output of `flockmq ledger --json`.";
        found.push(Condition::warning("ledger_difference", own, text, remedy).critical());
    }
    let slow = u64::try_from(state.metrics.backlogs.slow.get()).unwrap_or_default();
    if 0 < slow {
        let names = state.broker.admin().backlogs.slowest(NAMED_MAX);
        let shown = |name: &String| format!("`{}`", name.chars().take(NAME_CHARS_MAX).collect::<String>());
        let names = names.iter().map(shown).collect::<Vec<_>>().join(", ");
        let more = if NAMED_MAX < slow as usize { " and others" } else { "" };
        let text = format!("{name} has {}: {names}{more}.", counted(slow, "slow subscriber"));
        let remedy = "`flockmq clients --slow` lists them. Make them read faster, or spread their messages over a \
                      shared subscription.";
        found.push(Condition::warning("slow_subscribers", own, text, remedy));
    }
    let (filling, fullest) = state.broker.admin().backlogs.fullest(NAMED_MAX);
    if 0 < filling {
        let shown = |(name, percent): &(String, usize)| {
            format!("`{}` ({percent} %)", name.chars().take(NAME_CHARS_MAX).collect::<String>())
        };
        let names = fullest.iter().map(shown).collect::<Vec<_>>().join(", ");
        let more = if NAMED_MAX < filling { " and others" } else { "" };
        let excess = state.broker.admin().backlogs.overflow_percent().map_or_else(String::new, |percent| {
            format!(" The overflow is on disk, and uses {percent} % of its quota.")
        });
        let text = format!(
            "{name} has {} near or above the limit: {names}{more}.{excess}",
            counted(filling, "queue")
        );
        let remedy = "Reconnect those clients, delete their sessions if they will not return, or raise the limits: \
             `mqtt.max_queue` and `mqtt.max_queue_bytes` if you have set them, and otherwise \
             `sessions.max_overflow_bytes`.";
        found.push(Condition::warning("queue_nearly_full", own, text, remedy));
    }
    let keys = state.changes.configuration.needs_restart();
    if !keys.is_empty() {
        let text = format!("{name} needs a restart to apply these changed keys: `{}`.", keys.join("`, `"));
        let remedy = "Restart the node, or revert the change and run `flockmq reload`.";
        found.push(Condition::warning("restart_needed", own, text, remedy));
    }
}

fn of_config(own: &NodeStatus, problem: ConfigProblem) -> Condition {
    let name = &own.name;
    match problem {
        ConfigProblem::Conflict(revision, cause) => {
            let text = format!(
                "Concurrent changes of the cluster-wide configuration conflict: {cause}. {name} uses revision \
                 {revision}, like all nodes."
            );
            let remedy = "`flockmq config history` shows the changes. Any new change clears the alarm.";
            Condition::warning("config_conflict", own, text, remedy).critical()
        }
        ConfigProblem::NotApplied(cause) => {
            let text = format!("{name} cannot apply the cluster-wide configuration: {cause}.");
            let remedy = "Provide what is missing, and the node retries automatically. Or remove the entry with \
                 `flockmq config unset`.";
            Condition::warning("config_not_applied", own, text, remedy).critical()
        }
        ConfigProblem::Overridden(key, place) => {
            let text =
                format!("{name} ignores `{key}` of the cluster-wide configuration, because {place} sets it.");
            let remedy = format!("Remove it there and reload, or run `flockmq config unset {key}`.");
            Condition::warning("config_overridden", own, text, remedy).about(&key)
        }
    }
}

fn of_seed(own: &NodeStatus, SeedStatus { seed, error, .. }: SeedStatus) -> Option<Condition> {
    let text = format!(
        "The seed {seed} of {} is failing: {}. New and moved nodes may not be found.",
        own.name, error?
    );
    let remedy =
        "Bring its source back, or correct `cluster.node_address`. `flockmq cluster seeds` shows all seeds.";
    Some(Condition::warning("seed_source_down", own, text, remedy).about(&seed).after(SETTLING))
}

fn of_bridge(
    BridgeReport { name, workers, differs, failed, configured_workers, .. }: &BridgeReport,
    own: &NodeStatus,
    found: &mut Vec<Condition>,
) {
    let lead = format!("{}: the bridge {name}", own.name);
    if let Some(worker) = workers.iter().find(|it| it.state == WorkerState::Retrying) {
        let text = format!(
            "{lead} is down: {}.",
            worker.last_error.as_deref().unwrap_or("it has not connected yet")
        );
        let remedy = format!(
            "Its messages are being queued. `flockmq bridges test {name}` checks the connection; add `--config FILE` \
             if the bridge is defined in a file. If that passes, read the target's log. `flockmq bridges skip {name}` \
             dead-letters the messages that are failing."
        );
        found.push(
            Condition::warning("bridge_down", own, text, remedy).about(name).critical().after(SETTLING),
        );
    }
    if let Some(worker) = workers.iter().filter(|it| 50 <= it.fill_percent).max_by_key(|it| it.fill_percent) {
        let text = format!(
            "{lead} has a queue with {}, {} % of its limit.",
            counted(worker.queued, "message"),
            worker.fill_percent
        );
        let remedy =
            "Bring its target back, resume the bridge, or raise its `max_queue` and `max_queue_bytes`.";
        found.push(Condition::warning("bridge_backlog", own, text, remedy).about(name));
    }
    if 0 < *failed {
        let text = format!("{lead} has dead-lettered {}.", counted(*failed, "message"));
        let remedy = format!(
            "`flockmq bridges failed {name}` shows their errors. Retry them with `flockmq bridges retry {name}`, or \
             drop them with `flockmq bridges purge {name} --failed`."
        );
        found.push(Condition::warning("bridge_dead_letters", own, text, remedy).about(name));
    }
    let orphaned: u64 =
        workers.iter().filter(|it| *configured_workers <= it.number).map(|it| it.queued).sum();
    if 0 < orphaned {
        let text =
            format!("{lead} has {} in a queue without a configured worker.", counted(orphaned, "message"));
        let remedy = format!(
            "Configure the bridge and its `workers` as before until the queue is empty, or drop it with \
             `flockmq bridges purge {name}`."
        );
        // A peer that has the bridge fetches the queue within this time.
        found.push(Condition::warning("bridge_orphaned", own, text, remedy).about(name).after(2 * SETTLING));
    }
    if !differs.is_empty() {
        let text = format!("{lead} is missing or configured differently on {}.", differs.join(", "));
        let remedy = "Each node bridges its clients' messages according to its own configuration. Give all nodes the same \
             one, and reload.";
        found.push(Condition::warning("bridge_differs", own, text, remedy).about(name).after(SETTLING));
    }
}

fn of_streams(streams: &Streams, own: &NodeStatus, found: &mut Vec<Condition>) {
    for stream in streams.report() {
        let (name, lead) = (&stream.name, format!("{}: the stream {}", own.name, stream.name));
        if !stream.differs.is_empty() {
            let text =
                format!("{lead} is missing or configured differently on {}.", stream.differs.join(", "));
            let remedy = "Each node stores its clients' messages according to its own configuration, and lower \
                 limits apply only when all nodes have them. Give all nodes the same `[[stream]]`, and reload.";
            found.push(Condition::warning("stream_differs", own, text, remedy).about(name).after(SETTLING));
        }
        if streams.is_orphaned(&stream) {
            let text = format!(
                "{lead} is not configured on any node, and still uses {}.",
                counted(stream.bytes, "byte")
            );
            let remedy =
                format!("Configure it again and reload, or delete it with `flockmq streams purge {name}`.");
            found.push(Condition::warning("stream_orphaned", own, text, remedy).about(name).after(SETTLING));
        }
    }
}

/// The alarm for a drop reason; `None` where a publisher, a subscriber or a rule has asked for the drop.
fn of_loss(own: &NodeStatus, reason: &str, count: u32) -> Option<Condition> {
    let (is_broken, advice) = match reason {
        "queue_full" => (
            false,
            "a client or a bridge's target is too slow or has been offline for too long: raise mqtt.max_queue or \
             mqtt.max_queue_bytes, or the same keys of the bridge",
        ),
        "outbox_full" | "packet_too_large" => (false, remedy(reason)),
        "retained_full" => (false, "raise the limits in [retained], or remove retained messages"),
        "delayed_full" => (false, "raise the limits in [delayed]"),
        "rewrite_refused" => (false, "correct the [[rewrite]] rule that produces an invalid topic"),
        "unreadable" => (true, remedy(reason)),
        "storage_failing" => (true, "free space on the disk, or repair it"),
        "link_full" => (true, "a peer reads messages too slowly: check its load and the network"),
        "spool_full" => (
            true,
            "a node is down or its link is stalled: bring it back, or raise cluster.max_spool_bytes and \
             cluster.max_spool_disk_bytes",
        ),
        "peer_down" | "peer_forgotten" | "spool_too_old" => {
            (true, "the messages were for a node that has failed: bring it back, or forget it")
        }
        "peer_malformed" => (true, "a peer sends invalid messages: please report it"),
        _ => return None,
    };
    let text =
        format!("{} has dropped {} in the last minute: `{reason}`.", own.name, counted(count, "message"));
    Some(
        Condition::warning("messages_dropped", own, text, sentence(advice))
            .about(reason)
            .critical_if(is_broken),
    )
}

/// Makes an alarm of a piece of advice in the form "problem: remedy".
fn advice(name: &str, node: &NodeStatus, lead: &str, advice: &str) -> Condition {
    let (problem, remedy) = advice.split_once(": ").unwrap_or((advice, "see the node's log"));
    Condition::warning(name, node, format!("{lead}{problem}."), sentence(remedy))
}

fn sentence(clause: &str) -> String {
    let mut letters = clause.chars();
    let first = letters.next().map(|letter| letter.to_ascii_uppercase());
    first.into_iter().chain(letters).chain((!clause.ends_with(['.', '?'])).then_some('.')).collect()
}
