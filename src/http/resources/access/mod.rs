//! `/api/v1/users`, `/api/v1/rules` and `/api/v1/keys`. The entries are replicated to every node, so one node answers
//! for the cluster. The answer to a change names the nodes that have it and those that do not.

pub(crate) mod earlier_releases;
mod import;
mod keys;
mod rule_effect;
mod rules;
mod shadows;
pub(crate) mod users;

use std::sync::Arc;
use std::time::Duration;

use flockmq_api::access::AccessSpread;
use flockmq_api::{ApiError, ErrorCode};
use flockmq_cluster::{AccessEdit, AccessEntry, AccessRegistry, Confirmation, NodeStatus, TableFull};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::clock;

use crate::executor::recheck::recheck_credentials;
use crate::executor::routes::Routes;
use crate::state::State;

/// Time that a change waits for the nodes that are present; shorter than the timeout of the caller.
const CONFIRMATION_TIME_MAX: Duration = Duration::from_secs(3);
/// Time that a change waits for a starting node to catch up.
const CATCH_UP_TIME_MAX: Duration = Duration::from_secs(4);
/// Number of entries that a listing reads under the registry's lock.
const ENTRIES_AT_ONCE: usize = 1_024;

pub(super) fn register(routes: &mut Routes) {
    users::register(routes);
    import::register(routes);
    rules::register(routes);
    routes.add(rule_effect::preview);
    keys::register(routes);
}

pub(crate) fn registry(state: &State) -> Result<&Arc<AccessRegistry>, ApiError> {
    let none = || ApiError::new(ErrorCode::Unavailable, "this node keeps no users, rules or keys");
    state.changes.access.as_ref().ok_or_else(none)
}

/// Makes a change, and waits until the present nodes have confirmed it or the time is up.
pub(crate) async fn change<T>(
    state: &State,
    edit: impl FnOnce(&mut AccessEdit<'_>) -> Result<T, ApiError>,
) -> Result<(T, AccessSpread), ApiError> {
    let registry = registry(state)?;
    catch_up(state).await?;
    recheck_credentials().await?;
    let mut progress = registry.watch();
    let (result, number) = registry.edit(edit);
    let result = result?;
    let peers = state.peers();
    let confirmation = |peer: &NodeStatus| {
        state.cluster.as_ref().map_or(Confirmation::Awaited, |it| it.access().confirmation(peer.id, number))
    };
    let is_awaited = |peer| !is_gone(peer) && confirmation(peer) == Confirmation::Awaited;
    let until = clock::now() + CONFIRMATION_TIME_MAX;
    while registry.settled() < number || peers.iter().any(is_awaited) {
        if clock::now() >= until || tokio::time::timeout_at(until.into(), progress.changed()).await.is_err() {
            break;
        }
    }

    let mut spread = AccessSpread::default();
    let own_obstacle = (registry.settled() < number).then(|| match registry.store_error() {
        Some(error) => format!("it has the change in memory only, and keeps trying: {error}"),
        None => "it is still applying or storing the change".to_owned(),
    });
    spread.add(state.identity.id, &state.identity.name, true, own_obstacle);
    for peer in &peers {
        let confirmation = confirmation(peer);
        let is_supported = confirmation != Confirmation::Unsupported;
        match earlier_releases::consequence(state, peer).filter(|_| is_supported) {
            Some(consequence) => {
                let reason = format!("it runs an earlier release, which {consequence}: upgrade it");
                spread.add(peer.id, &peer.name, false, Some(reason));
            }
            None => spread.add(peer.id, &peer.name, is_supported, obstacle(peer, confirmation)),
        }
    }
    spread.warn_if(
        state.broker.backups().obstacle().is_some(),
        "this node is waiting for a restore, which would be refused if users or rules exist",
    );
    spread.applied.sort_cold_by(|a, b| a.name.cmp(&b.name));
    spread.pending.sort_cold_by(|a, b| a.name.cmp(&b.name));
    let warning =
        "this node has not reached a peer since it started: other nodes get the change when they connect";
    spread.warn_if(state.cluster.is_some() && peers.is_empty(), warning);
    if !state.changes.has_data_dir {
        let warning = "this node has no data_dir: a restart loses the change, unless a peer still has it";
        spread.warnings.push(warning.to_owned());
    }
    Ok((result, spread))
}

/// Waits for a starting node, which would take an existing name for a new one and does not know its peers.
pub(crate) async fn catch_up(state: &State) -> Result<(), ApiError> {
    tokio::time::timeout(CATCH_UP_TIME_MAX, state.broker.caught_up()).await.map(drop).map_err(|_| {
        let error = "this node has not caught up with its peers yet: try again, or use another node";
        ApiError::new(ErrorCode::Unavailable, error)
    })
}

fn is_gone(peer: &NodeStatus) -> bool {
    matches!(peer.state, "down" | "left")
}

/// The reason why a peer has not confirmed a change.
fn obstacle(peer: &NodeStatus, confirmation: Confirmation) -> Option<String> {
    Some(match (confirmation, peer.state) {
        (Confirmation::Given, _) => return None,
        (Confirmation::Unsupported, _) => {
            "it runs an earlier release, which does not receive built-in users, rules or keys: upgrade it"
                .to_owned()
        }
        (Confirmation::Awaited, "down") => "it is down, and gets the change when it returns".to_owned(),
        (Confirmation::Awaited, "left") => "it has left, and gets the change if it returns".to_owned(),
        (Confirmation::Awaited, _) => format!(
            "it did not confirm within {} s, and gets the change when it is reachable and can write",
            CONFIRMATION_TIME_MAX.as_secs()
        ),
    })
}

/// Removes an entry, and a `dependent` one if that exists. `missing` is the error if there is no entry.
pub(crate) async fn remove_entry(
    state: &State,
    key: &str,
    dependent: Option<String>,
    missing: String,
) -> Result<AccessSpread, ApiError> {
    let removed = change(state, |edit| {
        if !edit.has(key) {
            return Err(ApiError::new(ErrorCode::NotFound, missing));
        }
        edit.write(key, None).map_err(full)?;
        if let Some(dependent) = dependent.filter(|it| edit.has(it)) {
            edit.write(&dependent, None).map_err(full)?;
        }
        earlier_releases::remove_idle_guard(edit)
    });
    Ok(removed.await?.1)
}

/// Refuses `more` entries of a kind beyond its limit.
pub(crate) fn check_room(edit: &AccessEdit<'_>, kind: &str, more: usize, max: usize) -> Result<(), ApiError> {
    if more == 0 || edit.count(kind) + more <= max {
        return Ok(());
    }
    Err(ApiError::new(ErrorCode::LimitReached, format!("there can be at most {max} built-in {kind}s")))
}

pub(crate) fn full(error: TableFull) -> ApiError {
    ApiError::new(ErrorCode::LimitReached, error.to_string())
}

/// The entries of a kind behind the name `after`, without tombstones: each with its name and its text.
pub(crate) fn entries<'a>(
    registry: &'a AccessRegistry,
    kind: &'a str,
    after: &str,
) -> impl Iterator<Item = (String, String, Arc<AccessEntry>)> + use<'a> {
    let name = move |entry: &AccessEntry| entry.key.get(kind.len() + 1..).unwrap_or_default().to_owned();
    let first = registry.list(kind, after, ENTRIES_AT_ONCE);
    let chunks = std::iter::successors(Some(first), move |chunk| {
        Some(registry.list(kind, &name(chunk.last()?), ENTRIES_AT_ONCE))
    });
    chunks.flatten().filter_map(move |entry| Some((name(&entry), entry.value.clone()?, entry)))
}
