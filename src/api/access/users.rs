//! The built-in MQTT users. No reply and no error has a password or a hash.

use flockmq_auth::managed::ImportedRule;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::AccessSpread;
use crate::operation::operation;
use crate::parameters::Paging;
use crate::route::{Role, Route};

/// The maximum size of the request of [`CheckUserFile`]: a file of 8 MiB in Base64, which has about 100,000 users.
pub const USER_FILE_BODY_BYTES_MAX: usize = 11 << 20;

const PASSWORD_FORM: &str = r#"{"name": "…", "password": "…"}"#;

/// The form of [`UserImport`], for errors.
pub const IMPORT_FORM: &str = r#"{"users": [{"name": "…", "hash": "…"}], "rule_sets": [{"user": "…", "rules": [{"permission": "…"}]}]}"#;

operation! {
    /// List the MQTT built-in users.
    #[derive(Default)]
    pub struct ListUsers {
        pub paging: Paging,
        /// A part of the name, or a pattern with `*` and `?`.
        pub name: Option<String>,
        /// Whether to list the users of this node's password files too.
        pub files: Option<bool>,
    }
    route = Route::get("/api/v1/users", Role::Viewer)
        .returns(200, "One page.");
    reply = UserPage;
}

/// A page of the built-in users.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct UserPage {
    /// The users, sorted by name.
    pub users: Vec<UserRow>,
    /// The value of `after` for the next page; `null` on the last.
    pub next: Option<String>,
    /// The number of all built-in users.
    pub total: usize,
    /// The number of users in the password file of the answering node; `null` without one.
    pub file_users: Option<usize>,
    /// Whether the answering node accepts anonymous clients.
    pub allow_anonymous: bool,
}

/// An MQTT user.
#[derive(Default, Serialize, Deserialize, ToSchema)]
pub struct UserRow {
    /// The user name.
    pub name: String,
    /// The time at which the user was added, in milliseconds since 1970; `null` if only a file has the user.
    pub created_ms: Option<u64>,
    /// The time at which the password was last set; `null` if only a file has the user.
    pub changed_ms: Option<u64>,
    /// Whether the password file of the answering node has this name. It wins over the API.
    pub in_file: bool,
    /// With `files`, the listeners whose own password file has this name.
    pub listeners: Vec<String>,
}

operation! {
    /// Add an MQTT user on all nodes.
    pub struct AddUser {}
    route = Route::post("/api/v1/users", Role::Operator)
        .returns(200, "The user is added.")
        .errors(&[
            (409, "The user already exists, possibly in the password file."),
            (507, "There are too many users."),
        ])
        .secret_body(PASSWORD_FORM);
    body = UserPassword;
    reply = UserChanged;
}

operation! {
    /// Set the password of an MQTT user on all nodes, and disconnect the user's clients.
    pub struct SetUserPassword {}
    route = Route::post("/api/v1/users/password", Role::Operator)
        .returns(200, "The password is set.")
        .errors(&[(404, "There is no such built-in user.")])
        .secret_body(PASSWORD_FORM);
    body = UserPassword;
    reply = UserChanged;
}

/// A user and a password.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserPassword {
    /// The user name: at most 256 bytes without control characters, and not beginning with `#` or `:`.
    pub name: String,
    /// The password: at most 1,024 bytes without control characters.
    #[schema(format = Password)]
    pub password: String,
}

operation! {
    /// Remove an MQTT user from all nodes, and disconnect the user's clients.
    pub struct RemoveUser {
        /// The user name.
        pub name: String,
    }
    route = Route::delete("/api/v1/users", Role::Operator)
        .returns(200, "The user is removed.")
        .errors(&[(404, "There is no such built-in user.")]);
    reply = UserChanged;
}

/// The outcome of a change of one user.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs, reason = "the type of a flattened field documents it")]
pub struct UserChanged {
    /// The user name.
    pub user: String,
    #[serde(flatten)]
    pub spread: AccessSpread,
}

operation! {
    /// Add or replace MQTT users by their hashes, and the rules of single users and clients, on all nodes.
    pub struct ImportUsers {}
    route = Route::post("/api/v1/users/import", Role::Operator)
        .returns(200, "Everything is imported.")
        .errors(&[
            (409, "A node runs a release that could not enforce the import."),
            (507, "There are too many users or entries."),
        ])
        .secret_body(IMPORT_FORM);
    body = UserImport;
    reply = UsersImported;
}

/// Users with the hashes of their passwords, and rules.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserImport {
    /// The users.
    pub users: Vec<UserHash>,
    /// The rules of single users and clients.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rule_sets: Vec<ImportedRuleSet>,
}

/// A user as in a line of a password file.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserHash {
    /// The user name.
    pub name: String,
    /// A hash that names its algorithm, such as `SCRAM-SHA-256$iterations:salt$StoredKey:ServerKey` or `$2b$…`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    /// The password, in place of `hash`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// Whether the user has a rule of priority 0 that allows everything. If omitted, that stays as it is.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub superuser: Option<bool>,
}

/// The rules of either one user or one client. They replace those of an earlier import.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = RuleSet)]
pub struct ImportedRuleSet {
    /// The user name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The Client Identifier.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    /// The rules in their order. An empty list removes the set.
    pub rules: Vec<ImportedRule>,
}

/// The outcome of an import.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs, reason = "the type of a flattened field documents it")]
pub struct UsersImported {
    /// The number of users that were added or replaced.
    pub imported: usize,
    /// The number of rules in the rule sets.
    pub imported_rules: usize,
    #[serde(flatten)]
    pub spread: AccessSpread,
}

operation! {
    /// Check a file of users, without importing it.
    pub struct CheckUserFile {}
    route = Route::put("/api/v1/users/file", Role::Operator)
        .returns(200, "The whole file is valid.")
        .errors(&[(409, "This node is embedded in an application, and cannot read such files.")])
        .describe_body("JSON with a file of at most 8 MiB.");
    body = UserFile;
    reply = UserFileContents;
}

/// A CSV or JSON file with users or their rules, or a password file.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserFile {
    /// Its name.
    pub name: String,
    /// Its bytes in Base64.
    pub base64: String,
    /// The algorithm of hashes that do not name theirs, as for `flockmq users import --hash`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash: Option<String>,
    /// `prefix`, `suffix` or `disable`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub salt_position: Option<String>,
}

/// The checked contents of a file.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct UserFileContents {
    /// The number of its users.
    pub users: usize,
    /// The number of its rules.
    pub rules: usize,
    /// Assumptions and effects that the caller may not expect.
    pub warnings: Vec<String>,
    /// The bodies to post to `/api/v1/users/import`, in this order.
    #[schema(value_type = Vec<Value>)]
    pub batches: Vec<Box<RawValue>>,
}
