//! The third step of a CONNECT: claims the client's session from the other nodes, unless it is here or cannot exist.

use std::ops::ControlFlow;
use std::time::Instant;

use flockmq_broker::{Claim, Claimant, Located, SessionRefusal, Wire as _};
use flockmq_mqtt::codec::ReasonCode;
use flockmq_mqtt::session::Negotiated;
use flockmq_runtime::debug;
use flockmq_runtime::net::clock;

use super::LOG_TARGET;
use super::attempt::{Attempt, Pending, Search, hold, suspend, within_connect_timeout};
use super::authenticate::await_sources;
use crate::conversation::{Conversation, End};

/// Why no other node has the client's session.
#[derive(Clone, Copy)]
pub(super) enum Location<'a> {
    /// No claim was needed. The claimant serves to make one if the session leaves before the client is attached.
    Local(Claimant),
    /// The search is over. If a claim is given, the client attaches under its epoch instead of a new one.
    Claimed(Option<&'a Claim>),
}

/// Continues if the client can be attached on this node now. Otherwise breaks with the event to wait for.
pub(super) fn locate<'a>(
    conversation: &Conversation,
    now: Instant,
    attempt: &'a Attempt<'_>,
) -> Result<ControlFlow<Pending, Location<'a>>, End> {
    let claims = conversation.shared.broker.claims();
    let claim_or =
        |claimant: Claimant, location: Location<'a>| match claims.claim_for(&attempt.negotiated, claimant) {
            Some(claim) => ControlFlow::Break(Pending::Claim(Box::new(claim))),
            None => ControlFlow::Continue(location),
        };
    match &attempt.search {
        Search::NotStarted => {
            if attempt.may_claim && needs_hang_up_check(conversation, now) {
                return Ok(ControlFlow::Break(Pending::HangUpCheck));
            }
            let claimant = if attempt.may_claim { claimant_of(conversation) } else { Claimant::default() };
            let is_gone = claimant.has_left.is_some() && !claimant.has_said_more;
            if is_gone && claims.has_peers_to_ask() {
                let client = &attempt.negotiated.client_id;
                debug!(target: LOG_TARGET, %client, "client disconnected before its session was claimed");
                return Err(End::Network);
            }
            Ok(claim_or(claimant, Location::Local(claimant)))
        }
        Search::SessionLeft(claimant) => Ok(claim_or(*claimant, Location::Claimed(None))),
        Search::Claimed { claim, has_hung_up } => {
            // A client that has not simply waited for its CONNACK may have connected to another node since. Under the
            // claim's epoch, this connection loses to that later one.
            let may_be_elsewhere = *has_hung_up || has_sent_more(conversation);
            Ok(ControlFlow::Continue(Location::Claimed(may_be_elsewhere.then_some(&**claim))))
        }
    }
}

/// Whether the CONNECT may be stale, and nobody has checked yet that its client is still connected.
fn needs_hang_up_check(conversation: &Conversation, now: Instant) -> bool {
    let Some(entrance) = &conversation.entrance else { return false };
    entrance.has_end.is_none() && conversation.shared.broker.claims().may_be_old(now, entrance.came)
}

/// Records whether the client has closed its side, unless the connect timeout has passed.
pub(super) async fn check_for_hang_up(conversation: &mut Conversation) -> Result<(), End> {
    within_connect_timeout(conversation, std::future::ready(())).await?;
    conversation.look_for_end();
    Ok(())
}

/// Describes the client's activity since its CONNECT. A client that closed its side without sending more is gone.
/// Otherwise its packets are processed [MQTT5-3.1.4]. After a pause of the process, however, queued CONNECTs may be
/// from clients that are connected to another node by now, and these must not take the session from there.
fn claimant_of(conversation: &Conversation) -> Claimant {
    let has_said_more = has_sent_more(conversation);
    let closed = conversation.entrance.as_ref().filter(|entrance| entrance.has_end == Some(true));
    Claimant { has_said_more, has_left: closed.map(|entrance| entrance.came) }
}

/// Whether the client has sent more than its CONNECT.
fn has_sent_more(conversation: &Conversation) -> bool {
    conversation.has_more || !conversation.tail.is_empty() || conversation.connection.has_bytes()
}

/// Waits for the result of the claim, at most until the connect timeout. Returns `None` if the claim has failed and
/// the CONNECT is held for another attempt.
pub(super) async fn await_claim(
    conversation: &mut Conversation,
    mut negotiated: Box<Negotiated>,
    mut claim: Box<Claim>,
) -> Result<Option<Attempt<'static>>, End> {
    let began = clock::now();
    let mut has_hung_up = false;
    let located = loop {
        tokio::select! {
            located = claim.located() => break located,
            () = conversation.connection.overdue() => return Err(conversation.on_session_overdue()),
            () = conversation.connection.hung_up(), if !has_hung_up => {
                has_hung_up = true;
                let claimant = Claimant { has_left: Some(clock::now()), ..claimant_of(conversation) };
                if !claimant.has_said_more {
                    return Err(End::Network);
                }
                claim.note(claimant);
            }
        }
    };
    let waited = clock::now().saturating_duration_since(began);
    conversation.shared.metrics.takeover_seconds.observe(waited.as_secs_f64());
    if let Located::Refused(refusal) = located {
        let retry = on_claim_refused(conversation, &negotiated, refusal, has_hung_up)?;
        suspend(conversation, negotiated, retry)?;
        return Ok(None);
    }
    // The session that has arrived may have subscriptions on which a source decides.
    if conversation.shared.broker.grants().must_ask_first(&negotiated) {
        negotiated = await_sources(conversation, negotiated, None).await?;
    }
    Ok(Some(Attempt { search: Search::Claimed { claim, has_hung_up }, ..Attempt::new(negotiated) }))
}

/// Holds the CONNECT if the fault is transient and the client still waits. Refuses the client otherwise.
fn on_claim_refused(
    conversation: &mut Conversation,
    negotiated: &Negotiated,
    refusal: SessionRefusal,
    has_hung_up: bool,
) -> Result<Pending, End> {
    let taken_over = ReasonCode::SessionTakenOver.name();
    match refusal {
        SessionRefusal::OtherUser => {
            Err(conversation.refuse_connect(ReasonCode::NotAuthorized, "other_user"))
        }
        SessionRefusal::Unavailable(cause) if !has_hung_up => hold(conversation, cause),
        SessionRefusal::Unavailable(cause) => {
            Err(conversation.refuse_connect(ReasonCode::ServerUnavailable, cause))
        }
        SessionRefusal::Superseded if negotiated.clean_start => {
            conversation.shared.count_refused(taken_over);
            // The socket is empty, so packets of a few bytes fit or the connection is broken.
            conversation.shared.metrics.packets_sent.inc();
            _ = conversation.connection.try_write(&negotiated.turn_away());
            Err(End::Ours)
        }
        // The winner may be a connection that the client has given up. A CONNACK without Session Present would make
        // the client discard its own state.
        SessionRefusal::Superseded => {
            Err(conversation.refuse_connect(ReasonCode::ServerUnavailable, taken_over))
        }
    }
}
