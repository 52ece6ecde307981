//! The source `redis` against redis-server.

use super::{
    HASH, ODD_NAMES, REFUSED, Site, UNAVAILABLE, check_filtered_deliveries, example, may_publish, uncached,
    with,
};
use crate::support::flock::Flock;
use crate::support::servers::{Product, Server};
use crate::support::{PATIENCE, wait_until};

#[test]
fn redis_serves_users_and_rules_in_all_layouts_through_outages() {
    let emqx = example("Redis with EMQX's keys");
    let config = &emqx.config;
    let (site, mut server) = Site::before_server(Product::Redis, config);
    server.run(&emqx.data);
    site.check_layout();
    for name in ODD_NAMES.into_iter().chain(["ann"]) {
        server.run(&format!("HSET {:?} password_hash {HASH} salt salt", format!("mqtt_user:{name}")));
    }
    site.check_names_stay_text();
    site.check_next_source(config);
    site.check_only_rules(config, "command");
    site.check_client_identifier(config);
    check_emqx(&site, &server, config);
    check_go_auth(&site, &server);
    check_comqtt(&site, &server);
    site.check_tls(&server, &config.replace("redis://", "rediss://"));
    site.check_marked_password(config);
    server.run("ACL SETUSER marked on \">\\xef\\xbb\\xbfs3cret\" ~* +@all");
    site.save("marked", "\u{feff}s3cret\n");
    site.configure(&config.replace("/run/secrets/db", "DIR/marked").replace("redis://", "redis://marked@"));
    site.check_example();
    let options = ["ssl_check_hostname=false", "ssl_cert_reqs=required"];
    site.check_verify_ca(
        &server,
        &config.replace("redis://", "rediss://").replace("/0\"", "/0?ANY_NAME\""),
        options,
    );
    site.check_outages(&mut server, config);
    site.check_revocation(&server, config, ["DEL mqtt_acl:fin", "DEL mqtt_user:fin"]);
    site.check_secrecy(config);
}

/// A node rejoins its cluster within the same process, so the kernel does not close its old connections.
#[test]
fn a_node_that_restarts_to_rejoin_closes_its_old_connections() {
    let (emqx, site) = (example("Redis with EMQX's keys"), Site::new());
    let mut server = Server::prepare(Product::Redis, &site.door.path("a"));
    server.start();
    server.run(&emqx.data);
    let site = Site { port: server.port, ..site };
    let flock =
        Flock::start_with(3, |_, spec| spec.auth_lines = site.door.fill(&site.localise(&emqx.config)));
    let connections = || server.run("CLIENT LIST").lines().filter(|it| !it.contains("cmd=client")).count();
    let log_in = || crate::access_control::external_auth::wait_login(&flock.nodes[2], "fin", "feather", None);
    log_in();
    assert_eq!(connections(), 1);

    flock.nodes[2].pause();
    flock.wait_state(0, "node3", &["down"]);
    crate::bridges::workers::command(&flock.nodes[0], &["cluster", "forget", "node3"]);
    flock.nodes[2].resume();
    flock.wait_converged(3);
    wait_until("the old connection is closed", PATIENCE, connections, |it| *it == 0);
    log_in();
    assert_eq!(connections(), 1);
}

fn check_emqx(site: &Site, server: &Server, config: &str) {
    site.configure(&uncached(config));
    server.run(r#"HSET mqtt_acl:ann one '{"action":"publish","qos":[1]}' zero '{"action":"all","qos":0}'"#);
    let mut ann = site.connect("ann");
    assert!(may_publish(&mut ann, "one") && !may_publish(&mut ann, "zero"));
    for skipped in ["two sometimes", "two/#/b all"] {
        server.run(&format!("DEL mqtt_acl:ann\nHSET mqtt_acl:ann one all {skipped}"));
        let mut ann = site.connect("ann");
        assert!(may_publish(&mut ann, "one") && !may_publish(&mut ann, "two"), "{skipped}");
    }
    let many: String = (0..1_001).map(|n| format!(" t/{n} all")).collect();
    for wrong in [
        "SET mqtt_acl:ann all",
        &format!("HSET mqtt_acl:ann{many}"),
        "EVAL \"redis.call('HSET', KEYS[1], 'one', string.rep(' ', 2000000))\" 1 mqtt_acl:ann",
    ] {
        server.run(&format!("DEL mqtt_acl:ann\n{wrong}"));
        assert_eq!(site.refusal("ann", "feather"), UNAVAILABLE, "{wrong:.60}");
    }
    assert_eq!(site.refusal("fin", "feather"), None, "one user's bad rules lock out nobody else");
    server.run("DEL mqtt_acl:ann\nHSET mqtt_user:ann is_superuser 1");
    assert!(may_publish(&mut site.connect("ann"), "anything"));
    server.run(&format!("HSET mqtt_user:ann password_hash !{HASH}"));
    site.command(&["reload"]);
    assert!(ann.wait_closed(PATIENCE), "a locked user is disconnected");

    server
        .run("ACL SETUSER reader on >s3cret/2 ~* +@read +@connection\nSELECT 3\nHSET u:bob password feather");
    let url = "redis://reader:s3cret%2F2@127.0.0.1:6379/3";
    for command in ["hgetall u:${username}", "HGET \"u:${username}\" password"] {
        site.configure(&format!(
            "[[auth.source]]\ntype = 'redis'\nurl = '{url}'\ncommand = '{command}'\nhash = 'plain'\n"
        ));
        assert!(may_publish(&mut site.connect("bob"), "anything"), "{command}");
    }
}

fn check_go_auth(site: &Site, server: &Server) {
    let go_auth = example("Redis with mosquitto-go-auth's keys");
    server.run(&go_auth.data);
    server.run("SADD fin:sacls news/#\nSADD fin:wacls news/#\nSADD fin:racls news/open");
    server.run("COPY fin ann\nSET ann:su true\nSET common true");
    site.configure(&go_auth.config);
    site.check_layout();
    check_filtered_deliveries(site.connect("fin"));
    assert!(may_publish(&mut site.connect("ann"), "anything"));
    site.check_client_identifier(&go_auth.config);
    site.configure(&with(&go_auth.config, "hash = 'plain'"));
    site.check_refused(["ann:su", "common", "fin:sacls"].map(|name| (name, "true")));
    super::imported::check(site, server);
}

fn check_comqtt(site: &Site, server: &Server) {
    let comqtt = example("Redis with comqtt's keys");
    server.run(&comqtt.data);
    server.run(&comqtt.data.replace("auth fin", "auth ann").replace("\"allow\": true, ", ""));
    server.run("HSET comqtt:auth bob '\"feather\"'");
    site.configure(&comqtt.config);
    site.check_layout();
    assert_eq!([site.refusal("ann", "feather"), site.refusal("bob", "feather")], [REFUSED, UNAVAILABLE]);
    site.check_client_identifier(&comqtt.config);
}
