//! The API keys. A token appears only in the reply that creates it.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::AccessSpread;
use crate::operation::operation;
use crate::route::{Role, Route};

operation! {
    /// List the API keys.
    pub struct ListKeys {}
    route = Route::get("/api/v1/keys", Role::Viewer)
        .returns(200, "All keys.")
        .refuses_unknown_parameters(true);
    reply = KeyList;
}

/// The API keys.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct KeyList {
    /// The keys, sorted by name.
    pub keys: Vec<KeyRow>,
}

/// An API key, without its token.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct KeyRow {
    /// The key's name.
    pub name: String,
    /// `viewer` or `operator`; `unknown` for a key of a later release, which this node refuses.
    pub role: String,
    /// The time at which the key was created, in milliseconds since 1970.
    pub created_ms: u64,
    /// The end of the key; `null` if it has none.
    pub expires_ms: Option<u64>,
    /// Whether the end has come. The key stays listed until it is revoked.
    pub expired: bool,
}

operation! {
    /// Create an API key for all nodes.
    pub struct CreateKey {}
    route = Route::post("/api/v1/keys", Role::Operator)
        .returns(200, "The key, with its token.")
        .errors(&[
            (409, "A key with this name already exists."),
            (507, "There are too many keys."),
        ]);
    body = NewKey;
    reply = KeyCreated;
}

/// A key to create.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewKey {
    /// A name for listings and the audit log.
    #[schema(pattern = "^[A-Za-z0-9_.@-]{1,64}$")]
    pub name: String,
    /// `viewer` reads everything except payloads; `operator` may do everything.
    #[schema(pattern = "^(viewer|operator)$")]
    pub role: String,
    /// The life of the key; without it the key does not expire.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 3_153_600_000_u64)]
    pub seconds: Option<u64>,
}

/// A new key.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs, reason = "the type of a flattened field documents it")]
pub struct KeyCreated {
    /// The key's name.
    pub key: String,
    /// The token for `Authorization: Bearer`. No later request shows it.
    pub token: String,
    /// `viewer` or `operator`.
    pub role: String,
    /// The end of the key in milliseconds since 1970; `null` if it has none.
    pub expires_ms: Option<u64>,
    #[serde(flatten)]
    pub spread: AccessSpread,
}

operation! {
    /// Revoke an API key on all nodes.
    pub struct RevokeKey {
        /// The key's name.
        pub name: String,
    }
    route = Route::delete("/api/v1/keys", Role::Operator)
        .returns(200, "The key is revoked.")
        .errors(&[(404, "There is no such key.")]);
    reply = KeyRevoked;
}

/// The outcome of revoking a key.
#[derive(Serialize, Deserialize, ToSchema)]
#[allow(missing_docs, reason = "the type of a flattened field documents it")]
pub struct KeyRevoked {
    /// The key's name.
    pub key: String,
    #[serde(flatten)]
    pub spread: AccessSpread,
}
