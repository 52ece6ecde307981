//! The order of EMQX's authenticators, and what it does and does not do to connected clients.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use serde_json::json;

use super::{BUILT_IN_USERS, Site, USERS, USERS_FILE, may_publish};
use crate::support::mqtt::{Client, Options, Version};
use crate::support::service::{Reply, Service};
use crate::support::{PATIENCE, mosquitto, wait_until};

const BUILT_IN: &str = "{mechanism = password_based, backend = built_in_database}";

fn authenticator(service: &Service) -> String {
    format!(
        "{{mechanism = password_based, backend = http, url = \"http://{}/login\",\n\
         body {{username = \"${{username}}\", password = \"${{password}}\"}}}}",
        service.address
    )
}

fn authorizer(service: &Service) -> String {
    format!(
        "authorization {{ no_match = deny, cache.enable = false, sources = [{{type = http, url = \"http://{}/acl\",\n\
         body {{username = \"${{username}}\", password = \"${{password}}\", topic = \"${{topic}}\"}}}}] }}\n",
        service.address
    )
}

#[test]
fn a_service_before_the_built_in_users_decides_first() {
    let service = Service::start(|it| match (it.field("username"), it.field("password")) {
        ("blocked", _) => Reply::body(json!({ "result": "deny" })),
        (_, "of the service") => Reply::body(json!({ "result": "allow" })),
        ("outage", _) => Reply::status(500),
        _ => Reply::body(json!({ "result": "ignore" })),
    });
    let users =
        "user_id,password,is_superuser\nroot,feather,true\nblocked,feather,false\noutage,feather,false\n";
    let site = Site::new(&format!("authentication = [{}, {BUILT_IN}]", authenticator(&service)));
    let site = site.with(USERS_FILE, users).with("acl.conf", "{deny, all}.").start();
    assert!(site.refuses("blocked", "feather") && site.refuses("root", "wrong"));
    assert!(!site.refuses("outage", "feather"));
    assert!(may_publish(&mut site.log_in("a", "root", "feather"), "t"));

    let mut namesake = site.log_in("b", "root", "of the service");
    assert!(!may_publish(&mut namesake, "t"), "only the built-in password makes a superuser");
    site.api().expect(201, &format!("POST {USERS}"), json!({ "user_id": "new", "password": "x" }));
    namesake.ping();
}

#[test]
fn a_service_behind_the_built_in_users_sees_neither_their_names_nor_a_login_without_a_password() {
    let service = Service::start(|_| Reply::body(json!({ "result": "allow" })));
    let site = Site::new(&format!("authentication = [{BUILT_IN}, {}]", authenticator(&service)));
    let site = site.with(USERS_FILE, "user_id,password\nfin,feather\n").start();
    assert!(site.refuses("fin", "wrong") && !site.refuses("other", "any"));
    let mut only_name = mosquitto::command("mosquitto_pub", site.mqtt(), Version::V5);
    assert!(!only_name.args(["-u", "other", "-t", "t", "-n"]).output().unwrap().status.success());
    assert_eq!(service.take_requests().len(), 1);
}

#[test]
fn quick_deny_anonymous_refuses_a_client_without_a_name_and_asks_nobody() {
    let service = Service::start(|_| Reply::body(json!({ "result": "allow" })));
    for chain in [String::new(), authenticator(&service)] {
        let config =
            format!("listeners.tcp.default.enable_authn = quick_deny_anonymous\nauthentication = [{chain}]");
        let site = Site::new(&config).start();
        assert!(Client::refusal(site.mqtt(), &Options::new(Version::V5, "c")).is_some());
        assert!(site.refuses("", "a password"));
        assert!(service.take_requests().is_empty());
        assert!(!site.refuses("fin", "x"));
        site.assert_missing(&[]);
    }
}

#[test]
fn both_services_get_any_user_name_and_only_the_login_gets_the_password() {
    let service = Service::start(|_| Reply::body(json!({ "result": "allow" })));
    let site =
        Site::new(&format!("authentication = [{}]\n{}", authenticator(&service), authorizer(&service)))
            .start();
    let token = format!("eyJ{}.e30.signature", "a".repeat(40));
    for name in ["t".repeat(600), "#7".to_owned(), token.clone()] {
        assert!(may_publish(&mut site.log_in("c", &name, "feather"), "t"));
        let requests = service.take_requests();
        let sent = Vec::from_iter(requests.iter().map(|it| [it.field("username"), it.field("password")]));
        assert_eq!(sent, [[&name, "feather"], [&name, "${password}"]]);
    }
    let _connected = site.log_in("c", &token, "feather");
    assert_eq!(site.api().get("/clients/c")["username"], json!(null), "a token is not shown");
    site.assert_missing(&[]);
}

