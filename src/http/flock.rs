//! Fans a request out to the peers, so that one node can answer for the cluster.
//!
//! Each peer is addressed by its id and answers only for itself, so requests are never relayed or answered by
//! the wrong node. Every peer that fails to answer is listed with the reason, so a response has no silent
//! gaps.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use axum::Json;
use axum::extract::RawQuery;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use flockmq_cluster::{Cluster, NodeId, NodeStatus, QueryMethod, RemoteQuery};
use flockmq_mqtt::sorting::SortCold as _;
use flockmq_runtime::net::ask::{Answer, AskError, Method, ask};
use flockmq_runtime::net::clock;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use super::changes::Refusal;
use super::query::Query;
use super::state::State;

/// Query parameters that select the nodes to ask.
pub(super) const SCOPE: &str = "scope";
pub(super) const NODE: &str = "node";
/// Response field set by a node that understands the request but has no such object.
pub(super) const UNKNOWN: &str = "unknown";
/// Response field with a client's latest incident on each node.
const TROUBLES: &str = "troubles";
/// Timeout for a peer's answer; shorter than the timeout of this node's caller.
const PEER_TIME_MAX: Duration = Duration::from_secs(3);
/// Size limit of a peer's answer; far above a page with the longest names, escaped.
pub(super) const PEER_ANSWER_BYTES_MAX: usize = 32 << 20;

/// The nodes that a request is addressed to.
pub(super) struct Audience {
    /// Whether this node is among them.
    pub(super) is_here: bool,
    /// Whether this is a question to the flock, not to this one node.
    pub(super) is_flock: bool,
    peers: Vec<NodeStatus>,
    /// The state of this node, which sends the queries.
    state: State,
    /// Nodes known to be unreachable, which are not asked.
    absent: Vec<Unreachable>,
}

/// A node that gave no response, and the reason.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize, Serialize, ToSchema)]
pub(super) struct Unreachable {
    /// The node's id.
    pub(super) id: NodeId,
    /// The node's name.
    pub(super) name: String,
    /// The reason for the missing response.
    pub(super) reason: String,
    /// Whether this node has all of that node's retained messages, when they are fully replicated.
    #[serde(skip)]
    pub(super) is_mirrored: bool,
}

/// A peer's answer.
pub(super) struct Reply {
    pub(super) id: NodeId,
    pub(super) name: String,
    pub(super) status: StatusCode,
    pub(super) value: Value,
}

impl Audience {
    fn new(state: &State, is_here: bool, is_flock: bool) -> Self {
        Self { is_here, is_flock, peers: Vec::new(), state: state.clone(), absent: Vec::new() }
    }

    /// Selects this node for `scope=node`. Otherwise selects all nodes, or those whose id, short id or name
    /// equals `node`.
    pub(super) fn of(state: &State, query: &Query) -> Result<Self, Refusal> {
        let own = &state.identity;
        let wanted = query.get(NODE);
        let is_own = wanted.is_none_or(|node| names(node, own.id, &own.name));
        match query.get(SCOPE) {
            None | Some("flock") => {}
            Some("node") if is_own => {
                return Ok(Self::new(state, true, false));
            }
            Some("node") => {
                let error = format!("this is {} ({})", own.name, own.id);
                return Err(Refusal::new(StatusCode::MISDIRECTED_REQUEST, error));
            }
            Some(_) => return Err(Refusal::wrong("scope must be flock or node")),
        }
        let nodes = state.cluster.as_ref().map(|cluster| cluster.admin().status().nodes).unwrap_or_default();
        let others = nodes.into_iter().filter(|node| !node.is_self);
        let asked = others.filter(|node| wanted.is_none_or(|wanted| names(wanted, node.id, &node.name)));
        let mut audience = Self::new(state, is_own, true);
        let mut has_left = false;
        for node in asked {
            match node.state {
                // A node that left has disconnected all its clients, so it has nothing to report.
                "left" => has_left = true,
                "down" => audience.absent.push(Unreachable::new(&node, node.state)),
                _ if node.http.is_empty() && !can_ask(state, node.id) => {
                    audience.absent.push(Unreachable::new(&node, "its HTTP address is not known yet"));
                }
                _ => audience.peers.push(node),
            }
        }
        if !audience.is_here && audience.peers.is_empty() && audience.absent.is_empty() {
            let wanted = wanted.unwrap_or_default();
            let error = match has_left {
                true => format!("node {wanted:?} has left"),
                false => format!("there is no node {wanted:?}"),
            };
            return Err(Refusal::new(StatusCode::NOT_FOUND, error));
        }
        Ok(audience)
    }

