//! The keys of the sources `postgres`, `mysql`, `redis`, `ldap` and `file`.

use std::num::NonZeroU32;
use std::sync::Arc;

use flockmq_identity::hashes::{HashScheme, SaltPosition, Sha};
use flockmq_identity::source::SourceType;
use flockmq_identity::stores::layouts::Layout;
use flockmq_identity::stores::{
    FileLayout, FileSettings, LdapSettings, RedisCommand, RedisSettings, Requests, ServerKind,
    ServerSettings, SqlQuery, SqlSettings, StoreSettings,
};
use flockmq_identity::template::{Placeholder, Placeholders, Template};
use flockmq_identity::{CommonSettings, Identity};

use super::auth_sources::{required, take_secret};
use super::databases::{SentinelKeys, warn_of_skipped_name};
use super::error::ConfigError;
use super::keys::auth as key;
use super::kind::{name, parsed, path, text, word};
use super::section::{Placed, Section};

type Read = Result<Arc<dyn SourceType>, ConfigError>;

pub(super) fn read_postgres(section: &mut Section, common: &CommonSettings) -> Read {
    read_sql(section, common, ServerKind::Postgres)
}

pub(super) fn read_mysql(section: &mut Section, common: &CommonSettings) -> Read {
    read_sql(section, common, ServerKind::MySql)
}

fn read_sql(section: &mut Section, common: &CommonSettings, kind: ServerKind) -> Read {
    let (layout, hash) = (read_layout(section)?, read_hash(section)?);
    let name = common.identity.placeholder();
    let parse = |text: &str, allowed| match text.trim() {
        "" => Err("the query is empty".to_owned()),
        text => SqlQuery::parse(&by_identity(text, common), kind, layout, name, allowed),
    };
    let client = Placeholders::CLIENT;
    let of_rules = if layout == Layout::GoAuth { client.with(Placeholder::Access) } else { client };
    let query = section.take(key::QUERY, parsed(|text| parse(text, client)))?;
    let acl_query = value(section.take(key::ACL_QUERY, parsed(|text| parse(text, of_rules)))?);
    let superuser_query = value(section.take(key::SUPERUSER_QUERY, parsed(|text| parse(text, client)))?);
    let server = read_server(section, common, kind)?;
    match &query {
        None if acl_query.is_none() => {
            return Err(section.place(key::QUERY).error("query or acl_query must be set"));
        }
        Some(query) if !query.value.parameters().contains(&name) => {
            section.warn_about_access(&query.place, NAME_UNCHECKED)
        }
        _ => {}
    }
    let requests =
        Requests::Sql(SqlSettings { layout, hash, query: value(query), acl_query, superuser_query });
    Ok(Arc::new(StoreSettings { server, requests }))
}

const NAME_UNCHECKED: &str = "does not look up the user name, so a client can choose any: use ${username}, or \
     ${clientid} with identity = \"clientid\"";

pub(super) fn read_redis(section: &mut Section, common: &CommonSettings) -> Read {
    let (layout, hash) = (read_layout(section)?, read_hash(section)?);
    let parse = |text: &str, is_for_rules| match (layout, RedisCommand::parse(&by_identity(text, common))) {
        (Layout::GoAuth, _) => Err("the layout go-auth has fixed keys, and takes no command".to_owned()),
        (_, Ok(command)) if is_for_rules && !command.reads_fields() => Err("expected HGETALL key".into()),
        (Layout::Comqtt, Ok(command)) if !is_for_rules && command.reads_fields() => {
            Err("expected HGET key field".into())
        }
        (_, Ok(command)) if !is_for_rules && !command.reads_password() => {
            Err("the fields lack password_hash or password".into())
        }
        (_, command) => command,
    };
    let command = section.take(key::COMMAND, parsed(|text| parse(text, false)))?;
    let acl_command = section.take(key::ACL_COMMAND, parsed(|text| parse(text, true)))?;
    let server = read_server(section, common, ServerKind::Redis)?;
    if let Some(Placed { value, place }) = &command
        && !Placeholders::from_iter(value.arguments()).contains(common.identity.placeholder())
    {
        section.warn_about_access(place, NAME_UNCHECKED);
    }
    // EMQX sets the two up separately, but comqtt always reads both.
    if let (Layout::Comqtt, Some(only), None) | (Layout::Comqtt, None, Some(only)) =
        (layout, &command, &acl_command)
    {
        section.warn_about_access(
            &only.place,
            "the other command would not run: set both command and acl_command, or neither",
        );
    }
    let usual = |text| RedisCommand::parse(&by_identity(text, common)).ok();
    let [command, acl_command] = match (layout, [command, acl_command].map(value)) {
        (Layout::Emqx, [None, None]) => {
            ["HMGET mqtt_user:${username} password_hash salt is_superuser", "HGETALL mqtt_acl:${username}"]
                .map(usual)
        }
        (Layout::Comqtt, [None, None]) => {
            ["HGET comqtt:auth ${username}", "HGETALL comqtt:acl:${username}"].map(usual)
        }
        (_, commands) => commands,
    };
    Ok(Arc::new(StoreSettings {
        server,
        requests: Requests::Redis(RedisSettings { layout, hash, command, acl_command }),
    }))
}

