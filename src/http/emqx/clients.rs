//! `/api/v5/clients` and `/api/v5/subscriptions`.

use std::net::SocketAddr;
use std::time::{Duration, UNIX_EPOCH};

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, RawQuery, State as Shared};
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use flockmq_runtime::net::clock;
use flockmq_runtime::workers::{WORKER_PREFIX, emqx};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};

use super::paging::Parameters;
use super::{Answer, no_content, read};
use crate::changes::Refusal;
use crate::state::State;
use crate::{clients, listings, search};

/// The fewest rows that are read at once. A list that ends within them has a `count`.
const BATCH_MIN: usize = 1_000;
const BATCH_MAX: usize = 10_000;

const SESSIONS: &str = "sessions";
const SUBSCRIPTIONS: &str = "subscriptions";

type Id = Result<Path<String>, PathRejection>;

pub(super) fn router() -> Router<State> {
    Router::new()
        .route("/clients", get(list_clients))
        .route("/clients/{id}", get(find).delete(kick))
        .route("/clients/{id}/subscriptions", get(subscriptions_of))
        .route("/subscriptions", get(list_subscriptions))
}

async fn list_clients(Shared(state): Shared<State>, RawQuery(query): RawQuery) -> Answer {
    // The filters for exact values, each with its field.
    const EXACT: [&str; 6] = ["clientid", "username", "node", "ip_address", "clean_start", "proto_ver"];
    let names = [&EXACT[..], &["like_clientid", "like_username", "conn_state", "fields"]].concat();
    let wanted = Parameters::parse(query.as_deref(), &names)?;
    let connected = match wanted.all("conn_state").next() {
        None => None,
        Some("connected") => Some("true"),
        Some("disconnected") => Some("false"),
        Some(_) => return Err(Refusal::wrong("conn_state must be connected or disconnected")),
    };
    let narrowed = [
        ("client", pattern(wanted.only("clientid").or(wanted.only("like_clientid")))),
        ("user", pattern(wanted.only("username").or(wanted.only("like_username")))),
        ("connected", connected),
    ];
    let select = |session: &Value| {
        let row = client_row(session);
        let has_part = |name, field: &str| {
            wanted.admits(name, |part| row[field].as_str().is_some_and(|it| it.contains(part)))
        };
        let is_wanted = has_values(&wanted, &row, &EXACT)
            && has_part("like_clientid", "clientid")
            && has_part("like_username", "username");
        is_wanted.then_some(row)
    };
    let (rows, has_next, mut count) = walk(&state, SESSIONS, &narrowed, &wanted, select).await?;
    if count.is_none() && wanted.has_only(&["conn_state", "fields"]) {
        let kind = connected.map_or("all", |it| if it == "true" { "connected" } else { "away" });
        count = Some(count_sessions(&state, kind).await?);
    }
    Ok(wanted.answer(rows, has_next, count))
}

/// Counts the sessions of all nodes, without those of workers.
async fn count_sessions(state: &State, kind: &str) -> Result<usize, Refusal> {
    let mut counts = [0; 2];
    for (count, query) in counts.iter_mut().zip(["limit=1", "limit=1&client=%24bridge%2F*"]) {
        let found =
            search::search(Shared(state.clone()), RawQuery(Some(query.to_owned()))).await.into_response();
        *count = complete(state, found).await?["counts"][kind].as_u64().unwrap_or_default() as usize;
    }
    Ok(counts[0].saturating_sub(counts[1]))
}

async fn find(Shared(state): Shared<State>, id: Id) -> Answer {
    let found = complete(&state, clients::find(Shared(state.clone()), id, RawQuery(None)).await?).await?;
    // Of two sessions, the one with the higher epoch wins.
    let newest = rows(&found, "clients").iter().max_by_key(|it| it["epoch"].as_str());
    Ok(Json(newest.map(client_row)).into_response())
}

async fn kick(Shared(state): Shared<State>, headers: HeaderMap, id: Id) -> Answer {
    let with_session = RawQuery(Some("session=true".to_owned()));
    complete(&state, clients::kick(Shared(state.clone()), headers, id, with_session).await?).await?;
    no_content()
}

