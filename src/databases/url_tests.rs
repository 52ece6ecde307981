//! URLs in the forms that hosted databases print. The hosts are made up, and nothing connects.

use std::path::Path;

use crate::ServerKind::{Ldap, MySql, Postgres, Redis};
use crate::{ServerKind, ServerSettings};

/// Compares the address, the account, the database and the use of TLS.
#[track_caller]
fn check(kind: ServerKind, url: &str, expected: &str) -> ServerSettings {
    let server = ServerSettings::parse(kind, url).unwrap();
    let tls = match (server.tls, &server.cafile) {
        (Some(true), None) => "tls".to_owned(),
        (Some(true), Some(file)) if server.skips_name() => format!("verify-ca:{}", file.display()),
        (Some(true), Some(file)) => format!("verify-full:{}", file.display()),
        _ => "plain".to_owned(),
    };
    let password = server.password.as_ref().map(|it| it.expose());
    let [user, password, database] =
        [server.user.as_deref(), password, server.database.as_deref()].map(|it| it.unwrap_or("-"));
    assert_eq!(format!("{server} {user} {password} {database} {tls}"), expected);
    server
}

#[test]
fn urls_of_hosted_postgres_are_read() {
    let check = |url, expected| check(Postgres, url, expected).postgres;
    let neon = check(
        "postgresql://u:p@ep-1.test/db?sslmode=require&channel_binding=require&options=endpoint%3Dep-1",
        "ep-1.test:5432 u p db tls",
    );
    assert_eq!((neon.channel_binding, neon.options), (Some(true), vec!["endpoint=ep-1".to_owned()]));
    // Supabase, also for Prisma.
    check(
        "postgresql://u.ref:p@h.test:6543/db?pgbouncer=true&connection_limit=1",
        "h.test:6543 u.ref p db plain",
    );
    check("postgres://u:p@h.test/db?sslmode=require&supa=base-pooler.x", "h.test:5432 u p db tls");
    assert!(check("postgres://h.test/db?schema=public", "h.test:5432 - - db plain").options.is_empty());
    assert_eq!(
        check("postgres://h.test?schema=iot", "h.test:5432 - - - plain").options,
        ["-c search_path=iot"]
    );
    // RDS, Aiven and DigitalOcean.
    check(
        "postgres://u:p@h.test/db?sslmode=verify-full&sslrootcert=all.pem",
        "h.test:5432 u p db verify-full:all.pem",
    );
    check(
        "postgres://u:p@h.test:21699/db?sslmode=verify-ca&sslrootcert=ca.pem",
        "h.test:21699 u p db verify-ca:ca.pem",
    );
    check(
        "postgresql://u:p@h.test/db?sslmode=require&sslrootcert=ca.pem",
        "h.test:5432 u p db verify-full:ca.pem",
    );
    // Azure.
    check("postgres://u@srv:p@h.test/db?sslmode=require", "h.test:5432 u@srv p db tls");
    check(
        "jdbc:postgresql://h.test:5432/db?user=u&password=p+%26&sslmode=require",
        "h.test:5432 u p+& db tls",
    );
    // PlanetScale and Heroku.
    check(
        "postgresql://u:p@h.test/db?sslmode=verify-full&sslrootcert=system&sslnegotiation=direct",
        "h.test:5432 u p db tls",
    );
    check(" postgresql+psycopg://u:p@h.test/db?ssl=true\n", "h.test:5432 u p db tls");
    // Cloud SQL.
    check("postgresql://u:p@/db?host=/cloudsql/a:b:c", "/cloudsql/a:b:c u p db plain");
    check("postgresql://%2Frun%2Fpostgresql/db", "/run/postgresql - - db plain");
}

