//! The table of handlers. Each is stored behind the same trait object, so that the router is compiled only once.

use std::future::Future;
use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{FromRequestParts as _, Path};
use axum::http::{Request, StatusCode, Uri};
use axum::response::Response;
use axum::routing::{MethodFilter, any, on};
use flockmq_api::openapi::Description;
use flockmq_api::{ApiError, ErrorCode, Input, Operation, Role, Route, Step, Verb};
use futures_util::future::BoxFuture;
use serde_json::json;

use super::authorization::authorize;
use super::body::read_json;
use super::context::Context;
use super::{Admission, STEP_PREFIX};
use crate::responses::{error_response, json_response, refuse};

type Handler = Arc<dyn Fn(Context, Body) -> BoxFuture<'static, Result<Response, ApiError>> + Send + Sync>;

/// A handler's future, with the reply `T`.
pub(crate) trait Outcome<T>: Future<Output = Result<T, ApiError>> + Send + 'static {}

impl<T, F: Future<Output = Result<T, ApiError>> + Send + 'static> Outcome<T> for F {}

/// The handlers of all routes.
#[derive(Default)]
pub(crate) struct Routes {
    pub(super) router: Router,
    /// The routes that need no login.
    open: Vec<Route>,
    descriptions: Vec<fn() -> Description>,
    link_handlers: Vec<LinkHandler>,
}

impl Routes {
    /// Adds the handler of an operation whose reply is JSON.
    pub(crate) fn add<O: Operation, F: Outcome<O::Reply>>(
        &mut self,
        handler: impl Fn(Context, O) -> F + Copy + Send + Sync + 'static,
    ) {
        self.add_custom(move |context, request: O| async move {
            let status = O::ROUTE.status.and_then(|status| StatusCode::from_u16(status).ok());
            Ok(json_response(status.unwrap_or(StatusCode::OK), &handler(context, request).await?))
        });
    }

    /// Adds a handler that builds its own response, such as a stream or a file.
    pub(crate) fn add_custom<O: Operation, F: Outcome<Response>>(
        &mut self,
        handler: impl Fn(Context, O) -> F + Copy + Send + Sync + 'static,
    ) {
        self.add_unparsed::<O, _>(move |context: Context, body| async move {
            let body = read_json(&context, &O::ROUTE, body).await?;
            let input = Input::new::<O>(context.path_parameters()?, context.query())?;
            let request = O::read(&input, body)?;
            if input.asks_for_payloads() {
                context.require_operator()?;
            }
            handler(context, request).await
        });
    }

    /// Adds a handler that also parses its request by itself, such as an upload.
    pub(crate) fn add_unparsed<O: Operation, F: Outcome<Response>>(
        &mut self,
        handler: impl Fn(Context, Body) -> F + Send + Sync + 'static,
    ) {
        self.descriptions.push(Description::of::<O>);
        self.add_route(O::ROUTE, handler);
    }

    /// Adds a route that the OpenAPI document does not describe, because it belongs to EMQX's API.
    pub(crate) fn add_route<F: Outcome<Response>>(
        &mut self,
        route: Route,
        handler: impl Fn(Context, Body) -> F + Send + Sync + 'static,
    ) {
        let filter = match route.verb {
            Verb::Get => MethodFilter::GET,
            Verb::Post => MethodFilter::POST,
            Verb::Put => MethodFilter::PUT,
            Verb::Delete => MethodFilter::DELETE,
        };
        self.insert(route, Some(filter), Arc::new(move |context, body| Box::pin(handler(context, body))));
    }

    /// Like [`Self::add_route`], for every method.
    pub(crate) fn add_fallback<F: Outcome<Response>>(
        &mut self,
        route: Route,
        handler: impl Fn(Context, Body) -> F + Send + Sync + 'static,
    ) {
        self.insert(route, None, Arc::new(move |context, body| Box::pin(handler(context, body))));
    }

    fn insert(&mut self, route: Route, filter: Option<MethodFilter>, handler: Handler) {
        if matches!(route.role, Role::Probe | Role::Public) {
            self.open.push(route);
        }
        let serve = move |request: Request<Body>| {
            let handler = Arc::clone(&handler);
            async move {
                authorize_and_call(route, handler, request)
                    .await
                    .unwrap_or_else(|error| error_response(&error))
            }
        };
        let methods = match filter {
            Some(filter) => on(filter, serve),
            None => any(serve),
        };
        self.router = std::mem::take(&mut self.router).route(route.path, methods);
    }

