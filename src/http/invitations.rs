//! `POST /api/v1/cluster/invitations`: a command line that starts a further node.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State as Shared;
use axum::http::{HeaderMap, StatusCode};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::changes::{Body, Refusal, permit};
use super::openapi::{Routes, serve};
use super::state::State;

const SECONDS_DEFAULT: u64 = 15 * 60;
const SECONDS_MAX: u64 = 24 * 3_600;
const ALONE: &str = "this node is standalone, so there is no cluster to join yet: generate a secret with `openssl \
     rand -hex 16 > secret`, and restart the node with `--cluster-listen IP:7946 --secret-file secret`, where IP is \
     this machine's address";

/// Makes the invitations of a member of a cluster.
pub trait Inviter: Send + Sync + 'static {
    /// Opens an invitation. It reads files, so it blocks.
    ///
    /// # Errors
    /// The reason why this node's settings cannot be passed on.
    fn invite(self: Arc<Self>, lifetime: Duration) -> Result<IssuedInvitation, String>;
}

/// An invitation for one new node.
#[derive(Serialize, ToSchema)]
pub struct IssuedInvitation {
    /// The invitation's name in the audit log.
    pub id: String,
    /// The line for a POSIX shell. Its holder can join the cluster.
    pub command: String,
    /// The words of that line, without quoting.
    pub arguments: Vec<String>,
    /// The end of its validity, in Unix milliseconds.
    pub expires_ms: u64,
    /// Sentences about settings that the new node does not get.
    pub notes: Vec<String>,
}

/// The invitation to make.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct InvitationOrder {
    /// The time for which it is valid: 1 to 86,400, and 900 if unset.
    seconds: Option<u64>,
}

pub(super) fn register(routes: &mut Routes) {
    serve!(routes, invite);
}

/// Invite a new node.
#[utoipa::path(post, path = "/api/v1/cluster/invitations", request_body = InvitationOrder, responses(
    (status = 200, description = "A command line that works once.", body = IssuedInvitation),
    (status = 409, description = "This node is standalone, or its settings cannot be copied.")))]
async fn invite(
    Shared(state): Shared<State>,
    headers: HeaderMap,
    body: Body<InvitationOrder>,
) -> Result<Json<IssuedInvitation>, Refusal> {
    let seconds = permit(&state, &headers, body)?.seconds.unwrap_or(SECONDS_DEFAULT);
    if !(1..=SECONDS_MAX).contains(&seconds) {
        return Err(Refusal::wrong("an invitation must last from 1 second to 24 hours"));
    }
    let inviter = state.inviter.clone().ok_or_else(|| Refusal::new(StatusCode::CONFLICT, ALONE))?;
    let issued = state.readers.read(move || inviter.invite(Duration::from_secs(seconds))).await?;
    super::recheck::credentials().await?;
    issued.map(Json).map_err(|problem| Refusal::new(StatusCode::CONFLICT, problem))
}
