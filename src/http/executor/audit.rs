//! The audit log: one line for each request to change something, with its sender and its outcome.

use std::net::SocketAddr;

use axum::http::{Method, StatusCode, Uri};
use flockmq_broker::external::without_token;
use flockmq_runtime::{info, json};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::logins::Caller;

/// The fields of a request's body that name the object of a change. Payloads and properties are not among them.
const SUBJECTS: &[&str] = &[
    "who", "seconds", "topic", "retain", "node", "force", "address", "client", "level", "module", "filter",
    "kind", "key", "file", "revision", "prune", "dry_run",
];
/// The fields that name a user, a rule or a key. Passwords and hashes are not among them.
const ACCESS_SUBJECTS: &[&str] = &[
    "name",
    "role",
    "permission",
    "action",
    "priority",
    "user",
    "client_id",
    "topic_eq",
    "user_id",
    "is_superuser",
    "username",
    "clientid",
    "as",
];
/// Most characters of a request's path, and of its subject, in a line.
const CHARS_MAX: usize = 1_000;

/// A change that is under way. Dropping it writes the line, so a change whose sender hangs up is logged too.
pub(crate) struct AuditEntry {
    user: String,
    role: Option<String>,
    /// `None` for a request that a peer has passed on.
    from: Option<SocketAddr>,
    request: String,
    subject: Option<String>,
    status: Option<StatusCode>,
}

impl AuditEntry {
    /// Begins the entry of a request to this node's port.
    pub(crate) fn new(caller: &Caller, from: SocketAddr, method: &Method, uri: &Uri) -> Self {
        let (user, role) = match caller {
            Caller::Anonymous => ("(anonymous)".to_owned(), None),
            Caller::TokenHolder => ("(http.token_file)".to_owned(), None),
            Caller::User(user) => (user.name.to_string(), Some(user.role.to_string())),
        };
        let request = shortened(&format!("{method} {uri}"));
        Self { user, role, from: Some(from), request, subject: None, status: None }
    }

    /// Logs a change that this node has made for a peer. The peer's line names the user.
    pub(crate) fn log_for_peer(method: &Method, path: &str, body: &[u8], status: StatusCode) {
        let (user, request) = ("(peer)".to_owned(), shortened(&format!("{method} {path}")));
        drop(Self { user, role: None, from: None, request, subject: subject(body), status: Some(status) });
    }

    pub(crate) fn on_body(&mut self, body: &[u8]) {
        self.subject = subject(body);
    }

    pub(crate) fn finish(mut self, status: StatusCode) {
        self.status = Some(status);
    }
}

impl Drop for AuditEntry {
    fn drop(&mut self) {
        info!(
            target: "flockmq::audit",
            user = self.user,
            role = self.role,
            from = self.from.map(tracing::field::display),
            request = self.request,
            subject = self.subject,
            status = self.status.map(|status| status.as_u16()),
            "change requested"
        );
    }
}

fn subject(body: &[u8]) -> Option<String> {
    let body: &RawValue = serde_json::from_slice(body).ok()?;
    // EMQX's API takes lists of changes.
    let Some(items) = json::items(body) else { return subject_of(body) };
    let subjects: Vec<String> = items.take(CHARS_MAX).filter_map(subject_of).collect();
    (!subjects.is_empty()).then(|| shortened(&subjects.join("; ")))
}

fn subject_of(body: &RawValue) -> Option<String> {
    // The handler refuses a body that is too large to parse here.
    let body: Value = json::parse(body.get().as_bytes()).ok()?;
    let field = |name: &&str| match &body[*name] {
        Value::String(text) => Some(format!("{name}={}", without_token(text))),
        value @ (Value::Number(_) | Value::Bool(_)) => Some(format!("{name}={value}")),
        Value::Array(values) if !values.is_empty() && values.iter().all(Value::is_string) => {
            Some(format!("{name}={}", body[*name]))
        }
        Value::Null | Value::Array(_) | Value::Object(_) => None,
    };
    let fields: Vec<String> = ACCESS_SUBJECTS.iter().chain(SUBJECTS).filter_map(field).collect();
    (!fields.is_empty()).then(|| shortened(&fields.join(" ")))
}

fn shortened(text: &str) -> String {
    match text.char_indices().nth(CHARS_MAX) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_subject_names_the_object_of_a_change_and_never_a_payload() {
        let check =
            |body: &str, expected| assert_eq!(subject(body.as_bytes()).as_deref(), expected, "{body}");
        check(r#"{"topic":"a/b","payload":"hush","retain":true}"#, Some("topic=a/b retain=true"));
        check(r#"{"who":"client:x","seconds":5,"reason":"y"}"#, Some("who=client:x seconds=5"));
        for nothing in ["", "{}", "[1]", "7", r#"{"topic":{"payload":"hush"}}"#] {
            check(nothing, None);
        }
        let long = format!(r#"{{"topic":"{}"}}"#, "ü".repeat(5_000));
        assert_eq!(subject(long.as_bytes()).unwrap().chars().count(), CHARS_MAX + 1);
    }
}
