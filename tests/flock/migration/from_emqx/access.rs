//! The places where FlockMQ's own defaults would change an imported client's access.

use std::process::Command;

use jsonwebtoken::{EncodingKey, Header};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::{BUILT_IN_USERS, NOT_AUTHORIZED, Site, USERS_FILE, may_publish, may_subscribe};
use crate::membership::mutual_tls::Files;
use crate::support::PATIENCE;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::ports::free_port;
use crate::support::service::{Reply, Service};

const RULES: &str = "/authorization/sources/built_in_database/rules";

fn login_service(service: &Service) -> String {
    format!(
        "authentication = [{{mechanism = password_based, backend = http, url = \"http://{}/login\",\n\
         body {{username = \"${{username}}\", clientid = \"${{clientid}}\"}}}}]\n",
        service.address
    )
}

#[test]
fn an_action_that_no_rule_matches_is_allowed_unless_no_match_denies() {
    for (config, is_allowed) in [("", true), ("authorization.no_match = deny", false)] {
        let site = Site::new(config).with("acl.conf", "{deny, all, publish, [\"closed\"]}.").start();
        let mut client = site.connect("c");
        assert_eq!(
            [may_publish(&mut client, "closed"), may_publish(&mut client, "other")],
            [false, is_allowed]
        );
        assert_eq!(site.missing, [""; 0]);
    }
}

#[test]
fn without_sources_the_stock_rules_apply() {
    let site = Site::new("").without("etc/acl.conf").without("data").start();
    site.assert_missing(&["the rules that EMQX installs are assumed", "EMQX's defaults are assumed"]);
    assert!(may_subscribe(&mut site.connect("local"), "$SYS/#"));
    for (filter, is_refused) in
        [("$SYS/broker/uptime", true), ("#", true), ("+/#", true), ("a/#", false), ("+/x", false)]
    {
        let port = site.mqtt().port().to_string();
        let arguments = ["-A", "127.0.0.2", "-h", "127.0.0.1", "-p", &port, "-t", filter, "-E", "-d"];
        let output = Command::new("mosquitto_sub").args(arguments).output().expect("see scripts/setup-tests");
        let expected = format!("Subscribed (mid: 1): {}", if is_refused { 128 } else { 0 });
        assert!(String::from_utf8_lossy(&output.stdout).contains(&expected), "{filter}: {output:?}");
    }
}

#[test]
fn the_word_all_covers_dollar_topics_and_the_filter_for_everything_does_not() {
    for (rules, is_allowed) in
        [("{deny, all}.", false), ("{deny, all, all, all}.", false), ("{deny, all, all, [\"#\"]}.", true)]
    {
        let site = Site::new("").with("acl.conf", rules).start();
        let mut client = site.connect("c");
        assert_eq!(
            [may_publish(&mut client, "$aws/x"), may_subscribe(&mut client, "$SYS/#")],
            [is_allowed; 2],
            "{rules}"
        );
    }
}

#[test]
fn a_subscription_is_matched_as_a_topic() {
    let rules = "{deny, all, subscribe, [\"keys/#\"]}.\n{allow, all, all, [\"+/x\", \"a/+\"]}.\n{deny, all}.";
    let site = Site::new("").with("acl.conf", rules).start();
    let mut client = site.connect("c");
    let filters = ["keys/x", "keys/#", "$share/g/keys/x", "+/x", "a/+", "b/#"];
    assert_eq!(filters.map(|it| may_subscribe(&mut client, it)), [false, false, false, true, true, false]);
}

#[test]
fn an_anonymous_client_has_the_rights_of_the_name_that_it_sends() {
    let site =
        Site::new("").with("acl.conf", "{allow, all, all, [\"of/${username}\"]}.\n{deny, all}.").start();
    let mut client = site.log_in("c", "fin", "anything");
    assert_eq!([may_publish(&mut client, "of/fin"), may_publish(&mut client, "of/wren")], [true, false]);
}

