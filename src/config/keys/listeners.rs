//! The keys of the listeners.

use flockmq_auth::ListenerSettings;
use flockmq_mqtt::session::Mountpoint;
use flockmq_server::Listener;

use super::Form::{Optional, Repeated};
use super::Scope::InheritedNode;
use super::Type::{Boolean, Duration, Integer, List, Path, Size, Table, Text, Word};
use super::{Key, Keys, Section, hours, ms, secs};
use crate::config::kind::{self, parsed};

sections! {
    /// A listener for MQTT clients. Repeat the section for more listeners.
    LISTENER in "listener" for Listener, form(Repeated).reloadable() {
        /// Transport: "tcp", "tls", "ws" (WebSocket), "wss" (WebSocket over TLS), "unix" or "quic". See
        /// docs/listeners.md. "quic" needs a build with the cargo feature of that name.
        type as TYPE: Word(&["tcp", "tls", "ws", "wss", "unix", "quic"]), default(r#""tcp""#);
        /// Name in logs and metrics. By default the type, with a number from the second listener of a type on: "tls",
        /// "tls-2".
        name as NAME: Text, default(r#""tcp""#);
        /// Address and port, or the path of a Unix socket. For anything but loopback, allow_anonymous must be set
        /// explicitly. The default port follows the type: 1883, 8883 (tls), 8083 (ws), 8084 (wss), 14567 (quic).
        bind as BIND: Text, default(r#""127.0.0.1:1883""#).scope(InheritedNode);
        /// A network interface. Its first IPv4 or IPv6 address at startup replaces 0.0.0.0 or [::] in `bind`.
        interface as INTERFACE: Text, example(r#""lo""#);
        /// Whether [::] excludes IPv4 clients.
        ipv6_only as IPV6_ONLY: Boolean, default("false");
        /// Prefix that is added to all topics from this listener's clients, and stripped from the topics that they
        /// receive.
        mountpoint: Text, example(r#""tenant1/""#) => fill_optional(mountpoint, parsed(Mountpoint::parse));
        /// For ws and wss: the path of the request, or "*" for all. "/mqtt" if not set.
        path as PATH: Text, example(r#""/mqtt""#);
        /// For ws and wss: the origins of the web pages that may connect; all if not set. A client that sends no Origin
        /// may always connect.
        allowed_origins as ALLOWED_ORIGINS: List, example(r#"["https://app.example.org"]"#);
        /// For ws and wss: the networks of the HTTP proxies whose X-Forwarded-For or Forwarded header names the client.
        forwarded_from as FORWARDED_FROM: List, default("[]");
        /// The header that the proxies set: "X-Forwarded-For" or "Forwarded". If not set, both are read and must agree.
        forwarded_header as FORWARDED_HEADER: Word(&["X-Forwarded-For", "Forwarded"]), example(r#""X-Forwarded-For""#);
        /// For tls and wss: the maximum size of a TLS record to a client, from 256 to 16384 bytes. For devices with a
        /// small buffer that do not request small records themselves.
        max_record_size as MAX_RECORD_SIZE: Size(256, 16_384), example("1024");
        /// For unix: the permissions of the socket. "660" if not set.
        mode as MODE: Text, example(r#""660""#);
        /// Maximum number of concurrent connections. Additional ones are closed immediately, unless they can evict a
        /// handshake (see max_handshakes).
        max_connections: Integer(1, 10_000_000), default("100000") => set(connections_max);
        /// Listeners with the same group count their connections together for max_connections.
        connection_group: Text, example(r#""devices""#) => fill_optional(connection_group, kind::name);
        /// Concurrent connections without an accepted CONNECT. At this limit or max_connections, a new connection
        /// evicts the longest-waiting handshake if that has waited for a second, and is closed otherwise.
        max_handshakes: Integer(1, 10_000_000), default("10000") => set(handshakes_max);
        /// New connections per second, with a burst of one second; 0 is unlimited. Additional connections wait.
        max_connect_rate: Integer(0, 10_000_000), default("5000") => set(connect_rate_max);
        /// Maximum wait caused by max_connect_rate. Beyond it clients are refused as "server busy", in MQTT 5 with a
        /// retry time.
        connect_wait: Duration(secs(0), secs(60)), default(r#""2s""#) => set(connect_wait_max);
        /// Maximum time from opening a connection to its CONNACK. A client that still waits for its session is refused
        /// with 0x88.
        connect_timeout: Duration(ms(100), hours(1)), default(r#""10s""#) => set(connect_timeout);
        /// Networks of the load balancers, such as ["10.0.0.0/24"]. If set, every connection must come from one of them
        /// and begin with a PROXY protocol header (version 1 or 2).
        proxy_protocol_from as PROXY_PROTOCOL_FROM: List, default("[]");
        /// Use the Common Name of a certificate that the load balancer has verified as the client's user name.
        proxy_user_name as PROXY_USER_NAME: Word(&["cn"]), example(r#""cn""#);
        /// Refuse a client unless the load balancer reports "tls" for it, or a verified "certificate".
        proxy_require as PROXY_REQUIRE: Word(&["tls", "certificate"]), example(r#""tls""#);
        /// Overrides of any [mqtt] keys for this listener. Write them as [listener.mqtt] after the [[listener]], or as
        /// variables such as FLOCKMQ__LISTENER__0__MQTT__MAX_PACKET_SIZE. A resumed session takes the limits of its new
        /// listener.
        mqtt as MQTT: Table, default("{}");
    }

    /// Authentication of the listener above, where it differs from [auth]. The rules of [auth] apply to all listeners.
    LISTENER_AUTH in "listener.auth" for ListenerSettings, form(Optional).reloadable() {
        /// Whether clients without credentials may connect through this listener.
        allow_anonymous: Boolean, example("false") => set_optional(allow_anonymous);
        /// Whether a client without a user name is refused before any source is asked; false if not set.
        require_user_name: Boolean, example("true") => set(requires_user_name);
        /// Whether an anonymous client has the user name that it sends, unchecked, as in mosquitto without a password
        /// file; false if not set. Anybody can then use the rules of any user.
        trust_user_name: Boolean, example("false") => set(trusts_user_name);
        /// The users of this listener, instead of those of auth.password_file.
        password_file as AUTH_PASSWORD_FILE: Path, example(r#""/etc/flockmq/passwords-of-devices""#);
        /// The ACL file for the clients of this listener, instead of auth.acl_file.
        acl_file as AUTH_ACL_FILE: Path, example(r#""/etc/flockmq/acl-of-devices""#);
        /// The names of the [[auth.source]] that this listener queries, in this order. If not set, it queries all.
        sources as AUTH_SOURCES: List, example("[]");
    }

    /// Certificates of the listener above, for tls, wss and quic. All files are watched, and swapped without a
    /// disconnect.
    LISTENER_TLS in "listener.tls", form(Optional).reloadable() {
        /// The certificate chain, with the node's own certificate first.
        cert as TLS_CERT: Path, example(r#""/etc/flockmq/certs/server.crt""#);
        /// The private key of `cert`.
        key as TLS_KEY: Path, example(r#""/etc/flockmq/certs/server.key""#);
        /// Intermediate certificates. If `cert` has only the node's own certificate, its issuers from this file are
        /// sent with it.
        chain as TLS_CHAIN: Path, example(r#""/etc/flockmq/certs/chain.pem""#);
        /// The oldest version that is accepted: "1.2" (default) or "1.3".
        min_version as TLS_MIN_VERSION: Word(&["1.2", "1.3"]), example(r#""1.2""#);
        /// The CA certificates for verifying clients. Turns on mutual TLS.
        client_ca as TLS_CLIENT_CA: Path, example(r#""/etc/flockmq/certs/ca.crt""#);
        /// "required" (default) or "optional": clients without a certificate then authenticate as usual.
        client_cert as TLS_CLIENT_CERT: Word(&["required", "optional"]), example(r#""required""#);
        /// Verify client certificates as OpenSSL and mosquitto do, which accepts X.509 version 1, RSA-PSS, critical
        /// policies, and any self-signed certificate that is itself in client_ca. Off if not set.
        legacy_certificates as TLS_LEGACY_CERTIFICATES: Boolean, example("true");
        /// Certificate revocation lists. Each CA that issues client certificates needs one in this file, and its newest
        /// is used.
        crl as TLS_CRL: Path, example(r#""/etc/flockmq/certs/revoked.pem""#);
        /// The field of a client's certificate that is its user name: "cn", "dn" or "san". No password is needed then.
        user_name as TLS_USER_NAME: Word(&["cn", "dn", "san"]), example(r#""cn""#);
    }

    /// An additional certificate of the listener above, for clients that request one of its names (SNI). Repeat the
    /// section for more.
    LISTENER_TLS_SNI in "listener.tls.sni", form(Repeated).reloadable() {
        /// The certificate chain.
        cert as SNI_CERT: Path, example(r#""/etc/flockmq/certs/other.crt""#);
        /// The private key of `cert`.
        key as SNI_KEY: Path, example(r#""/etc/flockmq/certs/other.key""#);
    }
}
