//! A remedy for each reason for which clients are turned away or lose messages.

/// Advice for the operator, looked up by the reason's name in metrics and logs; empty if the reason explains
/// itself.
#[must_use]
pub fn remedy(reason: &str) -> &'static str {
    match reason {
        // Reason codes of MQTT.
        "BadUserNameOrPassword" => {
            "check the name and the password; `flockmq passwd FILE USER` sets a new one"
        }
        "ClientIdentifierNotValid" => {
            "give the client an identifier that is not empty and no longer than mqtt.max_client_id_len"
        }
        "UnsupportedProtocolVersion" => "set the client to MQTT 3.1, 3.1.1 or 5.0",
        "BadAuthenticationMethod" => "use a user name and a password, or SCRAM-SHA-256",
        "NotAuthorized" => {
            "the user or the request is not allowed: `flockmq passwd` sets users, `flockmq explain` names rules"
        }
        "shared_name" => "give each device a client identifier of its own",
        "Banned" => "`flockmq bans` lists and lifts bans",
        "PacketTooLarge" => {
            "raise mqtt.max_packet_size if such packets are to be taken; a CONNECT may have 64 KiB at most"
        }
        "TopicNameInvalid" | "TopicFilterInvalid" => {
            "the topic is empty, has a wildcard in the wrong place, or breaks mqtt.max_topic_levels, mqtt.max_topic_len or mqtt.refuse_control_characters"
        }
        "KeepAliveTimeout" => "the network was away, or the client does not send within its keep alive",
        "ReceiveMaximumExceeded" => "the client sends more unacknowledged messages than the CONNACK allows",
        "QuotaExceeded" => {
            "a limit is reached, or the data directory accepts no writes: see the lines around this one"
        }
        "RetainNotSupported" => "mqtt.retain_available is false",
        "QosNotSupported" => "mqtt.max_qos is lower",
        "ServerBusy" => "too many clients connect at the same time: they are admitted one after the other",
        "AdministrativeAction" => "an operator has disconnected or banned it",
        "MalformedPacket" | "ProtocolError" => {
            "the client's software breaks the rules of MQTT: look for a newer version"
        }
        // Reasons for refusing a connection or message that are not MQTT reason codes.
        "anonymous" => "add a user by `flockmq passwd`, or set auth.allow_anonymous = true",
        "enhanced_authentication" => {
            "check the name and the password of the SCRAM login; if they are right, the Will is not allowed or the client identifier is another user's"
        }
        "other_user" => {
            "the client identifier is another user's: give the client its own, or see auth.bind_sessions"
        }
        "will_not_allowed" => {
            "the rules do not let the client publish its Will: `flockmq explain` names the rule"
        }
        "connections_max" => "raise listener.max_connections, or the limit of open files of the process",
        "handshakes_max" | "handshake_put_out" => {
            "too many connections send nothing: find out which host opens them"
        }
        "connect_timeout" => {
            "it connected and sent no CONNECT: a health check, or another protocol than MQTT"
        }
        "not_connect" => "it speaks another protocol, or its software is broken",
        "tls" => {
            "the client uses TLS, and this port is plain TCP: turn it off at the client, or connect to the balancer"
        }
        "http" => "that is a web browser or an MQTT client over WebSocket: this port is plain TCP",
        "proxy" => "the balancer sends the PROXY header: name its address in listener.proxy_protocol_from",
        "proxy_header" | "proxy_source" => {
            "listener.proxy_protocol_from names the balancers, and these send the header"
        }
        "unfinished_bytes" => "too many clients send long CONNECTs at the same time",
        "control_characters" => {
            "mosquitto_sub reconnects for ever on such a topic: `flockmq retained --remove $'TOPIC'` removes it; mqtt.refuse_control_characters refuses them"
        }
        "topic_refused" => {
            "topics that begin with $ are the node's own; a mosquitto bridge stops publishing its state there with `notifications false`"
        }
        "large_message" => {
            "other brokers take 1 or 2 MB: clients with little memory should set their Maximum Packet Size, or not subscribe to it"
        }
        // Messages that are dropped.
        "queue_full" => {
            "the client reads too slowly or is away for too long: raise mqtt.max_queue or mqtt.max_queue_bytes"
        }
        "outbox_full" => "the client reads too slowly for QoS 0",
        "packet_too_large" => "the client takes no larger packets: its Maximum Packet Size",
        "unreadable" => "the data directory is damaged: `flockmq store check`",
        _ => "",
    }
}
