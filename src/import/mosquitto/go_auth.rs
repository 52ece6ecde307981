//! Translates the options of the plugin mosquitto-go-auth: each backend becomes an `[[auth.source]]`.

use flockmq_auth::AclFile;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

use super::access::Provider;
use super::draft::{Draft, Keys, Obstacle, left_out, quoted};
use super::lines::{ImportError, Line};
use super::setup::{Plugin, is_among};

/// The name of each backend, the prefix of its options, and those of them that are understood.
const BACKENDS: [(&str, &str, &str); 6] = [
    ("files", "files", "password_path acl_path"),
    ("postgres", "pg", SQL_OPTIONS),
    ("mysql", "mysql", SQL_OPTIONS),
    ("redis", "redis", "host port password db disable_superuser mode cluster_addresses"),
    (
        "http",
        "http",
        "host port getuser_uri superuser_uri aclcheck_uri with_tls verify_peer response_mode params_mode method \
        timeout user_agent",
    ),
    ("ldap", "ldap", "url user_dn bind_dn bind_password user_filter superuser_filter group_dn group_filter"),
];
const SQL_OPTIONS: &str = "host port dbname user password userquery superquery aclquery sslmode sslcert sslkey \
    sslrootcert connect_tries max_life_time protocol socket allow_native_passwords";
/// The beginnings of the options of the whole plugin, and of those of backends that have no counterpart.
const OTHER_OPTIONS: &str = "backends hasher cache auth_cache_ acl_cache_ auth_jitter_ acl_jitter_ log_ retry_count \
    disable_superuser exhaust_backend_first check_prefix strip_prefix prefixes use_clientid_as_username \
    jwt_ sqlite_ mongo_ grpc_ js_ plugin_";
const UNVERIFIED: &str =
    "FlockMQ always verifies the server's certificate and name: set `cafile` of the source";

pub(super) fn translate(draft: &mut Draft<'_>, plugin: &Plugin) -> Result<Provider, Obstacle> {
    let options = &plugin.options;
    let Some(line) = options.get("backends") else {
        return left_out(&plugin.line, "auth_opt_backends is not set");
    };
    if let Some(line) = options.get("check_prefix").filter(|line| line.value == "true") {
        return left_out(line, "FlockMQ does not choose a source by the prefix of a name");
    }
    for (_, line) in options.iter().filter(|(name, _)| !is_understood(name)) {
        draft.missing(line, "the option has no equivalent");
    }
    let names: Vec<&str> = line.value.split(',').map(str::trim).collect();
    let mut provider =
        Provider { refuses_anonymous: true, is_incomplete: 1 < names.len(), ..Provider::default() };
    if provider.is_incomplete {
        let text = "go-auth tries a password against every backend and combines their permissions; FlockMQ takes \
             both from the first source that knows the user";
        draft.missing(line, text);
    }
    for name in names {
        let source = match BACKENDS.iter().find(|backend| backend.0 == name) {
            Some(&(name, prefix, _)) => {
                Backend { plugin, line, name, prefix }.translate(draft, &mut provider)
            }
            None => left_out(line, "only files, postgres, mysql, redis, http and ldap are translated"),
        };
        provider.sources.extend(draft.keep(source, "backend")?);
    }
    // Users whom a certificate names get in without a source.
    provider.is_incomplete |= provider.sources.is_empty();
    Ok(provider)
}

fn is_understood(option: &str) -> bool {
    let (prefix, rest) = option.split_once('_').unwrap_or_default();
    match BACKENDS.iter().find(|backend| backend.1 == prefix) {
        Some((.., known)) => is_among(known, rest) || rest == "register" || rest.starts_with("hasher"),
        None => OTHER_OPTIONS.split(' ').any(|it| option.starts_with(it)),
    }
}

struct Backend<'a> {
    plugin: &'a Plugin,
    /// The line of `auth_opt_backends`.
    line: &'a Line,
    name: &'static str,
    prefix: &'static str,
}

