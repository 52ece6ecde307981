//! The one error type of the API.

use std::fmt;

use flockmq_cluster::NodeId;
use flockmq_runtime::net::ask::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::gathered::Unreachable;
use crate::raw::Raw;

/// Declares [`ErrorCode`] from a table of variants, each with its name in JSON and its HTTP status.
macro_rules! error_codes {
    ($($(#[$doc:meta])+ $variant:ident = ($name:literal, $status:ident),)+) => {
        /// The kind of an error, for programs. A code keeps its name and its status in later releases.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ErrorCode {
            $($(#[$doc])+ $variant,)+
        }

        impl ErrorCode {
            /// All codes. The first code of each status is its most general one.
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            /// The value of `code` in an error's JSON.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }

            /// The HTTP status of errors with this code.
            #[must_use]
            pub fn status(self) -> StatusCode {
                match self {
                    $(Self::$variant => StatusCode::$status,)+
                }
            }
        }
    };
}

error_codes! {
    /// A parameter or the body is invalid.
    InvalidRequest = ("invalid_request", BAD_REQUEST),
    /// The password, token or API key is wrong.
    WrongCredentials = ("wrong_credentials", UNAUTHORIZED),
    /// The request has no credentials, and the node needs some.
    LoginRequired = ("login_required", UNAUTHORIZED),
    /// The token of a login has expired.
    TokenExpired = ("token_expired", UNAUTHORIZED),
    /// The request is not allowed, whatever the caller's role.
    Forbidden = ("forbidden", FORBIDDEN),
    /// The caller may neither make changes nor see payloads.
    OperatorRequired = ("operator_required", FORBIDDEN),
    /// The object does not exist.
    NotFound = ("not_found", NOT_FOUND),
    /// The request names a node that is not in the cluster.
    UnknownNode = ("unknown_node", NOT_FOUND),
    /// The node has no operation with this path.
    UnknownRoute = ("unknown_route", NOT_FOUND),
    /// The path has no operation with this method.
    MethodNotAllowed = ("method_not_allowed", METHOD_NOT_ALLOWED),
    /// The request is valid, but not possible in the present state.
    Conflict = ("conflict", CONFLICT),
    /// An object with this name exists.
    AlreadyExists = ("already_exists", CONFLICT),
    /// The node runs without the feature that the request needs, such as a cluster or Raft.
    NotEnabled = ("not_enabled", CONFLICT),
    /// A member of the cluster may run a release that lacks the feature.
    UpgradeRequired = ("upgrade_required", CONFLICT),
    /// The body is too large.
    BodyTooLarge = ("body_too_large", PAYLOAD_TOO_LARGE),
    /// The body is not declared as JSON.
    UnsupportedMediaType = ("unsupported_media_type", UNSUPPORTED_MEDIA_TYPE),
    /// The request is meant for another node.
    WrongNode = ("wrong_node", MISDIRECTED_REQUEST),
    /// The body lacks a field, has an unknown one, or has one of the wrong type.
    InvalidBody = ("invalid_body", UNPROCESSABLE_ENTITY),
    /// Too many streams or watches are open.
    TooManyRequests = ("too_many_requests", TOO_MANY_REQUESTS),
    /// Too many logins from this address have failed.
    LockedOut = ("locked_out", TOO_MANY_REQUESTS),
    /// The node has failed in an unexpected way.
    Internal = ("internal", INTERNAL_SERVER_ERROR),
    /// FlockMQ does not have this part of EMQX's API.
    NotImplemented = ("not_implemented", NOT_IMPLEMENTED),
    /// Another node that the request needs has not responded.
    NodeUnreachable = ("node_unreachable", BAD_GATEWAY),
    /// The node is starting, is stopping, or cannot serve the request now.
    Unavailable = ("unavailable", SERVICE_UNAVAILABLE),
    /// The node runs too many such requests at once.
    Busy = ("busy", SERVICE_UNAVAILABLE),
    /// The response took too long. A change may still take effect.
    Timeout = ("timeout", SERVICE_UNAVAILABLE),
    /// A table or a store is full.
    LimitReached = ("limit_reached", INSUFFICIENT_STORAGE),
    /// The data directory cannot be written.
    StorageFailed = ("storage_failed", INSUFFICIENT_STORAGE),
}

impl ErrorCode {
    /// The most general code of a status.
    #[must_use]
    pub fn of_status(status: StatusCode) -> Self {
        Self::ALL.iter().copied().find(|code| code.status() == status).unwrap_or(Self::Internal)
    }
}

/// A refused or failed request.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    /// The HTTP status. For an error of this node, that is the status of the code.
    pub status: StatusCode,
    /// The kind of error.
    pub code: ErrorCode,
    /// The reason, for people.
    pub message: String,
    /// Whether the node has looked for the object and does not have it. That tells this 404 from the one of a released node
    /// that lacks the route.
    pub is_missing_object: bool,
    /// The latest incidents of a client that was not found.
    pub troubles: Vec<Raw<Trouble>>,
    /// The nodes that may have the object, and did not respond.
    pub unreachable: Vec<Unreachable>,
}

impl ApiError {
    /// An error with the status of its code.
    pub fn new(code: ErrorCode, message: impl fmt::Display) -> Self {
        Self::from_text(code, message.to_string())
    }

    fn from_text(code: ErrorCode, message: String) -> Self {
        Self {
            status: code.status(),
            code,
            message,
            is_missing_object: false,
            troubles: Vec::new(),
            unreachable: Vec::new(),
        }
    }

    /// An error with [`ErrorCode::InvalidRequest`].
    pub fn bad_request(message: impl fmt::Display) -> Self {
        Self::new(ErrorCode::InvalidRequest, message)
    }

    /// An error with [`ErrorCode::InvalidRequest`] that names the parameter or field at fault.
    pub fn bad_field(name: &str, problem: impl fmt::Display) -> Self {
        Self::bad_request(format!("{name}: {problem}"))
    }

    /// An error with [`ErrorCode::Conflict`].
    pub fn conflict(message: impl fmt::Display) -> Self {
        Self::new(ErrorCode::Conflict, message)
    }

    /// The reply of a node that does not have the object that all nodes are asked for.
    pub fn missing(object: impl fmt::Display) -> Self {
        Self { is_missing_object: true, ..Self::new(ErrorCode::NotFound, format!("there is no {object}")) }
    }

    /// Reads another node's error. Released nodes send no code, and later ones may send an unknown one. Such an error gets
    /// the most general code of its status.
    #[must_use]
    pub fn from_response(status: StatusCode, body: &Value) -> Self {
        let named = ErrorCode::ALL.iter().copied().find(|code| body["code"] == code.name());
        Self {
            status,
            code: named.unwrap_or_else(|| ErrorCode::of_status(status)),
            message: body["error"].as_str().map_or_else(|| status.to_string(), str::to_owned),
            is_missing_object: body["unknown"] == true,
            troubles: Vec::deserialize(&body["troubles"]).unwrap_or_default(),
            unreachable: Vec::deserialize(&body["unreachable"]).unwrap_or_default(),
        }
    }

    /// The body of the response.
    #[must_use]
    pub fn to_json(&self) -> Value {
        json!(ErrorBody {
            error: self.message.clone(),
            code: self.code.name().to_owned(),
            unknown: self.is_missing_object.then_some(true),
            troubles: (!self.troubles.is_empty()).then(|| self.troubles.clone()),
            unreachable: (!self.unreachable.is_empty()).then(|| self.unreachable.clone()),
        })
    }
}

/// A refused or failed request.
#[derive(Serialize, ToSchema)]
#[schema(as = Error)]
pub(crate) struct ErrorBody {
    /// The reason, as a sentence.
    error: String,
    /// The kind of error, such as `not_found`. A code keeps its meaning, and later releases may add codes.
    code: String,
    /// `true` in a 404 for a client or message that no node has.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    unknown: Option<bool>,
    /// The client's latest incident on each node that has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false, value_type = Option<Vec<Trouble>>)]
    troubles: Option<Vec<Raw<Trouble>>>,
    /// The nodes that did not respond, in a 502.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    unreachable: Option<Vec<Unreachable>>,
}

/// A client's latest incident on one node, such as a refusal.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct Trouble {
    /// The name of the node that has it.
    pub node: String,
    /// The id of that node.
    pub node_id: NodeId,
    /// The kind of incident, such as `refused` or `cut off`.
    pub kind: String,
    /// A short name for the reason.
    pub reason: String,
    /// Further details; may be empty.
    pub detail: String,
    /// Advice for the operator; may be empty.
    pub remedy: String,
    /// The User Name that the client gave.
    pub user: Option<String>,
    /// The client's address then.
    pub address: Option<String>,
    /// The age of the incident.
    pub seconds_ago: u64,
    /// The incident and its remedy as a sentence.
    pub text: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_is_read_as_it_was_written() {
        for code in ErrorCode::ALL {
            let read = ApiError::from_response(code.status(), &ApiError::new(*code, "a reason").to_json());
            assert_eq!((read.code, read.message.as_str()), (*code, "a reason"));
        }
    }

    #[test]
    fn an_error_without_a_known_code_gets_the_code_of_its_status() {
        let check =
            |status, body, expected| assert_eq!(ApiError::from_response(status, &body).code, expected);
        check(StatusCode::CONFLICT, json!({ "error": "no" }), ErrorCode::Conflict);
        check(
            StatusCode::NOT_FOUND,
            json!({ "error": "no", "code": "of_a_later_release" }),
            ErrorCode::NotFound,
        );
        check(StatusCode::IM_A_TEAPOT, json!(7), ErrorCode::Internal);
    }
}
