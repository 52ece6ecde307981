//! The keys of authentication and authorization.

use flockmq_auth::{RuleSettings, RulesSettings};
use flockmq_identity::hashes::ITERATIONS_MAX;
use flockmq_identity::jwt::ClaimSettings;
use flockmq_identity::{CommonSettings, Identity, OnError};

use super::Form::{Plain, Repeated};
use super::Secrecy::{Credential, Private, Secret, Statement, Url};
use super::Type::{Boolean, Duration, Integer, List, Path, Table, Text, Word};
use super::{Key, Keys, Section, hours, ms, secs};
use crate::config::auth_jwt;
use crate::config::kind::{entries, integer, list, network, parsed, path, text, word};
use crate::config::listener::AuthDraft;

sections! {
    AUTH in "auth" for AuthDraft, form(Plain).reloadable() {
        /// Accept clients without a user name. It must be set explicitly unless all listeners are on loopback.
        allow_anonymous: Boolean, default("true") => set_optional(allow_anonymous);
        /// Users and passwords, managed with `flockmq passwd FILE USER`, and read at startup and by `flockmq reload`.
        /// It must be writable by its owner only. Clients that send a user name must then authenticate, by password or
        /// SCRAM-SHA-256. `flockmq users add` needs no such file.
        password_file as AUTH_PASSWORD_FILE: Path, example(r#""/etc/flockmq/passwords""#);
        /// Bind each session to its authenticated user. If false, any client that may connect can take over or end a
        /// session by using its client ID.
        bind_sessions: Boolean, default("true") => set(binds_sessions);
        /// Disconnect the clients of a built-in user, or of a user of a password file, when its password changes. If
        /// false, a backend can send a device its new password over the open connection. Removing a user always
        /// disconnects its clients.
        disconnect_on_password_change: Boolean, default("true") => set(disconnects_on_password_change);
        /// The decision if no [[auth.rule]] matches: "allow" or "deny". If unset: "deny" if there are rules, else
        /// "allow".
        no_match: Word(&["allow", "deny"]), example(r#""deny""#)
            => fill_optional(rules.no_match, word(RuleSettings::PERMISSIONS));
        /// Handling of a partly allowed subscription. A shared subscription must always be allowed entirely.
        ///
        /// "exact": refuse it.
        ///
        /// "filter": grant it and deliver only the allowed messages.
        ///
        /// "grant": as "filter", and also grant one of which nothing is allowed, as mosquitto does.
        subscribe: Word(&["exact", "filter", "grant"]), default(r#""exact""#)
            => fill(rules.wide, word(RulesSettings::WIDE));
        /// Handling of a CONNECT whose Will the rules forbid.
        ///
        /// "refuse": refuse the client.
        ///
        /// "drop": accept the client and drop the Will when it is due, as mosquitto does. No effect if a rule has
        /// `address`.
        forbidden_will: Word(&["refuse", "drop"]), default(r#""refuse""#)
            => fill(rules.drops_forbidden_will, word(RulesSettings::FORBIDDEN_WILL));
        /// "ignore": refuse a PUBLISH or SUBSCRIBE that the rules deny, and keep the connection. "disconnect": close it
        /// with 0x87.
        deny_action: Word(&["ignore", "disconnect"]), default(r#""ignore""#)
            => fill(rules.disconnects_on_denial, word(RulesSettings::DENY_ACTION));
        /// A mosquitto ACL file, read at startup and by `flockmq reload`. Its lines are checked after all
        /// [[auth.rule]].
        acl_file as AUTH_ACL_FILE: Path, example(r#""/etc/flockmq/acl""#);
    }

    /// An ACL rule. Repeat the section for more; the first match decides. Only `permission` is required, and an omitted
    /// condition always matches. An allow rule must cover a subscription's whole filter; a deny rule need only overlap
    /// it. Rules see topics after [[rewrite]], and without $share/name/, $queue/, $exclusive/ and $delayed/seconds/.
    /// Use the same rules on all nodes.
    AUTH_RULE in "auth.rule" for RuleSettings, form(Repeated).reloadable() {
        /// "allow" or "deny".
        permission as RULE_PERMISSION: Word(&["allow", "deny"]), example(r#""allow""#);
        /// The operation: "publish" (PUBLISH and Wills), "subscribe" or "all".
        action: Word(&["publish", "subscribe", "all"]), example(r#""publish""#)
            => fill(action, word(RuleSettings::ACTIONS));
        /// Authenticated user names. * matches any text.
        user as RULE_USER: List, example(r#"["fin", "line-*"]"#) => fill(users, entries(parsed(RuleSettings::name)));
        /// Groups that an [[auth.source]] has given the user. * matches any text.
        group: List, example(r#"["ops"]"#) => fill(groups, entries(parsed(RuleSettings::name)));
        /// Client IDs. * matches any text. Clients choose their own, so this proves nothing without `user`.
        client_id: List, example(r#"["sensor-*"]"#) => fill(client_ids, entries(parsed(RuleSettings::name)));
        /// Client addresses or networks. Behind a load balancer, the address is taken from the PROXY header.
        address: List, example(r#"["10.0.0.0/8", "::1"]"#) => fill(addresses, entries(network));
        /// Topic filters. %c or ${clientid} is the client ID, and %u or ${username} the user name. A name that contains
        /// +, # or / gains nothing from these placeholders.
        topic as RULE_TOPIC: List, example(r#"["devices/%c/#", "lines/%u"]"#)
            => fill(topics, entries(parsed(RuleSettings::topic)));
        /// Topic filters compared literally: "#" matches only a subscription to #.
        topic_eq as RULE_TOPIC_EQ: List, example(r#"["news"]"#)
            => fill(topics_eq, entries(parsed(RuleSettings::topic)));
        /// Quality of service of the message, or of the subscription.
        qos: List, example("[0, 1]") => fill(qos, entries(integer(0..=2_u8)));
        /// The message's RETAIN flag; for "publish" only.
        retain as RULE_RETAIN: Boolean, example("false");
        /// Whether the rule applies only if no auth source decides; false if not set. Such rules must come last.
        fallback as RULE_FALLBACK: Boolean, example("true");
    }

    /// An external system that authenticates and authorizes clients; docs/identity.md has an example of each type.
    /// Repeat the section for more. Sources are queried in order, after password_file and the built-in users.
    AUTH_SOURCE in "auth.source" for CommonSettings, form(Repeated).reloadable().managed()
        .sharing(&[JWT_SOURCE.declared, STORE_SOURCE.declared])
    {
        /// "http", "jwt", "postgres", "mysql", "redis", "ldap" or "file".
        type as TYPE: Word(&["http", "jwt", "postgres", "mysql", "redis", "ldap", "file"]), example(r#""http""#);
        /// The name in logs, metrics and [listener.auth]. If not set, the type, and then "http-2" and so on.
        name as NAME: Text, example(r#""http""#);
        /// The broker that the service or the schema was built for: "emqx" (default), "rmqtt", "go-auth" or "comqtt".
        layout as LAYOUT: Word(&["emqx", "rmqtt", "go-auth", "comqtt", "dynsec"]),
            example(r#""emqx""#).only(&["http", "postgres", "mysql", "redis", "file"]);
        /// The field that names the user: "username" (default) or "clientid".
        identity: Word(&["username", "clientid"]), example(r#""username""#) => fill(identity, word(Identity::WORDS));
        /// The clients that the source's rules apply to: "own" (default) for those that it has authenticated, or "all".
        applies_to as APPLIES_TO: Word(&["own", "all"]), example(r#""all""#)
            => fill(applies_to_all, word(CommonSettings::APPLIES_TO));
        /// Whether the source is asked before the built-in users, whose passwords then count only if it ignores the
        /// client; false if not set.
        before_built_in_users: Boolean, example("true") => set(precedes_built_in_users);
        /// Whether the source is skipped for clients without a password; false if not set.
        password_required: Boolean, example("true") => set(requires_password);
        /// Whether the source may accept names of up to 16 KiB, and those that begin with # or a colon; false if not
        /// set. Other sources are then also told a name that is a token.
        any_user_name: Boolean, example("true") => set(accepts_any_user_name);
        /// http: whether `acl_url` is asked again about existing subscriptions whenever `cache` has passed; true if not
        /// set. If false, a subscription stays until its client reconnects, or until a reload or `flockmq auth refresh`.
        recheck_subscriptions as RECHECK_SUBSCRIPTIONS: Boolean, example("false").only(&["http"]);
        /// Timeout of one request; 3s if not set.
        timeout: Duration(ms(1), secs(600)), example(r#""3s""#) => set(timeout);
        /// Maximum number of pending requests; 1024 if not set. Additional clients are told that the server is busy.
        max_pending: Integer(1, 1_000_000), example("1024") => set(pending_max);
        /// Time for which a response is cached; 1m if not set, and "0s" for no cache. A refusal is cached for 5s at
        /// most.
        cache: Duration(secs(0), hours(7 * 24)), example(r#""1m""#) => set(cache);
        /// Additional time for which a cached login is accepted while the source is failing; not at all if not set.
        stale: Duration(secs(0), hours(7 * 24)), example(r#""0s""#) => set(stale);
        /// Policy for a login when the source fails: "deny" (default) refuses it, and "ignore" tries the next
        /// source.
        on_error: Word(&["deny", "ignore"]), example(r#""deny""#) => fill(on_error, word(OnError::WORDS));
        /// The CA certificates for verifying the source. If not set, the system's CAs.
        cafile as CAFILE: Path, example(r#""/etc/flockmq/certs/ca.crt""#) => fill_optional(tls.cafile, path);
        /// The client certificate that the node presents to the source.
        cert as CERT: Path, example(r#""/etc/flockmq/certs/client.crt""#);
        /// The private key of `cert`.
        key as KEY: Path, example(r#""/etc/flockmq/certs/client.key""#).secrecy(Credential);
        /// The server. For http, the URL that authenticates clients.
        url as URL: Text,
            example(r#""https://auth.example.org/login""#).secrecy(Url).only(&["http", "postgres", "mysql", "redis", "ldap"]);
        /// http: the URL that authorizes publishing and subscribing. Without `url`, it is queried for every client.
        acl_url as ACL_URL: Text, example(r#""https://auth.example.org/acl""#).secrecy(Url).only(&["http"]);
        /// http: the URL that says whether a user is a superuser.
        superuser_url as SUPERUSER_URL: Text,
            example(r#""https://auth.example.org/superuser""#).secrecy(Url).only(&["http"]);
        /// http: "post" (default), "get" or "put".
        method as METHOD: Word(&["post", "get", "put"]), example(r#""post""#).only(&["http"]);
        /// http: the body, "json" or "form". If not set, as in the layout.
        encoding as ENCODING: Word(&["json", "form"]), example(r#""json""#).only(&["http"]);
        /// http: additional headers.
        headers as HEADERS: Table, example(r#"{ x-tenant = "north" }"#).secrecy(Secret).only(&["http"]);
        /// http: a file with additional headers, for those that are secret: one `Name: value` per line.
        headers_file as HEADERS_FILE: Path,
            example(r#""/run/secrets/headers""#).secrecy(Credential).compared().only(&["http"]);
        /// http: the parameters for `url`, instead of the layout's.
        params as PARAMS: Table,
            example(r#"{ user = "${username}", pass = "${password}" }"#).secrecy(Secret).only(&["http"]);
        /// http: the parameters for `acl_url`, instead of the layout's.
        acl_params as ACL_PARAMS: Table,
            example(r#"{ user = "${username}", topic = "${topic}", action = "${action}" }"#).secrecy(Secret).only(&["http"]);
        /// http with the layout go-auth: how the service signals success: "status" (default), "json" or "text".
        response as RESPONSE: Word(&["status", "json", "text"]), example(r#""status""#).only(&["http"]);
        /// http: whether `url` also authenticates clients without a name or a password, where those are not otherwise
        /// allowed; false if not set.
        ask_anonymous as ASK_ANONYMOUS: Boolean, example("true").only(&["http"]);
    }
}

keys! {
    /// The keys of the type `jwt`.
    JWT_SOURCE in "auth.source" for ClaimSettings {
        /// jwt: the shared secret. Set one of secret, secret_file, public_key_file and jwks_url.
        secret as SECRET: Text, example(r#""...""#).secrecy(Secret).only(&["jwt"]);
        /// jwt: a file with the shared secret.
        secret_file as SECRET_FILE: Path,
            example(r#""/run/secrets/jwt""#).secrecy(Credential).compared().only(&["jwt"]);
        /// jwt: whether the secret is written in Base64.
        secret_base64 as SECRET_BASE64: Boolean, example("false").only(&["jwt"]);
        /// jwt: a file with public keys or certificates in PEM, or with a JSON Web Key Set.
        public_key_file as PUBLIC_KEY_FILE: Path, example(r#""/etc/flockmq/jwt.pem""#).compared().only(&["jwt"]);
        /// jwt: the URL of a JSON Web Key Set.
        jwks_url as JWKS_URL: Text, example(r#""https://id.example.org/keys""#).secrecy(Url).only(&["jwt"]);
        /// jwt: how often that key set is fetched again; 5m if not set.
        jwks_refresh as JWKS_REFRESH: Duration(ms(100), hours(7 * 24)), example(r#""5m""#).only(&["jwt"]);
        /// jwt: the field with the token: "password" (default) or "username".
        token_from as TOKEN_FROM: Word(&["password", "username"]), example(r#""password""#).only(&["jwt"]);
        /// jwt: the claim that must name the user. If not set, "sub" or else "username", where a token has one.
        /// "${username}" accepts the name that the client sends, without a check.
        user_claim: Text, example(r#""sub""#).only(&["jwt"]) => fill_optional(user, text);
        /// jwt: the claim with the rules; "acl" if not set.
        acl_claim: Text, example(r#""acl""#).only(&["jwt"]) => fill(acl, text);
        /// jwt: rules for every token, after its own. A topic may contain ${claims.NAME}.
        acl: List,
            example(r#"[{ permission = "allow", action = "all", topic = "tenants/${claims.tenant}/#" }]"#).secrecy(Private).only(&["jwt"])
            => fill(rules, list(auth_jwt::rule));
        /// jwt: whether a token without `exp` is refused; true if not set.
        require_exp: Boolean, example("true").only(&["jwt"]) => set(requires_exp);
        /// jwt: the claim with the groups; "groups" if not set.
        groups_claim: Text, example(r#""groups""#).only(&["jwt"]) => fill(groups, text);
        /// jwt: the claim that marks a superuser. If not set, no token does.
        superuser_claim: Text, example(r#""is_superuser""#).only(&["jwt"]) => fill_optional(superuser, text);
        /// jwt: the tolerated clock skew between the issuer and the node; 30s if not set.
        leeway: Duration(secs(0), hours(24)), example(r#""30s""#).only(&["jwt"]) => set(leeway);
        /// jwt: the accepted values of `iss`. If not set, any.
        issuer: List, example(r#"["https://id.example.org"]"#).only(&["jwt"]) => fill(issuers, auth_jwt::texts);
        /// jwt: the accepted values of `aud`. If not set, any.
        audience as AUDIENCE: List, example(r#"["mqtt"]"#).only(&["jwt"]) => fill(audiences, auth_jwt::texts);
        /// jwt: additional claims, with the values that they must have.
        claims: Table, example(r#"{ device = "${clientid}" }"#).secrecy(Secret).only(&["jwt"])
            => fill(required, auth_jwt::claims);
    }
}

keys! {
    /// The keys of the databases and of the types `ldap` and `file`.
    STORE_SOURCE in "auth.source" {
        /// Databases and ldap: the password with which the node logs in to the server.
        password as PASSWORD: Text, example(r#""...""#).secrecy(Secret).only(&["postgres", "mysql", "redis", "ldap"]);
        /// Databases and ldap: a file with that password.
        password_file as PASSWORD_FILE: Path,
            example(r#""/run/secrets/db""#).secrecy(Credential).compared().only(&["postgres", "mysql", "redis", "ldap"]);
        /// redis with a redis+sentinel:// URL: the user for the sentinels.
        sentinel_user as SENTINEL_USER: Text, example(r#""flockmq""#).only(&["redis"]);
        /// redis: the password for the sentinels. If not set, a sentinel that requires one gets the Redis account.
        sentinel_password as SENTINEL_PASSWORD: Text, example(r#""...""#).secrecy(Secret).only(&["redis"]);
        /// redis: a file with that password.
        sentinel_password_file as SENTINEL_PASSWORD_FILE: Path,
            example(r#""/run/secrets/sentinel""#).secrecy(Credential).compared().only(&["redis"]);
        /// Databases and ldap: the size of the connection pool on each node; 8 if not set.
        connections as CONNECTIONS: Integer(1, 1_024), example("8").only(&["postgres", "mysql", "redis", "ldap"]);
        /// postgres, mysql: the query for a user's password hash.
        query as QUERY: Text,
            example(r#""SELECT password_hash, username FROM mqtt_user WHERE username = ${username}""#).secrecy(Statement).only(&["postgres", "mysql"]);
        /// postgres, mysql: the query for a client's ACL rules. Without `query`, it runs for every client.
        acl_query as ACL_QUERY: Text,
            example(r#""SELECT permission, action, topic FROM mqtt_acl WHERE username = ${username}""#).secrecy(Statement).only(&["postgres", "mysql"]);
        /// postgres, mysql: a query that returns a number above 0 for a superuser.
        superuser_query as SUPERUSER_QUERY: Text,
            example(r#""SELECT COUNT(*) FROM admins WHERE username = ${username}""#).secrecy(Statement).only(&["postgres", "mysql"]);
        /// redis: the command for a user's password hash. If neither command is set, the layout provides both.
        command as COMMAND: Text,
            example(r#""HMGET mqtt_user:${username} password_hash salt is_superuser""#).secrecy(Private).only(&["redis"]);
        /// redis: the command for a client's ACL rules. Without `command`, it runs for every client.
        acl_command as ACL_COMMAND: Text,
            example(r#""HGETALL mqtt_acl:${username}""#).secrecy(Private).only(&["redis"]);
        /// Databases and file: the hash algorithm. "auto" (default) accepts hashes that name their algorithm. Others:
        /// "plain", "md5", "sha1", "sha256", "sha512", "hmac-sha1", "hmac-sha256", "hmac-sha512" and "pbkdf2".
        hash as HASH: Word(&["auto", "plain", "md5", "sha1", "sha256", "sha512", "hmac-sha1", "hmac-sha256", "hmac-sha512", "pbkdf2"]),
            example(r#""auto""#).only(&["postgres", "mysql", "redis", "file"]);
        /// The position of a stored salt: "suffix" (default), "prefix" or "disable".
        salt_position as SALT_POSITION: Word(&["suffix", "prefix", "disable"]),
            example(r#""suffix""#).only(&["postgres", "mysql", "redis", "file"]);
        /// The key of an HMAC.
        hash_key as HASH_KEY: Text, example(r#""...""#).secrecy(Secret).only(&["postgres", "mysql", "redis", "file"]);
        /// A file with that key.
        hash_key_file as HASH_KEY_FILE: Path,
            example(r#""/run/secrets/hash""#).secrecy(Credential).compared().only(&["postgres", "mysql", "redis", "file"]);
        /// The digest of "pbkdf2": "sha256" (default), "sha1", "sha384" or "sha512".
        hash_mac as HASH_MAC: Text, example(r#""sha256""#).only(&["postgres", "mysql", "redis", "file"]);
        /// The iterations of "pbkdf2".
        hash_iterations as HASH_ITERATIONS: Integer(1, ITERATIONS_MAX as i64),
            example("4096").only(&["postgres", "mysql", "redis", "file"]);
        /// ldap: whether a connection to ldap:// is upgraded with StartTLS; off if not set.
        starttls as STARTTLS: Boolean, example("true").only(&["ldap"]);
        /// ldap: the account for the search. If not set, the search is anonymous.
        bind_dn as BIND_DN: Text, example(r#""cn=flockmq,dc=example,dc=org""#).only(&["ldap"]);
        /// ldap: the subtree with the users.
        base_dn as BASE_DN: Text, example(r#""dc=example,dc=org""#).only(&["ldap"]);
        /// ldap: the search filter for one user; by uid if not set.
        filter as FILTER: Text, example(r#""(uid=${username})""#).secrecy(Private).only(&["ldap"]);
        /// ldap: the attribute with the user's name. If not set, uid, or else the one in the filter.
        user_attribute as USER_ATTRIBUTE: Text, example(r#""uid""#).only(&["ldap"]);
        /// ldap: the attribute with the user's groups; memberOf if not set.
        groups_attribute as GROUPS_ATTRIBUTE: Text, example(r#""memberOf""#).only(&["ldap"]);
        /// file: a password file or, with layout = "dynsec", mosquitto's dynamic security file.
        path as PATH: Path, example(r#""/etc/flockmq/devices""#).only(&["file"]);
    }
}
