//! The events of a client that has a session. All are raised under the client's lock, which gives them their order.

use flockmq_mqtt::codec::{ProtocolVersion, Qos};
use flockmq_mqtt::message::{Publication, Step};
use flockmq_mqtt::session::Closing;
use flockmq_mqtt::session::Observation;
use flockmq_mqtt::topic::SubscriptionFilter;
use flockmq_runtime::net::clock;
use flockmq_runtime::workers::{ConnectionDetails, Event, EventKind};

use super::readers::shown;
use super::state::ClientState;
use crate::events::{content_of, is_of_worker};

/// The kinds for which sessions must be observed.
const OF_COPIES: [EventKind; 4] = [
    EventKind::MessageDelivered,
    EventKind::MessageAcked,
    EventKind::MessageDropped,
    EventKind::OfflineMessage,
];

/// Raises an event about this client, unless it is a worker. `complete` adds the fields of the event's kind.
fn emit(state: &ClientState, kind: EventKind, topic: Option<&str>, complete: impl FnOnce(&mut Event)) {
    let (events, session) = (state.queue_metrics.events(), &state.session);
    if !events.wants(kind) || is_of_worker(session.client_id().as_str()) {
        return;
    }
    events.emit(kind, topic, || {
        let mut event = describe(state);
        complete(&mut event);
        event
    });
}

/// The fields that all events of this client have.
pub(crate) fn describe(state: &ClientState) -> Event {
    let (session, arrival) = (&state.session, state.wire.as_ref().and_then(|wire| wire.arrival()));
    Event {
        client_id: Some(session.client_id().as_str().to_owned()),
        user: session.user().map(|user| user.to_string()),
        address: arrival.map(|it| it.address),
        protocol_level: session.version().map(ProtocolVersion::level),
        keep_alive: arrival.map(|it| it.keep_alive),
        clean_start: arrival.map(|it| it.clean_start),
        connection: arrival.map(|it| ConnectionDetails {
            connected_ms: state.queue_metrics.events().unix_ms_of(it.at),
            local_port: state.wire.as_ref().map_or(0, |wire| wire.local_port()),
            session_expiry_s: session.expiry().seconds(),
            epoch_time: state.epoch.time,
        }),
        ..Event::default()
    }
}

/// Raises the events of a connection that has got its session.
pub(crate) fn on_connected(state: &ClientState, is_present: bool) {
    emit(state, EventKind::ClientConnack, None, |event| {
        (event.session_present, event.reason) = (Some(is_present), Some("success".to_owned()));
    });
    if !is_present {
        emit(state, EventKind::SessionCreated, None, |_| {});
    }
    emit(state, EventKind::ClientConnected, None, |event| event.session_present = Some(is_present));
}

/// Raises the event of a connection's end.
pub(super) fn on_disconnected(state: &ClientState, reason: &str, closing: Closing, is_superseded: bool) {
    emit(state, EventKind::ClientDisconnected, None, |event| {
        (event.reason, event.is_superseded) = (Some(reason.to_owned()), is_superseded);
        if let Closing::TakenOver { continues } = closing {
            event.session_present = Some(continues);
        }
    });
}

/// Raises the event of a session's end.
pub(crate) fn on_ended(state: &ClientState, kind: EventKind, reason: &str) {
    emit(state, kind, None, |event| event.reason = Some(reason.to_owned()));
}

/// Raises one of the four events about a subscription.
pub(crate) fn on_subscription(state: &ClientState, kind: EventKind, filter: &SubscriptionFilter, qos: Qos) {
    emit(state, kind, None, |event| event.subscription = Some((shown(filter), qos)));
}

/// Observes the session's copies if a bridge wants their events, and stops otherwise.
pub(crate) fn align_observation(state: &mut ClientState) {
    let is_wanted = OF_COPIES.iter().any(|kind| state.queue_metrics.events().wants(*kind));
    state.session.set_observed(is_wanted && !is_of_worker(state.session.client_id().as_str()));
}

/// Raises the events of the steps that the session's copies have taken since the last call.
#[cold]
pub(super) fn on_observed(state: &mut ClientState) {
    for Observation { step, copy } in state.session.observations().map(std::mem::take).unwrap_or_default() {
        let kind = match step {
            Step::Sent | Step::SentAtMostOnce => EventKind::MessageDelivered,
            Step::Acknowledged | Step::Rejected => EventKind::MessageAcked,
            Step::Queued if !state.is_staying() => EventKind::OfflineMessage,
            _ if step.is_drop() => EventKind::MessageDropped,
            _ => continue,
        };
        let copy = copy.as_ref().map(|(message, qos)| Publication { qos: *qos, ..message.publication() });
        emit(state, kind, copy.map(|it| it.topic.as_str()), |event| {
            event.publisher = copy.and_then(|it| it.publisher).map(str::to_owned);
            event.message = copy.map(|it| content_of(clock::now(), &it));
            event.reason = (step.is_drop() || step == Step::Rejected).then(|| step.name().to_owned());
        });
    }
}