impl Backend<'_> {
    fn translate(&self, draft: &mut Draft<'_>, provider: &mut Provider) -> Result<Keys, Obstacle> {
        if let Some(line) = self.get("register").filter(|_| !self.checks("user") || !self.checks("acl")) {
            return left_out(line, "only a backend that checks both users and ACLs is translated");
        }
        let mut keys = match self.name {
            "files" => self.files(draft, provider)?,
            "redis" => self.redis(draft)?,
            "http" => self.http(draft)?,
            "ldap" => self.ldap(draft, provider)?,
            _ => self.sql(draft)?,
        };
        let options = &self.plugin.options;
        keys.entry("type").or_insert_with(|| quoted(self.name));
        if options.word("use_clientid_as_username") == "true" {
            keys.insert("identity", quoted("clientid"));
        }
        // Without a cache go-auth asks for every message, which a node never does.
        let seconds = |name| options.word(name).parse::<u32>().unwrap_or(30);
        let seconds = seconds("auth_cache_seconds").min(seconds("acl_cache_seconds")).clamp(1, 86_400);
        if self.name != "files" {
            keys.insert("cache", quoted(&format!("{seconds}s")));
            if options.word("cache") != "true" {
                draft.remark(
                    self.line,
                    "a change of users or ACLs now takes effect after `cache`, or after `flockmq auth refresh`",
                );
            }
        }
        Ok(keys)
    }

    fn get(&self, name: &str) -> Option<&Line> {
        self.plugin.options.get(&format!("{}_{name}", self.prefix))
    }

    fn value<'a>(&'a self, name: &str, default: &'a str) -> &'a str {
        self.get(name).map_or(default, |line| &line.value)
    }

    fn need(&self, name: &str) -> Result<&Line, ImportError> {
        self.get(name).ok_or_else(|| self.line.error(format!("needs auth_opt_{}_{name}", self.prefix)))
    }

    /// Whether the backend is asked for `user`, `acl` or `superuser`.
    fn checks(&self, check: &str) -> bool {
        let switches = [self.plugin.options.word("disable_superuser"), self.value("disable_superuser", "")];
        !(check == "superuser" && switches.contains(&"true"))
            && self.value("register", check).split(',').any(|it| it.trim() == check)
    }

    /// The host and port, as a URL has them.
    fn authority(&self, port: &str) -> String {
        let host = self.get("host").filter(|line| !line.value.starts_with('/'));
        let (host, port) = (host.map_or("localhost", |line| &line.value), self.value("port", port));
        if host.contains(':') && !host.starts_with('[') {
            format!("[{host}]:{port}")
        } else {
            format!("{host}:{port}")
        }
    }

    /// Puts a password into a file of its own, so that the configuration can be shown.
    fn password(&self, draft: &mut Draft<'_>, name: &str) -> Option<(&'static str, String)> {
        let line = self.get(name)?;
        Some(("password_file", draft.create(line, &format!("{}.secret", self.name), line.value.clone())))
    }

    fn files(&self, draft: &mut Draft<'_>, provider: &mut Provider) -> Result<Keys, Obstacle> {
        let Some(users) = self.get("password_path") else { return left_out(self.line, "files has no users") };
        if let Some(line) = self.get("acl_path") {
            let rules = acl_of_mosquitto(line, &draft.read(line)?)?;
            provider.acl_file = Some(draft.create(line, "acl", rules));
        }
        let text = draft.read(users)?;
        Ok(Keys::from([("type", quoted("file")), ("path", draft.copy(users, "go-auth-users", text)?)]))
    }

    fn sql(&self, draft: &mut Draft<'_>) -> Result<Keys, Obstacle> {
        let is_postgres = self.name == "postgres";
        let socket = self.get("socket").filter(|_| self.value("protocol", "") == "unix");
        let socket = socket.or(self.get("host").filter(|line| line.value.starts_with('/')));
        let mode = self.value("sslmode", if is_postgres { "verify-full" } else { "false" });
        let has_tls = socket.is_none() && !matches!(mode, "disable" | "false");
        if let Some(line) =
            self.get("sslmode").filter(|_| has_tls && !is_among("verify-full true custom", mode))
        {
            draft.missing(line, UNVERIFIED);
        }
        let query = match socket {
            Some(line) => format!("?socket={}", escaped(&line.value)),
            None => format!("?sslmode={}", if has_tls { "require" } else { "disable" }),
        };
        let [user, database] = [self.need("user")?, self.need("dbname")?].map(|line| escaped(&line.value));
        let authority = self.authority(if is_postgres { "5432" } else { "3306" });
        let url = format!("{}://{user}@{authority}/{database}{query}", self.name);
        let mut keys = Keys::from([("layout", quoted("go-auth")), ("url", quoted(&url))]);
        for (option, key) in [("sslrootcert", "cafile"), ("sslcert", "cert"), ("sslkey", "key")] {
            if let Some(line) = self.get(option).filter(|_| has_tls) {
                keys.insert(key, draft.path(line)?);
            }
        }
        let queries = [
            ("query", Some(self.need("userquery")?)),
            ("acl_query", self.get("aclquery")),
            ("superuser_query", self.get("superquery").filter(|_| self.checks("superuser"))),
        ];
        for (key, line) in queries {
            keys.extend(line.map(|line| (key, quoted(&line.value))));
        }
        keys.extend(self.password(draft, "password"));
        Ok(keys)
    }

    fn redis(&self, draft: &mut Draft<'_>) -> Result<Keys, Obstacle> {
        if let Some(line) = self.get("mode").filter(|line| line.value == "cluster") {
            return left_out(line, "Redis Cluster is not supported");
        }
        if !self.checks("superuser") {
            return left_out(self.line, "FlockMQ always reads the superusers from Redis");
        }
        let url =
            format!("redis://{}/{}", self.authority("6379"), self.value("db", "").parse().unwrap_or(1_u32));
        let mut keys = Keys::from([("layout", quoted("go-auth")), ("url", quoted(&url))]);
        keys.extend(self.password(draft, "password"));
        Ok(keys)
    }

    fn http(&self, draft: &mut Draft<'_>) -> Result<Keys, Obstacle> {
        if let Some(line) = self.get("method").filter(|line| line.value == "GET") {
            return left_out(line, "FlockMQ sends no body with GET");
        }
        let tls = self.get("with_tls").filter(|line| line.value == "true");
        if let Some(line) = tls.filter(|_| self.value("verify_peer", "") != "true") {
            draft.missing(line, UNVERIFIED);
        }
        let scheme = if tls.is_some() { "https" } else { "http" };
        let authority = self.authority(&self.need("port")?.value);
        let url = |line: &Line| quoted(&format!("{scheme}://{authority}{}", line.value));
        let rights = self.need("aclcheck_uri")?;
        draft.missing(
            rights,
            "the service is queried for subscriptions and publishes, but no longer for each delivery (acc 1)",
        );
        let is_form = self.value("params_mode", "") == "form";
        let response = Some(self.value("response_mode", "")).filter(|it| is_among("json text", it));
        let mut keys = Keys::from([
            ("layout", quoted("go-auth")),
            ("url", url(self.need("getuser_uri")?)),
            ("acl_url", url(rights)),
            // go-auth posts a form whatever the method.
            ("method", quoted(if self.value("method", "") == "PUT" && !is_form { "put" } else { "post" })),
            ("encoding", quoted(if is_form { "form" } else { "json" })),
            ("response", quoted(response.unwrap_or("status"))),
            (
                "timeout",
                quoted(&format!("{}s", self.value("timeout", "").parse().unwrap_or(5_u32).clamp(1, 60))),
            ),
        ]);
        keys.extend(
            self.get("superuser_uri")
                .filter(|_| self.checks("superuser"))
                .map(|it| ("superuser_url", url(it))),
        );
        keys.extend(
            self.get("user_agent").map(|it| ("headers", format!("{{ user-agent = {} }}", quoted(&it.value)))),
        );
        Ok(keys)
    }

    fn ldap(&self, draft: &mut Draft<'_>, provider: &mut Provider) -> Result<Keys, Obstacle> {
        // Without these two, which are reported as missing, every user may do everything.
        provider.is_incomplete |=
            self.get("acl_topic_pattern_attribute").or(self.get("acl_acc_attribute")).is_some();
        let filter = self.need("user_filter")?.value.replace("%[1]s", "%s").replace("%s", "${username}");
        let mut keys = Keys::from([
            ("url", quoted(self.value("url", "ldap://localhost:389"))),
            ("base_dn", quoted(&self.need("user_dn")?.value)),
            ("bind_dn", quoted(&self.need("bind_dn")?.value)),
            ("filter", quoted(&filter)),
        ]);
        keys.extend(self.password(draft, "bind_password"));
        Ok(keys)
    }
}

/// Rewrites an ACL file of go-auth, in which the topics before the first user are patterns for everybody.
fn acl_of_mosquitto(line: &Line, text: &str) -> Result<String, Obstacle> {
    let (mut rules, mut has_user) = (String::new(), false);
    for rule in text.lines().map(str::trim) {
        let words: Vec<&str> = rule.split_whitespace().take(3).collect();
        has_user |= words.first() == Some(&"user");
        match words[..] {
            ["topic" | "pattern", "subscribe", _] => rules.push_str(&format!("# {rule}")),
            [kind @ ("topic" | "pattern"), "deny", _] if kind == "pattern" || !has_user => {
                return left_out(
                    line,
                    "a denial for all users would no longer take precedence over a user's own topics",
                );
            }
            ["topic", ..] if !has_user => rules.push_str(&rule.replacen("topic", "pattern", 1)),
            _ => rules.push_str(rule),
        }
        rules.push('\n');
    }
    AclFile::parse(&rules).map_err(|(number, error)| line.error(format!("line {number}: {error}")))?;
    Ok(rules)
}

/// A name or a path as a part of a URL.
fn escaped(text: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'_').remove(b'-');
    utf8_percent_encode(text, RESERVED).to_string()
}
