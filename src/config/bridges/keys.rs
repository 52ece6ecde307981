//! The keys of bridges and their rules, each with the types that have it.

use flockmq_bridges::settings::BridgeKind::{self, InfluxDb, Kafka, Mqtt, Postgres, Pulsar, Webhook};

use crate::config::error::ConfigError;
use crate::config::section::{Place, Reader, Section};

type Keys = &'static [(&'static [&'static str], &'static [BridgeKind])];

const BRIDGES: &[BridgeKind] = &[Mqtt, Kafka, Pulsar, Postgres, InfluxDb];
const ALL: &[BridgeKind] = &[Mqtt, Kafka, Pulsar, Postgres, InfluxDb, Webhook];
/// The types that have both directions.
const BROKERS: &[BridgeKind] = &[Mqtt, Kafka, Pulsar];

const OF_BRIDGE: Keys = &[
    (&["name", "enabled", "workers", "user", "password", "password_file", "token_file"], ALL),
    (&["cafile", "cert", "key", "alpn", "timeout", "max_retry_delay", "max_inflight"], ALL),
    (&["max_message_rate", "max_queue", "max_queue_bytes", "queue_drop", "queue_qos0"], ALL),
    (&["dead_letter", "start_delay", "proxy"], ALL),
    (&["type", "servers"], BRIDGES),
    (&["client_id", "version", "clean_start", "session_expiry", "keep_alive"], &[Mqtt]),
    (&["try_private", "max_packet_size", "will", "state_topic"], &[Mqtt]),
    (&["group", "compression"], &[Kafka, Pulsar]),
    (&["sasl"], &[Kafka]),
    (&["url", "method", "batch", "secret_file"], &[Webhook]),
];

const OF_OUT: Keys = &[
    (&["source", "when", "skip_levels", "events", "qos"], ALL),
    (&["target"], &[Mqtt, Kafka, Pulsar, InfluxDb]),
    (&["body", "format", "headers"], &[Mqtt, Kafka, Pulsar, Webhook]),
    (&["retain"], &[Mqtt]),
    (&["partition_key"], &[Kafka, Pulsar]),
    (&["sql"], &[Postgres]),
    (&["tags", "fields", "integers", "time"], &[InfluxDb]),
];

const OF_IN: Keys = &[
    (&["source", "when", "skip_levels", "target", "body", "qos", "retain"], BROKERS),
    (&["start"], &[Kafka, Pulsar]),
];

/// A kind of section.
pub(super) struct Layout {
    pub(super) name: &'static str,
    keys: &'static [Keys],
    kinds: &'static [BridgeKind],
}

pub(super) const BRIDGE: Layout = Layout { name: "bridge", keys: &[OF_BRIDGE], kinds: BRIDGES };
pub(super) const OUT: Layout = Layout { name: "bridge.out", keys: &[OF_OUT], kinds: BRIDGES };
pub(super) const IN: Layout = Layout { name: "bridge.in", keys: &[OF_IN], kinds: BROKERS };
pub(super) const WEBHOOK: Layout = Layout { name: "webhook", keys: &[OF_BRIDGE, OF_OUT], kinds: &[Webhook] };

impl Layout {
    /// Makes the keys known to the reader, and hands it the unknown ones of these sections. Returns whether there are none.
    pub(super) fn screen(&self, reader: &mut Reader, sections: &[Section]) -> bool {
        reader.screen(self.name, self.keys_of(self.kinds).collect(), sections)
    }

    /// Fails if the section has a key that only other types have.
    pub(super) fn refuse_foreign(&self, section: &Section, kind: BridgeKind) -> Result<(), ConfigError> {
        let sentence = format!("a bridge of the type {:?} has no such key", kind.name());
        section.refuse(|key| !self.keys_of(&[kind]).any(|own| own == key), &sentence)
    }

    /// The source location of each key, which for an unset one is that of the section.
    pub(super) fn places(&self, section: &Section) -> Vec<Place> {
        self.keys_of(self.kinds).map(|key| section.place_of(key)).collect()
    }

    fn keys_of(&self, kinds: &[BridgeKind]) -> impl Iterator<Item = &'static str> {
        let groups =
            self.keys.iter().copied().flatten().filter(|(_, own)| kinds.iter().any(|it| own.contains(it)));
        groups.flat_map(|(keys, _)| keys.iter().copied())
    }
}
