//! `/api/v5/banned`.

use axum::Json;
use axum::body::Body;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use flockmq_api::{ApiError, ErrorCode, Role, Route};
use flockmq_broker::{BanListing, Banned};
use flockmq_runtime::net::clock;
use serde::Deserialize;
use serde_json::{Value, json};

use super::fields::{Text, rfc3339};
use super::paging::Parameters;
use super::{no_content, parse_body};
use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::resources::bans::add_ban;

/// EMQX's kinds of bans, each with ours.
const KINDS: [(&str, &str); 4] =
    [("clientid", "client"), ("username", "user"), ("peerhost", "address"), ("peerhost_net", "address")];

pub(super) fn register(routes: &mut Routes) {
    routes.add_route(Route::get("/api/v5/banned", Role::Viewer), list);
    routes.add_route(Route::post("/api/v5/banned", Role::Operator), add);
    routes.add_route(Route::delete("/api/v5/banned", Role::Operator), lift_all);
    routes.add_route(Route::delete("/api/v5/banned/{as}/{who}", Role::Operator), lift);
}

async fn list(context: Context, _: Body) -> Result<Response, ApiError> {
    let wanted = Parameters::parse(
        context.query(),
        &["clientid", "username", "peerhost", "like_clientid", "like_username"],
    )?;
    let is_wanted = |row: &Value| {
        let (kind, who) = (row["as"].as_str().unwrap_or_default(), row["who"].as_str().unwrap_or_default());
        let like = format!("like_{kind}");
        wanted.has_only(&[kind, &like])
            && wanted.admits(kind, |it| it == who)
            && wanted.admits(&like, |it| who.contains(it))
    };
    let bans = context.broker.bans().list(clock::now());
    Ok(wanted.page_of(bans.iter().filter_map(row).filter(is_wanted), |row| row))
}

#[derive(Deserialize)]
struct Ban {
    #[serde(rename = "as")]
    kind: String,
    who: Text,
    reason: Option<Text>,
    by: Option<Text>,
    #[serde(default)]
    until: Value,
}

async fn add(context: Context, body: Body) -> Result<Response, ApiError> {
    let Ban { kind, who, reason, by, until } = parse_body(body, "{as, who, reason, until}").await?;
    let (who, reason) = (target(&kind, &who.0)?, reason.map(|it| it.0).unwrap_or_default());
    let seconds = seconds_until(&until)?;
    let ban = BanListing { who: who.to_string(), seconds_left: seconds, reason };
    if context.broker.bans().list(clock::now()).iter().any(|it| it.who == ban.who) {
        let error = json!({ "code": "ALREADY_EXISTS", "message": format!("{who} is already banned") });
        return Ok((StatusCode::BAD_REQUEST, Json(error)).into_response());
    }
    add_ban(&context, who, seconds, &ban.reason)?;
    // A ban keeps neither its author nor its start, so only this response has them.
    let mut row = row(&ban).unwrap_or_default();
    row["at"] = rfc3339(clock::unix_ms()).into();
    if let Some(Text(by)) = by {
        row["by"] = by.into();
    }
    Ok(Json(row).into_response())
}

/// Lifts the bans that the listing shows.
async fn lift_all(context: Context, _: Body) -> Result<Response, ApiError> {
    let bans = context.broker.bans();
    for ban in bans.list(clock::now()).iter().filter(|ban| row(ban).is_some()) {
        if let Ok(who) = ban.who.parse() {
            bans.lift(clock::now(), &who);
        }
    }
    no_content()
}

async fn lift(context: Context, _: Body) -> Result<Response, ApiError> {
    let who = target(context.path_parameter("as")?, context.path_parameter("who")?)?;
    if !context.broker.bans().lift(clock::now(), &who) {
        return Err(ApiError::new(ErrorCode::NotFound, format!("{who} is not banned")));
    }
    no_content()
}

fn target(kind: &str, who: &str) -> Result<Banned, ApiError> {
    let unknown = || {
        ApiError::bad_request(
            "as must be clientid, username, peerhost or peerhost_net; bans by regular expression are not supported",
        )
    };
    let (_, own) = KINDS.iter().find(|(name, _)| *name == kind).ok_or_else(unknown)?;
    format!("{own}:{who}").parse().map_err(|error| ApiError::bad_request(format!("who: {error}")))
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
fn seconds_until(until: &Value) -> Result<Option<u64>, ApiError> {
    if until.is_null() || until == "infinity" {
        return Ok(None);
    }
    let of_text = |text: &str| text.parse().ok().or_else(|| Some(clock::parse_rfc3339(text)?.as_secs()));
    let end = until.as_u64().or_else(|| until.as_str().and_then(of_text));
    let end =
        end.ok_or_else(|| ApiError::bad_request("until must be RFC 3339, seconds since 1970, or infinity"))?;
    let left = end.checked_sub(clock::unix_ms() / 1_000).filter(|left| 0 < *left);
    left.map(Some).ok_or_else(|| ApiError::bad_request("until is in the past"))
}