    /// Adds the handler of a step.
    pub(crate) fn add_step<S: Step, F: Outcome<S::Reply>>(
        &mut self,
        handler: impl Fn(Context, S) -> F + Copy + Send + Sync + 'static,
    ) {
        let denial = || ApiError::conflict("it allows no changes through the API: set http.users_file there");
        self.add_for_peers(
            format!("{STEP_PREFIX}{}", S::NAME),
            S::ROLE,
            denial,
            move |context, _, body| async move {
                let step = serde_json::from_slice(&body).map_err(ApiError::conflict)?;
                Ok(json!(handler(context, step).await?).to_string().into_bytes())
            },
        );
    }

    /// Adds a handler for the paths that begin with `prefix`, and that only a peer can request. It gets the rest of the path and
    /// the body. `denial` is the error if the role does not suffice.
    pub(crate) fn add_for_peers<F: Outcome<Vec<u8>>>(
        &mut self,
        prefix: String,
        role: Role,
        denial: fn() -> ApiError,
        handler: impl Fn(Context, String, Vec<u8>) -> F + Send + Sync + 'static,
    ) {
        let handler = Box::new(move |context, rest, body| {
            Box::pin(handler(context, rest, body)) as BoxFuture<'static, _>
        });
        self.link_handlers.push(LinkHandler { prefix, role, denial, handler });
    }

    pub(super) fn finish(mut self) -> Self {
        self.router = self.router.fallback(unknown_route).method_not_allowed_fallback(method_not_allowed);
        self
    }

    /// The role of a path that needs no login.
    pub(crate) fn open_role(&self, path: &str) -> Option<Role> {
        self.open.iter().find(|route| route.has_path(path)).map(|route| route.role)
    }

    /// The operations of the OpenAPI document.
    pub(crate) fn descriptions(&self) -> impl Iterator<Item = Description> {
        self.descriptions.iter().map(|describe| describe())
    }

    /// Finds the handler of a path that only a peer can request, and returns it with the rest of the path.
    pub(super) fn link_handler(&self, path: &str) -> Option<(&LinkHandler, String)> {
        self.link_handlers.iter().find_map(|handler| {
            let rest = path.strip_prefix(&handler.prefix)?;
            // A later release may add a step whose name begins with that of a known one.
            (rest.is_empty() || handler.prefix.ends_with('/')).then(|| (handler, rest.to_owned()))
        })
    }
}

type BytesHandler =
    Box<dyn Fn(Context, String, Vec<u8>) -> BoxFuture<'static, Result<Vec<u8>, ApiError>> + Send + Sync>;

/// The handler of paths that exist only on the links between nodes.
pub(super) struct LinkHandler {
    prefix: String,
    role: Role,
    denial: fn() -> ApiError,
    handler: BytesHandler,
}

impl LinkHandler {
    pub(super) async fn call(
        &self,
        context: Context,
        rest: String,
        body: Vec<u8>,
    ) -> Result<Vec<u8>, ApiError> {
        if self.role == Role::Operator && !context.is_operator() {
            return Err((self.denial)());
        }
        (self.handler)(context, rest, body).await
    }
}

async fn authorize_and_call(
    route: Route,
    handler: Handler,
    request: Request<Body>,
) -> Result<Response, ApiError> {
    let (mut head, body) = request.into_parts();
    let admission = head.extensions.remove::<Admission>();
    let admission = admission
        .ok_or_else(|| ApiError::new(ErrorCode::Internal, "the request has bypassed the executor"))?;
    let path_parameters = match Path::<Vec<(String, String)>>::from_request_parts(&mut head, &()).await {
        Ok(Path(parameters)) => Ok(parameters),
        Err(rejection) => Err(ApiError::bad_request(rejection.body_text())),
    };
    let context = Context::new(admission.executor, admission.may_change, head, path_parameters);
    authorize(&context, &route)?;
    handler(context, body).await
}

async fn unknown_route(uri: Uri) -> Response {
    refuse(ErrorCode::UnknownRoute, &format!("not found: {}", uri.path()))
}

async fn method_not_allowed() -> Response {
    refuse(
        ErrorCode::MethodNotAllowed,
        "method not allowed: use GET to read, and POST or DELETE to make changes",
    )
}
