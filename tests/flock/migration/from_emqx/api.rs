//! `/api/v5`.

use std::fs;

use serde_json::Value::Null;
use serde_json::{Value, json};

use super::{Api, BUILT_IN_USERS, Site, USERS, may_publish};
use crate::support::clock::Clock;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Spec;
use crate::support::{PATIENCE, http, wait_until};

const PASSWORD: &str = "a long password";
const RULES: &str = "/authorization/sources/built_in_database/rules";

/// Two nodes that have each imported the dashboard's user, and a caller with a token of the first at the second.
fn cluster() -> (Flock, Api) {
    let mut flock = Flock::empty();
    let specs = ["node1", "node2"].map(Spec::new);
    let seeds = Vec::from_iter(specs.iter().map(Spec::mesh_address));
    for spec in specs {
        let site = Site::new(&format!("dashboard.default_password = {PASSWORD:?}"));
        assert!(site.import().status.success());
        let users = flock.directory().join(format!("{}.users", spec.name));
        fs::copy(site.path("new/api-users"), &users).unwrap();
        let environment = vec![("FLOCKMQ__HTTP__USERS_FILE".to_owned(), users.display().to_string())];
        flock.spawn(Spec {
            seeds: seeds.clone(),
            environment,
            auth_lines: "[emqx]\napi = true".to_owned(),
            ..spec
        });
    }
    flock.nodes.iter_mut().for_each(|node| node.wait_ready());
    let header =
        format!("Authorization: {}\r\n", Api::basic(flock.nodes[0].http(), "admin", PASSWORD).authorization);
    for node in &flock.nodes {
        let metrics = || http::request(node.http(), "GET", "/metrics", &header, "").unwrap().body;
        wait_until(
            "a live peer",
            PATIENCE,
            || http::sample(&metrics(), "flockmq_cluster_peers", "live"),
            |it| *it == Some(1.0),
        );
    }
    let api = Api { address: flock.nodes[1].http(), ..Api::log_in(flock.nodes[0].http(), "admin", PASSWORD) };
    (flock, api)
}

fn column(listing: &Value, field: &str) -> Value {
    listing["data"].as_array().unwrap().iter().map(|row| row[field].clone()).collect()
}