    /// Like [`Audience::of`], for a request that has no other parameters.
    pub(super) fn of_raw(state: &State, RawQuery(query): &RawQuery) -> Result<Self, Refusal> {
        let query = Query::parse(query.as_deref().unwrap_or_default(), &[NODE, SCOPE]);
        Self::of(state, &query.map_err(Refusal::wrong)?)
    }

    /// Stops asking these nodes. Later queries list them as unreachable for the same reasons.
    pub(super) fn leave_out(&mut self, unreachable: &[Unreachable]) {
        self.peers.retain(|peer| unreachable.iter().all(|it| it.id != peer.id));
        self.absent = unreachable.to_vec();
    }

    /// Queries all peers concurrently, each for its own data. `path` may include a query string.
    pub(super) async fn ask(&self, method: &Method, path: &str) -> (Vec<Reply>, Vec<Unreachable>) {
        let method = if method == Method::DELETE { QueryMethod::Delete } else { QueryMethod::Get };
        without_times(self.ask_timed(&method, path).await)
    }

    /// Like [`Audience::ask`], with the method POST and this body.
    pub(super) async fn post(&self, path: &str, body: &Value) -> (Vec<Reply>, Vec<Unreachable>) {
        without_times(self.ask_timed(&QueryMethod::Post(body.to_string().into_bytes()), path).await)
    }

    /// Like [`Audience::ask`], with the time at which each reply arrived.
    pub(super) async fn ask_timed(
        &self,
        method: &QueryMethod,
        path: &str,
    ) -> (Vec<(Reply, Instant)>, Vec<Unreachable>) {
        let separator = if path.contains('?') { '&' } else { '?' };
        let questions = self.peers.iter().map(|peer| {
            let path = format!("{path}{separator}{SCOPE}=node&{NODE}={}", peer.id);
            let asked = ask_one(&self.state, peer, method.clone(), path);
            async move { (asked.await, clock::now()) }
        });
        let answers = join_all(questions).await;
        let mut unreachable = self.absent.clone();
        let mut replies = Vec::with_capacity(answers.len());
        for (peer, (answer, at)) in self.peers.iter().zip(answers) {
            match answer {
                Ok((status, value)) => {
                    replies.push((Reply { id: peer.id, name: peer.name.clone(), status, value }, at));
                }
                Err(reason) => unreachable.push(Unreachable::new(peer, &reason)),
            }
        }
        unreachable.sort_cold_by(|a, b| a.name.cmp(&b.name));
        (replies, unreachable)
    }
}

fn without_times(
    (replies, unreachable): (Vec<(Reply, Instant)>, Vec<Unreachable>),
) -> (Vec<Reply>, Vec<Unreachable>) {
    (replies.into_iter().map(|(reply, _)| reply).collect(), unreachable)
}

/// Parses the peers' answers, and adds those that have refused to the unreachable ones. A peer without the route
/// cannot `act`.
pub(super) fn parse_replies<T: DeserializeOwned>(
    (replies, mut unreachable): (Vec<Reply>, Vec<Unreachable>),
    act: &str,
) -> (Vec<T>, Vec<Unreachable>) {
    let mut answers = Vec::new();
    for reply in replies {
        match T::deserialize(&reply.value) {
            Ok(answer) => answers.push(answer),
            Err(_) => unreachable.push(Unreachable::lacking(&reply, act)),
        }
    }
    (answers, unreachable)
}

/// Joins this node's row and the `nodes` of the peers, sorted by name. A peer without the route cannot `act`.
pub(super) fn rows_by_node(
    own: Option<Value>,
    (replies, mut unreachable): (Vec<Reply>, Vec<Unreachable>),
    act: &str,
) -> (Vec<Value>, Vec<Unreachable>) {
    let mut nodes = Vec::from_iter(own);
    for reply in replies {
        match reply.value["nodes"].as_array() {
            Some(rows) if reply.status.is_success() => nodes.extend(rows.iter().cloned()),
            _ => unreachable.push(Unreachable::lacking(&reply, act)),
        }
    }
    nodes.sort_cold_by(|a, b| a["node"].as_str().cmp(&b["node"].as_str()));
    (nodes, unreachable)
}

/// The combined result of looking up an object that few nodes have.
pub(super) struct Found {
    rows: Vec<Value>,
    /// The client's latest incident on each node that has one.
    pub(super) troubles: Vec<Value>,
    unreachable: Vec<Unreachable>,
}

impl Audience {
    /// This node's `own` row, if it has one, and those that the peers answer under `name`.
    pub(super) async fn gather(&self, method: &Method, path: &str, name: &str, own: Option<Value>) -> Found {
        Found::new(own, self.ask(method, path).await, name)
    }
}

