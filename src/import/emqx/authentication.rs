//! EMQX's chain of authenticators. One that is left out admits nobody, and neither do those behind it.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use toml::{Table, Value as Toml};

use super::draft::{Draft, duration, put, table};
use super::requests::{self, Request};
use super::stored::Data;
use super::tree::Node;
use super::{accounts, listeners};
use crate::mosquitto::ImportError;

/// Returns whether clients have to log in.
pub(super) fn write(draft: &mut Draft<'_>, root: &Node, data: &mut Data) -> Result<bool, ImportError> {
    let section = root.nearest("authentication");
    if draft.doubts.authentication {
        root.get("authentication").inspect(|it| it.skip());
        draft.missing(
            &Node::subject(section.place.clone(), "authentication"),
            "the authenticators are not known, so nobody can log in: see auth.allow_anonymous",
        );
        draft.put("auth.allow_anonymous", false);
        return Ok(true);
    }
    let chain: Vec<&Node> = root.items("authentication").iter().filter(|it| it.is_enabled()).collect();
    let built_in_at = chain.iter().position(|it| {
        it.text("backend") == Some("built_in_database") && it.text("user_id_type") != Some("clientid")
    });
    let is_only_login = chain.len() == 1 && !listeners::has_one_without_login(root);
    let mut is_cut = false;
    for (number, node) in chain.iter().enumerate() {
        // A database refuses a client without a password, whether or not it knows the name.
        let is_behind_database = chain[..number].iter().any(|it| is_database(it));
        let source = match (
            node.text("mechanism").unwrap_or_default(),
            node.text("backend").unwrap_or_default(),
        ) {
            _ if is_cut => {
                Err("an earlier authenticator is omitted, and may have refused clients".to_owned())
            }
            (mechanism @ ("password_based" | "scram"), "built_in_database") => {
                let source = accounts::add_users(draft, node, mechanism == "scram", is_only_login, data)?;
                let Some(source) = source else { continue };
                Ok(source)
            }
            ("password_based", "http") => requests::http(draft, node, Request::Login).map(|mut keys| {
                // EMQX asks the service about every CONNECT.
                keys.extend(table! { "cache" => "0s", "ask_anonymous" => !is_behind_database });
                keys
            }),
            ("password_based", kind) => database(draft, node, kind, ""),
            ("jwt", _) => {
                if number + 1 < chain.len() {
                    draft.missing(
                        node,
                        "a token with a wrong signature is refused; EMQX continues with the next authenticator",
                    );
                }
                jwt(draft, node)
            }
            _ => Err("FlockMQ has no such mechanism".to_owned()),
        };
        let added = source.and_then(|mut keys| {
            keys.extend(table! { "name" => format!("login-{}", number + 1), "on_error" => "ignore", "any_user_name" => true });
            if is_behind_database || is_database(node) {
                put(&mut keys, "password_required", true);
            }
            if built_in_at.is_some_and(|at| number < at) {
                put(&mut keys, "before_built_in_users", true);
            }
            draft.append("auth.source", keys)
        });
        if let Err(problem) = added {
            is_cut = true;
            draft.leave_out(node, format!("{problem}; its users cannot log in"), "authenticator");
        }
    }
    if chain.is_empty() {
        draft.remark(section, "as in EMQX, every client may connect under any user name");
    }
    let needs_name = |it: &&Node| !matches!(it.text("backend"), None | Some("http"));
    if root.flag("mqtt.use_username_as_clientid") == Some(true) && !chain.first().is_some_and(needs_name) {
        draft.missing(
            root.nearest("mqtt.use_username_as_clientid"),
            "a client without a user name is refused",
        );
    }
    draft.put("auth.allow_anonymous", chain.is_empty());
    Ok(!chain.is_empty())
}

fn is_database(authenticator: &Node) -> bool {
    authenticator.text("mechanism") == Some("password_based") && authenticator.text("backend") != Some("http")
}

/// Translates a database. `prefix` is `acl_` for an authorizer.
pub(super) fn database(
    draft: &mut Draft<'_>,
    node: &Node,
    kind: &str,
    prefix: &str,
) -> Result<Table, String> {
    let (own, from, to) = match kind {
        "postgresql" => ("postgres", "query", "query"),
        "mysql" => ("mysql", "query", "query"),
        "redis" => ("redis", "cmd", "command"),
        _ => {
            return Err("only HTTP, PostgreSQL, MySQL, Redis, files and the built-in database are imported"
                .to_owned());
        }
    };
    let mut keys = table! { "type" => own };
    let url = database_url(draft, &mut keys, node, own)?;
    put(&mut keys, "url", url);
    keys.extend(node.text("query_timeout").map(|time| ("timeout".to_owned(), duration(time).into())));
    put(&mut keys, &format!("{prefix}{to}"), node.text(from).ok_or(format!("{from} is missing"))?);
    if prefix.is_empty() {
        let text =
            |key: &str, default| node.text(&format!("password_hash_algorithm.{key}")).unwrap_or(default);
        node.get("password_hash_algorithm").inspect(|it| it.skip());
        keys.extend(match text("name", "sha256") {
            "bcrypt" => table! { "hash" => "auto" },
            "pbkdf2" => {
                let (mac, iterations) = (digest_name(text("mac_fun", "sha256")), text("iterations", "4096").parse::<i64>());
                table! { "hash" => "pbkdf2", "hash_mac" => mac, "hash_iterations" => iterations.unwrap_or_default() }
            }
            name => table! { "hash" => digest_name(name), "salt_position" => text("salt_position", "prefix") },
        });
        let is_by = |field| keys[to].as_str().is_some_and(|it| it.contains(field));
        if is_by("${clientid}") && !is_by("${username}") {
            put(&mut keys, "identity", "clientid");
            draft.missing(node, accounts::BY_CLIENT_ID);
        }
        // Without the cache, each connected client would be looked up every few seconds.
        draft.remark(
            node,
            "an old password works for up to a minute, and a user who is removed is disconnected",
        );
    }
    Ok(keys)
}

