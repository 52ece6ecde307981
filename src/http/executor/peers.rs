//! Sends a request to one peer: over its link or, if that is impossible, to its HTTP port.

use std::net::{IpAddr, SocketAddr};
use std::time::{Duration, Instant};

use axum::http::{Method, StatusCode};
use axum::response::Response;
use flockmq_api::{
    ApiError, ErrorCode, FanOut, HttpRequest, Part, PeerFailure, PeerFailureCause, Unreachable, Verb,
    released,
};
use flockmq_cluster::{Cluster, NodeStatus, QueryMethod, RemoteQuery};
use flockmq_runtime::net::ask::{Answer, AskError};
use flockmq_runtime::net::clock;
use serde_json::Value;

use super::context::Context;
use crate::responses::json_response;
use crate::settings::PEER_RESPONSE_BYTES_MAX;

/// Timeout for a peer's answer; shorter than the timeout of this node's caller.
const PEER_TIME_MAX: Duration = Duration::from_secs(3);

/// A peer's response, whatever its status.
pub(crate) struct PeerResponse {
    pub(crate) status: StatusCode,
    pub(crate) body: Value,
}

impl PeerResponse {
    /// Passes the response on to this node's caller.
    pub(crate) fn relay(mut self) -> Response {
        released::add_code(self.status, &mut self.body);
        json_response(self.status, &self.body)
    }
}

/// Sends a request to one peer, and reads its reply.
pub(crate) async fn ask_peer<O: FanOut>(
    context: &Context,
    peer: &NodeStatus,
    request: &O,
) -> Result<Part<O::Reply>, PeerFailure> {
    let sent_ms = clock::unix_ms();
    let response = send_request(context, peer, &request.to_http()).await;
    let response = response.map_err(|error| unreachable_peer(peer, &error.message))?;
    read_reply(request, peer, response, sent_ms, clock::both())
}

pub(super) fn read_reply<O: FanOut>(
    request: &O,
    peer: &NodeStatus,
    response: PeerResponse,
    sent_ms: u64,
    (received_at, received_ms): (Instant, u64),
) -> Result<Part<O::Reply>, PeerFailure> {
    let id = peer.id;
    let name = peer.name.clone();
    match request.read_response(response.status, response.body) {
        Ok(reply) => Ok(Part { id, name, reply, sent_ms, received_ms, received_at }),
        Err((cause, reason)) => {
            Err(PeerFailure { node: Unreachable { id, name, reason, is_mirrored: false }, cause })
        }
    }
}

pub(super) fn unreachable_peer(peer: &NodeStatus, reason: &str) -> PeerFailure {
    PeerFailure { node: Unreachable::new(peer, reason), cause: PeerFailureCause::Unreachable }
}

/// Sends an encoded request to one peer. An error has the reason why no response has arrived.
pub(crate) async fn send_request(
    context: &Context,
    peer: &NodeStatus,
    request: &HttpRequest,
) -> Result<PeerResponse, ApiError> {
    let method = match request.verb {
        Verb::Get => QueryMethod::Get,
        Verb::Delete => QueryMethod::Delete,
        Verb::Post => QueryMethod::Post(request.body.clone().into_bytes()),
        Verb::Put => return Err(ApiError::bad_request("an upload cannot be forwarded")),
    };
    send_query(context, peer, method, request.target()).await
}

/// Like [`send_request`], for a path that is not built from an operation.
pub(crate) async fn send_query(
    context: &Context,
    peer: &NodeStatus,
    method: QueryMethod,
    path: String,
) -> Result<PeerResponse, ApiError> {
    let sent = match &context.cluster {
        Some(cluster) if cluster.queries().can_ask(peer.id) => {
            send_over_link(cluster, peer, RemoteQuery { method, may_change: context.is_operator(), path })
                .await
        }
        _ => send_over_http(peer, method, path).await,
    };
    sent.map_err(|reason| ApiError::new(ErrorCode::NodeUnreachable, reason))
}

async fn send_over_link(
    cluster: &Cluster,
    peer: &NodeStatus,
    query: RemoteQuery,
) -> Result<PeerResponse, String> {
    if matches!(query.method, QueryMethod::Post(_)) && !cluster.queries().can_post(peer.id) {
        return Err("it runs an earlier release, which accepts no changes from other nodes".to_owned());
    }
    query.check().map_err(|part| format!("the request has {part} to be forwarded"))?;
    let Ok(response) = tokio::time::timeout(PEER_TIME_MAX, cluster.queries().ask(peer.id, query)).await
    else {
        return Err(format!("no response within {} s", PEER_TIME_MAX.as_secs()));
    };
    let response = response.ok_or("the link to it was interrupted")?;
    match (StatusCode::from_u16(response.status), serde_json::from_slice(&response.body)) {
        (Ok(status), Ok(body)) => Ok(PeerResponse { status, body }),
        _ => Err("it does not look like a FlockMQ node".to_owned()),
    }
}

async fn send_over_http(
    peer: &NodeStatus,
    method: QueryMethod,
    path: String,
) -> Result<PeerResponse, String> {
    let (method, body) = method_and_body(method);
    let asked = flockmq_runtime::net::ask::ask(
        &peer.http,
        method,
        &path,
        String::from_utf8_lossy(&body).into_owned(),
        PEER_RESPONSE_BYTES_MAX,
    );
    let Ok(answer) = tokio::time::timeout(PEER_TIME_MAX, asked).await else {
        return Err(describe_failure(peer, &format!("no response within {} s", PEER_TIME_MAX.as_secs())));
    };
    let Answer { status, body } = answer.map_err(|error| match error {
        AskError::Connect(error) => describe_failure(peer, &format!("cannot reach it: {error}")),
        error => describe_failure(peer, &format!("does not look like a FlockMQ node: {error}")),
    })?;
    if status == StatusCode::MISDIRECTED_REQUEST {
        return Err(describe_failure(peer, "another node responds at that address"));
    }
    // Nodes have no logins for each other. The peer's text would send the user looking for one.
    if status == StatusCode::UNAUTHORIZED {
        return Err("there is no link to it that can carry the request".to_owned());
    }
    let value = serde_json::from_slice(&body);
    let body = value.map_err(|_| describe_failure(peer, "does not look like a FlockMQ node"))?;
    Ok(PeerResponse { status, body })
}

/// The HTTP method and the body of a query.
pub(super) fn method_and_body(method: QueryMethod) -> (Method, Vec<u8>) {
    match method {
        QueryMethod::Get => (Method::GET, Vec::new()),
        QueryMethod::Delete => (Method::DELETE, Vec::new()),
        QueryMethod::Post(body) => (Method::POST, body),
    }
}

/// Describes a failure, adding the most common cause where it applies.
fn describe_failure(peer: &NodeStatus, what: &str) -> String {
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
    use flockmq_cluster::NodeId;
    use futures_util::future::join_all;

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
            let said = describe_failure(&peer, "cannot reach it");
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
