//! `GET /api/v1/explain`: who would get a message, and why not the others.

use flockmq_api::ApiError;
use flockmq_api::messages::explain::{Explain, NodeExplanation, QosNumber};
use flockmq_broker::Question;

use crate::executor::context::Context;

pub(super) async fn explain(context: Context, request: Explain) -> Result<NodeExplanation, ApiError> {
    let question = question_of(&request)?;
    // The semaphore is never closed, and the query would work without a permit anyway.
    let _turn = context.explanations.acquire().await;
    let explanation = context.broker.admin().explainer.explain_with_sources(&question).await;
    let (id, name) = (context.identity.id, context.identity.name.clone());
    let forgotten = context.cluster.as_ref().is_some_and(|cluster| cluster.membership().is_forgotten());
    let topic = explanation.published_as.as_deref();
    let bridges = topic.map(|topic| context.broker.workers().bridges_for(topic)).unwrap_or_default();
    let streams = topic.map(|topic| context.broker.streams().storing(topic)).unwrap_or_default();
    Ok(NodeExplanation { id, name, forgotten, bridges, streams, explanation })
}

fn question_of(request: &Explain) -> Result<Question, ApiError> {
    let mut question = Question::new(&request.topic).map_err(|error| ApiError::bad_field("topic", error))?;
    if let Some(client) = &request.client {
        question = question.for_client(client).map_err(|error| ApiError::bad_field("client", error))?;
    }
    if let Some(publisher) = &request.publisher {
        question =
            question.by_publisher(publisher).map_err(|error| ApiError::bad_field("publisher", error))?;
    }
    if let Some(QosNumber(qos)) = request.qos {
        question = question.at_qos(qos).map_err(|error| ApiError::bad_field("qos", error))?;
    }
    // A caller that follows a message to a second node sets `forwarded`.
    if request.forwarded == Some(true) {
        question = question.forwarded();
    }
    Ok(question)
}
