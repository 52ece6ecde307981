//! A handler's view of the node and of its caller.

use std::ops::Deref;
use std::sync::Arc;

use axum::http::request::Parts;
use axum::http::{Extensions, HeaderMap, Method, Request, Uri};
use flockmq_api::ApiError;

use super::Executor;
use super::authorization::require_operator;
use crate::logins::Caller;
use crate::state::State;

/// The node's state, and the rights and the head of the current request. Clones are cheap.
#[derive(Clone)]
pub(crate) struct Context {
    executor: Arc<Executor>,
    /// Whether the caller has the operator role. A request from a foreign web page may still not use it.
    pub(super) may_change: bool,
    request: Arc<RequestHead>,
}

struct RequestHead {
    parts: Parts,
    /// An error if a parameter is not UTF-8, which is reported only after the role has been checked.
    path_parameters: Result<Vec<(String, String)>, ApiError>,
}

impl Context {
    pub(super) fn new(
        executor: Arc<Executor>,
        may_change: bool,
        parts: Parts,
        path_parameters: Result<Vec<(String, String)>, ApiError>,
    ) -> Self {
        Self { executor, may_change, request: Arc::new(RequestHead { parts, path_parameters }) }
    }

    /// The context of work that has no HTTP request, such as a background task.
    pub(crate) fn internal(executor: &Arc<Executor>, may_change: bool) -> Self {
        let (parts, ()) = Request::new(()).into_parts();
        Self::new(Arc::clone(executor), may_change, parts, Ok(Vec::new()))
    }

    pub(crate) fn executor(&self) -> &Arc<Executor> {
        &self.executor
    }

    /// Whether the caller may make changes and see payloads.
    pub(crate) fn is_operator(&self) -> bool {
        self.require_operator().is_ok()
    }

    /// Fails with the reason if the caller is no operator.
    pub(crate) fn require_operator(&self) -> Result<(), ApiError> {
        require_operator(self, None)
    }

    /// The identified caller; `None` for a request from a peer or from inside the node, and on routes without a login.
    pub(crate) fn caller(&self) -> Option<&Caller> {
        self.extensions().get()
    }

    pub(crate) fn method(&self) -> &Method {
        &self.request.parts.method
    }

    pub(crate) fn uri(&self) -> &Uri {
        &self.request.parts.uri
    }

    pub(crate) fn query(&self) -> &str {
        self.uri().query().unwrap_or_default()
    }

    pub(crate) fn headers(&self) -> &HeaderMap {
        &self.request.parts.headers
    }

    pub(crate) fn extensions(&self) -> &Extensions {
        &self.request.parts.extensions
    }

    pub(super) fn path_parameters(&self) -> Result<&[(String, String)], ApiError> {
        self.request.path_parameters.as_deref().map_err(ApiError::clone)
    }

    /// One parameter of the path, for a handler that parses its request by itself.
    pub(crate) fn path_parameter(&self, name: &str) -> Result<&str, ApiError> {
        let found = self.path_parameters()?.iter().find(|(known, _)| known == name);
        found
            .map(|(_, value)| value.as_str())
            .ok_or_else(|| ApiError::bad_request(format!("{name} is missing")))
    }
}

impl Deref for Context {
    type Target = State;

    fn deref(&self) -> &State {
        &self.executor.state
    }
}