async fn list_subscriptions(Shared(state): Shared<State>, RawQuery(query): RawQuery) -> Answer {
    let names = ["clientid", "topic", "node", "qos", "match_topic", "share_group"];
    let wanted = Parameters::parse(query.as_deref(), &names)?;
    let (rows, has_next, count) = walk_subscriptions(&state, &wanted).await?;
    Ok(wanted.answer(rows, has_next, count))
}

async fn subscriptions_of(Shared(state): Shared<State>, id: Id) -> Answer {
    let Path(id) = id?;
    find(Shared(state.clone()), Ok(Path(id.clone()))).await?;
    let query = format!("limit={BATCH_MAX}&clientid={}", utf8_percent_encode(&id, NON_ALPHANUMERIC));
    let (rows, ..) = walk_subscriptions(&state, &Parameters::parse(Some(&query), &["clientid"])?).await?;
    Ok(Json(rows).into_response())
}

async fn walk_subscriptions(state: &State, wanted: &Parameters) -> Result<Walked, Refusal> {
    let narrowed = [
        ("client", pattern(wanted.only("clientid"))),
        ("filter", pattern(wanted.only("topic"))),
        ("topic", wanted.all("match_topic").next()),
        ("share", wanted.all("share_group").next()),
    ];
    let select = |it: &Value| {
        let flag = |name: &str| u8::from(it[name] == true);
        let row = json!({
            "node": it["node"], "clientid": it["client"], "topic": it["filter"], "qos": it["qos"], "durable": false,
            "nl": flag("no_local"), "rap": flag("retain_as_published"), "rh": it["retain_handling"],
        });
        has_values(wanted, &row, &["clientid", "topic", "node", "qos"]).then_some(row)
    };
    walk(state, SUBSCRIPTIONS, &narrowed, wanted, select).await
}

/// The rows of a page, whether more follow, and the number of all if it is known.
type Walked = (Vec<Value>, bool, Option<usize>);

/// Reads a listing of `/api/v1` up to the wanted page. `narrowed` lets each node leave out rows that `select` would.
async fn walk(
    state: &State,
    listing: &'static str,
    narrowed: &[(&str, Option<&str>)],
    wanted: &Parameters,
    select: impl Fn(&Value) -> Option<Value>,
) -> Result<Walked, Refusal> {
    let mut after = state.emqx.as_ref().and_then(|cursors| cursors.find(listing, wanted));
    let (mut seen, mut page) = (if after.is_some() { wanted.offset() } else { 0 }, Vec::new());
    let end = wanted.offset() + wanted.limit;
    loop {
        let limit = (end + 1 - seen).clamp(BATCH_MIN, BATCH_MAX).to_string();
        let pairs =
            narrowed.iter().copied().chain([("limit", Some(limit.as_str())), ("after", after.as_deref())]);
        let pairs = pairs.filter_map(|(name, value)| {
            Some(format!("{name}={}", utf8_percent_encode(value?, NON_ALPHANUMERIC)))
        });
        let (shared, query) = (Shared(state.clone()), RawQuery(Some(pairs.collect::<Vec<_>>().join("&"))));
        let response = match listing {
            SESSIONS => listings::sessions(shared, HeaderMap::new(), query).await?,
            _ => listings::subscriptions(shared, HeaderMap::new(), query).await?,
        };
        let batch = complete(state, response).await?;
        for item in rows(&batch, listing) {
            let client = item["client"].as_str().unwrap_or_default();
            let Some(row) = select(item).filter(|_| !client.starts_with(WORKER_PREFIX)) else { continue };
            page.extend((wanted.offset()..end).contains(&seen).then_some(row));
            seen += 1;
            if let Some(cursors) = state.emqx.as_ref().filter(|_| seen == end) {
                let key = item["filter"]
                    .as_str()
                    .map_or_else(|| client.to_owned(), |filter| format!("{client}\0{filter}"));
                cursors.note_end(listing, wanted, key);
            }
        }
        after = batch["next"].as_str().map(str::to_owned);
        if after.is_none() || end < seen {
            return Ok((page, end < seen, after.is_none().then_some(seen)));
        }
    }
}

