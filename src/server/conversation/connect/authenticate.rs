//! The first step of a CONNECT: decides whether the client may connect, and as which user.

use std::sync::Arc;
use std::time::{Duration, Instant};

use flockmq_broker::external::{Login, without_token};
use flockmq_broker::{Admission, PasswordCheck, Wire as _};
use flockmq_mqtt::codec::{Connect, ReasonCode};
use flockmq_mqtt::session::Negotiated;

use super::attempt::{Attempt, Pending, Trigger, suspend};
use crate::conversation::auth_waits::LoginWait;
use crate::conversation::{Conversation, End, Stage};
use crate::transport::Security;

/// Longest delay before a client is told that the node is busy.
const BUSY_DELAY_MAX: Duration = Duration::from_secs(2);

/// Authenticates the client. Returns `None` if the decision needs a password check, an auth source or another AUTH
/// packet. The connection's stage then says which.
pub(super) fn authenticate<'a>(
    conversation: &mut Conversation,
    trigger: Trigger<'a>,
) -> Result<Option<Attempt<'a>>, End> {
    let admission = match trigger {
        Trigger::Resumed(attempt) => return Ok(Some(attempt)),
        Trigger::Connect(packet, security) => {
            let is_enhanced = packet.properties.authentication_method.is_some();
            let admission = admit(conversation, packet, security);
            admission.map_err(|reason| refuse(conversation, reason, is_enhanced))?
        }
        Trigger::Auth(candidate, packet) => {
            let admission = conversation.shared.broker.gatekeeper().on_auth(*candidate, packet);
            admission.map_err(|reason| refuse(conversation, reason, true))?
        }
    };
    match admission {
        Admission::Granted(negotiated) => return Ok(Some(Attempt::new(negotiated))),
        Admission::Password(negotiated, check) => {
            suspend(conversation, negotiated, Pending::Password(Box::new(check)))?;
        }
        Admission::Source(negotiated, login) => {
            suspend(conversation, negotiated, Pending::Sources(Some(login)))?;
        }
        Admission::Challenged(candidate, challenge) => {
            conversation.stage = Stage::Proving(candidate);
            send_challenge(conversation, &challenge)?;
        }
    }
    Ok(None)
}

/// Presents the CONNECT and the client's certificate to the broker, and keeps the transport's properties for the auth
/// sources and the log.
fn admit(
    conversation: &mut Conversation,
    packet: &Connect<'_>,
    security: Security,
) -> Result<Admission, ReasonCode> {
    let address = conversation.entrance.as_ref().map(|entrance| entrance.address.ip());
    let gatekeeper = conversation.shared.broker.gatekeeper();
    let random = rand::random();
    let admission = match &security.user_name {
        Some(user) => gatekeeper.admit_certified(packet, &conversation.settings, random, address, user),
        None => gatekeeper.admit(packet, &conversation.settings, random, address),
    };
    if let Some(entrance) = &mut conversation.entrance
        && security != Security::default()
    {
        if let Some((names, user)) = entrance.names.as_mut().zip(security.user_name.clone()) {
            names.1 = Some(user);
        }
        entrance.security = Some(Box::new(security));
    }
    admission
}

fn refuse(conversation: &Conversation, reason: ReasonCode, is_enhanced: bool) -> End {
    let has_failed_exchange = is_enhanced && reason == ReasonCode::NotAuthorized;
    let cause = if has_failed_exchange { "enhanced_authentication" } else { "" };
    conversation.refuse_connect(reason, cause)
}

fn send_challenge(conversation: &Conversation, challenge: &[u8]) -> Result<(), End> {
    conversation.shared.metrics.packets_sent.inc();
    // Only challenges were written so far and each was answered, so a few bytes fit in the socket buffer.
    match conversation.connection.try_write(challenge) {
        Ok(written) if written == challenge.len() => Ok(()),
        Ok(_) | Err(_) => Err(End::Network),
    }
}

/// Waits for the password check, at most until the connect timeout.
pub(super) async fn await_password(
    conversation: &mut Conversation,
    mut negotiated: Box<Negotiated>,
    check: PasswordCheck,
) -> Result<Box<Negotiated>, End> {
    let outcome = login_wait(conversation).check_password(*negotiated, check).await;
    *negotiated = conversation.or_refuse(outcome).await?;
    Ok(negotiated)
}

/// Waits for the auth sources, at most until the connect timeout.
pub(super) async fn await_sources(
    conversation: &mut Conversation,
    mut negotiated: Box<Negotiated>,
    login: Option<Box<Login>>,
) -> Result<Box<Negotiated>, End> {
    let outcome = login_wait(conversation).ask_sources(*negotiated, login).await;
    *negotiated = conversation.or_refuse(outcome).await?;
    Ok(negotiated)
}

fn login_wait(conversation: &mut Conversation) -> LoginWait<'_> {
    let has_read_more = conversation.has_more || !conversation.tail.is_empty();
    LoginWait {
        shared: &conversation.shared,
        connection: &conversation.connection,
        entrance: conversation.entrance.as_deref_mut(),
        has_read_more,
        hold_max: conversation.settings.connect_hold_max,
    }
}

/// Raises the event of the CONNECT, and keeps what a refusal needs: the client's version, names and packet size limit.
pub(super) fn record_connect(conversation: &mut Conversation, packet: &Connect<'_>) {
    conversation.version = packet.version;
    let Some(entrance) = &mut conversation.entrance else { return };
    entrance.packet_size_max = packet.properties.packet_size_max.map_or(u32::MAX, |size| size.get());
    let user = packet.user_name.filter(|name| !name.is_empty()).map(without_token).map(str::to_owned);
    let gatekeeper = conversation.shared.broker.gatekeeper();
    gatekeeper.report_connect(packet, &conversation.settings, user.as_deref(), entrance.address);
    entrance.names = Some(Box::new((packet.client_id.to_owned(), user)));
}

/// Refuses a client because the connect rate is exceeded. Versions before MQTT 5 have no retry hint and the client
/// would reconnect at once, so their refusal is delayed.
pub(super) fn refuse_busy(
    conversation: &mut Conversation,
    now: Instant,
    retry_after: Duration,
) -> Result<(), End> {
    if conversation.version.has_properties() {
        return Err(conversation.refuse_connect(ReasonCode::ServerBusy, ""));
    }
    conversation.stage = Stage::TurnedAway(now + retry_after.min(BUSY_DELAY_MAX));
    Ok(())
}

/// Sends the delayed refusal at `at`, unless the client disconnects first.
pub(super) async fn refuse_busy_at(conversation: &mut Conversation, at: Instant) -> End {
    let connection = Arc::clone(&conversation.connection);
    tokio::select! {
        () = tokio::time::sleep_until(at.into()) => conversation.refuse_connect(ReasonCode::ServerBusy, ""),
        () = connection.hung_up() => End::Network,
        () = connection.overdue() => conversation.on_overdue(),
    }
}