#[test]
fn built_in_rules_go_by_client_then_user_then_all_and_exceed_a_thousand() {
    let site = Site::new("authorization { no_match = deny, sources = [{type = built_in_database}] }").start();
    let (api, rule) = (
        site.api(),
        |permission, topic| json!({ "permission": permission, "action": "all", "topic": topic }),
    );
    api.expect(
        204,
        &format!("POST {RULES}/all"),
        json!({ "rules": [rule("deny", "a"), rule("deny", "b"), rule("allow", "#")] }),
    );
    let user = |n| json!({ "username": format!("u{n}"), "rules": [rule("allow", "a"), rule("allow", "c"), rule("deny", "d")] });
    api.expect(204, &format!("POST {RULES}/users"), (0..1_500).map(user).collect());
    api.expect(
        204,
        &format!("POST {RULES}/clients"),
        json!([{ "clientid": "special", "rules": [rule("deny", "c"), rule("allow", "d")] }]),
    );
    let rights = |client, user| {
        let mut client = site.log_in(client, user, "x");
        ["a", "b", "c", "d"].map(|topic| may_publish(&mut client, topic))
    };
    assert_eq!(rights("plain", "other"), [false, false, true, true]);
    assert_eq!(rights("plain", "u1499"), [true, false, true, false]);
    assert_eq!(rights("special", "u1499"), [true, false, false, true]);
}

#[test]
fn a_superuser_skips_all_rules() {
    let users = "user_id,password,is_superuser\nroot,feather,true\nfin,feather,TRUE\nfin,other,true\n";
    let site = Site::new(BUILT_IN_USERS).with(USERS_FILE, users).with("acl.conf", "{deny, all}.").start();
    assert_eq!(
        ["root", "fin"].map(|user| may_publish(&mut site.log_in(user, user, "feather"), "t")),
        [true, false]
    );

    let service = Service::start(|it| {
        Reply::body(json!({ "result": "allow", "is_superuser": it.field("username") == "root" }))
    });
    let site = Site::new(&login_service(&service)).with("acl.conf", "{deny, all}.").start();
    assert_eq!(
        ["root", "fin"].map(|user| may_publish(&mut site.log_in(user, user, "x"), "t")),
        [true, false]
    );
}

fn with_hash(algorithm: &str, hash: &str, salt: &str) -> Site {
    let config = format!(
        "authentication {{ mechanism = password_based, backend = built_in_database, bootstrap_type = hash\n\
         bootstrap_file = \"${{EMQX_ETC_DIR}}/users.json\"\n{algorithm} }}"
    );
    let users = json!([{ "user_id": "fin", "password_hash": hash, "salt": salt, "is_superuser": false }]);
    Site::new(&config).with("users.json", &users.to_string()).start()
}

fn sha256(text: &str) -> String {
    Sha256::digest(text).iter().map(|byte| format!("{byte:02x}")).collect()
}

#[test]
fn users_keep_their_foreign_hashes() {
    for (algorithm, hash, salt) in [
        ("name = bcrypt", "$2a$04$abcdefghijklmnopqrstuu9bjhw67XM7FCwhOyLnCPOmsX3k6NUYu", ""),
        ("name = sha256, salt_position = suffix", &sha256("feathersalt"), "salt"),
        ("name = md5, salt_position = disable", "82d65a575279b463b10fbb964ee0f7a9", ""),
        (
            "name = pbkdf2, mac_fun = sha256, iterations = 4096",
            "4c14aa49c76b01b51e5c157f2911185ffe2dadd78a1918adbf5a914f9d494ca7",
            "salt",
        ),
        ("name = plain, salt_position = prefix", "saltfeather", "salt"),
    ] {
        let site = with_hash(&format!("password_hash_algorithm {{ {algorithm} }}"), hash, salt);
        assert_eq!(["feather", "leather"].map(|it| site.refuses("fin", it)), [false, true], "{algorithm}");
    }
}

#[test]
fn the_salt_is_a_prefix_by_default() {
    assert!(!with_hash("", &sha256("saltfeather"), "salt").refuses("fin", "feather"));
    assert!(with_hash("", &sha256("feathersalt"), "salt").refuses("fin", "feather"));
}

#[test]
fn a_token_needs_no_expiry() {
    let secret = "a secret of more than thirty-two bytes";
    let site = Site::new(&format!(
        "authentication {{ mechanism = jwt, algorithm = hmac-based, secret = \"{secret}\" }}"
    ))
    .start();
    let refuses = |claims: Value, secret: &str| {
        let key = EncodingKey::from_secret(secret.as_bytes()).unwrap();
        site.refuses("fin", &jsonwebtoken::encode(&Header::default(), &claims, &key).unwrap())
    };
    assert!(!refuses(json!({ "sub": "someone else" }), secret));
    assert!(refuses(json!({ "exp": 1_000_000 }), secret));
    assert!(refuses(json!({}), "another secret of thirty-two bytes"));
}

