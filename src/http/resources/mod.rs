//! The handlers, by resource. A handler produces this node's reply; the operation's declaration says how replies are merged.

mod access;
mod archives;
mod auth;
mod backups;
mod bans;
mod bridges;
mod clients;
mod cluster;
mod config;
pub(crate) mod dashboard;
mod doctor;
pub(crate) mod emqx;
pub(crate) mod health;
mod log;
mod messages;
mod monitor;
mod node_labels;
mod retained;
mod streams;
mod topics;
mod traces;

use std::sync::{Arc, OnceLock};

use axum::body::Bytes;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use flockmq_api::ApiError;
use flockmq_api::openapi::GetOpenApiDocument;

use crate::executor::Executor;
use crate::executor::context::Context;
use crate::executor::routes::Routes;
use crate::state::State;

pub(crate) fn register(state: &State, routes: &mut Routes) {
    routes.add_custom(get_openapi_document);
    access::register(routes);
    archives::register(routes);
    auth::register(routes);
    backups::register(routes);
    bans::register(routes);
    bridges::register(routes);
    clients::register(routes);
    cluster::register(routes);
    config::register(routes);
    dashboard::register(routes);
    doctor::register(routes);
    health::register(routes);
    log::register(routes);
    messages::register(routes);
    monitor::register(routes);
    retained::register(routes);
    streams::register(routes);
    topics::register(routes);
    traces::register(routes);
    if state.emqx.is_some() {
        emqx::register(routes);
    }
}

/// Starts the background tasks of the resources.
pub(crate) fn start_tasks(executor: &Arc<Executor>) {
    let viewer = Context::internal(executor, false);
    let tasks = viewer.tasks.clone();
    tasks.spawn("monitor", monitor::sampler::run(viewer));
    tasks.spawn("log-levels", log::expire_levels(tasks.clone()));
    // An operator has started each trace that is offered.
    tasks.spawn("trace-offers", traces::offer_to_newcomers(Context::internal(executor, true)));
}

async fn get_openapi_document(context: Context, _: GetOpenApiDocument) -> Result<Response, ApiError> {
    static DOCUMENT: OnceLock<Result<Bytes, ApiError>> = OnceLock::new();
    let build =
        || flockmq_api::openapi::document(context.executor().routes().descriptions()).map(Bytes::from);
    let document = DOCUMENT.get_or_init(build).clone()?;
    Ok(([(header::CONTENT_TYPE, "application/json")], document).into_response())
}
