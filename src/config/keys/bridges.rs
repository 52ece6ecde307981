//! The keys of bridges and webhooks.

use flockmq_bridges::rules::Mapping;
use flockmq_bridges::settings::{
    BridgeSettings, MqttSettings, StreamSettings, WebhookSettings, WillSettings,
};
use flockmq_bridges::template::Expression;

use super::Form::{Inline, Repeated};
use super::Secrecy::{Credential, Private, Secret, Statement, Url};
use super::Type::{Auto, Boolean, Duration, Integer, List, Path, Size, Table, Template, Text, Word};
use super::{Key, Keys, Section, hours, ms, secs};
use crate::config::bridges::{QUEUE_DROPS, local_topic, own, rules, short_text};
use crate::config::kind::{parsed, text, word};

sections! {
    /// A bridge to another system. Repeat the section for each one. See docs/bridges.md.
    BRIDGE in "bridge" for BridgeSettings, form(Repeated).reloadable().managed()
        .sharing(&[MQTT_BRIDGE.declared, STREAM_BRIDGE.declared, CONNECTION.declared])
    {
        /// "mqtt", "kafka", "pulsar", "postgres" or "influxdb", or "local" to republish in this cluster.
        type as TYPE: Word(&["mqtt", "kafka", "pulsar", "postgres", "influxdb", "local"]), example(r#""mqtt""#);
        /// Whether a message goes to the "first" [[bridge.out]] that matches, which is the default, or to "all".
        match: Word(&["first", "all"]), example(r#""first""#)
            => fill(matches_all, word(&[("first", false), ("all", true)]));
        /// The servers, which are tried in order. MQTT also accepts ws:// and wss:// with a path.
        servers as SERVERS: List, example(r#"["mqtts://hub.example.org:8883"]"#).secrecy(Url);
    }

    /// A rule for the messages and events that the bridge above sends. See `match` for overlapping rules.
    BRIDGE_OUT in "bridge.out" for Mapping, form(Repeated).reloadable().sharing(&[RULE.declared]) {
        /// The target topic, or the measurement of InfluxDB; "${topic}" if not set.
        target as OUT_TARGET: Text,
            example(r#""site7/${topic}""#).only(&["mqtt", "kafka", "pulsar", "influxdb", "local"]);
        /// mqtt, local: the Retain flag; as published if not set.
        retain: Boolean, example("false").only(&["mqtt", "local"]) => set_optional(retain);
        /// mqtt, local: whether `qos` also raises the QoS of a message. If not set, true for a local bridge with `qos`.
        fixed_qos as OUT_FIXED_QOS: Boolean, example("true").only(&["mqtt", "local"]);
        /// The properties of the original message that are kept: "all" (default), only the "user" properties, or "none".
        properties: Word(&["all", "user", "none"]), example(r#""all""#).only(&["mqtt", "kafka", "pulsar", "local"])
            => fill(properties, word(rules::PROPERTIES));
        /// kafka, pulsar: the record's key; the client ID if not set.
        partition_key as OUT_PARTITION_KEY: Text,
            example(r#""${clientid}""#).secrecy(Private).only(&["kafka", "pulsar"]);
        /// postgres: the statement, in which each ${…} is a parameter.
        sql as OUT_SQL: Text,
            example(r#""INSERT INTO log VALUES (${id}, ${payload})""#).secrecy(Statement).only(&["postgres"]);
        /// influxdb: the tags, as a table or as one expression whose value is an object.
        tags as OUT_TAGS: Template, example(r#"{ device = "${levels[1]}" }"#).secrecy(Private).only(&["influxdb"]);
        /// influxdb: the fields, likewise. "${json}" takes all members of the payload.
        fields as OUT_FIELDS: Template, example(r#"{ temp = "${json.temp}" }"#).secrecy(Private).only(&["influxdb"]);
        /// influxdb: the fields that are written as integers. All other numbers are floats.
        integers as OUT_INTEGERS: List, example(r#"["temp"]"#).only(&["influxdb"]);
        /// influxdb: the point's time, as RFC 3339 or a number since 1970; the message's arrival if not set.
        time as OUT_TIME: Text, example(r#""${json.ts}""#).secrecy(Private).only(&["influxdb"]);
    }

    /// A rule for the messages that the bridge above receives. The first rule that matches decides.
    BRIDGE_IN in "bridge.in" for Mapping, form(Repeated).reloadable() {
        /// The remote topic filter, or a topic of Kafka or Pulsar; or a list of them.
        source as IN_SOURCE: List, example(r#""site7/commands/#""#).only(&["mqtt", "kafka", "pulsar"]);
        /// An additional condition.
        when: Text, example(r#""json.temp > 30""#).secrecy(Statement).only(&["mqtt", "kafka", "pulsar"])
            => fill_optional(when, parsed(Expression::parse));
        /// The number of leading levels to strip from ${topic}; 0 if not set.
        skip_levels as IN_SKIP_LEVELS: Integer(0, 127), example("0").only(&["mqtt", "kafka", "pulsar"])
            => set(skip_levels);
        /// A different payload: a template, or a table that is sent as JSON.
        body: Template, example(r#"{ celsius = "${json.temp}" }"#).secrecy(Private).only(&["mqtt", "kafka", "pulsar"])
            => fill_optional(body, rules::body);
        /// The highest QoS on an MQTT broker; 1 if not set.
        qos: Integer(0, 2), example("1").only(&["mqtt", "kafka", "pulsar"]) => fill(qos, rules::qos);
        /// The local topic; "${topic}" if not set.
        target as IN_TARGET: Text, example(r#""${topic}""#).only(&["mqtt", "kafka", "pulsar"]);
        /// The Retain flag; as published if not set.
        retain: Boolean, example("false").only(&["mqtt", "kafka", "pulsar"]) => set_optional(retain);
        /// The properties of the original message that are kept: "all" (default), only the "user" properties, or "none".
        properties: Word(&["all", "user", "none"]), example(r#""all""#).only(&["mqtt", "kafka", "pulsar"])
            => fill(properties, word(rules::PROPERTIES));
        /// kafka, pulsar: whether a new group starts at the "latest" record (default) or the "earliest".
        start as IN_START: Word(&["latest", "earliest"]), example(r#""latest""#).only(&["kafka", "pulsar"]);
    }

    /// A bridge to an HTTP service, with a single rule. Repeat the section for each one. See docs/bridges.md.
    WEBHOOK in "webhook" for WebhookSettings, form(Repeated).reloadable().managed()
        .sharing(&[CONNECTION.declared, RULE.declared])
    {
        /// The URL that gets the requests, or a file: URL that gets JSON lines.
        url as WEBHOOK_URL: Text, example(r#""https://app.example.org/hot/${clientid}""#).secrecy(Url);
        /// "POST" (default), "PUT" or "PATCH".
        method as WEBHOOK_METHOD: Word(&["POST", "PUT", "PATCH"]), example(r#""POST""#) => fill(method, own::method);
        /// Maximum number of events per request; 1 if not set. With more, every body is a JSON array.
        batch: Integer(1, 10_000), example("1") => set(batch);
        /// A file with the secret for signatures as in Standard Webhooks.
        secret_file as WEBHOOK_SECRET_FILE: Path, example(r#""/run/secrets/webhook""#).secrecy(Credential).compared()
            => fill_optional(secret, own::signing_secret);
    }

    /// The Will of an MQTT bridge.
    BRIDGE_WILL in "bridge.will" for WillSettings, form(Inline).reloadable() {
        /// Its topic.
        topic as WILL_TOPIC: Text, example(r#""site7/up""#);
        /// Its payload.
        payload as WILL_PAYLOAD: Text, example(r#""0""#).secrecy(Private) => fill(payload, text);
        /// Its QoS.
        qos: Integer(0, 2), example("1") => fill(qos, rules::qos);
        /// Its Retain flag.
        retain: Boolean, example("true") => set(retain);
    }
}

keys! {
    /// The keys of the type `mqtt`.
    MQTT_BRIDGE in "bridge" for MqttSettings {
        /// mqtt: the client ID on the other broker.
        client_id as CLIENT_ID: Text, example(r#""site7""#).only(&["mqtt"]);
        /// mqtt: "5" (default), "3.1.1" or "3.1".
        version: Word(&["5", "3.1.1", "3.1"]), example(r#""5""#).only(&["mqtt"]) => fill(version, own::version);
        /// mqtt: whether each connection starts a new remote session; false if not set. The local queue is kept.
        clean_start: Boolean, example("false").only(&["mqtt"]) => set(clean_start);
        /// mqtt: how long the other broker keeps the session, or "never"; 7d if not set.
        session_expiry: Text, example(r#""7d""#).only(&["mqtt"]) => fill(session_expiry, own::session_expiry);
        /// mqtt: the Keep Alive; 60s if not set.
        keep_alive: Duration(secs(1), secs(65_535)), example(r#""60s""#).only(&["mqtt"]) => set(keep_alive);
        /// mqtt: whether an MQTT 3 connection announces itself as a bridge, which prevents loops; true if not set.
        try_private: Boolean, example("true").only(&["mqtt"]) => set(try_private);
        /// mqtt: the largest packet that is sent.
        max_packet_size: Size(20, 268_435_460), example(r#""128KiB""#).only(&["mqtt"]) => set_optional(packet_size_max);
        /// mqtt: the Will message on the other broker.
        will as WILL: Table,
            example(r#"{ topic = "site7/up", payload = "0", qos = 1, retain = true }"#).secrecy(Private).only(&["mqtt"]);
        /// mqtt: a topic that gets a retained 1 or 0 on both brokers, for the connection state.
        state_topic: Text, example(r#""site7/state""#).only(&["mqtt"]) => fill_optional(state_topic, local_topic);
    }
}

keys! {
    /// The keys of the types `kafka` and `pulsar`.
    STREAM_BRIDGE in "bridge" for StreamSettings {
        /// kafka, pulsar: the consumer group or subscription of [[bridge.in]].
        group as GROUP: Text, example(r#""flock""#).only(&["kafka", "pulsar"]) => fill_optional(group, short_text);
        /// kafka, pulsar: "none" (default), "gzip" (or "zlib"), "lz4", "zstd" or, for kafka, "snappy".
        compression as COMPRESSION: Word(&["none", "gzip", "zlib", "snappy", "lz4", "zstd"]),
            example(r#""none""#).only(&["kafka", "pulsar"]) => fill(compression, word(own::COMPRESSIONS));
        /// kafka: "plain", "scram-sha-256", "scram-sha-512" or "oauthbearer".
        sasl as SASL: Word(&["plain", "scram-sha-256", "scram-sha-512", "oauthbearer"]),
            example(r#""scram-sha-512""#).only(&["kafka"]);
    }
}

keys! {
    /// The keys that bridges and webhooks share.
    CONNECTION in "bridge" for BridgeSettings {
        /// The name in commands, logs and metrics. The queue belongs to the name.
        name as NAME: Text, example(r#""cloud""#);
        /// Whether it runs; true if not set. A disabled one keeps its queue, and adds nothing to it.
        enabled as ENABLED: Boolean, example("true") => set(is_enabled);
        /// The number of workers, each with its own queue, connections and share of the clients; 1 if not set.
        workers as WORKERS: Integer(1, 256), example("1") => set(workers);
        /// The user name for the other system.
        user as USER: Text, example(r#""flock""#).secrecy(Private);
        /// That user's password.
        password as PASSWORD: Text, example(r#""...""#).secrecy(Secret);
        /// A file with the password.
        password_file as PASSWORD_FILE: Path, example(r#""/run/secrets/password""#).secrecy(Credential).compared();
        /// A file with a token instead of a password. It is read again after each failure.
        token_file as TOKEN_FILE: Path, example(r#""/run/secrets/token""#).secrecy(Credential);
        /// The CA certificates for verifying the server. If not set, the system's CAs.
        cafile as CAFILE: Path, example(r#""/etc/flockmq/certs/ca.crt""#);
        /// The client certificate that the node presents.
        cert as CERT: Path, example(r#""/etc/flockmq/certs/client.crt""#);
        /// The private key of `cert`.
        key as KEY: Path, example(r#""/etc/flockmq/certs/client.key""#).secrecy(Credential);
        /// The ALPN protocols that the TLS handshake offers.
        alpn as ALPN: List, example(r#"["mqtt"]"#);
        /// The HTTP proxy, with user:password@ if it needs a login, or "env" for http_proxy, https_proxy and no_proxy.
        proxy as PROXY: Text, example(r#""http://proxy.example.org:3128""#).secrecy(Url);
        /// Timeout for an attempt that makes no progress; 10s if not set.
        timeout as TIMEOUT: Duration(ms(1), hours(24)), example(r#""10s""#) => set(timeout);
        /// Maximum backoff between attempts; 30s if not set.
        max_retry_delay as MAX_RETRY_DELAY: Duration(ms(1), hours(24)), example(r#""30s""#) => set(retry_delay_max);
        /// Maximum number of unacknowledged messages per worker in each direction. If not set, 32 for a webhook, 1000 for
        /// the types mqtt and local, and 10000 for the others, which send batches.
        max_inflight as MAX_INFLIGHT: Integer(1, 65_535), example("32") => set(inflight_max);
        /// Maximum number of messages per second in each direction; 0 (default) is unlimited.
        max_message_rate as MAX_MESSAGE_RATE: Integer(0, 100_000_000), example("0") => set(message_rate_max);
        /// Maximum number of messages in a worker's queue; "auto" if not set.
        max_queue as MAX_QUEUE: Auto(&Integer(1, i64::MAX)), example(r#""auto""#) => set(queue_len_max);
        /// Maximum number of bytes in a worker's queue; "auto" if not set.
        max_queue_bytes as MAX_QUEUE_BYTES: Auto(&Size(1, u64::MAX)), example(r#""auto""#) => set(queue_bytes_max);
        /// Whether a full queue drops the "newest" message (default) or the "oldest". With "never", publishers are refused.
        queue_drop as QUEUE_DROP: Word(&["newest", "oldest", "never"]), example(r#""newest""#)
            => fill(queue_drop, word(QUEUE_DROPS));
        /// Whether QoS 0 messages are queued while the target is unreachable; true if not set.
        queue_qos0 as QUEUE_QOS0: Boolean, example("true") => set(queue_qos0);
        /// The topic for messages that cannot be delivered. The bridge keeps those that no persistent subscriber receives
        /// there. Anyone who may subscribe to it can read them, regardless of the ACL for their original topics.
        dead_letter: Text, example(r#""rejected/cloud""#) => fill_optional(dead_letter, local_topic);
        /// Delay after the node's start before [[bridge.in]] begins to receive messages; 5s if not set.
        start_delay as START_DELAY: Duration(secs(0), hours(24)), example(r#""5s""#) => set(start_delay);
    }
}

keys! {
    /// The keys that a webhook shares with an outgoing rule.
    RULE in "bridge.out" for Mapping {
        /// The local topic filter, or a list of them.
        source as RULE_SOURCE: List, example(r#""sensors/#""#);
        /// An additional condition.
        when: Text, example(r#""json.temp > 30""#).secrecy(Statement) => fill_optional(when, parsed(Expression::parse));
        /// The number of leading levels to strip from ${topic}; 0 if not set.
        skip_levels as RULE_SKIP_LEVELS: Integer(0, 127), example("0") => set(skip_levels);
        /// A different payload: a template, or a table that is sent as JSON.
        body: Template,
            example(r#"{ celsius = "${json.temp}" }"#).secrecy(Private).only(&["mqtt", "kafka", "pulsar", "webhook", "local"])
            => fill_optional(body, rules::body);
        /// The highest QoS on an MQTT broker; 1 if not set. For a local bridge, the QoS of the new message.
        qos as RULE_QOS: Integer(0, 2), example("1") => fill(qos, rules::qos);
        /// The events that are sent; published messages if not set.
        events as RULE_EVENTS: List, example(r#"["message_publish"]"#);
        /// "raw", "flockmq", "rmqtt", "emqx" or "comqtt". If not set, "raw" for the messages of a bridge, and else
        /// "flockmq".
        format as RULE_FORMAT: Word(&["raw", "flockmq", "rmqtt", "emqx", "comqtt"]),
            example(r#""flockmq""#).only(&["mqtt", "kafka", "pulsar", "webhook", "local"]);
        /// Additional headers or User Properties.
        headers as RULE_HEADERS: Table,
            example(r#"{ x-device = "${clientid}" }"#).secrecy(Secret).only(&["mqtt", "kafka", "pulsar", "webhook", "local"]);
    }
}
