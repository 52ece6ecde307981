//! The last step of a CONNECT: gives the connection its session, which sends the CONNACK.

use std::sync::Arc;
use std::time::Instant;

use flockmq_broker::{Attached, Burst, Claim, Claimant, NotYet, Wire};
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::Negotiated;
use flockmq_runtime::net::places::PutOut;
use flockmq_runtime::{debug, info};
use tracing::field::display;

use super::LOG_TARGET;
use super::attempt::{Attempt, Pending, Search, hold};
use super::locate::Location;
use crate::conversation::{Conversation, End, Stage};

/// The result of attaching a client that was not refused.
pub(super) enum Outcome {
    Attached,
    /// The node cannot take the client now, and the CONNECT is held for another attempt.
    Held(Pending),
    /// The session has changed since the earlier steps saw it. They must be repeated from this state.
    LostRace(Search),
}

/// Attaches the client to its session on this node, or to a new one.
pub(super) fn attach(
    conversation: &mut Conversation,
    now: Instant,
    attempt: &Attempt<'_>,
    location: Location<'_>,
    burst: &mut Burst,
) -> Result<Outcome, End> {
    match location {
        Location::Local(claimant) => attach_local(conversation, now, attempt, claimant, burst),
        Location::Claimed(claim) => attach_claimed(conversation, now, &attempt.negotiated, claim, burst),
    }
}

/// Attaches without a claim. The broker checks under the session's lock that the earlier steps' results still hold.
fn attach_local(
    conversation: &mut Conversation,
    now: Instant,
    attempt: &Attempt<'_>,
    claimant: Claimant,
    burst: &mut Burst,
) -> Result<Outcome, End> {
    let negotiated = &*attempt.negotiated;
    let wire = prepare(conversation, now, negotiated)?;
    let broker = &conversation.shared.broker;
    match broker.connector().connect_behind(now, negotiated, &wire, attempt.awaited, burst) {
        Ok(attached) => {
            on_attached(conversation, now, negotiated, attached);
            Ok(Outcome::Attached)
        }
        // Another connection of the client was faster. Its packets or its subscriptions have to be waited for.
        Err(NotYet::Unheard | NotYet::Unasked) => Ok(Outcome::LostRace(Search::NotStarted)),
        Err(NotYet::OnItsWay) => Ok(Outcome::LostRace(Search::SessionLeft(claimant))),
        Err(NotYet::NoLease) => {
            let cause = broker.isolation_cause();
            hold(conversation, cause).map(Outcome::Held)
        }
        Err(NotYet::NotTheirs) => Err(conversation.refuse_connect(ReasonCode::NotAuthorized, "other_user")),
        Err(NotYet::Stopping) => Err(conversation.refuse_connect(ReasonCode::ServerUnavailable, "")),
    }
}

/// Attaches after the search, under the epoch of `claim` if one is given.
fn attach_claimed(
    conversation: &mut Conversation,
    now: Instant,
    negotiated: &Negotiated,
    claim: Option<&Claim>,
    burst: &mut Burst,
) -> Result<Outcome, End> {
    let wire = prepare(conversation, now, negotiated)?;
    let connector = conversation.shared.broker.connector();
    let attached = match claim {
        Some(claim) => connector.connect_under(now, negotiated, &wire, claim, burst),
        None => connector.connect(now, negotiated, &wire, burst),
    };
    match attached {
        Ok(attached) => {
            on_attached(conversation, now, negotiated, attached);
            Ok(Outcome::Attached)
        }
        // Another attempt gets a newer epoch, so a client that may have connected elsewhere is refused instead.
        Err(ReasonCode::ServerUnavailable) if claim.is_none() => hold(conversation, "").map(Outcome::Held),
        Err(reason) => Err(conversation.refuse_connect(reason, "")),
    }
}

/// Prepares the connection for attaching. Refuses the client if the CONNACK exceeds its Maximum Packet Size
/// [MQTT5-3.1.2-24].
fn prepare(
    conversation: &mut Conversation,
    now: Instant,
    negotiated: &Negotiated,
) -> Result<Arc<dyn Wire>, End> {
    if !negotiated.connack_fits() {
        return Err(conversation.refuse_connect(ReasonCode::PacketTooLarge, ""));
    }
    // The listener may have been removed since the handshake began, and its logins with it.
    conversation.listener_limits()?;
    if let Some(entrance) = &mut conversation.entrance {
        // From here on the connection cannot be evicted from its handshake slot.
        entrance.handshake.wait().map_err(|PutOut| End::Network)?;
        conversation.connection.set_admitted(entrance.address, now, negotiated);
    }
    Ok(Arc::clone(&conversation.connection) as Arc<dyn Wire>)
}

/// Ends the handshake: starts the Keep Alive timer and the rate limits, and drops the handshake's state.
fn on_attached(conversation: &mut Conversation, now: Instant, negotiated: &Negotiated, attached: Attached) {
    let shared = &conversation.shared;
    let connection = &conversation.connection;
    let silence_max = negotiated.silence_max().map_or(0, |time| time.as_millis() as u32);
    connection.on_heard(shared.ms(now));
    connection.set_silence_max(silence_max);
    if silence_max == 0 {
        connection.probe();
    }
    shared.watch(connection);
    let client = negotiated.client_id.as_str();
    let user = negotiated.user.as_deref();
    conversation.throttle =
        shared.rate_limits.lock().throttle(now, &conversation.settings, client, user).map(Box::new);
    log_connected(conversation, negotiated);
    let accepted_at = conversation.entrance.as_ref().map_or(now, |entrance| entrance.came);
    shared.grants.on_attached(&attached, accepted_at);
    conversation.stage = Stage::Attached(attached);
    // The client's next connection may go on.
    conversation.entrance = None;
}

fn log_connected(conversation: &Conversation, negotiated: &Negotiated) {
    let client = negotiated.client_id.as_str();
    let user = negotiated.user.as_deref();
    let address = conversation.connection.arrival().map(|arrival| display(arrival.address));
    let version = negotiated.version;
    let listener = conversation.settings.listener.as_deref();
    let security = conversation.entrance.as_ref().and_then(|entrance| entrance.security.as_deref());
    let tls = security.and_then(|security| security.tls_version.as_deref());
    let cn = security.and_then(|security| security.common_name.as_deref());
    let authority = security.and_then(|security| security.authority.as_deref());
    if conversation.shared.metrics.incidents.tells_connections() {
        info!(target: LOG_TARGET, client, user, address, %version, listener, tls, cn, authority, "client connected");
    } else {
        debug!(target: LOG_TARGET, client, user, address, %version, listener, tls, cn, authority, "client connected");
    }
}
