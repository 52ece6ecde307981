//! The keys of authentication and authorization.

use flockmq_identity::hashes::ITERATIONS_MAX;

use super::Form::{Plain, Repeated};
use super::Secrecy::{Credential, Private, Secret, Statement, Url};
use super::Type::{Boolean, Duration, Integer, List, Path, Table, Text, Word};
use super::{Key, Section, hours, ms, secs};

pub(super) const SECTIONS: &[Section] = sections! {
    "auth": form(Plain).reloadable() {
        /// Accept clients without a user name. It must be set explicitly unless all listeners are on loopback.
        allow_anonymous: Boolean, default("true");
        /// Users and passwords, managed with `flockmq passwd FILE USER`, and read at startup and by `flockmq reload`.
        /// Only its owner may have write access. Clients that give a user name must then authenticate, by password or
        /// SCRAM-SHA-256. `flockmq users add` needs no such file.
        password_file: Path, example(r#""/etc/flockmq/passwords""#);
        /// Bind each session to its authenticated user. If false, any client that may connect can take over or end a
        /// session by using its client identifier.
        bind_sessions: Boolean, default("true");
        /// The decision if no [[auth.rule]] matches: "allow" or "deny". If unset: "deny" if there are rules, else
        /// "allow".
        no_match: Word(&["allow", "deny"]), example(r#""deny""#);
        /// Handling of a partly allowed subscription. A shared subscription must always be allowed entirely.
        ///
        /// "exact": refuse it.
        ///
        /// "filter": grant it and deliver only the allowed messages.
        ///
        /// "grant": as "filter", and also grant one of which nothing is allowed, as mosquitto does.
        subscribe: Word(&["exact", "filter", "grant"]), default(r#""exact""#);
        /// Handling of a CONNECT whose Will the rules forbid.
        ///
        /// "refuse": refuse the client.
        ///
        /// "drop": accept the client and drop the Will when it is due, as mosquitto does. No effect if a rule has
        /// `address`.
        forbidden_will: Word(&["refuse", "drop"]), default(r#""refuse""#);
        /// "ignore": refuse a PUBLISH or SUBSCRIBE that the rules deny, and keep the connection. "disconnect": close it
        /// with 0x87.
        deny_action: Word(&["ignore", "disconnect"]), default(r#""ignore""#);
        /// An acl_file of mosquitto, read at startup and by `flockmq reload`. Its lines count as rules behind all
        /// [[auth.rule]].
        acl_file: Path, example(r#""/etc/flockmq/acl""#);
    }

    /// An access rule. Repeat the section for more; the first match decides. Only `permission` is required, and an
    /// omitted condition always matches. An allow rule must cover a subscription's whole filter; a deny rule need only
    /// overlap it. Rules see topics after [[rewrite]], and without $share/name/, $queue/, $exclusive/ and
    /// $delayed/seconds/. Use the same rules on all nodes.
    "auth.rule": form(Repeated).reloadable() {
        /// "allow" or "deny".
        permission: Word(&["allow", "deny"]), example(r#""allow""#);
        /// The operation: "publish" (PUBLISH and Wills), "subscribe" or "all".
        action: Word(&["publish", "subscribe", "all"]), example(r#""publish""#);
        /// Authenticated user names. * matches any text.
        user: List, example(r#"["fin", "line-*"]"#);
        /// Groups that an [[auth.source]] has given the user. * matches any text.
        group: List, example(r#"["ops"]"#);
        /// Client identifiers. * matches any text. Clients choose their own, so this proves nothing without `user`.
        client_id: List, example(r#"["sensor-*"]"#);
        /// Client addresses or networks. Behind a load balancer, the address is taken from the PROXY header.
        address: List, example(r#"["10.0.0.0/8", "::1"]"#);
        /// Topic filters. %c or ${clientid} is the client identifier, and %u or ${username} the user name. A name that
        /// contains +, # or / is granted nothing through them.
        topic: List, example(r#"["devices/%c/#", "lines/%u"]"#);
        /// Topic filters compared literally: "#" matches only a subscription to #.
        topic_eq: List, example(r#"["news"]"#);
        /// Quality of service of the message, or of the subscription.
        qos: List, example("[0, 1]");
        /// The message's RETAIN flag; for "publish" only.
        retain: Boolean, example("false");
        /// Whether the rule decides only if no identity source does; false if not set. Such rules come last.
        fallback: Boolean, example("true");
    }

    /// A system that is asked about users and permissions; docs/identity.md has an example of each type. Repeat the
    /// section for more. They are asked in their order, after password_file and the users of the API.
    "auth.source": form(Repeated).reloadable().managed() {
        /// "http", "jwt", "postgres", "mysql", "redis", "ldap" or "file".
        type: Word(&["http", "jwt", "postgres", "mysql", "redis", "ldap", "file"]), example(r#""http""#);
        /// The name in logs, metrics and [listener.auth]. If not set, the type, and then "http-2" and so on.
        name: Text, example(r#""http""#);
        /// The broker that the service or the data was made for: "emqx", which holds if not set, "rmqtt", "go-auth" or
        /// "comqtt".
        layout: Word(&["emqx", "rmqtt", "go-auth", "comqtt", "dynsec"]),
            example(r#""emqx""#).only(&["http", "postgres", "mysql", "redis", "file"]);
        /// The field that names the user: "username", which holds if not set, or "clientid".
        identity: Word(&["username", "clientid"]), example(r#""username""#);
        /// The clients that the source's rules bind: "own", which holds if not set, for those that it has let in, or
        /// "all".
        applies_to: Word(&["own", "all"]), example(r#""all""#);
        /// Time limit of one request; 3s if not set.
        timeout: Duration(ms(1), secs(600)), example(r#""3s""#);
        /// Requests that may wait for the source; 1024 if not set. Further clients are told that the server is busy.
        max_pending: Integer(1, 1_000_000), example("1024");
        /// Time for which an answer is used; 1m if not set, and "0s" for none. A refusal is used for 5s at most.
        cache: Duration(secs(0), hours(7 * 24)), example(r#""1m""#);
        /// Further time for which a cached login is accepted while the source fails; none if not set.
        stale: Duration(secs(0), hours(7 * 24)), example(r#""0s""#);
        /// A login for which the source fails: "deny", which holds if not set, refuses it, and "ignore" asks the next
        /// source.
        on_error: Word(&["deny", "ignore"]), example(r#""deny""#);
        /// The authorities of the source's certificate. If not set, those of the system.
        cafile: Path, example(r#""/etc/flockmq/certs/ca.crt""#);
        /// The certificate that the node shows to the source.
        cert: Path, example(r#""/etc/flockmq/certs/client.crt""#);
        /// Its private key.
        key: Path, example(r#""/etc/flockmq/certs/client.key""#).secrecy(Credential);
        /// The server. For http, the URL that decides on logins.
        url: Text,
            example(r#""https://auth.example.org/login""#).secrecy(Url).only(&["http", "postgres", "mysql", "redis", "ldap"]);
        /// http: the URL that decides on publishing and subscribing. Without `url` it is asked for every client.
        acl_url: Text, example(r#""https://auth.example.org/acl""#).secrecy(Url).only(&["http"]);
        /// http: the URL that says whether a user may do everything.
        superuser_url: Text, example(r#""https://auth.example.org/superuser""#).secrecy(Url).only(&["http"]);
        /// http: "post", which holds if not set, "get" or "put".
        method: Word(&["post", "get", "put"]), example(r#""post""#).only(&["http"]);
        /// http: the body, "json" or "form". If not set, as in the layout.
        encoding: Word(&["json", "form"]), example(r#""json""#).only(&["http"]);
        /// http: further headers.
        headers: Table, example(r#"{ x-tenant = "north" }"#).secrecy(Secret).only(&["http"]);
        /// http: a file with further headers, for those that are secret: one `Name: value` on each line.
        headers_file: Path, example(r#""/run/secrets/headers""#).secrecy(Credential).compared().only(&["http"]);
        /// http: the parameters for `url`, in place of the layout's.
        params: Table, example(r#"{ user = "${username}", pass = "${password}" }"#).secrecy(Secret).only(&["http"]);
        /// http: the parameters for `acl_url`, in place of the layout's.
        acl_params: Table,
            example(r#"{ user = "${username}", topic = "${topic}", action = "${action}" }"#).secrecy(Secret).only(&["http"]);
        /// http with the layout go-auth: the form of a yes, "status", which holds if not set, "json" or "text".
        response: Word(&["status", "json", "text"]), example(r#""status""#).only(&["http"]);
        /// http: whether `url` also decides on clients without a name or a password, where those are not allowed
        /// otherwise; false if not set.
        ask_anonymous: Boolean, example("true").only(&["http"]);
        /// jwt: the shared secret. Set one of secret, secret_file, public_key_file and jwks_url.
        secret: Text, example(r#""...""#).secrecy(Secret).only(&["jwt"]);
        /// jwt: a file with the shared secret.
        secret_file: Path, example(r#""/run/secrets/jwt""#).secrecy(Credential).compared().only(&["jwt"]);
        /// jwt: whether the secret is written in Base64.
        secret_base64: Boolean, example("false").only(&["jwt"]);
        /// jwt: a file with public keys or certificates in PEM, or with a JSON Web Key Set.
        public_key_file: Path, example(r#""/etc/flockmq/jwt.pem""#).compared().only(&["jwt"]);
        /// jwt: the URL of a JSON Web Key Set.
        jwks_url: Text, example(r#""https://id.example.org/keys""#).secrecy(Url).only(&["jwt"]);
        /// jwt: the age at which that set is fetched again; 5m if not set.
        jwks_refresh: Duration(ms(100), hours(7 * 24)), example(r#""5m""#).only(&["jwt"]);
        /// jwt: the field with the token: "password", which holds if not set, or "username".
        token_from: Word(&["password", "username"]), example(r#""password""#).only(&["jwt"]);
        /// jwt: the claim that must name the user. If not set, "sub" or else "username", where a token has one.
        /// "${username}" accepts the name that the client sends, without a check.
        user_claim: Text, example(r#""sub""#).only(&["jwt"]);
        /// jwt: the claim with the rules; "acl" if not set.
        acl_claim: Text, example(r#""acl""#).only(&["jwt"]);
        /// jwt: rules for every token, behind its own. A topic may have ${claims.NAME}.
        acl: List,
            example(r#"[{ permission = "allow", action = "all", topic = "tenants/${claims.tenant}/#" }]"#).secrecy(Private).only(&["jwt"]);
        /// jwt: whether a token without `exp` is refused; true if not set.
        require_exp: Boolean, example("true").only(&["jwt"]);
        /// jwt: the claim with the groups; "groups" if not set.
        groups_claim: Text, example(r#""groups""#).only(&["jwt"]);
        /// jwt: the claim that makes a superuser. If not set, no token does.
        superuser_claim: Text, example(r#""is_superuser""#).only(&["jwt"]);
        /// jwt: the tolerated difference between the issuer's clock and the node's; 30s if not set.
        leeway: Duration(secs(0), hours(24)), example(r#""30s""#).only(&["jwt"]);
        /// jwt: the accepted values of `iss`. If not set, any.
        issuer: List, example(r#"["https://id.example.org"]"#).only(&["jwt"]);
        /// jwt: the accepted values of `aud`. If not set, any.
        audience: List, example(r#"["mqtt"]"#).only(&["jwt"]);
        /// jwt: further claims with the values that they must have.
        claims: Table, example(r#"{ device = "${clientid}" }"#).secrecy(Secret).only(&["jwt"]);
        /// Databases and ldap: the node's own password at the server.
        password: Text, example(r#""...""#).secrecy(Secret).only(&["postgres", "mysql", "redis", "ldap"]);
        /// Databases and ldap: a file with that password.
        password_file: Path,
            example(r#""/run/secrets/db""#).secrecy(Credential).compared().only(&["postgres", "mysql", "redis", "ldap"]);
        /// redis with a URL redis+sentinel://: the user at the sentinels.
        sentinel_user: Text, example(r#""flockmq""#).only(&["redis"]);
        /// redis: the password at the sentinels. If not set, a sentinel that demands one gets the account for Redis.
        sentinel_password: Text, example(r#""...""#).secrecy(Secret).only(&["redis"]);
        /// redis: a file with that password.
        sentinel_password_file: Path,
            example(r#""/run/secrets/sentinel""#).secrecy(Credential).compared().only(&["redis"]);
        /// Databases and ldap: most connections from one node; 8 if not set.
        connections: Integer(1, 1_024), example("8").only(&["postgres", "mysql", "redis", "ldap"]);
        /// postgres, mysql: finds a user's hash.
        query: Text,
            example(r#""SELECT password_hash, username FROM mqtt_user WHERE username = ${username}""#).secrecy(Statement).only(&["postgres", "mysql"]);
        /// postgres, mysql: finds a client's rules. Without `query` it runs for every client.
        acl_query: Text,
            example(r#""SELECT permission, action, topic FROM mqtt_acl WHERE username = ${username}""#).secrecy(Statement).only(&["postgres", "mysql"]);
        /// postgres, mysql: gives a number above 0 for a superuser.
        superuser_query: Text,
            example(r#""SELECT COUNT(*) FROM admins WHERE username = ${username}""#).secrecy(Statement).only(&["postgres", "mysql"]);
        /// redis: finds a user's hash. If neither command is set, both are those of the layout.
        command: Text,
            example(r#""HMGET mqtt_user:${username} password_hash salt is_superuser""#).secrecy(Private).only(&["redis"]);
        /// redis: finds a client's rules. Without `command` it runs for every client.
        acl_command: Text, example(r#""HGETALL mqtt_acl:${username}""#).secrecy(Private).only(&["redis"]);
        /// Databases and file: the stored hashes. "auto", which holds if not set, takes those that name their
        /// algorithm. Others: "plain", "md5", "sha1", "sha256", "sha512", "hmac-sha1", "hmac-sha256", "hmac-sha512" and
        /// "pbkdf2".
        hash: Word(&["auto", "plain", "md5", "sha1", "sha256", "sha512", "hmac-sha1", "hmac-sha256", "hmac-sha512", "pbkdf2"]),
            example(r#""auto""#).only(&["postgres", "mysql", "redis", "file"]);
        /// The place of a stored salt: "suffix", which holds if not set, "prefix" or "disable".
        salt_position: Word(&["suffix", "prefix", "disable"]),
            example(r#""suffix""#).only(&["postgres", "mysql", "redis", "file"]);
        /// The key of an HMAC.
        hash_key: Text, example(r#""...""#).secrecy(Secret).only(&["postgres", "mysql", "redis", "file"]);
        /// A file with that key.
        hash_key_file: Path,
            example(r#""/run/secrets/hash""#).secrecy(Credential).compared().only(&["postgres", "mysql", "redis", "file"]);
        /// The digest of "pbkdf2": "sha256", which holds if not set, "sha1", "sha384" or "sha512".
        hash_mac: Text, example(r#""sha256""#).only(&["postgres", "mysql", "redis", "file"]);
        /// The iterations of "pbkdf2".
        hash_iterations: Integer(1, ITERATIONS_MAX as i64),
            example("4096").only(&["postgres", "mysql", "redis", "file"]);
        /// ldap: whether a connection to ldap:// changes to TLS; off if not set.
        starttls: Boolean, example("true").only(&["ldap"]);
        /// ldap: the account that searches. If not set, the search is anonymous.
        bind_dn: Text, example(r#""cn=flockmq,dc=example,dc=org""#).only(&["ldap"]);
        /// ldap: the subtree with the users.
        base_dn: Text, example(r#""dc=example,dc=org""#).only(&["ldap"]);
        /// ldap: finds one user; by uid if not set.
        filter: Text, example(r#""(uid=${username})""#).secrecy(Private).only(&["ldap"]);
        /// ldap: the attribute with the user's name. If not set, uid, or else the one in the filter.
        user_attribute: Text, example(r#""uid""#).only(&["ldap"]);
        /// ldap: the attribute with the user's groups; memberOf if not set.
        groups_attribute: Text, example(r#""memberOf""#).only(&["ldap"]);
        /// file: a password file, or with layout = "dynsec" the dynamic security of mosquitto.
        path: Path, example(r#""/etc/flockmq/devices""#).only(&["file"]);
    }
};