#[test]
fn an_acl_service_is_not_asked_again_about_a_subscription() {
    let is_valid = Arc::new(AtomicBool::new(true));
    let ticket = Arc::clone(&is_valid);
    let service = Service::start(move |_| {
        Reply::body(json!({ "result": if ticket.load(Ordering::SeqCst) { "allow" } else { "deny" } }))
    });
    // With this cache, a node that rechecks would ask every 50 ms.
    let site =
        Site::new(&format!("{}authorization.cache {{ enable = true, ttl = 50ms }}", authorizer(&service)))
            .start();
    let mut device = site.log_in("device", "fin", "x");
    device.subscribe("commands", 1);
    is_valid.store(false, Ordering::SeqCst);
    assert!(device.message(Duration::from_secs(1)).is_none());
    site.api().expect(200, "POST /publish", json!({ "topic": "commands", "payload": "open" }));
    assert_eq!(device.expect_message().payload, b"open");
    assert_eq!(service.take_requests().len(), 1);
    assert_eq!(device.try_subscribe("other", 1), super::NOT_AUTHORIZED);
}

#[test]
fn a_new_password_and_a_ban_leave_the_connection_and_the_superuser_flag_alone() {
    let site = Site::new(BUILT_IN_USERS).with(USERS_FILE, "user_id,password,is_superuser\npump,old,true\n");
    let site = site.with("acl.conf", "{deny, all}.").start();
    let (api, mut pump) = (site.api(), site.log_in("pump", "pump", "old"));
    pump.subscribe("credentials", 1);
    let changed = api.expect(200, &format!("PUT {USERS}/pump"), json!({ "password": "new" }));
    assert_eq!(changed["is_superuser"], true);
    assert!(site.refuses("pump", "old") && !site.refuses("pump", "new"));
    api.expect(200, "POST /banned", json!({ "as": "username", "who": "pump" }));
    assert!(site.refuses("pump", "new"));
    api.expect(200, "POST /publish", json!({ "topic": "credentials", "payload": "new", "qos": 1 }));
    assert_eq!(pump.expect_message().payload, b"new");
}

#[test]
fn a_message_in_a_queue_expires_but_not_its_retained_copy() {
    let site = Site::new("mqtt.message_expiry_interval = 1s").start();
    let options = Options::new(Version::V5, "sleeper").persistent();
    let mut sleeper = Client::connect(site.mqtt(), &options);
    sleeper.subscribe("t/#", 1);
    sleeper.disconnect();
    let is_offline = || site.api().get("/clients/sleeper")["connected"] == false;
    wait_until("the client is offline", PATIENCE, is_offline, |it| *it);
    let mut publisher = site.connect("publisher");
    publisher.retain("t/state", b"old");
    let own_expiry = json!({ "message_expiry_interval": "3600" });
    site.api().expect(
        200,
        "POST /publish",
        json!({ "topic": "t/own", "payload": 1, "qos": 1, "properties": own_expiry }),
    );
    std::thread::sleep(Duration::from_millis(1_100));
    assert_eq!(Client::connect(site.mqtt(), &options).expect_message().topic, "t/own");
    publisher.subscribe("t/state", 1);
    assert_eq!(publisher.expect_message().properties.message_expiry, None);
    site.assert_missing(&[]);
}

#[test]
fn a_message_at_qos_0_waits_for_an_offline_client() {
    let site = Site::new("").start();
    let options = Options::new(Version::V5, "sleeper").persistent();
    let mut sleeper = Client::connect(site.mqtt(), &options);
    sleeper.subscribe("t/#", 1);
    sleeper.disconnect();
    let is_offline = || site.api().get("/clients/sleeper")["connected"] == false;
    wait_until("the client is offline", PATIENCE, is_offline, |it| *it);
    let mut publisher = site.connect("publisher");
    publisher.publish("t/first", b"x", 0);
    publisher.publish("t/second", b"x", 1);
    assert_eq!(Client::connect(site.mqtt(), &options).expect_message().topic, "t/first");
    site.assert_missing(&[]);
}

#[test]
fn a_silent_client_stays_for_the_multiple_of_its_keep_alive() {
    let site = Site::new("mqtt.keepalive_multiplier = 600").start();
    let mut silent = Client::connect(site.mqtt(), &Options::new(Version::V5, "silent").keep_alive(1));
    assert!(!silent.wait_closed(Duration::from_secs(3)));
    site.assert_missing(&[]);
}
