//! The state of a CONNECT between its steps, and the events for which it can wait.

use std::time::Instant;

use flockmq_broker::external::Login;
use flockmq_broker::{Candidate, Claim, Claimant, LastPackets, PasswordCheck};
use flockmq_mqtt::codec::{Auth, Connect, ReasonCode};
use flockmq_mqtt::session::{ClientId, Negotiated};
use flockmq_runtime::net::places::PutOut;
use tokio::sync::oneshot;

use crate::conversation::{Conversation, End, Stage};
use crate::transport::Security;

/// The event that starts or continues a CONNECT.
pub(super) enum Trigger<'a> {
    /// The CONNECT has arrived, on a transport with these properties.
    Connect(&'a Connect<'a>, Security),
    /// The client has responded to a challenge of enhanced authentication.
    Auth(Box<Candidate>, &'a Auth<'a>),
    /// A wait is over, and the client is authenticated.
    Resumed(Attempt<'a>),
}

/// One attempt to give an authenticated client its session. A new one begins after each wait.
pub(super) struct Attempt<'a> {
    pub(super) negotiated: Box<Negotiated>,
    /// The earlier connection whose last packets have just been waited for. It is not waited for again.
    pub(super) awaited: Option<&'a LastPackets>,
    /// Whether the session may be on another node. The step `wait` sets it, and `locate` acts on the same value.
    pub(super) may_claim: bool,
    pub(super) search: Search,
}

impl Attempt<'_> {
    pub(super) fn new(negotiated: Box<Negotiated>) -> Self {
        Self { negotiated, awaited: None, may_claim: false, search: Search::NotStarted }
    }
}

/// How far the search for the client's session has come.
pub(super) enum Search {
    NotStarted,
    /// The session needed no claim, but began to move to another node before the client was attached.
    SessionLeft(Claimant),
    /// The claim has brought the session here, or has found that there is none. It stays open until the attempt is
    /// dropped, so that later claims for the session find the client connected.
    Claimed {
        claim: Box<Claim>,
        has_hung_up: bool,
    },
}

/// The event for which a CONNECT waits.
pub(crate) enum Pending {
    /// The check of a local user's password.
    Password(Box<PasswordCheck>),
    /// The responses of the auth sources: about the login if there is one, and about the permissions that the CONNECT
    /// needs.
    Sources(Option<Box<Login>>),
    /// The end of an earlier CONNECT of the same client.
    EarlierConnect(oneshot::Receiver<()>),
    /// The handling of the packets already received on the client's current connection.
    LastPackets(LastPackets),
    /// The next attempt of a held CONNECT. `cause` names the fault that has stopped the last one.
    Retry { at: Instant, cause: &'static str },
    /// A check that the client is still connected.
    HangUpCheck,
    /// The result of claiming the session from other nodes.
    Claim(Box<Claim>),
}

/// Stores the CONNECT in its connection, which reads nothing more until the wait is over.
pub(super) fn suspend(
    conversation: &mut Conversation,
    negotiated: Box<Negotiated>,
    pending: Pending,
) -> Result<(), End> {
    join_connect_queue(conversation, &negotiated.client_id)?;
    conversation.stage = Stage::Waiting(negotiated, Box::new(pending));
    Ok(())
}

/// Marks the handshake as waiting for the node rather than the client, and joins the client's connect queue. A
/// connection that has joined before keeps its position.
pub(super) fn join_connect_queue(conversation: &mut Conversation, client: &ClientId) -> Result<(), End> {
    let Some(entrance) = &mut conversation.entrance else { return Ok(()) };
    entrance.handshake.wait().map_err(|PutOut| End::Network)?;
    entrance.place.get_or_insert_with(|| conversation.shared.connect_queue.join(client));
    Ok(())
}

/// Schedules another attempt after a transient fault, or refuses the client with 0x88 if its CONNECT cannot be held
/// any longer.
pub(super) fn hold(conversation: &mut Conversation, cause: &'static str) -> Result<Pending, End> {
    let hold_max = conversation.settings.connect_hold_max;
    let entrance = conversation.entrance.as_mut();
    match entrance.and_then(|entrance| entrance.hold_until(&conversation.shared, hold_max)) {
        Some(at) => Ok(Pending::Retry { at, cause }),
        None => Err(conversation.refuse_connect(ReasonCode::ServerUnavailable, cause)),
    }
}

/// Awaits `step`, and refuses the client if the connect timeout passes first.
pub(super) async fn within_connect_timeout(
    conversation: &mut Conversation,
    step: impl Future<Output = ()>,
) -> Result<(), End> {
    tokio::select! {
        () = step => Ok(()),
        () = conversation.connection.overdue() => Err(conversation.on_session_overdue()),
    }
}