#[test]
fn the_login_service_is_asked_about_a_client_with_only_an_identifier() {
    let service = Service::start(|it| Reply::allow_if(it.field("clientid") == "known"));
    let site = Site::new(&login_service(&service)).start();
    let is_refused = |client| Client::refusal(site.mqtt(), &Options::new(Version::V5, client)).is_some();
    assert_eq!(["known", "unknown"].map(is_refused), [false, true]);
}

#[test]
fn the_login_service_is_asked_about_a_client_with_only_a_certificate() {
    let (files, port) = (Files::with_authorities(&["ca"]), free_port().to_string());
    files.issue("device", "ca");
    files.trust("device", &["ca"]);
    let [cert, key, ca] =
        ["node.crt", "node.key", "ca.crt"].map(|it| files.of("device").join(it).display().to_string());
    let service = Service::start(|it| Reply::allow_if(it.field("clientid") == "known"));
    let listener = format!(
        "mqtt.peer_cert_as_username = cn\nlisteners.ssl.default {{ bind = \"127.0.0.1:{port}\", ssl_options {{\n\
         certfile = {cert:?}, keyfile = {key:?}, cacertfile = {ca:?}, verify = verify_peer, fail_if_no_peer_cert = true }} }}"
    );
    let site = Site::new(&(login_service(&service) + &listener)).start();
    let connects = |client| {
        let tls = ["--cafile", &ca, "--cert", &cert, "--key", &key, "--insecure"];
        let rest = ["-h", "127.0.0.1", "-p", &port, "-i", client, "-t", "t", "-n"];
        Command::new("mosquitto_pub")
            .args(tls)
            .args(rest)
            .output()
            .expect("see scripts/setup-tests")
            .status
            .success()
    };
    assert_eq!(["known", "unknown"].map(connects), [true, false]);
    assert!(
        service.take_requests().iter().all(|it| !it.field("username").is_empty()),
        "the name is the certificate's"
    );
    assert_eq!(site.missing, [""; 0]);
}

#[test]
fn client_attributes_work_in_the_rights_of_a_login_and_are_missing_elsewhere() {
    let acl = json!([{ "permission": "allow", "action": "all", "topic": "site/${client_attrs.site}/#" }]);
    let service = Service::start(move |_| {
        Reply::body(json!({ "result": "allow", "client_attrs": { "site": "7" }, "acl": acl }))
    });
    let rules = "{allow, all, all, [\"other/${client_attrs.site}\"]}.\n{deny, all}.";
    let site = Site::new(&login_service(&service)).with("acl.conf", rules).start();
    let mut client = site.log_in("c", "fin", "x");
    assert_eq!(
        ["site/7/a", "site/8/a", "other/7"].map(|it| may_publish(&mut client, it)),
        [true, false, false]
    );
    assert!(
        matches!(&site.missing[..], [it] if it.contains("acl.conf:1") && it.contains("client_attrs")),
        "{:?}",
        site.missing
    );
}

#[test]
fn a_file_behind_a_service_decides_only_what_the_service_ignores() {
    let service = Service::start(|it| Reply::body(json!({ "result": it.field("topic").split('/').next() })));
    let site = Site::new(&format!(
        "authorization {{ deny_action = disconnect, sources = [\n\
         {{type = http, url = \"http://{}/acl\", body.topic = \"${{topic}}\"}}, {{type = file, path = etc/acl.conf}}] }}",
        service.address
    ));
    let site = site.with("acl.conf", "{allow, all, all, [\"+/open\"]}.\n{deny, all}.").start();
    for (topic, is_allowed) in
        [("allow/closed", true), ("ignore/open", true), ("deny/open", false), ("ignore/closed", false)]
    {
        let mut client = site.connect(topic);
        if is_allowed {
            assert!(may_publish(&mut client, topic), "{topic}");
        } else {
            client.publish(topic, b"x", 0);
            assert!(
                client.wait_closed(PATIENCE) && client.disconnect_reason == Some(NOT_AUTHORIZED),
                "{topic}"
            );
        }
    }
    assert_eq!(site.missing, [""; 0]);
}