#[test]
fn every_route_but_status_needs_a_login_and_a_change_needs_the_role() {
    let site = Site::new("").start();
    let (at, message) = (site.flock.nodes[0].http(), json!({ "topic": "t", "payload": "hush" }));
    for path in ["/status", "/api/v5/status"] {
        assert!(http::get(at, path).unwrap().body.ends_with("emqx is running"));
    }
    assert_eq!(http::get(at, "/api/v5/clients").unwrap().status, 401);
    assert_eq!(
        Api::basic(at, "robot", "wrong").expect(401, "GET /clients", Null)["code"],
        "BAD_API_KEY_OR_SECRET"
    );
    assert_eq!(
        Api { address: at, authorization: "Bearer x".to_owned() }.expect(401, "GET /clients", Null)["code"],
        "BAD_TOKEN"
    );
    let stock = http::post(at, "/api/v5/login", r#"{"username": "admin", "password": "public"}"#).unwrap();
    assert!(stock.status == 401 && stock.body.contains("BAD_USERNAME_OR_PWD"), "{stock:?}");
    let reader = Api::basic(at, "reader", "reader-secret");
    let header = format!("Authorization: {}\r\n", reader.authorization);
    assert_eq!(http::request(at, "GET", "/api//v5/clients?page=1", &header, "").unwrap().status, 200);
    for request in [
        "POST /publish",
        "DELETE /clients/c",
        "POST /banned",
        &format!("POST {USERS}"),
        &format!("DELETE {RULES}/all"),
    ] {
        reader.expect(403, request, message.clone());
    }
    site.api().expect(202, "POST /publish", message);
    let log = site.flock.nodes[0].log();
    assert!(
        log.lines().any(|it| it.contains("/api/v5/publish") && it.contains("robot")) && !log.contains("hush"),
        "{log}"
    );
    let other = site.api().expect(501, "GET /rules", Null);
    assert!(
        other["code"] == "NOT_IMPLEMENTED"
            && other["message"].as_str().unwrap().contains("GET /api/v5/rules"),
        "{other}"
    );
}

#[test]
fn the_api_is_off_by_default() {
    let flock = Flock::start(1);
    assert_eq!(http::get(flock.nodes[0].http(), "/api/v5/clients").unwrap().status, 404);
}

#[test]
fn users_and_their_rules_are_added_changed_and_removed() {
    let site = Site::new(BUILT_IN_USERS).with("acl.conf", "{deny, all}.").start();
    let (api, fin) = (site.api(), json!({ "user_id": "fin", "password": "feather" }));
    assert_eq!(
        api.expect(201, &format!("POST {USERS}"), fin.clone()),
        json!({ "user_id": "fin", "is_superuser": false })
    );
    assert_eq!(api.expect(409, &format!("POST {USERS}"), fin)["code"], "ALREADY_EXISTS");
    let mut client = site.log_in("c", "fin", "feather");
    assert!(!may_publish(&mut client, "of/fin"));

    let rules = json!([{ "topic": "of/${username}", "permission": "allow", "action": "publish", "qos": [0, 1], "retain": "all" }]);
    let set = json!({ "username": "fin", "rules": rules });
    api.expect(204, &format!("POST {RULES}/users"), json!([set]));
    api.expect(409, &format!("POST {RULES}/users"), json!([set]));
    assert_eq!(
        [api.get(&format!("{RULES}/users/fin")), api.get(&format!("{RULES}/users"))["data"][0].clone()],
        [set.clone(), set]
    );
    assert!(may_publish(&mut client, "of/fin"));
    let unknown = json!({ "rules": [{ "topic": "#", "permission": "allow", "action": "all", "ipaddr": "10.0.0.0/8" }] });
    api.expect(400, &format!("PUT {RULES}/users/fin"), unknown);
    api.expect(204, &format!("DELETE {RULES}/users/fin"), Null);
    api.expect(404, &format!("DELETE {RULES}/users/fin"), Null);
    assert!(!may_publish(&mut client, "of/fin"));

    api.expect(200, &format!("PUT {USERS}/fin"), json!({ "password": "feather", "is_superuser": true }));
    assert!(may_publish(&mut client, "anything"));
    assert_eq!(
        api.get(&format!("{USERS}?is_superuser=true"))["meta"],
        json!({ "page": 1, "limit": 100, "count": 1, "hasnext": false })
    );
    api.expect(204, &format!("DELETE {USERS}/fin"), Null);
    assert!(client.wait_closed(PATIENCE) && site.refuses("fin", "feather"));
    for method in ["GET", "PUT", "DELETE"] {
        assert_eq!(
            api.expect(404, &format!("{method} {USERS}/fin"), json!({ "password": "x" }))["code"],
            "NOT_FOUND"
        );
    }
    api.expect(201, &format!("POST {USERS}"), json!({ "user_id": "fin", "password": "new" }));
    assert!(!may_publish(&mut site.log_in("c", "fin", "new"), "anything"), "a new user is no superuser");
}

#[test]
fn a_publish_reaches_other_nodes_and_says_whether_anyone_subscribes() {
    let (flock, api) = cluster();
    let mut reader = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "reader"));
    reader.subscribe("t", 1);
    let (large, properties) =
        ("x".repeat(500_000), json!({ "content_type": "text/plain", "user_properties": { "a": "b" } }));
    let answer = api.expect(
        200,
        "POST /publish",
        json!({ "topic": "t", "payload": large, "qos": 1, "properties": properties }),
    );
    assert_eq!(answer["id"].as_str().map(str::len), Some(32));
    let message = reader.expect_message();
    assert_eq!((message.payload.len(), message.qos), (large.len(), 1));
    assert!(
        message.properties.content_type.is_some()
            && message.properties.user == [("a".to_owned(), "b".to_owned())]
    );
    let encoded = json!({ "topic": "t", "payload": "AP8=", "payload_encoding": "base64" });
    api.expect(
        400,
        "POST /publish/bulk",
        json!([{ "topic": "t", "payload": "never" }, { "topic": "t/#", "payload": "" }]),
    );
    let results =
        api.expect(202, "POST /publish/bulk", json!([encoded, { "topic": "nobody", "payload": "" }]));
    assert!(results[0]["id"].is_string() && results[1]["reason_code"] == 16, "{results}");
    assert_eq!(reader.expect_message().payload, [0, 255]);
}

