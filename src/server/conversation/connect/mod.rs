//! Takes a client from its CONNECT to its session. Start reading at [`connect`].
//!
//! Most CONNECTs wait for nothing. They are handled within the read that delivers them, so that the CONNACK and the
//! responses to the packets behind the CONNECT leave in one write. [`connect`] is therefore not `async`. A step that
//! has to wait returns a [`Pending`], which is stored in the connection. The connection's task then calls [`resume`],
//! which awaits it and calls [`connect`] again.

mod attach;
mod attempt;
mod authenticate;
mod locate;
mod wait;

use std::ops::ControlFlow;
use std::time::Instant;

use flockmq_broker::{Burst, Candidate};
use flockmq_mqtt::codec::{Auth, Connect};

use self::attach::{Outcome, attach};
pub(super) use self::attempt::Pending;
use self::attempt::{Attempt, Trigger, suspend};
use self::authenticate::authenticate;
use self::locate::locate;
pub(super) use self::wait::follows_older;
use self::wait::wait;
use super::{Conversation, End, Stage};
use crate::transport::Security;

/// The target of this module's log lines. Users name it in `log.level`, so it does not follow the module's path.
const LOG_TARGET: &str = "flockmq::server::conversation::admitted";

/// Advances a CONNECT until the client is attached, is refused, or has to wait.
fn connect(
    conversation: &mut Conversation,
    now: Instant,
    trigger: Trigger<'_>,
    burst: &mut Burst,
) -> Result<(), End> {
    let Some(mut attempt) = authenticate(conversation, trigger)? else { return Ok(()) };
    // No lock is held from one step to the next. The loop repeats if another connection or another node has
    // reached the session in between.
    let pending = loop {
        if let Some(pending) = wait(conversation, &mut attempt)? {
            break pending;
        }
        let location = match locate(conversation, now, &attempt)? {
            ControlFlow::Continue(location) => location,
            ControlFlow::Break(pending) => break pending,
        };
        match attach(conversation, now, &attempt, location, burst)? {
            Outcome::Attached => return Ok(()),
            Outcome::Held(pending) => break pending,
            Outcome::LostRace(search) => attempt.search = search,
        }
    };
    suspend(conversation, attempt.negotiated, pending)
}

/// Handles a CONNECT packet. One that passes the listener's connect rate and restrictions goes on to [`connect`].
pub(super) fn on_connect(
    conversation: &mut Conversation,
    now: Instant,
    packet: &Connect<'_>,
    burst: &mut Burst,
) -> Result<(), End> {
    authenticate::record_connect(conversation, packet);
    if let Some(retry_after) = conversation.busy() {
        return authenticate::refuse_busy(conversation, now, retry_after);
    }
    let mut security = Security::default();
    let described = conversation.connection.socket().describe(&mut security);
    described.map_err(|error| conversation.on_transport_error(&error))?;
    let certified = security.user_name.clone();
    let packet = conversation.screen(packet, certified.as_deref())?;
    let outcome = connect(conversation, now, Trigger::Connect(&packet, security), burst);
    // From here on, other connections find this client through the broker or the connect queue.
    if let Some(entrance) = &mut conversation.entrance {
        entrance.newcomer = None;
    }
    outcome
}

/// Handles the client's response to a challenge of enhanced authentication [MQTT5-4.12].
pub(super) fn on_auth(
    conversation: &mut Conversation,
    now: Instant,
    candidate: Box<Candidate>,
    packet: &Auth<'_>,
    burst: &mut Burst,
) -> Result<(), End> {
    connect(conversation, now, Trigger::Auth(candidate, packet), burst)
}

/// Awaits whatever holds up the CONNECT, then continues it. The CONNECT may have to wait again afterwards.
pub(super) async fn resume(conversation: &mut Conversation) -> Result<(), End> {
    if conversation.is_behind() {
        return wait::let_older_go_first(conversation).await;
    }
    if let Stage::TurnedAway(until) = conversation.stage {
        return Err(authenticate::refuse_busy_at(conversation, until).await);
    }
    let Stage::Waiting(negotiated, pending) = std::mem::replace(&mut conversation.stage, Stage::Refused)
    else {
        return Ok(());
    };
    // The futures of logins and claims are large. They are boxed so that the other waits do not pay for them.
    match *pending {
        Pending::Password(check) => {
            let negotiated = Box::pin(authenticate::await_password(conversation, negotiated, *check)).await?;
            proceed(conversation, Attempt::new(negotiated))
        }
        Pending::Sources(login) => {
            let negotiated = Box::pin(authenticate::await_sources(conversation, negotiated, login)).await?;
            proceed(conversation, Attempt::new(negotiated))
        }
        Pending::EarlierConnect(turn) => {
            wait::await_earlier_connect(conversation, turn).await?;
            proceed(conversation, Attempt::new(negotiated))
        }
        Pending::LastPackets(mut last_packets) => {
            wait::await_last_packets(conversation, &mut last_packets).await?;
            proceed(conversation, Attempt { awaited: Some(&last_packets), ..Attempt::new(negotiated) })
        }
        Pending::Retry { at, cause } => match wait::await_retry(conversation, at, cause).await? {
            Some(pending) => suspend(conversation, negotiated, pending),
            None => proceed(conversation, Attempt::new(negotiated)),
        },
        Pending::HangUpCheck => {
            locate::check_for_hang_up(conversation).await?;
            proceed(conversation, Attempt::new(negotiated))
        }
        Pending::Claim(claim) => {
            match Box::pin(locate::await_claim(conversation, negotiated, claim)).await? {
                Some(attempt) => proceed(conversation, attempt),
                None => Ok(()),
            }
        }
    }
}

/// Continues a CONNECT whose wait is over, then handles the packets that were buffered behind it.
fn proceed(conversation: &mut Conversation, attempt: Attempt<'_>) -> Result<(), End> {
    conversation.in_burst(|conversation, now, burst| {
        connect(conversation, now, Trigger::Resumed(attempt), burst)?;
        conversation.on_backlog(now, burst)
    })
}
