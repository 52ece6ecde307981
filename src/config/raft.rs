//! `[cluster.raft]` and `[cluster.health]`. The keys have the names that RMQTT gives them.

use std::time::Duration;

use flockmq_cluster::{HealthSettings, RaftSettings};
use humantime::format_duration;

use super::error::ConfigError;
use super::keys::cluster as key;
use super::kind::{boolean, name};
use super::section::{Place, Reader, Section};

const MS: Duration = Duration::from_millis(1);

const ALWAYS_ON: &str = "This protects the cluster from nodes that were isolated, and cannot be turned off.";

pub(super) const NOT_BUILT: &str =
    "this binary was built without Raft mode: install it with `--features raft`";

/// The keys that have no use here, with the sentence that says what replaces them. A `*` stands for any ending.
const REFUSED: &[(&[&str], &str)] = &[
    (&["proposal_batch_timeout", "batch_append"], "Batching is automatic, and does not use a timer."),
    (&["max_inflight_msgs"], "Each node has one batch in flight: see cluster.raft.proposal_batch_size."),
    (&["health"], "These keys are under [cluster.health], because they also work in gossip mode."),
    (&["skip_bcast_commit"], "Every node must learn of a commit immediately, because CONNACK waits for it."),
    (
        &["priority", "leader_id"],
        "Leaders are elected: change the leader with flockmq cluster raft transfer.",
    ),
    (
        &["grpc_*", "node_grpc_*", "laddr", "raft_peer_addrs", "message_type", "task_exec_queue_*"],
        "Raft uses the links between nodes: see cluster.node_address, cluster.heartbeat_interval and cluster.dead_after.",
    ),
];

/// Reads `[cluster.raft]`. Returns the place of the longest election timeout.
pub(super) fn read(
    reader: &mut Reader,
    cluster: &mut Section,
    settings: &mut RaftSettings,
) -> Result<Place, ConfigError> {
    let mut section = cluster.subsection("raft", "cluster.raft")?;
    if !cfg!(feature = "raft") {
        section.refuse(|_| true, NOT_BUILT)?;
    }
    for (keys, sentence) in REFUSED {
        let fits = |key: &str| {
            keys.iter().any(|it| it.strip_suffix('*').map_or(*it == key, |start| key.starts_with(start)))
        };
        section.refuse(fits, sentence)?;
    }
    key::CLUSTER_RAFT.read(&mut section, settings)?;
    let voters = section.place_of(key::RAFT_VOTERS);
    if let Some(twice) =
        settings.voters.iter().find(|it| 1 < settings.voters.iter().filter(|other| other == it).count())
    {
        return Err(voters.error(format!("{twice:?} is listed twice")));
    }
    let founders = section.place_of(key::RAFT_FOUNDERS);
    if !settings.founders.is_empty() && !settings.voters.is_empty() {
        return Err(founders
            .error("the nodes of cluster.raft.voters bootstrap the group: set only one of the two keys"));
    }
    let election = read_ticks(&mut section, settings)?;
    for key in [key::RAFT_PRE_VOTE, key::RAFT_CHECK_QUORUM] {
        if let Some(off) = section.take(key, boolean)?.filter(|it| !it.value) {
            return Err(off.place.error(ALWAYS_ON));
        }
    }
    if let Some(other) = section
        .take(key::RAFT_READ_ONLY_OPTION, name)?
        .filter(|placed| !placed.value.eq_ignore_ascii_case("safe"))
    {
        return Err(other.place.error("Reads use a quorum: only Safe is supported."));
    }
    reader.close(section);
    Ok(election)
}

/// Reads the times of the protocol, which are multiples of `heartbeat`.
fn read_ticks(section: &mut Section, settings: &mut RaftSettings) -> Result<Place, ConfigError> {
    let (mut tick, mut heartbeat, mut election) = (50 * MS, 3_u32, 6_u32);
    section.set(key::RAFT_HEARTBEAT, &mut tick)?;
    section.set(key::RAFT_HEARTBEAT_TICK, &mut heartbeat)?;
    let place = section.set(key::RAFT_ELECTION_TICK, &mut election)?;
    // RMQTT writes 0 for a bound that follows from `election_tick`.
    let mut bound = |key| Ok::<_, ConfigError>(section.get::<u32>(key)?.filter(|it| 0 < it.value));
    let min = bound(key::RAFT_MIN_ELECTION_TICK)?;
    let max = bound(key::RAFT_MAX_ELECTION_TICK)?;
    let (min, min_place) = min.map_or((election, place), |it| (it.value, it.place));
    let (max, max_place) = max.map_or((2 * min, min_place.clone()), |it| (it.value, it.place));
    if min < 2 * heartbeat {
        return Err(min_place.error(format!(
            "{min} ticks is too few: it must be at least twice cluster.raft.heartbeat_tick, {}",
            2 * heartbeat
        )));
    }
    if max <= min {
        return Err(max_place
            .error(format!("{max} ticks is too few: it must exceed the shortest election timeout, {min}")));
    }
    (settings.heartbeat_interval, settings.election_min, settings.election_max) =
        (tick * heartbeat, tick * min, tick * max);
    Ok(max_place)
}

/// Refuses times with which leases would run out during an election.
pub(super) fn check_election(
    settings: &RaftSettings,
    dead_after: Duration,
    place: &Place,
) -> Result<(), ConfigError> {
    if settings.election_time() < dead_after {
        return Ok(());
    }
    let (election, lease) = (format_duration(settings.election_time()), format_duration(dead_after));
    Err(place.error(format!(
        "an election may take {election}, and leases last cluster.dead_after, {lease}: lower the ticks, or raise \
         cluster.dead_after"
    )))
}

/// Reads `[cluster.health]`.
pub(super) fn read_health(
    reader: &mut Reader,
    cluster: &mut Section,
    settings: &mut HealthSettings,
) -> Result<(), ConfigError> {
    let mut section = cluster.subsection("health", "cluster.health")?;
    key::CLUSTER_HEALTH.read(&mut section, settings)?;
    // RMQTT's default is -1, which a process reports as 255.
    if let Some(code) = section.get::<i64>(key::HEALTH_EXIT_CODE)? {
        settings.exit_code = u8::try_from(code.value).unwrap_or(u8::MAX);
    }
    reader.close(section);
    Ok(())
}
