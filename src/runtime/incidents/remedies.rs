//! A remedy for each reason for which clients are turned away or lose messages.

/// Advice for the operator, looked up by the reason's name in metrics and logs; empty if the reason explains
/// itself.
#[must_use]
pub fn remedy(reason: &str) -> &'static str {
    match reason {
        // Reason codes of MQTT.
        "BadUserNameOrPassword" => {
            "check the user name and password; `flockmq users passwd USER` sets a new password, or `flockmq passwd \
             FILE USER` in a file"
        }
        "ClientIdentifierNotValid" => {
            "give the client a client ID that is not empty and no longer than mqtt.max_client_id_len"
        }
        "UnsupportedProtocolVersion" => "set the client to MQTT 3.1, 3.1.1 or 5.0",
        "BadAuthenticationMethod" => "use a user name and a password, or SCRAM-SHA-256",
        "NotAuthorized" => {
            "`flockmq users` lists the users, and `flockmq auth try --user USER --topic TOPIC` shows the deciding ACL \
             rule; a subscription whose filter covers a denied topic needs auth.subscribe = filter"
        }
        "shared_name" => "give each device a unique client ID",
        "Banned" => "`flockmq bans` lists and removes bans",
        "PacketTooLarge" => {
            "raise mqtt.max_packet_size to accept such packets; a CONNECT may have 64 KiB at most"
        }
        "TopicNameInvalid" | "TopicFilterInvalid" => {
            "the topic is empty, has a wildcard in the wrong place, or violates mqtt.max_topic_levels, \
             mqtt.max_topic_len or mqtt.refuse_control_characters"
        }
        "KeepAliveTimeout" => "the network was down, or the client sent nothing within its keep alive",
        "ReceiveMaximumExceeded" => "the client sends more unacknowledged messages than the CONNACK allows",
        "QuotaExceeded" => {
            "a limit is reached, memory is short, or the data directory is not writable: see the surrounding log lines"
        }
        "RetainNotSupported" => "mqtt.retain_available is false",
        "QosNotSupported" => "mqtt.max_qos is lower",
        "ServerBusy" => {
            "too many clients are connecting at the same time: they are accepted one after the other"
        }
        "AdministrativeAction" => "an operator has disconnected or banned it",
        "MalformedPacket" | "ProtocolError" => {
            "the client violates the MQTT protocol: look for a newer version of its software"
        }
        // Reasons for refusing a connection or message that are not MQTT reason codes.
        "anonymous" => "add a user with `flockmq users add`, or set auth.allow_anonymous = true",
        "enhanced_authentication" => {
            "check the user name and password of the SCRAM login; if they are correct, the Will is not allowed or \
             the client ID belongs to another user"
        }
        "other_user" => {
            "the client ID belongs to another user: give the client a unique one, or see auth.bind_sessions"
        }
        "other_tenant" => {
            "a client of another mountpoint has this client ID: give the client a unique one, or set \
             mqtt.mount_client_ids"
        }
        "other_user_or_tenant" => {
            "another user, or a client of another mountpoint, has this client ID: give the client a unique one, or \
             see auth.bind_sessions and mqtt.mount_client_ids"
        }
        "reserved_client_id" => {
            "client IDs of the form tenant:MOUNTPOINT+NAME or $bridge/NAME are reserved: give the client a different \
             one"
        }
        "version_not_allowed" => {
            "set the client to a version of MQTT that is in mqtt.versions, or add its version there"
        }
        "keep_alive_too_long" => "give the client a Keep Alive from 1 to mqtt.max_keep_alive",
        "empty_client_id" => "give the client a client ID, or set mqtt.allow_zero_length_clientid = true",
        "client_id_prefix" => "give the client a client ID that begins with mqtt.client_id_prefix",
        "user_name_missing" => "give the client a user name: mqtt.use_username_as_clientid needs one",
        "will_too_large" | "payload_too_large" => "send a smaller payload, or raise mqtt.max_payload_size",
        "node_connections_max" => "raise sessions.max_connections, which counts all listeners together",
        "will_not_allowed" => {
            "the ACL does not let the client publish its Will: `flockmq explain` shows the rule"
        }
        "connections_max" => "raise listener.max_connections, or the process's limit of open files",
        "handshakes_max" | "handshake_put_out" => {
            "too many connections send nothing: find out which host opens them"
        }
        "connect_timeout" => {
            "it connected and sent no CONNECT: a health check, or a protocol other than MQTT"
        }
        "login_timeout" => {
            "its login was still being checked at listener.connect_timeout: raise that, or use a cheaper hash or a \
             faster auth source"
        }
        "exchange_timeout" => "it began a SCRAM login, and did not finish it within listener.connect_timeout",
        "session_timeout" => {
            "its session was still with an earlier connection or another node at listener.connect_timeout: see `flockmq cluster status`"
        }
        "session_away" => "its session is on a node that this one cannot reach: see `flockmq cluster status`",
        "source_refused" => "`flockmq auth try` shows how the auth sources respond to this login",
        "auth_unavailable" => "`flockmq auth status` shows the failing auth source and the cause",
        "MaximumConnectTime" => "the client must reconnect with a new token",
        "not_connect" => "it uses another protocol, or its software is broken",
        "tls" => {
            "the client uses TLS, and this listener does not: turn it off in the client, or use a listener of type \
             tls or wss"
        }
        "http" => "that is a web browser or an MQTT client over WebSocket: use a listener of type ws or wss",
        "not_tls" => {
            "this listener needs TLS: turn it on in the client, as with `mosquitto_pub --cafile` or mqtts://"
        }
        "not_websocket" => "this listener needs WebSocket: give the client a ws:// or wss:// address",
        "websocket_path" => "the client requests a path other than listener.path",
        "websocket_origin" => "the web page is not in listener.allowed_origins",
        "websocket_protocol" => "the client must offer the subprotocol mqtt",
        "certificate_missing" => "give the client a certificate issued by listener.tls.client_ca",
        "certificate_revoked" => "the certificate is revoked in listener.tls.crl: give the client a new one",
        "certificate_invalid" => {
            "the certificate must be issued by listener.tls.client_ca and be valid now; it must be X.509 version 3 \
             and not a CA, unless listener.tls.legacy_certificates is set; a listener.tls.crl needs a list from its \
             issuer"
        }
        "certificate_name" => {
            "the certificate needs exactly one name in the field that is used as the user name"
        }
        "server_not_trusted" => {
            "the client rejects the node's certificate: give it the CA, and use a host name that is in the \
             certificate"
        }
        "tls_incompatible" => "the client needs TLS 1.2 or 1.3 with ECDHE, and AES-GCM or ChaCha20-Poly1305",
        "proxy" => {
            "the load balancer sends the PROXY header: add its address to listener.proxy_protocol_from"
        }
        "proxy_header" | "proxy_source" => {
            "listener.proxy_protocol_from must list the load balancers, and they must send the header"
        }
        "proxy_require" => {
            "the client must meet listener.proxy_require, and the load balancer must report that in a version 2 \
             header"
        }
        "forwarded_header" => {
            "the proxy must append the client's address to one header: set it in listener.forwarded_header"
        }
        "unfinished_bytes" => "too many clients send long CONNECTs at the same time",
        "control_characters" => {
            "mosquitto_sub reconnects endlessly on such a topic: `flockmq retained --remove $'TOPIC'` removes it; \
             mqtt.refuse_control_characters refuses them"
        }
        "topic_refused" => {
            "topics that begin with $ are reserved for the broker; a mosquitto bridge stops publishing its state \
             there with `notifications false`"
        }
        "large_message" => {
            "other brokers accept 1 or 2 MB: clients with little memory should set their Maximum Packet Size, or not \
             subscribe to it"
        }
        "slow_subscriber" => {
            "make the client read and acknowledge faster, or spread its messages over a shared subscription"
        }
        // Messages that are dropped.
        "queue_full" => {
            "the client reads too slowly or has been offline for too long: raise mqtt.max_queue or \
             mqtt.max_queue_bytes, or the same keys of a bridge"
        }
        "outbox_full" => "the client reads too slowly for QoS 0",
        "packet_too_large" => {
            "the packet exceeds the node's free memory, mqtt.max_payload_size or its subscriber's Maximum Packet Size"
        }
        "unreadable" => "the data directory is damaged: `flockmq store check`",
        _ => "",
    }
}
