//! The sources `postgres` and `mysql` against PostgreSQL and MariaDB.

use super::{
    Example, HASH, ODD_NAMES, Site, UNAVAILABLE, check_filtered_deliveries, example, may_publish, uncached,
    with,
};
use crate::support::servers::{Product, Server};
use crate::support::{PATIENCE, wait_until};

#[test]
fn postgres_serves_users_and_rules_in_all_layouts_through_outages() {
    check_database(Product::Postgres, |site, server, config| {
        check_postgres_types(site, server, config);
        check_pgbouncer(site, server, config);
        site.check_tls(server, &config.replace("/mqtt", "/mqtt?sslmode=require&channel_binding=require"));

        // The server's error quotes the hash.
        site.configure(&config.replace("password_hash,", "password_hash::integer,"));
        assert_eq!(site.refusal("fin", "feather"), UNAVAILABLE);

        site.configure(&with(
            &config.replace("FROM mqtt_user", "FROM pg_sleep(600), mqtt_user"),
            "timeout = '1s'",
        ));
        assert_eq!(site.refusal("fin", "feather"), UNAVAILABLE);
        site.configure(config);
        let sleepers = || server.run("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep'");
        wait_until("abandoned queries are cancelled", PATIENCE, sleepers, |count| count == "0");

        // This socket needs no password.
        let socket = format!("/mqtt?host={}\"\n#", server.path("").display());
        site.configure(&config.replace("/mqtt\"\n", &socket));
        site.check_example();
    });
}

#[test]
fn mariadb_serves_users_and_rules_in_all_layouts_through_outages() {
    check_database(Product::MariaDb, |site, server, config| {
        let spellings = ["FIN", "fïn", "fin "];
        site.configure(config);
        site.check_refused(spellings.map(|name| (name, "feather")));
        site.configure(&config.replace("salt, is_superuser", "salt, username"));
        for spelling in spellings {
            site.check_stored_name(spelling);
        }

        // The server's error quotes the hash.
        site.configure(&config.replace(
            "password_hash,",
            "EXTRACTVALUE('', CONCAT('~', (SELECT MAX(password_hash) FROM mqtt_user))),",
        ));
        assert_eq!(site.refusal("fin", "feather"), UNAVAILABLE);

        server.run(
            "ALTER TABLE mqtt_user MODIFY is_superuser BIT(1);
            ALTER TABLE mqtt_acl MODIFY permission ENUM('allow', 'deny');",
        );
        let socket = format!(":1/mqtt?socket={}", server.path("socket").display());
        site.configure(&config.replace(":3306/mqtt", &socket));
        site.check_example();
        assert!(may_publish(&mut site.connect("ann"), "anything"));
    });
}

/// An example of the manual, for either database.
fn example_for(product: Product, heading: &str) -> Example {
    let Example { data, config } = example(heading);
    let config = match product {
        Product::Postgres => config.replace("mysql", "postgres").replace("3306", "5432"),
        _ => config.replace("postgres", "mysql").replace("5432", "3306"),
    };
    Example { data, config }
}

fn check_database(product: Product, check_own_ways: fn(&Site, &Server, &str)) {
    let emqx = example_for(product, "PostgreSQL with EMQX's tables");
    let config = &emqx.config;
    let (site, mut server) = Site::before_server(product, config);
    assert_eq!(site.refusal("fin", "feather"), UNAVAILABLE, "the table is missing");
    server.run(&emqx.data);
    site.check_layout();
    for name in ODD_NAMES.into_iter().chain(["ann"]) {
        server.run(&format!(
            "INSERT INTO mqtt_user VALUES ('{}', '{HASH}', 'salt', NULL)",
            name.replace('\'', "''")
        ));
    }
    site.check_names_stay_text();
    site.configure(&config.replace("${username}", "'${username}'"));
    site.check_names_stay_text();
    site.check_next_source(config);
    site.check_only_rules(config, "query");
    site.check_client_identifier(config);
    check_emqx(&site, &server, config);
    check_go_auth(&site, &server);
    check_comqtt(&site, &server);
    check_own_ways(&site, &server, config);
    site.check_tls(&server, &config.replace("/mqtt", "/mqtt?sslmode=require"));
    site.check_marked_password(config);
    if product == Product::MariaDb {
        server.run("SET GLOBAL max_allowed_packet = 200000000");
    }
    site.check_huge_answer(&config.replace("salt,", "REPEAT(REPEAT('x', 10000), 10000) AS huge, salt,"));
    let modes = match product {
        Product::Postgres => ["sslmode=verify-ca", "sslmode=require"],
        _ => ["ssl-mode=VERIFY_CA", "ssl-mode=REQUIRED"],
    };
    site.check_verify_ca(&server, &config.replace("/mqtt", "/mqtt?ANY_NAME"), modes);
    if product == Product::MariaDb {
        site.check_self_signed(&server, &config.replace("/mqtt", "/mqtt?ssl-mode=VERIFY_IDENTITY"));
    }
    site.check_outages(&mut server, config);
    site.check_revocation(&server, config, ["DELETE FROM mqtt_acl", "DELETE FROM mqtt_user"]);
    site.check_secrecy(config);
}

