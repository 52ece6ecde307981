//! The table of how each type of bridge is read. `keys` has the table of their keys.

use flockmq_bridges::rules::{Target, check_kafka_topic, parse_filter, parse_kafka_target};
use flockmq_bridges::server::Server;
use flockmq_bridges::settings::{BridgeKind, BridgeSettings, Login};
use flockmq_bridges::template::{SqlTemplate, Template};

use super::{connection, needed, own, rules};
use crate::config::error::ConfigError;
use crate::config::keys::bridges as key;
use crate::config::kind::parsed;
use crate::config::section::Section;

type ParseServer = fn(BridgeKind, &str, bool) -> Result<(Server, Login), String>;

/// One row.
pub(super) struct Syntax {
    pub(super) kind: BridgeKind,
    /// Reads an entry of `servers`. The flag says that the section has keys for TLS.
    pub(super) server: ParseServer,
    /// Whether its client has one setting for TLS with all servers.
    pub(super) has_one_security: bool,
    /// Reads and checks the type's own keys. The servers and the account have been read before.
    pub(super) own: fn(&mut Section, &mut BridgeSettings) -> Result<(), ConfigError>,
    /// Reads the destination of a rule `out`.
    pub(super) target: fn(&mut Section) -> Result<Target, ConfigError>,
    /// Checks the `source` of a rule `in`; `None` if the type only sends.
    pub(super) source: Option<CheckSource>,
    /// The keys of the connection that the type's client lacks, and the error for them.
    pub(super) lacks: (&'static [&'static str], &'static str),
}

pub(super) type CheckSource = fn(&str) -> Result<(), String>;

const MQTT: Syntax = Syntax {
    kind: BridgeKind::Mqtt,
    server: Server::parse,
    has_one_security: false,
    own: own::read_mqtt,
    target: |section| {
        rules::target_template(section, key::OUT_TARGET, Template::parse_topic).map(Target::Topic)
    },
    source: Some(|filter| parse_filter(filter).map(drop)),
    lacks: (&[], ""),
};

/// The values of the key `type`. A webhook has a section of its own.
pub(super) static TYPES: [Syntax; 6] = [
    MQTT,
    Syntax {
        kind: BridgeKind::Kafka,
        has_one_security: true,
        own: own::read_kafka,
        target: |section| {
            rules::target_template(section, key::OUT_TARGET, parse_kafka_target).map(Target::Topic)
        },
        source: Some(|topic| one_topic(topic).and_then(|()| check_kafka_topic(topic).map_err(str::to_owned))),
        ..MQTT
    },
    Syntax {
        kind: BridgeKind::Pulsar,
        own: own::read_pulsar,
        source: Some(one_topic),
        lacks: (
            &[key::CERT, key::KEY, key::ALPN],
            "the Pulsar client supports neither client certificates nor ALPN",
        ),
        ..MQTT
    },
    Syntax {
        kind: BridgeKind::Postgres,
        server: connection::postgres_server,
        own: |_, _| Ok(()),
        target: |section| needed(section, key::OUT_SQL, parsed(SqlTemplate::parse)).map(Target::Sql),
        source: None,
        ..MQTT
    },
    Syntax {
        kind: BridgeKind::InfluxDb,
        server: connection::influxdb_server,
        own: |_, _| Ok(()),
        target: |section| rules::read_point(section).map(Target::Point),
        source: None,
        ..MQTT
    },
    Syntax {
        kind: BridgeKind::Local,
        target: |section| rules::local_target(section, key::OUT_TARGET).map(Target::Topic),
        own: own::read_local,
        source: None,
        ..MQTT
    },
];

fn one_topic(topic: &str) -> Result<(), String> {
    if topic.contains(['+', '#', '*', '$']) {
        Err("expected one topic, without wildcards".to_owned())
    } else {
        Ok(())
    }
}
