//! `GET /api/v1/explain`: who would get a message, and why not the others.

use axum::Json;
use axum::extract::{RawQuery, State as Shared};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use flockmq_broker::{Explanation, Question, QuestionError};
use flockmq_cluster::NodeId;
use serde::Serialize;
use utoipa::ToSchema;

use super::answer::refuse;
use super::openapi::{Routes, serve};
use super::query::{Query, QueryError};
use super::state::State;

/// The query parameters. A caller that follows a message to a second node sets `forwarded`, meaning that the
/// message comes from a peer.
const PARAMETERS: &[&str] = &["topic", "client", "publisher", "qos", "forwarded"];

/// The node that responds, and its response.
#[derive(Serialize, ToSchema)]
#[schema(as = NodeExplanation)]
struct Answer {
    /// The id of the node that responds.
    id: NodeId,
    /// The name of the node that responds.
    name: String,
    /// Whether the cluster has forgotten this node, so that no peer receives its messages.
    forgotten: bool,
    /// This node's bridges whose `source` matches. Their `when` is not evaluated. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    bridges: Vec<String>,
    /// This node's streams whose `source` matches. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    streams: Vec<String>,
    #[serde(flatten)]
    explanation: Explanation,
}

/// The reason a query is rejected; the text is returned to the caller.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error(transparent)]
    Query(#[from] QueryError),
    #[error("{0}: {1}")]
    Question(&'static str, QuestionError),
    #[error("forwarded must be true or false")]
    Forwarded,
}

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, explain);
}

/// Explain which clients and nodes would get a message, and why the others would not.
///
/// Nothing is published. The response is this node's part; `nodes` names the peers to ask next.
#[utoipa::path(get, path = "/api/v1/explain",
    params(
        ("topic" = String, Query, description = "The Topic Name.", min_length = 1, example = "lights/hall"),
        ("client" = Option<String>, Query, description = "The client ID of one subscriber to explain."),
        ("publisher" = Option<String>, Query, description = "The client ID of the publisher."),
        ("qos" = Option<u8>, Query, description = "The QoS of the message.", maximum = 2),
        ("forwarded" = Option<bool>, Query, description = "Whether the message comes from a peer.")),
    responses((status = 200, description = "The explanation.", body = Answer)))]
async fn explain(Shared(state): Shared<State>, RawQuery(query): RawQuery) -> Response {
    let question = match question(query.as_deref().unwrap_or_default()) {
        Ok(question) => question,
        Err(refusal) => return refuse(StatusCode::BAD_REQUEST, &refusal.to_string()),
    };
    // The semaphore is never closed, and the query would work without a permit anyway.
    let _turn = state.questions.acquire().await;
    let explanation = state.broker.admin().explainer.explain_with_sources(&question).await;
    let (id, name) = (state.identity.id, state.identity.name.clone());
    let forgotten = state.cluster.as_ref().is_some_and(|cluster| cluster.membership().is_forgotten());
    let topic = explanation.published_as.as_deref();
    let bridges = topic.map(|topic| state.broker.workers().bridges_for(topic)).unwrap_or_default();
    let streams = topic.map(|topic| state.broker.streams().storing(topic)).unwrap_or_default();
    Json(Answer { id, name, forgotten, bridges, streams, explanation }).into_response()
}

fn question(query: &str) -> Result<Question, Refusal> {
    let query = Query::parse(query, PARAMETERS)?;
    let mut question =
        Question::new(query.require("topic")?).map_err(|error| Refusal::Question("topic", error))?;
    if let Some(client) = query.get("client") {
        question = question.for_client(client).map_err(|error| Refusal::Question("client", error))?;
    }
    if let Some(publisher) = query.get("publisher") {
        question = question.by_publisher(publisher).map_err(|error| Refusal::Question("publisher", error))?;
    }
    if let Some(qos) = query.get("qos") {
        let wrong = |error| Refusal::Question("qos", error);
        let number = qos.parse().map_err(|_| wrong(QuestionError::Qos))?;
        question = question.at_qos(number).map_err(wrong)?;
    }
    match query.get("forwarded") {
        None | Some("false") => Ok(question),
        Some("true") => Ok(question.forwarded()),
        Some(_) => Err(Refusal::Forwarded),
    }
}
