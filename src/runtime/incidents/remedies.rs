//! A remedy for each reason for which clients are turned away or lose messages.

/// Advice for the operator, looked up by the reason's name in metrics and logs; empty if the reason explains
/// itself.
#[must_use]
pub fn remedy(reason: &str) -> &'static str {
    match reason {
        // Reason codes of MQTT.
        "BadUserNameOrPassword" => {
            "check the name and the password; `flockmq users passwd USER` sets a new one, or `flockmq passwd FILE USER` in a file"
        }
        "ClientIdentifierNotValid" => {
            "give the client an identifier that is not empty and no longer than mqtt.max_client_id_len"
        }
        "UnsupportedProtocolVersion" => "set the client to MQTT 3.1, 3.1.1 or 5.0",
        "BadAuthenticationMethod" => "use a user name and a password, or SCRAM-SHA-256",
        "NotAuthorized" => {
            "the user or the request is not allowed: `flockmq users` lists users, `flockmq explain` names rules; a filter that covers a denied topic needs auth.subscribe = filter"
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
        "anonymous" => "add a user by `flockmq users add`, or set auth.allow_anonymous = true",
        "enhanced_authentication" => {
            "check the name and the password of the SCRAM login; if they are right, the Will is not allowed or the client identifier is another user's"
        }
        "other_user" => {
            "the client identifier is another user's: give the client its own, or see auth.bind_sessions"
        }
        "other_tenant" => {
            "a client of another mountpoint has this identifier: give the client its own, or set mqtt.mount_client_ids"
        }
        "other_user_or_tenant" => {
            "another user, or a client of another mountpoint, has this identifier: give the client its own, or see auth.bind_sessions and mqtt.mount_client_ids"
        }
        "reserved_client_id" => {
            "identifiers of the form tenant:MOUNTPOINT+NAME or $bridge/NAME are the node's own: give the client another"
        }
        "version_not_allowed" => {
            "set the client to a version of MQTT that is in mqtt.versions, or add its version there"
        }
        "keep_alive_too_long" => "give the client a Keep Alive from 1 to mqtt.max_keep_alive",
        "empty_client_id" => "give the client an identifier, or set mqtt.allow_zero_length_clientid = true",
        "client_id_prefix" => "give the client an identifier that begins with mqtt.client_id_prefix",
        "user_name_missing" => "give the client a user name: mqtt.use_username_as_clientid needs one",
        "will_too_large" | "payload_too_large" => "send a smaller payload, or raise mqtt.max_payload_size",
        "node_connections_max" => "raise sessions.max_connections, which counts all listeners together",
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
        "login_timeout" => {
            "its login was still being checked at listener.connect_timeout: raise that, or use a cheaper hash or a faster source"
        }
        "exchange_timeout" => "it began a SCRAM login, and did not finish it within listener.connect_timeout",
        "session_timeout" => {
            "its session was still with an earlier connection or another node at listener.connect_timeout: see `flockmq cluster status`"
        }
        "session_away" => "its session is on a node that this one cannot reach: see `flockmq cluster status`",
        "source_refused" => "`flockmq auth try` shows what the sources say to this login",
        "auth_unavailable" => "`flockmq auth status` names the source that fails, and the cause",
        "MaximumConnectTime" => "the client must connect again with a new token",
        "not_connect" => "it speaks another protocol, or its software is broken",
        "tls" => {
            "the client uses TLS, and this listener does not: turn it off at the client, or use a listener of type tls or wss"
        }
        "http" => "that is a web browser or an MQTT client over WebSocket: use a listener of type ws or wss",
        "not_tls" => {
            "this listener needs TLS: turn it on at the client, as with `mosquitto_pub --cafile` or mqtts://"
        }
        "not_websocket" => "this listener needs WebSocket: give the client a ws:// or wss:// address",
        "websocket_path" => "the client asks for another path than listener.path",
        "websocket_origin" => "the web page is not in listener.allowed_origins",
        "websocket_protocol" => "the client must offer the sub-protocol mqtt",
        "certificate_missing" => "give the client a certificate of listener.tls.client_ca",
        "certificate_revoked" => "listener.tls.crl names the certificate: give the client a new one",
        "certificate_invalid" => {
            "the certificate must be from listener.tls.client_ca, valid now, and of X.509 version 3 and no CA itself unless listener.tls.legacy_certificates is set; a listener.tls.crl needs a list of its issuer"
        }
        "certificate_name" => {
            "the certificate needs exactly one name in the field that is to be the user name"
        }
        "server_not_trusted" => {
            "the client rejects the node's certificate: give it the CA, and use a host name that the certificate has"
        }
        "tls_incompatible" => "the client needs TLS 1.2 or 1.3 with ECDHE, and AES-GCM or ChaCha20-Poly1305",
        "proxy" => "the balancer sends the PROXY header: name its address in listener.proxy_protocol_from",
        "proxy_header" | "proxy_source" => {
            "listener.proxy_protocol_from names the balancers, and these send the header"
        }
        "proxy_require" => {
            "the client must meet listener.proxy_require, and the balancer must say so in a version 2 header"
        }
        "forwarded_header" => {
            "the proxy must append the client's address to one header: name it in listener.forwarded_header"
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
        "slow_subscriber" => {
            "make the client read and acknowledge faster, or spread its messages over a shared subscription"
        }
        // Messages that are dropped.
        "queue_full" => {
            "the client reads too slowly or is away for too long: raise mqtt.max_queue or mqtt.max_queue_bytes"
        }
        "outbox_full" => "the client reads too slowly for QoS 0",
        "packet_too_large" => {
            "the client takes no larger packets: its Maximum Packet Size; for a refused publisher, see mqtt.max_payload_size"
        }
        "unreadable" => "the data directory is damaged: `flockmq store check`",
        _ => "",
    }
}
