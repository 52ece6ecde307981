//! `/api/v1/bans`: lists, adds and lifts bans.

use std::time::Duration;

use flockmq_api::bans::{AddBan, BanAdded, BanLifted, BanList, LiftBan, ListBans, NewBan};
use flockmq_api::{ApiError, ErrorCode};
use flockmq_broker::Banned;
use flockmq_cluster::REASON_BYTES_MAX;
use flockmq_runtime::net::clock;

use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::state::State;

pub(super) fn register(routes: &mut Routes) {
    routes.add(list);
    routes.add(add);
    routes.add(lift);
}

async fn list(context: Context, _: ListBans) -> Result<BanList, ApiError> {
    let bans = context.broker.bans().list(clock::now());
    Ok(BanList { id: context.identity.id, name: context.identity.name.clone(), bans })
}

async fn add(context: Context, request: AddBan) -> Result<BanAdded, ApiError> {
    let NewBan { who, seconds, reason } = request.body;
    let who = parse(&who)?;
    let banned = who.to_string();
    Ok(BanAdded { banned, disconnected: add_ban(&context, who, seconds, &reason)? })
}

/// Makes a ban, and returns the number of clients that this node has disconnected.
pub(crate) fn add_ban(
    state: &State,
    who: Banned,
    seconds: Option<u64>,
    reason: &str,
) -> Result<usize, ApiError> {
    if seconds == Some(0) {
        return Err(ApiError::bad_request("seconds: must be at least 1; omit it for a permanent ban"));
    }
    if REASON_BYTES_MAX < reason.len() {
        return Err(ApiError::bad_request(format!("reason: it has more than {REASON_BYTES_MAX} bytes")));
    }
    let banned = state.broker.bans().ban(clock::now(), who, seconds.map(Duration::from_secs), reason);
    banned.map_err(|error| ApiError::new(ErrorCode::LimitReached, error.to_string()))
}

async fn lift(context: Context, request: LiftBan) -> Result<BanLifted, ApiError> {
    let who = parse(&request.who)?;
    if !context.broker.bans().lift(clock::now(), &who) {
        return Err(ApiError::new(ErrorCode::NotFound, format!("{who} is not banned")));
    }
    Ok(BanLifted { lifted: who.to_string() })
}

fn parse(who: &str) -> Result<Banned, ApiError> {
    who.parse().map_err(|error| ApiError::bad_request(format!("who: {error}")))
}
