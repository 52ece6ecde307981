//! The metrics that only this crate changes. Their names and units are part of the outside contract.

use flockmq_runtime::metrics::{Counter, Family, Gauge, label_value};

/// `{listener="…"}`.
pub(crate) type ListenerLabel = [(&'static str, String); 1];

flockmq_runtime::metrics! {
    /// The metrics of listeners.
    pub struct ServerMetrics {
        batching: Gauge = "batching", "1 while the node handles its events in batches";
        connections_delayed: Counter = "connections_delayed", "Connections delayed by `listener.max_connect_rate`";
        connects_held: Counter = "connects_held", "CONNECTs that were held during a fault";
        listener_connections: Family<ListenerLabel, Gauge> = "listener_connections",
            "Open connections, including those in their handshake. Label: `listener`";
        listener_accepted: Family<ListenerLabel, Counter> = "listener_accepted",
            "Connections that were accepted for a handshake. Label: `listener`";
        listener_bytes_received: Family<ListenerLabel, Counter> = "listener_bytes_received",
            "Bytes read from clients. Label: `listener`";
        listener_bytes_sent: Family<ListenerLabel, Counter> = "listener_bytes_sent",
            "Bytes written to clients. Label: `listener`";
    }
}

/// The series of one listener.
pub(crate) struct ListenerMetrics {
    pub(crate) connections: Gauge,
    pub(crate) accepted: Counter,
    pub(crate) bytes_received: Counter,
    pub(crate) bytes_sent: Counter,
}

impl ServerMetrics {
    pub(crate) fn of_listener(&self, name: &str) -> ListenerMetrics {
        let label = [("listener", label_value(name))];
        ListenerMetrics {
            connections: self.listener_connections.get_or_create_owned(&label),
            accepted: self.listener_accepted.get_or_create_owned(&label),
            bytes_received: self.listener_bytes_received.get_or_create_owned(&label),
            bytes_sent: self.listener_bytes_sent.get_or_create_owned(&label),
        }
    }
}