impl Found {
    /// Joins this node's row and those that the peers have answered under `name`.
    pub(super) fn new(
        own: Option<Value>,
        (replies, mut unreachable): (Vec<Reply>, Vec<Unreachable>),
        name: &str,
    ) -> Self {
        let mut rows: Vec<Value> = own.into_iter().collect();
        let mut troubles = Vec::new();
        for reply in replies {
            troubles.extend(reply.value[TROUBLES].as_array().into_iter().flatten().cloned());
            match (reply.status, reply.value[name].as_array()) {
                (status, Some(found)) if status.is_success() => rows.extend(found.iter().cloned()),
                // The peer has no such object. A 404 without this field is from a version that lacks the
                // endpoint.
                (StatusCode::NOT_FOUND, _) if reply.value[UNKNOWN] == true => {}
                _ => unreachable.push(Unreachable::refused(&reply)),
            }
        }
        Self { rows, troubles, unreachable }
    }

    /// Responds with the rows, or with an error if no reachable node has the `thing`.
    pub(super) fn answer(self, state: &State, name: &str, thing: &str) -> Response {
        let Self { rows, troubles, unreachable } = self;
        if !rows.is_empty() {
            let (id, own) = (state.identity.id, &state.identity.name);
            let mut answer = json!({ "id": id, "name": own, name: rows, "unreachable": unreachable });
            if !troubles.is_empty() {
                answer[TROUBLES] = troubles.into();
            }
            return Json(answer).into_response();
        }
        if unreachable.is_empty() {
            let told: Vec<String> =
                troubles.iter().filter_map(|it| it["text"].as_str().map(str::to_owned)).collect();
            let told =
                if told.is_empty() { String::new() } else { format!("; last incident: {}", told.join("; ")) };
            let mut answer = json!({ "error": format!("there is no {thing}{told}"), UNKNOWN: true });
            if !troubles.is_empty() {
                answer[TROUBLES] = troubles.into();
            }
            return (StatusCode::NOT_FOUND, Json(answer)).into_response();
        }
        let each: Vec<String> = unreachable.iter().map(|it| format!("{} ({})", it.name, it.reason)).collect();
        let error = format!("no responding node has a {thing}; not known: {}", each.join(", "));
        let answer = Json(json!({ "error": error, "unreachable": unreachable }));
        (StatusCode::BAD_GATEWAY, answer).into_response()
    }
}

impl Unreachable {
    pub(super) fn new(node: &NodeStatus, reason: &str) -> Self {
        // Unreplicated messages of a node that is down count as lost, not as a gap in the listing.
        let is_mirrored = node.state == "down" || node.retained_agrees == Some(true);
        Self { id: node.id, name: node.name.clone(), reason: reason.to_owned(), is_mirrored }
    }

    /// Converts a peer's error reply, where 404 means that its release lacks the route and so cannot `act`.
    pub(super) fn lacking(reply: &Reply, act: &str) -> Self {
        match reply.status == StatusCode::NOT_FOUND && reply.value[UNKNOWN] != true {
            true => Self {
                reason: format!("it runs an earlier release, which cannot {act}"),
                ..Self::refused(reply)
            },
            false => Self::refused(reply),
        }
    }

    /// Converts a peer's error reply.
    pub(super) fn refused(reply: &Reply) -> Self {
        let reason = reply.value["error"].as_str().map_or_else(|| reply.status.to_string(), str::to_owned);
        Self { id: reply.id, name: reply.name.clone(), reason, is_mirrored: false }
    }
}

/// Whether `text` is the node's id, short id or name.
pub(super) fn names(text: &str, id: NodeId, name: &str) -> bool {
    text == name || text == id.to_string() || text == id.short()
}

pub(super) fn can_ask(state: &State, peer: NodeId) -> bool {
    state.cluster.as_ref().is_some_and(|cluster| cluster.queries().can_ask(peer))
}

/// Queries one peer over its link or, if that is impossible, at its HTTP address.
pub(super) async fn ask_one(
    state: &State,
    peer: &NodeStatus,
    method: QueryMethod,
    path: String,
) -> Result<(StatusCode, Value), String> {
    match &state.cluster {
        Some(cluster) if cluster.queries().can_ask(peer.id) => {
            if matches!(method, QueryMethod::Post(_)) && !cluster.queries().can_post(peer.id) {
                return Err(
                    "it runs an earlier release, which accepts no changes from other nodes".to_owned()
                );
            }
            let query = RemoteQuery { method, may_change: state.changes.allowed, path };
            query.check().map_err(|part| format!("the request has {part} to be forwarded"))?;
            ask_linked(cluster, peer, query).await
        }
        _ => ask_over_http(peer, method, path).await,
    }
}