/// Builds the URL of a database with our scheme, and gives `keys` its password and its TLS files.
pub(super) fn database_url(
    draft: &mut Draft<'_>,
    keys: &mut Table,
    node: &Node,
    scheme: &str,
) -> Result<String, String> {
    let encode = |text| {
        percent_encoding::utf8_percent_encode(text, percent_encoding::NON_ALPHANUMERIC)
            .to_string()
            .replace("%5F", "_")
    };
    let has_tls = node.flag("ssl.enable") == Some(true);
    let default_user = (scheme == "mysql").then_some("root");
    let user = node
        .text("username")
        .or(default_user)
        .filter(|it| !it.is_empty())
        .map(|it| encode(it) + "@")
        .unwrap_or_default();
    let (server, database) =
        (node.text("server").unwrap_or_default(), encode(node.text("database").unwrap_or("0")));
    let url =
        match (scheme, node.text("redis_type").unwrap_or("single"), if has_tls { "rediss" } else { "redis" })
        {
            ("redis", "single", scheme) => format!("{scheme}://{user}{server}/{database}"),
            ("redis", "sentinel", scheme) => {
                format!(
                    "{scheme}+sentinel://{user}{}/{}/{database}",
                    node.texts("servers").join(","),
                    node.text("sentinel").unwrap_or_default()
                )
            }
            ("redis", ..) => return Err("Redis Cluster is not supported".to_owned()),
            _ => format!(
                "{scheme}://{user}{server}/{database}{}",
                if has_tls { "?sslmode=require" } else { "" }
            ),
        };
    draft.secret(keys, node, "password");
    draft.client_tls(keys, node, has_tls);
    Ok(url)
}

fn jwt(draft: &mut Draft<'_>, node: &Node) -> Result<Table, String> {
    let mut keys = table! {
        "type" => "jwt", "require_exp" => false, "leeway" => "0s", "superuser_claim" => "is_superuser", "user_claim" => "${username}",
        "token_from" => node.text("from").unwrap_or("password"), "acl_claim" => node.text("acl_claim_name").unwrap_or("acl"),
    };
    let (has_key_set, is_public) =
        (node.flag("use_jwks") == Some(true), node.text("algorithm") == Some("public-key"));
    if has_key_set {
        let url = node.text("endpoint").ok_or("endpoint is missing")?;
        put(&mut keys, "jwks_url", url);
        keys.extend(
            node.text("refresh_interval")
                .map(|seconds| ("jwks_refresh".to_owned(), format!("{seconds}s").into())),
        );
        node.get("headers").filter(|it| it.children().len() <= 1).inspect(|it| it.skip());
        draft.client_tls(&mut keys, node, url.starts_with("https"));
    } else if is_public {
        put(
            &mut keys,
            "public_key_file",
            draft.copy(node.nearest("public_key"), node.text("public_key").unwrap_or_default(), "jwt.pem"),
        );
    } else {
        draft.secret(&mut keys, node, "secret");
    }
    if let (Some(true), Some(Toml::String(secret))) =
        (node.flag("secret_base64_encoded"), keys.get_mut("secret"))
    {
        let decoded = BASE64_STANDARD.decode(&secret).ok().and_then(|it| String::from_utf8(it).ok());
        *secret = decoded.ok_or("the decoded secret must be text")?;
    }
    // The claims are an object, or a list of objects that each have a name and a value.
    let mut claims = Table::new();
    for entry in node.items("verify_claims") {
        match entry.text("name").zip(entry.text("value")) {
            Some((name, value)) => _ = claims.insert(name.to_owned(), value.into()),
            None => {
                for (name, value) in entry.fields("") {
                    claims.insert(
                        name.to_owned(),
                        value.as_text().ok_or("a claim to verify must be text")?.into(),
                    );
                }
            }
        }
    }
    keys.extend((!claims.is_empty()).then(|| ("claims".to_owned(), claims.into())));
    Ok(keys)
}

/// Our name for one of EMQX's digests.
pub(super) fn digest_name(name: &str) -> &str {
    if name == "sha" { "sha1" } else { name }
}