pub(super) fn read_ldap(section: &mut Section, common: &CommonSettings) -> Read {
    let template = |text: &str| Template::parse(&by_identity(text, common), Placeholders::CLIENT);
    let (mut starttls, mut filter, mut groups_attribute) =
        (false, "(uid=${username})".to_owned(), "memberOf".to_owned());
    let starttls_place = section.set(key::STARTTLS, &mut starttls)?;
    let filter_place = section.fill(key::FILTER, text, &mut filter)?;
    section.fill(key::GROUPS_ATTRIBUTE, name, &mut groups_attribute)?;
    let user_attribute = value(section.take(key::USER_ATTRIBUTE, name)?);
    let base_dn = value(section.take(key::BASE_DN, parsed(template))?);
    let user = value(section.take(key::BIND_DN, text)?);
    let server = ServerSettings { user, ..read_server(section, common, ServerKind::Ldap)? };
    if server.user.is_some() != server.password.is_some() {
        return Err(section
            .place(key::BIND_DN)
            .error("bind_dn and password or password_file must be set together"));
    }
    match (server.tls, starttls) {
        (Some(true), true) => {
            return Err(starttls_place.error("ldaps:// already uses TLS: use ldap://"));
        }
        (None, false) if common.tls.is_set() => {
            return Err(starttls_place.error("cafile and cert need ldaps:// or starttls = true"));
        }
        _ => {}
    }
    // Active Directory has no `uid`, and its users search by another attribute.
    let compared = by_identity(&filter, common)
        .split_once(&format!("=${{{}}}", common.identity.placeholder().name()))
        .and_then(|(before, _)| before.rsplit('(').next().filter(|it| *it != "uid").map(str::to_owned));
    let settings = LdapSettings {
        starttls,
        base_dn: required(section, key::BASE_DN, base_dn)?,
        filter: template(filter.trim()).map_err(|error| filter_place.error(error.to_string()))?,
        user_attributes: user_attribute
            .map_or_else(|| ["uid".to_owned()].into_iter().chain(compared).collect(), |it| vec![it]),
        groups_attribute,
    };
    Ok(Arc::new(StoreSettings { server, requests: Requests::Ldap(settings) }))
}

pub(super) fn read_file(section: &mut Section, _: &CommonSettings) -> Read {
    let layout = match section.take(key::LAYOUT, word(&[("dynsec", ())]))? {
        Some(_) => FileLayout::DynamicSecurity,
        None => FileLayout::Passwords(read_hash(section)?),
    };
    let path = value(section.take(key::PATH, path)?);
    Ok(Arc::new(FileSettings { path: required(section, key::PATH, path)?, layout }))
}

/// Makes a request for `${username}` look for the Client Identifier if that is the user. Otherwise one user's
/// password would prove any identifier, and a client could choose another user's rules.
fn by_identity(text: &str, common: &CommonSettings) -> String {
    match common.identity {
        Identity::ClientId if !text.contains("${clientid}") => text.replace("${username}", "${clientid}"),
        Identity::ClientId | Identity::UserName => text.to_owned(),
    }
}

fn read_layout(section: &mut Section) -> Result<Layout, ConfigError> {
    Ok(value(section.take(key::LAYOUT, word(Layout::WORDS))?).unwrap_or(Layout::Emqx))
}

