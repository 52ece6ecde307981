//! `/api/v5/banned`.

use std::time::{Duration, UNIX_EPOCH};

use axum::body::Body;
use axum::extract::rejection::PathRejection;
use axum::extract::{Path, RawQuery, State as Shared};
use axum::http::{HeaderMap, StatusCode};
use axum::response::IntoResponse;
use axum::routing::{delete, get};
use axum::{Json, Router};
use flockmq_broker::{BanListing, Banned};
use flockmq_runtime::net::clock;
use serde::Deserialize;
use serde_json::{Value, json};

use super::clients::rfc3339;
use super::paging::Parameters;
use super::{Answer, no_content, permit};
use crate::changes::{Refusal, allow};
use crate::state::State;

/// EMQX's kinds of bans, each with ours.
const KINDS: [(&str, &str); 4] =
    [("clientid", "client"), ("username", "user"), ("peerhost", "address"), ("peerhost_net", "address")];

pub(super) fn router() -> Router<State> {
    Router::new().route("/banned", get(list).post(add)).route("/banned/{as}/{who}", delete(lift))
}

async fn list(Shared(state): Shared<State>, RawQuery(query): RawQuery) -> Answer {
    let wanted = Parameters::parse(
        query.as_deref(),
        &["clientid", "username", "peerhost", "like_clientid", "like_username"],
    )?;
    let is_wanted = |row: &Value| {
        let (kind, who) = (row["as"].as_str().unwrap_or_default(), row["who"].as_str().unwrap_or_default());
        let like = format!("like_{kind}");
        wanted.has_only(&[kind, &like])
            && wanted.admits(kind, |it| it == who)
            && wanted.admits(&like, |it| who.contains(it))
    };
    let bans = state.broker.bans().list(clock::now());
    Ok(wanted.page_of(bans.iter().filter_map(row).filter(is_wanted), |row| row))
}

#[derive(Deserialize)]
struct Ban {
    #[serde(rename = "as")]
    kind: String,
    who: String,
    reason: Option<String>,
    #[serde(default)]
    until: Value,
}

async fn add(Shared(state): Shared<State>, headers: HeaderMap, body: Body) -> Answer {
    let Ban { kind, who, reason, until } = permit(&state, &headers, body, "{as, who, reason, until}").await?;
    let (who, reason) = (target(&kind, &who)?, reason.unwrap_or_default());
    let seconds = seconds_until(&until)?;
    let ban = BanListing { who: who.to_string(), seconds_left: seconds, reason };
    if state.broker.bans().list(clock::now()).iter().any(|it| it.who == ban.who) {
        let error = json!({ "code": "ALREADY_EXISTS", "message": format!("{who} is already banned") });
        return Ok((StatusCode::BAD_REQUEST, Json(error)).into_response());
    }
    crate::bans::ban(&state, who, seconds, &ban.reason)?;
    Ok(Json(row(&ban)).into_response())
}

async fn lift(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    path: Result<Path<(String, String)>, PathRejection>,
) -> Answer {
    allow(&state, &headers)?;
    let Path((kind, who)) = path?;
    let who = target(&kind, &who)?;
    if !state.broker.bans().lift(clock::now(), &who) {
        return Err(Refusal::new(StatusCode::NOT_FOUND, format!("{who} is not banned")));
    }
    no_content()
}

fn target(kind: &str, who: &str) -> Result<Banned, Refusal> {
    let unknown = || {
        Refusal::wrong(
            "as must be clientid, username, peerhost or peerhost_net; bans by regular expression are not supported",
        )
    };
    let (_, own) = KINDS.iter().find(|(name, _)| *name == kind).ok_or_else(unknown)?;
    format!("{own}:{who}").parse().map_err(|error| Refusal::wrong(format!("who: {error}")))
}

/// Returns `None` for a ban of a kind that EMQX lacks.
fn row(ban: &BanListing) -> Option<Value> {
    let (own, who) = ban.who.split_once(':')?;
    let host = who.parse::<std::net::IpAddr>().is_ok();
    let (kind, _) = KINDS.iter().find(|(name, it)| *it == own && (*name != "peerhost" || host))?;
    let until = ban.seconds_left.map_or_else(
        || "infinity".to_owned(),
        |it| rfc3339(clock::unix_ms().saturating_add(it.saturating_mul(1_000))),
    );
    Some(json!({ "as": kind, "who": who, "by": "mgmt_api", "reason": ban.reason, "until": until }))
}

/// Reads `until`. `None` is a permanent ban.
fn seconds_until(until: &Value) -> Result<Option<u64>, Refusal> {
    if until.is_null() || until == "infinity" {
        return Ok(None);
    }
    let end = until.as_u64().or_else(|| until.as_str().and_then(unix_seconds));
    let end = end.ok_or_else(|| Refusal::wrong("until must be RFC 3339, seconds since 1970, or infinity"))?;
    let left = end.checked_sub(clock::unix_ms() / 1_000).filter(|left| 0 < *left);
    left.map(Some).ok_or_else(|| Refusal::wrong("until is in the past"))
}

fn unix_seconds(text: &str) -> Option<u64> {
    let utc = |text: &str| humantime::parse_rfc3339_weak(text).ok()?.duration_since(UNIX_EPOCH).ok();
    let offset = || {
        let (time, zone) = text.split_at_checked(text.len().checked_sub(6)?)?;
        let (hours, minutes) = zone.get(1..)?.split_once(':')?;
        let shift = Duration::from_secs(
            u64::from(hours.parse::<u8>().ok()?) * 3_600 + u64::from(minutes.parse::<u8>().ok()?) * 60,
        );
        if zone.starts_with('+') {
            utc(time)?.checked_sub(shift)
        } else {
            Some(utc(time).filter(|_| zone.starts_with('-'))? + shift)
        }
    };
    text.parse().ok().or_else(|| Some(offset().or_else(|| utc(text))?.as_secs()))
}
