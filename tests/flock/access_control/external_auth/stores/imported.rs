//! The sources that `flockmq import mosquitto` makes of the options of mosquitto-go-auth.

use super::{REFUSED, Site, check_filtered_deliveries, may_publish};
use crate::fixtures::terminal::Terminal;
use crate::migration::from_mosquitto::go_auth_sources;
use crate::support::servers::{Product, SERVER_PASSWORD, Server};

/// Checks a server that has the data of the layout `go-auth`, or the directory of the manual.
pub(super) fn check(site: &Site, server: &Server) {
    let account = format!("host 127.0.0.1; port {}; password {SERVER_PASSWORD}", server.port);
    let sql = |user: &str, access: &str| {
        format!(
            "{account}; user flockmq; dbname mqtt; \
            userquery SELECT password_hash FROM account WHERE username = {user}; \
            superquery SELECT COUNT(*) FROM account WHERE username = {user} AND is_admin; \
            aclquery SELECT topic FROM account_acl WHERE username = {user} AND (rw & {access}) > 0"
        )
    };
    let directory = format!(
        "url ldap://127.0.0.1:{}; bind_dn cn=flockmq,dc=example,dc=org; bind_password {SERVER_PASSWORD}; \
        user_dn dc=example,dc=org; user_filter (uid=%s)",
        server.port
    );
    let (backend, prefix, options) = match server.product {
        Product::Postgres => ("postgres", "pg", sql("$1", "$2") + "; sslmode disable"),
        Product::MariaDb => ("mysql", "mysql", sql("?", "?")),
        Product::Redis => ("redis", "redis", format!("{account}; db 0")),
        Product::Slapd => ("ldap", "ldap", directory),
        other => panic!("{other:?} stores no users"),
    };
    let terminal = Terminal::new();
    site.configure(&go_auth_sources(&terminal, backend, prefix, &options));
    assert_eq!(site.refusal("fin", "quill"), REFUSED);
    assert_eq!(may_publish(&mut site.connect("fin"), "anything"), server.product == Product::Slapd);
    if server.product != Product::Slapd {
        check_filtered_deliveries(site.connect("fin"));
        assert!(may_publish(&mut site.connect("ann"), "anything"));
    }
}
