//! The check of a caller's role against that of a route.

use axum::http::HeaderMap;
use flockmq_api::{ApiError, ErrorCode, Role, Route};
use flockmq_auth::managed::KEY_PREFIX;

use super::context::Context;
use super::origin;
use crate::logins::token::credentials;
use crate::state::Changes;

pub(super) fn authorize(context: &Context, route: &Route) -> Result<(), ApiError> {
    match route.role {
        // The gate has already refused the callers that need a login and have none.
        Role::Probe | Role::Public | Role::Viewer => Ok(()),
        Role::Operator => require_operator(context, route.remedy_without_accounts),
    }
}

/// Refuses a caller who may not make changes. This also prevents cross-site request forgery: an HTML form can send neither
/// JSON nor DELETE, and the requests of another site's script carry a foreign `Origin` header.
pub(super) fn require_operator(
    context: &Context,
    remedy_without_accounts: Option<&str>,
) -> Result<(), ApiError> {
    if !context.may_change {
        let remedy = remedy_without_accounts.unwrap_or("set http.token_file, and send that token");
        return Err(explain_refusal(&context.changes, context.headers(), remedy));
    }
    if origin::is_foreign(context.headers()) {
        return Err(ApiError::new(ErrorCode::Forbidden, "cross-origin requests are not allowed"));
    }
    Ok(())
}

/// Names the one cause that applies, and its remedy. `without_accounts` is the remedy on a node where no credentials would help.
fn explain_refusal(changes: &Changes, headers: &HeaderMap, without_accounts: &str) -> ApiError {
    let has_key =
        credentials(headers, "Bearer").is_some_and(|token| token.starts_with(KEY_PREFIX.as_bytes()));
    let (cause, remedy) = if has_key {
        ("need the operator role", "`flockmq keys create NAME --role operator` creates such a key")
    } else if changes.accounts.has_users() {
        ("need the operator role", "`flockmq passwd FILE USER --role operator`")
    } else if changes.accounts.has_any() {
        ("need a token, and none was sent", "pass an operator token to commands with --token-file FILE")
    } else if changes.follows_bind {
        ("are not allowed because http.bind is open to other machines", without_accounts)
    } else {
        ("are not allowed because http.allow_changes is false", without_accounts)
    };
    ApiError::new(ErrorCode::OperatorRequired, format!("changes and payloads {cause}: {remedy}"))
}
