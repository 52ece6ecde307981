//! The checks that a Redis keeps what it is given, and the measure of its free memory.

use flockmq_databases::redis::cmd;
use flockmq_storage::Room;

use super::connection::{Connection, RedisError};
use super::settings::Fsync;

/// The configuration with which Redis syncs each write before it answers.
const SYNCING: [(&str, &str); 3] =
    [("appendfsync", "always"), ("appendonly", "yes"), ("no-appendfsync-on-rewrite", "no")];
/// The default reserve is 1/N of `maxmemory`.
const PART_OF_MEMORY: u64 = 10;

/// Refuses a Redis that may evict the store or does not sync as demanded.
pub(crate) fn check(connection: &mut Connection, fsync: Fsync) -> Result<(), RedisError> {
    // Managed services disable CONFIG, but not INFO.
    let info: String = connection.ask(&cmd("INFO"))?;
    let refuse = |problem: &str| Err(RedisError::Refused(problem.to_owned()));
    if field(&info, "cluster_enabled") == Some("1") {
        return refuse("Redis Cluster is not supported");
    }
    if field(&info, "role") == Some("slave") {
        return refuse("the server is a replica: use its primary");
    }
    // The other policies evict only keys that expire.
    if let Some(policy) = field(&info, "maxmemory_policy").filter(|it| it.starts_with("allkeys")) {
        return refuse(&format!("maxmemory-policy {policy} may evict the store: set it to noeviction"));
    }
    if fsync == Fsync::Optional {
        return Ok(());
    }
    for (name, needed) in SYNCING {
        let answer: Option<Vec<String>> = connection.ask_if_allowed(cmd("CONFIG").arg("GET").arg(name))?;
        let problem = match answer.unwrap_or_default().get(1) {
            Some(value) if value != needed => format!("it has {name} {value}: change that to {needed}"),
            None if fsync == Fsync::Verified => {
                format!(
                    "CONFIG GET does not show {name}: set store.assume_fsync = true if it syncs every write"
                )
            }
            Some(_) | None => continue,
        };
        return refuse(&format!(
            "durability = \"sync\" needs a Redis with appendonly yes and appendfsync always, but {problem}, \
             or set durability = \"async\""
        ));
    }
    Ok(())
}

/// The memory that is left below `maxmemory`; `None` without that limit.
pub(crate) fn room(connection: &mut Connection, reserve: Option<u64>) -> Result<Option<Room>, RedisError> {
    let info: String = connection.ask(cmd("INFO").arg("memory"))?;
    let bytes = |name| field(&info, name).and_then(|it| it.parse::<u64>().ok()).unwrap_or_default();
    let (max, used) =
        (bytes("maxmemory"), bytes("used_memory").saturating_sub(bytes("mem_not_counted_for_evict")));
    let reserve = reserve.unwrap_or(max / PART_OF_MEMORY);
    Ok((max != 0).then_some(Room { free: max.saturating_sub(used), file: 0, reserve }))
}

fn field<'a>(info: &'a str, name: &str) -> Option<&'a str> {
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
}