fn check_emqx(site: &Site, server: &Server, config: &str) {
    server.run("ALTER TABLE mqtt_acl ADD qos VARCHAR(5), ADD retain SMALLINT");
    site.configure(&uncached(&config.replace("topic FROM", "topic, qos, retain FROM")));
    let set_rules = |rules: &[&str]| {
        let rows: Vec<_> =
            rules.iter().enumerate().map(|(n, rule)| format!("({n}, 'ann', {rule})")).collect();
        server.run(&format!(
            "DELETE FROM mqtt_acl WHERE username = 'ann'; INSERT INTO mqtt_acl VALUES {}",
            rows.join(",")
        ));
    };
    let all = "'allow', 'all', '#', NULL, NULL";
    set_rules(&["'deny', 'publish', 'low', '0,1', NULL", "'deny', 'publish', '#', NULL, 1", all]);
    let mut ann = site.connect("ann");
    assert!(!may_publish(&mut ann, "low") && may_publish(&mut ann, "high"));
    for wrong in
        ["'deny', 'all', 'a/#/b'", "'never', 'all', 'a'", "'deny', 'some', 'a'", "'deny', 'all', NULL"]
    {
        set_rules(&[&format!("{wrong}, NULL, NULL"), all]);
        assert_eq!(site.refusal("ann", "feather"), UNAVAILABLE, "{wrong}");
    }
    for (count, expected) in [(1_001, UNAVAILABLE), (1_000, None)] {
        set_rules(&vec!["'allow', 'all', 'a/long/topic/for/many/packets', NULL, NULL"; count]);
        assert_eq!(site.refusal("ann", "feather"), expected, "{count} rules");
    }
    for (old, new) in [
        ("salt,", "REPEAT('x', 2000000) AS wide, salt,"),
        ("password_hash,", ""),
        ("hash = \"sha256\"\n", "#"),
    ] {
        site.configure(&config.replace(old, new));
        assert_eq!(site.refusal("fin", "feather"), UNAVAILABLE, "{new}");
    }
    site.configure(&config.replace("salt,", "'feat' AS salt,").replace("suffix", "prefix"));
    assert_eq!(site.refusal("fin", "hersalt"), None, "the hash is that of feathersalt");
    server.run("UPDATE mqtt_user SET is_superuser = TRUE WHERE username = 'ann'");
    site.configure(config);
    assert!(may_publish(&mut site.connect("ann"), "anything"));
}

fn check_go_auth(site: &Site, server: &Server) {
    let go_auth = example_for(server.product, "MySQL with mosquitto-go-auth's tables");
    server.run(&go_auth.data);
    server.run(
        "INSERT INTO account_acl VALUES ('fin', 'news/#', 6), ('fin', 'news/open', 1);
        INSERT INTO account SELECT 'ann', password_hash, TRUE FROM account;",
    );
    let [user, access] = if server.product == Product::Postgres { ["$1", "$2"] } else { ["?", "?"] };
    for config in [&go_auth.config, &go_auth.config.replace("${username}", user).replace("${access}", access)]
    {
        site.configure(config);
        site.check_layout();
        check_filtered_deliveries(site.connect("fin"));
        assert!(may_publish(&mut site.connect("ann"), "anything"));
    }
    super::imported::check(site, server);
}

fn check_comqtt(site: &Site, server: &Server) {
    let comqtt = example_for(server.product, "MySQL with comqtt's tables");
    server.run(&comqtt.data);
    site.configure(&comqtt.config);
    site.check_layout();
    site.check_client_identifier(&comqtt.config);
    site.check_revocation(server, &comqtt.config, ["UPDATE acl SET access = 1", "UPDATE auth SET allow = 0"]);
}

fn check_postgres_types(site: &Site, server: &Server, config: &str) {
    server.run(&format!(
        "CREATE TYPE verdict AS ENUM ('allow', 'deny');
        ALTER TABLE mqtt_acl ALTER permission TYPE verdict USING permission::verdict;
        CREATE TABLE device (username bigint, password_hash char(80), salt bytea, is_superuser numeric, net inet, made date);
        INSERT INTO device VALUES (7, '{HASH}', 'salt', 0, '127.0.0.0/8', now());
        UPDATE mqtt_acl SET username = '7' WHERE username = 'ann';"
    ));
    let old = "password_hash, salt, is_superuser FROM mqtt_user WHERE";
    site.configure(&config.replace(old, "* FROM device WHERE net >>= ${peerhost} AND"));
    let mut device = site.connect("007");
    assert!(may_publish(&mut device, "a/long/topic/for/many/packets") && !may_publish(&mut device, "other"));
    site.check_refused(["fin", "99999999999999999999"].map(|no_bigint| (no_bigint, "feather")));
}

/// Each of the two queries has a type that is not built in, which the client library looks up with named statements.
fn check_pgbouncer(site: &Site, server: &Server, config: &str) {
    server.run("CREATE TYPE mood AS ENUM ('calm')");
    for resets in [true, false] {
        let pooler = server.start_pooler(&site.door.path("a"), resets);
        let config = config.replace(":5432/mqtt", &format!(":{}/mqtt", pooler.port));
        site.configure(&uncached(&config.replace("salt,", "'calm'::mood, salt,")));
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..3).for_each(|_| assert_eq!(site.refusal("fin", "feather"), None)));
            }
        });
        site.check_example();
        assert_eq!(pooler.run("SELECT count(*) FROM pg_prepared_statements"), "0");
    }
    server
        .run("ALTER TABLE mqtt_user ADD raw bytea; UPDATE mqtt_user SET raw = convert_to(username, 'UTF8')");
    site.configure(&config.replace("mqtt_user WHERE username", "mqtt_user WHERE raw"));
    assert_eq!(
        [site.refusal("fin", "feather"), site.refusal("\\x66696e", "feather")],
        [None, super::REFUSED]
    );
}