#[test]
fn clients_and_subscriptions_of_all_nodes_are_listed_in_pages() {
    let (flock, api) = cluster();
    let connect = |n: usize| {
        let options = Options::new(Version::V5, &format!("c{n}")).keep_alive(77).persistent();
        let mut client = Client::connect(flock.nodes[n % 2].mqtt(), &options);
        client.subscribe(&format!("of/{n}/#"), 1);
        client
    };
    let mut clients = Vec::from_iter((0..5).map(connect));
    clients.pop().unwrap().disconnect();
    clients[0].publish("t", b"", 1);
    let offline = || column(&api.get("/clients?conn_state=disconnected"), "clientid");
    wait_until("one session is offline", PATIENCE, offline, |it| *it == json!(["c4"]));
    for (page, ids, has_next) in
        [(1, json!(["c0", "c1"]), true), (3, json!(["c4"]), false), (2, json!(["c2", "c3"]), true)]
    {
        let listing = api.get(&format!("/clients?page={page}&limit=2&fields=all"));
        assert_eq!(column(&listing, "clientid"), ids);
        assert_eq!(listing["meta"], json!({ "page": page, "limit": 2, "count": 5, "hasnext": has_next }));
    }
    let row = api.get("/clients/c0");
    let fields = [
        "node",
        "connected",
        "ip_address",
        "keepalive",
        "proto_ver",
        "clean_start",
        "recv_msg",
        "subscriptions_cnt",
    ];
    assert_eq!(
        json!(fields.map(|it| &row[it])),
        json!(["node1", true, "127.0.0.1", 77, 5, false, 1, 1]),
        "{row}"
    );
    assert_eq!(column(&api.get("/clients?like_clientid=3"), "clientid"), json!(["c3"]));
    api.expect(400, "GET /clients?gte_created_at=0", Null);
    assert_eq!(
        api.get("/subscriptions?match_topic=%2B%2F2%2F%2B")["data"],
        json!([{ "node": "node1", "topic": "of/2/#", "clientid": "c2", "qos": 1, "nl": 0, "rap": 0, "rh": 0, "durable": false }])
    );
    // The parameter is the filter, and a subscription is the topic. An empty name matches nobody.
    for nothing in ["/subscriptions?match_topic=of%2F2%2Fx", "/subscriptions?clientid=", "/clients?username="]
    {
        assert_eq!(api.get(nothing)["data"], json!([]), "{nothing}");
    }
    for (bound, count) in [("gte_connected_at=2020-01-01T00:00:00Z", 4), ("lte_connected_at=1000", 0)] {
        assert_eq!(api.get(&format!("/clients?{bound}&_=123"))["meta"]["count"], count, "{bound}");
    }
    assert_eq!(api.get("/clients/c1/subscriptions")[0]["topic"], "of/1/#");

    api.expect(204, "DELETE /clients/c0", Null);
    assert!(clients[0].wait_closed(PATIENCE));
    assert_eq!(api.expect(404, "GET /clients/c0", Null)["code"], "CLIENTID_NOT_FOUND");
    api.expect(404, "DELETE /clients/c0", Null);
}