async fn ask_linked(
    cluster: &Cluster,
    peer: &NodeStatus,
    question: RemoteQuery,
) -> Result<(StatusCode, Value), String> {
    let Ok(answer) = tokio::time::timeout(PEER_TIME_MAX, cluster.queries().ask(peer.id, question)).await
    else {
        return Err(format!("no response within {} s", PEER_TIME_MAX.as_secs()));
    };
    let answer = answer.ok_or("the link to it was interrupted")?;
    let value = serde_json::from_slice(&answer.body);
    match (StatusCode::from_u16(answer.status), value) {
        (Ok(status), Ok(value)) => Ok((status, value)),
        _ => Err("it does not look like a FlockMQ node".to_owned()),
    }
}

async fn ask_over_http(
    peer: &NodeStatus,
    method: QueryMethod,
    path: String,
) -> Result<(StatusCode, Value), String> {
    let (method, body) = parts(method);
    let asked =
        ask(&peer.http, method, &path, String::from_utf8_lossy(&body).into_owned(), PEER_ANSWER_BYTES_MAX);
    let Ok(answer) = tokio::time::timeout(PEER_TIME_MAX, asked).await else {
        return Err(why(peer, &format!("no response within {} s", PEER_TIME_MAX.as_secs())));
    };
    let Answer { status, body } = answer.map_err(|error| match error {
        AskError::Connect(error) => why(peer, &format!("cannot reach it: {error}")),
        error => why(peer, &format!("does not look like a FlockMQ node: {error}")),
    })?;
    if status == StatusCode::MISDIRECTED_REQUEST {
        return Err(why(peer, "another node responds at that address"));
    }
    // Nodes have no logins for each other. The peer's text would send the user looking for one.
    if status == StatusCode::UNAUTHORIZED {
        return Err("there is no link to it that can carry the request".to_owned());
    }
    let value = serde_json::from_slice(&body);
    Ok((status, value.map_err(|_| why(peer, "does not look like a FlockMQ node"))?))
}

/// The HTTP method and the body of a query.
pub(super) fn parts(method: QueryMethod) -> (Method, Vec<u8>) {
    match method {
        QueryMethod::Get => (Method::GET, Vec::new()),
        QueryMethod::Delete => (Method::DELETE, Vec::new()),
        QueryMethod::Post(body) => (Method::POST, body),
    }
}

/// Describes a failure, adding the most common cause where it applies.
fn why(peer: &NodeStatus, what: &str) -> String {
    let http = &peer.http;
    let loopback = |text: &str| text.parse::<SocketAddr>().is_ok_and(|address| is_loopback(address.ip()));
    if loopback(http) && !loopback(&peer.address) {
        return format!(
            "{http}: {what}; its http.bind is a loopback address, which only its own machine can reach"
        );
    }
    format!("{http}: {what}")
}

fn is_loopback(ip: IpAddr) -> bool {
    ip.to_canonical().is_loopback()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_loopback_address_of_another_machine_is_named_as_the_cause() {
        let check = |http: &str, mesh: &str, is_named: bool| {
            let peer = NodeStatus {
                id: NodeId::new(1),
                name: "node2".to_owned(),
                address: mesh.to_owned(),
                http: http.to_owned(),
                is_self: false,
                incarnation: 1,
                state: "live",
                state_for_ms: 0,
                link: "up",
                protocol: None,
                routes: 0,
                lag: 0,
                digest: String::new(),
                digest_agrees: true,
                retained_agrees: None,
                seen_ms_ago: 0,
                unacked: 0,
                reason: String::new(),
                alarm: "".into(),
            };
            let said = why(&peer, "cannot reach it");
            assert_eq!(said.contains("http.bind is a loopback address"), is_named, "{said}");
        };
        check("127.0.0.1:8080", "10.0.0.5:7946", true);
        check("[::1]:8080", "node2.example:7946", true);
        check("127.0.0.1:8080", "127.0.0.1:7946", false);
        check("10.0.0.5:8080", "10.0.0.5:7946", false);
    }

    #[tokio::test(start_paused = true)]
    async fn join_all_awaits_futures_concurrently() {
        let begun = flockmq_runtime::net::clock::now();
        let pause = |ms: u64| async move {
            tokio::time::sleep(Duration::from_millis(ms)).await;
            ms
        };
        assert_eq!(join_all(vec![pause(30), pause(10), pause(20)]).await, [30, 10, 20]);
        assert!(flockmq_runtime::net::clock::now() - begun < Duration::from_millis(40));
        assert!(join_all(Vec::<std::future::Ready<()>>::new()).await.is_empty());
    }
}
