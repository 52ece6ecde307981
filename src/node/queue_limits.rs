//! The queue limits of sessions that do not get theirs from a CONNECT.

use flockmq_broker::Broker;
use flockmq_mqtt::session;
use flockmq_server as server;

use crate::config::Config;

/// The limits for sessions whose client has not connected yet. The listener is unknown, so the largest queue
/// limits apply.
pub(super) fn widest(listeners: &server::Settings, session: &session::Settings) -> session::Settings {
    let own = listeners.listeners.iter().filter_map(|listener| listener.session.as_ref());
    own.fold(session.clone(), |widest, settings| widest.with_wider_queue(settings).unwrap_or(widest))
}

/// Gives existing sessions the queue limits that a reload has raised. A full queue's client may not connect for days.
pub(super) fn renew(broker: &Broker, before: &Config, config: &Config) {
    let of_listeners = |config: &Config| -> Vec<session::Settings> {
        let limits = |listener: &server::Listener| session::Settings {
            listener: Some(listener.name.as_str().into()),
            ..listener.session.as_ref().unwrap_or(&config.session).clone()
        };
        std::iter::once(widest(&config.server, &config.session))
            .chain(config.server.listeners.iter().map(limits))
            .collect()
    };
    let (old, mut new) = (of_listeners(before), of_listeners(config));
    if old.iter().zip(&new).any(|(old, new)| old.with_wider_queue(new).is_some()) {
        let away = new.remove(0);
        broker.clients().raise_queue_limits(&away, &new);
    }
}