/// Reads the keys of the server, after all others of the type: it fails without `url`.
fn read_server(
    section: &mut Section,
    common: &CommonSettings,
    kind: ServerKind,
) -> Result<ServerSettings, ConfigError> {
    let url = section.take(key::URL, parsed(|text| ServerSettings::parse(kind, text)))?;
    let password = value(take_secret(section, key::PASSWORD, key::PASSWORD_FILE)?);
    let connections = value(section.get::<usize>(key::CONNECTIONS)?);
    let sentinel = if kind == ServerKind::Redis {
        SentinelKeys::take(section, key::SENTINEL_USER, key::SENTINEL_PASSWORD, key::SENTINEL_PASSWORD_FILE)?
    } else {
        SentinelKeys::default()
    };
    let Placed { value: mut server, place } = required(section, key::URL, url)?;
    server.password = password.or(server.password).filter(|it| !it.expose().is_empty());
    server.connections = connections.unwrap_or(server.connections);
    if common.tls.is_set() && kind != ServerKind::Ldap && !*server.tls.get_or_insert(true) {
        return Err(place.error("the URL turns TLS off, but cafile or cert is set"));
    }
    if server.socket.is_some() && server.tls == Some(true) {
        return Err(place.error("a Unix socket does not support TLS"));
    }
    server.set_files(common.tls.cafile.as_deref(), common.tls.key_pair.as_ref());
    warn_of_skipped_name(section, &place, &server);
    sentinel.apply(section, &mut server);
    Ok(server)
}

#[derive(Clone, Copy)]
enum HashName {
    Auto,
    Plain,
    Md5,
    Sha(Sha),
    Hmac(Sha),
    Pbkdf2,
}

/// The values of `hash`. The last two are EMQX's names.
const HASHES: &[(&str, HashName)] = &[
    ("auto", HashName::Auto),
    ("plain", HashName::Plain),
    ("md5", HashName::Md5),
    ("sha1", HashName::Sha(Sha::Sha1)),
    ("sha256", HashName::Sha(Sha::Sha256)),
    ("sha512", HashName::Sha(Sha::Sha512)),
    ("hmac-sha1", HashName::Hmac(Sha::Sha1)),
    ("hmac-sha256", HashName::Hmac(Sha::Sha256)),
    ("hmac-sha512", HashName::Hmac(Sha::Sha512)),
    ("pbkdf2", HashName::Pbkdf2),
    ("sha", HashName::Sha(Sha::Sha1)),
    ("bcrypt", HashName::Auto),
];

const SALT_POSITIONS: &[(&str, SaltPosition)] = &[
    ("suffix", SaltPosition::Suffix),
    ("prefix", SaltPosition::Prefix),
    ("disable", SaltPosition::Disabled),
];

fn read_hash(section: &mut Section) -> Result<HashScheme, ConfigError> {
    let name = value(section.take(key::HASH, word(HASHES))?).unwrap_or(HashName::Auto);
    let position =
        value(section.take(key::SALT_POSITION, word(SALT_POSITIONS))?).unwrap_or(SaltPosition::Suffix);
    let mut key = take_secret(section, key::HASH_KEY, key::HASH_KEY_FILE)?;
    let mut mac = section.take(key::HASH_MAC, word(Sha::NAMES))?;
    let mut iterations = section.get::<u32>(key::HASH_ITERATIONS)?;
    let scheme = match name {
        HashName::Auto => HashScheme::Auto,
        HashName::Plain => HashScheme::Plain(position),
        HashName::Md5 => HashScheme::Md5(position),
        HashName::Sha(sha) => HashScheme::Sha(sha, position),
        HashName::Hmac(sha) => {
            HashScheme::Hmac(sha, position, required(section, key::HASH_KEY, value(key.take()))?)
        }
        HashName::Pbkdf2 => HashScheme::Pbkdf2(
            value(mac.take()).unwrap_or(Sha::Sha256),
            required(section, key::HASH_ITERATIONS, value(iterations.take()).and_then(NonZeroU32::new))?,
        ),
    };
    let unused = key.map(|it| it.place).or(mac.map(|it| it.place)).or(iterations.map(|it| it.place));
    unused.map_or(Ok(scheme), |place| Err(place.error("has no effect with this value of hash")))
}

fn value<T>(placed: Option<Placed<T>>) -> Option<T> {
    placed.map(|placed| placed.value)
}
