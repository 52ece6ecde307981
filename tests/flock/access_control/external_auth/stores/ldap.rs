//! The source `ldap` against slapd.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;

use super::{ODD_NAMES, REFUSED, Site, UNAVAILABLE, example, may_publish, with};
use crate::support::servers::Product;

#[test]
fn slapd_serves_users_and_groups_through_outages() {
    let ldap = example("LDAP");
    let config = &ldap.config;
    let (site, mut server) = Site::before_server(Product::Slapd, config);
    server.run(&ldap.data);
    site.check_layout();
    for (n, name) in ODD_NAMES.into_iter().chain(["ann", "twin", "twin"]).enumerate() {
        server.run(&format!(
            "dn: cn={n},dc=example,dc=org\nobjectClass: inetOrgPerson\ncn: {n}\nsn: x\nuid: {name}\nuserPassword: feather"
        ));
    }
    site.check_names_stay_text();
    site.check_stored_name("FIN");
    assert!(!may_publish(&mut site.connect("ann"), "plant/ann/1"), "ann is in no group");
    assert_eq!(site.refusal("twin", "feather"), REFUSED);
    site.configure(&config.replace("\"ops\"", "\"cn=ops,dc=example,dc=org\""));
    site.check_example();
    server.run("dn: cn=bob,dc=example,dc=org\nobjectClass: person\ncn: bob\nsn: Bob\nuserPassword: feather");
    site.configure(
        &config
            .replace("(uid=${username})", "(&(objectClass=person)(SN=${username}))")
            .replace("group =", "#"),
    );
    assert!(
        may_publish(&mut site.connect("bob"), "plant/Bob/1"),
        "without uid, the filter's attribute names the user"
    );
    site.configure(&config.replace("base_dn = \"", "base_dn = \"uid=${username},"));
    site.check_example();
    for wrong in
        [with(config, "user_attribute = 'mail'"), config.replace("base_dn = \"", "base_dn = \"ou=none,")]
    {
        site.configure(&wrong);
        assert_eq!(site.refusal("fin", "feather"), UNAVAILABLE, "{wrong}");
    }
    super::imported::check(&site, &server);
    site.check_next_source(config);
    site.check_client_identifier(config);
    site.check_tls(&server, &config.replace("ldap://", "ldaps://"));
    site.check_tls(&server, &with(&config.replace("127.0.0.1", "localhost"), "starttls = true"));
    site.check_marked_password(config);
    check_huge_entry(&site, config);
    site.check_outages(&mut server, config);
    let [group, user] =
        ["cn=ops", "uid=fin"].map(|it| format!("dn: {it},dc=example,dc=org\nchangetype: delete"));
    site.check_revocation(&server, config, [&group, &user]);
    site.check_secrecy(config);
}

/// A server answers the first request with a message of 100 MB.
fn check_huge_entry(site: &Site, config: &str) {
    let server = TcpListener::bind("127.0.0.1:0").unwrap();
    let config = config.replace(":389\"", &format!(":{}\"", server.local_addr().unwrap().port()));
    #[expect(clippy::disallowed_methods, reason = "a failing test must not wait for the server")]
    std::thread::spawn(move || {
        let (mut node, _) = server.accept()?;
        _ = node.read(&mut [0; 256])?;
        node.write_all(&[&[0x30, 0x84][..], &100_000_000_u32.to_be_bytes()].concat())?;
        (0..100).try_for_each(|_| node.write_all(&vec![0; 1_000_000]))
    });
    site.check_huge_answer(&config);
}