#[test]
fn a_ban_holds_on_all_nodes_until_it_is_lifted() {
    let (flock, api) = cluster();
    let ban =
        json!({ "as": "clientid", "who": "noisy", "reason": "floods", "until": "2099-01-01T02:00:00+02:00" });
    let is_refused = || Client::refusal(flock.nodes[0].mqtt(), &Options::new(Version::V5, "noisy")).is_some();
    api.expect(200, "POST /banned", ban.clone());
    assert_eq!(api.expect(400, "POST /banned", ban)["code"], "ALREADY_EXISTS");
    api.expect(400, "POST /banned", json!({ "as": "clientid_re", "who": "^a" }));
    wait_until("the ban arrives", PATIENCE, is_refused, |it| *it);
    assert_eq!(column(&api.get("/banned?clientid=noisy"), "reason"), json!(["floods"]));
    api.expect(204, "DELETE /banned/clientid/noisy", Null);
    api.expect(404, "DELETE /banned/clientid/noisy", Null);
    wait_until("the ban is lifted", PATIENCE, is_refused, |it| !*it);
}

#[test]
fn a_long_list_has_its_count_and_a_group_is_found_by_its_topic() {
    let site = Site::new("").start();
    let (api, mut client) = (site.api(), site.connect("c"));
    client.begin_subscribe(&Vec::from_iter((0..2_500).map(|n| format!("t/{n}"))), 0);
    client.next_packet(PATIENCE).unwrap();
    client.subscribe("$share/g/jobs", 0);
    for page in [1, 2] {
        assert_eq!(api.get(&format!("/subscriptions?limit=1&page={page}"))["meta"]["count"], 2_501);
    }
    assert_eq!(
        column(&api.get("/subscriptions?topic=jobs&share_group=g"), "topic"),
        json!(["$share/g/jobs"])
    );
}

#[test]
fn the_worker_of_a_rule_is_neither_a_subscriber_nor_a_client() {
    let rule = "rule_engine.rules.r { sql = \"SELECT * FROM \\\"in\\\"\", actions = [{function = republish, args.topic = out}] }";
    let site = Site::new(rule).start();
    let (api, mut reader) = (site.api(), site.connect("reader"));
    reader.subscribe("out", 0);
    let wrapped = json!({ "topic": "in", "payload": "AP8=\n", "payload_encoding": "base64" });
    assert_eq!(api.expect(202, "POST /publish", wrapped)["reason_code"], 16);
    assert_eq!(reader.expect_message().payload, [0, 255]);
    for method in ["GET", "DELETE"] {
        api.expect(404, &format!("{method} /clients/%24bridge%2Fr%2F0"), Null);
    }
}

#[test]
fn an_empty_rule_set_exists_and_all_bans_are_lifted_at_once() {
    let site = Site::new("").start();
    let (api, empty) = (site.api(), json!({ "username": "fin", "rules": [] }));
    api.expect(204, &format!("POST {RULES}/users"), json!([empty]));
    assert_eq!(api.get(&format!("{RULES}/users/fin")), empty);
    api.expect(204, &format!("DELETE {RULES}/users/fin"), Null);

    let ban = api.expect(200, "POST /banned", json!({ "as": "clientid", "who": 7, "by": "cron" }));
    assert!(ban["who"] == "7" && ban["by"] == "cron" && ban["at"].is_string(), "{ban}");
    api.expect(204, "DELETE /banned", Null);
    assert_eq!(api.get("/banned")["data"], json!([]));
}

#[test]
fn a_token_in_use_outlives_its_lifetime_and_a_restart() {
    let clock = Clock::new();
    let set_minutes = |minutes: u32| clock.set(&format!("+{minutes}m"));
    let mut site =
        Site::new(&format!("dashboard {{ default_password = {PASSWORD:?}, token_expired_time = 30m }}"));
    site.spec.environment = clock.environment();
    let mut site = site.start();
    let api = Api::log_in(site.flock.nodes[0].http(), "admin", PASSWORD);
    for minutes in [20, 40] {
        set_minutes(minutes);
        api.get("/clients");
    }
    // A change is confirmed when it is stored, together with all earlier ones.
    api.expect(201, &format!("POST {USERS}"), json!({ "user_id": "fin", "password": "x" }));
    site.flock.nodes[0].kill();
    site.flock.nodes[0].restart();
    site.flock.nodes[0].wait_ready();
    set_minutes(60);
    api.get("/clients");
    set_minutes(95);
    assert_eq!(api.expect(401, "GET /clients", Null)["code"], "TOKEN_TIME_OUT");
}