#[test]
fn urls_of_hosted_mysql_are_read() {
    for (options, tls) in [
        ("ssl-mode=REQUIRED", "tls"),
        ("sslMode=VERIFY_IDENTITY&serverTimezone=UTC", "tls"),
        ("ssl-mode=VERIFY_CA&ssl-ca=ca.pem", "verify-ca:ca.pem"),
        ("ssl_ca=ca.pem&ssl_verify_cert=true&ssl_verify_identity=false", "verify-ca:ca.pem"),
        (r#"ssl={"rejectUnauthorized":true}"#, "tls"),
        ("sslaccept=strict&sslcert=ca.pem", "verify-full:ca.pem"),
        ("tls=true&interpolateParams=true", "tls"),
        ("useSSL=true&requireSSL=true", "tls"),
        ("useSSL=true&requireSSL=false", "tls"),
        ("useSSL=false", "plain"),
        ("reconnect=true", "plain"),
    ] {
        for scheme in ["mysql", "mysql2", "jdbc:mariadb", "mysql+pymysql"] {
            check(
                MySql,
                &format!("{scheme}://u:p@h.test/db?{options}"),
                &format!("h.test:3306 u p db {tls}"),
            );
        }
    }
}

#[test]
fn urls_of_hosted_redis_and_of_sentinels_are_read() {
    check(Redis, "rediss://default:p@h.test:6379?ssl_cert_reqs=required", "h.test:6379 default p - tls");
    check(Redis, "valkeys://:p=@h.test:6380/0", "h.test:6380 - p= 0 tls");
    check(Redis, "redis://h.test?family=6&db=2", "h.test:6379 - - 2 plain");
    for option in ["sslmode=verify-ca", "ssl_check_hostname=false&ssl_cert_reqs=required", "verifyPeer=CA"] {
        let mut server = check(Redis, &format!("rediss://h.test?{option}"), "h.test:6379 - - - tls");
        assert!(!server.skips_name(), "the system's CAs certify anybody");
        server.set_files(Some(Path::new("ca.pem")), None);
        assert!(server.skips_name());
    }
    check(Redis, "redis+sentinel://a.test,[::1]:7/main", "a.test:26379,[::1]:7/main - - - plain");
    check(
        Redis,
        "rediss+sentinel://u:p,@@a.test:1,b.test:2/main/3?ssl_ca_certs=ca",
        "a.test:1,b.test:2/main u p,@ 3 verify-full:ca",
    );
}

#[test]
fn a_url_that_cannot_be_honoured_is_refused_without_its_password() {
    for (kind, url, expected) in [
        (Postgres, "postgres://h/db?sslmode=no-verify", "verified or off"),
        (Postgres, "postgres://h/db?password=a&s3cret", "option 2 of the URL: it is not supported"),
        (Postgres, "postgres://u:1?s3cret@h/db", "option 1"),
        (Postgres, "postgres://h/db?gssencmode=require", "its value"),
        (Postgres, "postgres://h/db?sslcert=c.pem", "together"),
        (Postgres, "postgres://u:s3cret@/db", "one host"),
        (MySql, "mysql://h/db?tls=skip-verify", "verified or off"),
        (MySql, r#"mysql://h/db?ssl={"rejectUnauthorized":false}"#, "verified or off"),
        (MySql, "mysql://h/db?sslaccept=accept_invalid_certs", "verified or off"),
        (MySql, "mysql://h/db?verifyServerCertificate=false", "verified or off"),
        (Redis, "rediss://h?ssl_cert_reqs=none", "verified or off"),
        (Redis, "redis://h?ssl=true&verifyPeer=false", "verified or off"),
        (Redis, "rediss://h?ssl=false", "turns it off"),
        (Redis, "redis+sentinel://:s3cret@a,b", "/NAME"),
        (Redis, "redis+sentinel://a,,b/main", "/NAME"),
        (Redis, "redis+sentinel://u:1/s3cret@a/main", "/NAME"),
        (Redis, "redis+sentinel://a/main/s3cret", "a number"),
        (Ldap, "ldap://h?sslmode=require", "have options"),
    ] {
        let error = ServerSettings::parse(kind, url).unwrap_err();
        assert!(error.contains(expected) && !error.contains("s3cret"), "{url}: {error}");
    }
}
