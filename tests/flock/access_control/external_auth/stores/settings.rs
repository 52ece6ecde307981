//! The keys of the sources that store users.

use super::Site;
use crate::support::node::flockmq;

#[test]
fn a_mistake_in_a_source_is_explained_without_its_password() {
    let site = Site::new();
    let sql = "type = 'postgres'\nquery = 'SELECT ${username}'\nurl = 'postgres://u:s3cret@127.0.0.1:1/db'";
    let redis = "type = 'redis'\nurl = 'redis://:s3cret@127.0.0.1:1/0'";
    let mut mistakes = vec![
        (sql.replace("postgres:", "mysql:"), "postgres://"),
        (sql.replace("s3cret", "12/s3cret"), "%2F"),
        (sql.replace("/db", "/db?passwd=s3cret"), "option 1 of the URL"),
        (sql.replace("/db", "/db?sslmode=prefer"), "verified or off"),
        (sql.replace("/db'", "/db?sslmode=disable'\ncafile = 'ca.crt'"), "turns TLS off"),
        (sql.replace("username", "password"), "unknown placeholder"),
        (sql.replace("query", "#"), "query or acl_query"),
        (format!("{sql}\nhash = 'hmac-sha1'"), "hash_key"),
        (format!("{sql}\nhash_key = 's3cret'"), "no effect"),
        (format!("{sql}\nhash = 'pbkdf2'\nhash_iterations = 2000001"), "hash_iterations"),
        (format!("{redis}\ncommand = 'DEL a'"), "expected GET"),
        (format!("{redis}\ncommand = 'HMGET a salt'"), "password_hash"),
        (format!("{redis}\ncommand = 'GET a'\nlayout = 'go-auth'"), "fixed keys"),
        (format!("{redis}\ncafile = 'absent.crt'"), "absent.crt"),
        ("type = 'file'\npath = 'absent'".to_owned(), "absent"),
    ];
    if cfg!(feature = "ldap") {
        let ldap = "type = 'ldap'\nurl = 'ldap://127.0.0.1:1'\nbase_dn = 'dc=org'";
        mistakes.extend([
            (format!("{ldap}\nbind_dn = 'cn=a'"), "set together"),
            (format!("{ldap}\ncafile = 'ca.crt'"), "starttls = true"),
            (format!("{ldap}\nfilter = '(${{username}}=a)'"), "not an LDAP filter"),
        ]);
    }
    for (keys, expected) in mistakes {
        site.save("wrong.toml", &format!("[[auth.source]]\n{keys}\n"));
        let output = flockmq(&["check-config", &site.door.fill("DIR/wrong.toml")]);
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && said.contains(expected) && !said.contains("s3cret"),
            "{keys}: {said}"
        );
    }
}

#[test]
fn each_value_of_hash_checks_its_passwords() {
    let hashes = [
        ("'md5'", "82d65a575279b463b10fbb964ee0f7a9"),
        ("'sha1'", "85f15bc57d6c4e8a3a00b5f5c72a639f5f734f32"),
        ("'hmac-sha1'\nhash_key = 'key'", "5329539ef76434d41d393d9363e41357138847b4"),
        ("'sha256'", "b52115ea553c55b7f70ceb81a97870163e02cb159d7d4717abb82d4e606e2465"),
        (
            "'hmac-sha256'\nhash_key = 'key'",
            "f997f395ca2a5a9f71bcf0b69369473dff95aac66e5b2e2f7ac9db28ff92e390",
        ),
        (
            "'sha512'",
            "673c25f300b3037a2c8c1dd35149d9ab65cc055c8527020a3b41ab5a5889d2e92b36e67b42a2a2c27dac4e14b1e2ad2307ed7ae773ad2be4b89fd744d7f7c4a6",
        ),
        (
            "'hmac-sha512'\nhash_key = 'key'",
            "8de186f0fc970dacb9afcc7b4f3c7126d91742952c3b3247e1398b880cfb2f1a983b4929a63f3e267bf9efc0e779b062740a000b7207c944296a2bdf5cf6d177",
        ),
        ("'pbkdf2'\nhash_mac = 'sha512'\nhash_iterations = 9", "f616b36df892d8842488160c1fdbcafb"),
    ];
    let site = Site::new();
    let mut config = String::new();
    for (n, (hash, stored)) in hashes.iter().enumerate() {
        site.save(&format!("users{n}"), &format!("user{n}:{stored}"));
        config += &format!("[[auth.source]]\ntype = 'file'\npath = 'DIR/users{n}'\nhash = {hash}\n");
    }
    let site = site.start(&config);
    let users: Vec<_> = (0..hashes.len()).map(|n| format!("user{n}")).collect();
    for user in &users {
        assert_eq!(site.refusal(user, "feather"), None, "{user}");
    }
    site.check_refused(users.iter().zip(hashes).map(|(user, (_, stored))| (user.as_str(), stored)));
}