/// Reads a response that covers all running nodes. EMQX's answers cannot name a node that is missing, so that is an error.
async fn complete(state: &State, response: Response) -> Result<Value, Refusal> {
    let (status, value) = read(response).await;
    let nodes = || state.cluster.as_ref().map(|cluster| cluster.admin().status().nodes).unwrap_or_default();
    let is_gone = |it: &Value| {
        nodes().iter().any(|node| it["id"] == json!(node.id) && matches!(node.state, "down" | "left"))
    };
    if let Some(silent) = rows(&value, "unreachable").iter().find(|it| !is_gone(it)) {
        let error = format!("the node {} does not respond: {}", silent["name"], silent["reason"]);
        return Err(Refusal::new(StatusCode::SERVICE_UNAVAILABLE, error));
    }
    match status {
        _ if status.is_success() => Ok(value),
        StatusCode::NOT_FOUND | StatusCode::BAD_GATEWAY => {
            Err(Refusal::new(StatusCode::NOT_FOUND, "Client ID not found"))
        }
        _ => Err(Refusal::new(status, value["error"].as_str().unwrap_or_default())),
    }
}

fn rows<'a>(value: &'a Value, name: &str) -> &'a [Value] {
    value[name].as_array().map_or(&[], Vec::as_slice)
}

/// The text, if a listing would take it as a substring.
fn pattern(text: Option<&str>) -> Option<&str> {
    text.filter(|it| it.len() <= 256 && !it.contains(['*', '?']))
}

fn has_values(wanted: &Parameters, row: &Value, fields: &[&str]) -> bool {
    let has = |field: &Value, value: &str| {
        field == value
            || (!field.is_null()
                && serde_json::from_str::<Value>(value).is_ok_and(|it| !it.is_string() && it == *field))
    };
    fields.iter().all(|name| wanted.admits(name, |value| has(&row[*name], value)))
}

fn client_row(session: &Value) -> Value {
    let connection = &session["connection"];
    let ago = |seconds: &Value| seconds.as_u64().map(|it| clock::unix_ms().saturating_sub(it * 1_000));
    // A peer of an earlier release gives only the seconds.
    let connected_at =
        connection["connected_ms"].as_u64().or_else(|| ago(&connection["connected_seconds"])).map(rfc3339);
    let address = connection["address"].as_str().and_then(|it| it.parse::<SocketAddr>().ok());
    let level =
        ["3.1", "3.1.1", "5.0"].iter().position(|it| connection["version"] == *it).map(|at| at as u8 + 3);
    let mut row = json!({
        "clientid": session["client"], "node": session["node"], "connected": session["connected"],
        "created_at": connected_at.as_ref().filter(|_| connection["clean_start"] == true),
        "connected_at": connected_at, "disconnected_at": ago(&session["away_seconds"]).map(rfc3339),
        "ip_address": address.map(|it| it.ip().to_canonical()), "port": address.map(|it| it.port()),
        "proto_name": level.map(emqx::protocol_name), "proto_ver": level,
        "keepalive": connection["keep_alive"], "clean_start": connection["clean_start"].as_bool().unwrap_or(false),
        "expiry_interval": session["expiry_seconds"].as_u64().unwrap_or(u32::MAX.into()),
        "subscriptions_cnt": session["subscriptions"], "mqueue_len": session["queued"], "mqueue_max": session["queued_max"],
        "inflight_cnt": session["in_flight"], "inflight_max": connection["in_flight_max"],
        "awaiting_rel_cnt": session["in_flight_in"],
        "recv_msg": session["messages_received"], "send_msg": session["messages_delivered"],
    });
    // Typed clients accept an absent field, but not a null.
    row.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, value| !value.is_null()));
    row["username"] = session["user"].clone();
    row
}

/// A time as EMQX writes it. Older parsers take no `Z`.
pub(super) fn rfc3339(unix_ms: u64) -> String {
    // The end of the year 9999, which is the last that the format has.
    let time = UNIX_EPOCH + Duration::from_millis(unix_ms.min(253_402_300_799_000));
    humantime::format_rfc3339_millis(time).to_string().replace('Z', "+00:00")
}
