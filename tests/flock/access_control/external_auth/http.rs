//! The source `http`: the manual's example of each layout, hostile names, and nginx with TLS.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use serde_json::{Value, json};

use super::service::{Reply, Service, decode};
use super::tokens::Signer;
use super::{ACCEPTED, REFUSED, UNAVAILABLE, connect, log_in, rights, wait_login};
use crate::fixtures::process::Process;
use crate::fixtures::terminal::{documented_toml, repository_file};
use crate::fixtures::tls_node::Door;
use crate::monitoring::refusal_logs::{line, start};
use crate::support::flock::Flock;
use crate::support::{PATIENCE, wait_for, wait_until};

fn start_example(marker: &str, service: &Service, more: &str) -> Flock {
    start(&(documented_toml(marker).replace("127.0.0.1:9000", &service.address.to_string()) + more))
}

/// The fields of the requests since the last look, which must all be posted in this form.
fn posted(service: &Service, content_type: &str) -> Value {
    let requests = service.take_requests();
    assert!(
        requests.iter().all(|it| it.method == "POST" && it.headers["content-type"].contains(content_type))
    );
    requests.into_iter().map(|request| request.fields).collect()
}

#[test]
fn a_service_for_emqx_decides_on_logins_and_actions() {
    let service = Service::start(|request| match (&*request.path, request.field("username")) {
        ("/emqx/acl", _) => Reply::allow_if(request.field("topic") == "asked"),
        (_, "fin") => Reply::allow_if(request.field("password") == "feather"),
        (_, "bare") => Reply::status(204),
        (_, "root") => Reply::body(json!({ "result": "allow", "is_superuser": true })),
        (_, "late") => Reply::body(json!({ "result": "allow", "expire_at": 1_000 })),
        (_, "old") => Reply::body(json!({ "result": "allow", "acl": { "pub": ["up/${clientid}"] } })),
        (_, "ruled") => Reply::body(json!({ "result": "allow", "acl": [
            { "permission": "deny", "action": "publish", "topic": "asked", "qos": [1], "retain": false },
            { "permission": "allow", "action": "all", "topic": "of/${username}/#" },
            { "permission": "allow", "action": "subscribe", "topic": "eq all/#" },
        ] })),
        _ => Reply::status(404),
    });
    let flock = start_example("/emqx/acl", &service, "");
    let node = &flock.nodes[0];
    let mut fin = connect(node, "fin", "feather");
    assert_eq!(rights(&mut fin, "asked"), (true, true));
    let question = |action| {
        json!({ "clientid": "fin", "username": "fin", "peerhost": "127.0.0.1",
        "action": action, "topic": "asked", "qos": "1", "retain": "false" })
    };
    let login =
        json!({ "clientid": "fin", "username": "fin", "password": "feather", "peerhost": "127.0.0.1" });
    assert_eq!(posted(&service, "json"), json!([login, question("subscribe"), question("publish")]));
    assert_eq!(rights(&mut fin, "other"), (false, false));
    assert_eq!(
        ["fin", "bare", "late", "unknown"].map(|user| log_in(node, user, "x")),
        [REFUSED, ACCEPTED, REFUSED, REFUSED]
    );
    assert_eq!(rights(&mut connect(node, "root", "x"), "other"), (true, true));
    let [mut old, mut ruled] = ["old", "ruled"].map(|user| connect(node, user, "x"));
    assert_eq!(["up/old", "asked"].map(|topic| rights(&mut old, topic)), [(false, true), (false, false)]);
    assert_eq!(["asked", "of/ruled/1"].map(|topic| rights(&mut ruled, topic)), [(true, false), (true, true)]);
    assert_eq!(["all/#", "all/1"].map(|filter| ruled.try_subscribe(filter, 0)), [0, 0x87]);
    assert!(service.connections() < service.take_requests().len(), "connections are reused");
}

#[test]
fn a_service_for_rmqtt_decides_and_says_how_long_its_answers_hold() {
    let allow = |header: &str| Reply::Answer(200, format!("{header}\r\n"), "allow".to_owned());
    let service = Service::start(move |request| match (request.field("username"), request.field("topic")) {
        (_, "once") => allow("X-Cache: 0"),
        ("fin", "" | "kept") => allow("X-Cache: -1"),
        ("root", "") => allow("X-Superuser: true"),
        ("ruled", "") => Reply::body(json!({ "result": "allow", "superuser": false, "acl": [
            { "permission": "allow", "action": "subscribe", "topic": "eq to/${clientid}", "qos": 1 },
        ] })),
        (word, "") => Reply::body(word),
        _ => Reply::body("deny"),
    });
    let flock = start_example("/rmqtt/acl", &service, "");
    let node = &flock.nodes[0];
    let mut fin = connect(node, "fin", "feather");
    fin.subscribe("kept", 0);
    ["kept", "kept", "once", "once"].iter().for_each(|topic| fin.publish(topic, b"", 1));
    let asked = |access, topic| json!({ "access": access, "username": "fin", "clientid": "fin", "ipaddr": "127.0.0.1", "topic": topic });
    let login = json!({ "clientid": "fin", "username": "fin", "password": "feather" });
    assert_eq!(
        posted(&service, "form"),
        json!([login, asked("1", "kept"), asked("2", "kept"), asked("2", "once"), asked("2", "once")])
    );
    assert_eq!(rights(&mut connect(node, "root", "x"), "other"), (true, true));
    assert_eq!(rights(&mut connect(node, "ruled", "x"), "to/ruled"), (true, false));
    assert_eq!(
        ["deny", "ignore", "hello"].map(|user| log_in(node, user, "x")),
        [REFUSED, REFUSED, UNAVAILABLE]
    );
}

#[test]
fn a_service_for_go_auth_answers_by_status_json_or_text() {
    let modes = [
        ("status", [Reply::status(403), Reply::status(201)]),
        ("json", [Reply::body(json!({ "ok": false, "error": "no" })), Reply::body(json!({ "Ok": true }))]),
        ("text", [Reply::body("not ok"), Reply::body("ok")]),
    ];
    for (mode, replies) in modes {
        let no = replies[0].clone();
        let service = Service::start(move |request| {
            let is_yes = match &*request.path {
                "/go-auth/user" => request.field("password") == "feather",
                "/go-auth/superuser" => request.fields == json!({ "username": "root" }),
                _ => [("in", 4), ("out", 2)].iter().any(|(topic, acc)| {
                    request.fields
                        == json!({ "username": "fin", "clientid": "fin", "topic": topic, "acc": acc })
                }),
            };
            replies[usize::from(is_yes)].clone()
        });
        let flock =
            start_example("/go-auth/acl", &service, &format!("response = '{mode}'\ncache = '200ms'\n"));
        let node = &flock.nodes[0];
        assert_eq!(log_in(node, "fin", "wrong"), REFUSED, "{mode}");
        let [mut fin, mut root] = ["fin", "root"].map(|user| connect(node, user, "feather"));
        assert_eq!(
            ["in", "out"].map(|topic| rights(&mut fin, topic)),
            [(true, false), (false, true)],
            "{mode}"
        );
        assert_eq!(rights(&mut root, "t"), (true, true), "{mode}");
        service.answer(move |_| no.clone());
        wait_until("root is no superuser", PATIENCE, || root.try_subscribe("t", 0), |code| *code == 0x87);
    }
}

#[test]
fn a_service_for_comqtt_lists_filters_of_which_the_longest_decides() {
    for (identity, user) in [("username", "fin"), ("clientid", "c1")] {
        let service = Service::start(|request| match &*request.path {
            "/comqtt/acl" => Reply::body(json!({ "p/#": 3, "p/in/#": 1, "p/out/#": 2, "p/in/none": 0 })),
            _ => Reply::body(u8::from(request.field("password") == "feather")),
        });
        let flock = start_example("/comqtt/acl", &service, &format!("identity = '{identity}'\n"));
        let node = &flock.nodes[0];
        assert_eq!(log_in(node, "fin", "feather"), ACCEPTED);
        assert_eq!(
            posted(&service, "json"),
            json!([{ "user": user, "password": "feather" }, { "user": user }])
        );
        assert_eq!(log_in(node, "fin", "wrong"), REFUSED);
        let mut fin = connect(node, "fin", "feather");
        let found = ["p/1", "p/in/1", "p/out/1", "p/in/none", "q"].map(|topic| rights(&mut fin, topic));
        assert_eq!(found, [(true, true), (true, false), (false, true), (false, false), (false, false)]);
    }
}

#[test]
fn names_stay_text_in_paths_queries_headers_and_bodies() {
    let hostile = "a\"'%41*):+#/ &admin=1?\\ü${password}";
    let password = format!("{hostile}\r\nX-Admin: 1");
    for lines in ["method = 'get'", "encoding = 'form'", "method = 'put'"] {
        let service = Service::start(|_| Reply::status(204));
        let keys = "url = 'URL/users/${username}'\nheaders = { x-user = '${username}' }\n\
                    params = { u = '${username}', p = '${password}' }";
        let flock = start(&service.source(&format!("{keys}\n{lines}")));
        assert_eq!(log_in(&flock.nodes[0], hostile, &password), ACCEPTED);
        let request = service.take_requests().remove(0);
        assert_eq!(request.path.split('/').map(decode).collect::<Vec<_>>(), ["", "users", hostile]);
        assert_eq!(
            (&*request.headers["x-user"], &request.fields),
            (hostile, &json!({ "u": hostile, "p": password }))
        );
        for name in ["a\r\nX-Admin: 1", "fin ", "..", "a/../fin"] {
            assert_eq!(log_in(&flock.nodes[0], name, "x"), REFUSED, "{name:?}");
        }
        assert!(service.take_requests().is_empty());
    }
}

#[test]
fn a_wrong_answer_lets_nobody_in() {
    let service = Service::start(|_| Reply::Close);
    let flock = start(&(service.source("url = 'URL/login'\ncache = '0s'") + super::NO_HOLD));
    let node = &flock.nodes[0];
    let rule = json!({ "permission": "allow", "action": "all", "topic": "#" });
    let with = |field: &str, value: Value| Reply::body(json!({ "result": "allow", field: value }));
    let wrong = [
        Reply::Close,
        Reply::status(200),
        Reply::status(429),
        Reply::Answer(500, String::new(), json!({ "result": "allow" }).to_string()),
        Reply::Answer(307, "Location: /moved\r\n".to_owned(), String::new()),
        Reply::body("<html>allow</html>"),
        Reply::body(json!({ "result": "yes" })),
        with("acl", json!([{ "permission": "deny", "action": "all", "topic": "a/#/b" }, rule])),
        with("acl", json!([{ "permission": "deny", "action": "all", "topic": "${zone}" }, rule])),
        with("acl", json!([{ "permission": "deny", "action": "all" }, rule])),
        with("acl", json!(vec![&rule; 1_001])),
        with("expire_at", json!("soon")),
        with("padding", json!("x".repeat(1 << 20))),
    ];
    for (index, reply) in wrong.into_iter().enumerate() {
        let right = with("acl", json!(vec![&rule; 1_000]));
        service.answer(move |it| {
            if it.path == "/login" && it.field("username") == "fin" { reply.clone() } else { right.clone() }
        });
        assert_eq!(["fin", "other"].map(|user| log_in(node, user, "x")), [UNAVAILABLE, ACCEPTED], "{index}");
    }
    line(node, &["an auth source is failing", "source=http", "no complete HTTP response"]);
    let without_topic = with("acl", json!([{ "permission": "allow", "action": "all" }]));
    service.answer(move |_| without_topic.clone());
    assert_eq!(super::rights(&mut super::connect(node, "fin", "x"), "a"), (false, false));
}

#[test]
fn nginx_decides_over_mutual_tls_and_may_come_and_go() {
    let door = Door::new();
    let signer = Signer::generate(jsonwebtoken::Algorithm::ES256, "one");
    fs::write(door.path("keys"), signer.key_set().to_string()).unwrap();
    let page = repository_file("docs/identity.md");
    let location =
        page.split("```").find_map(|block| block.strip_prefix("nginx")).expect("the manual's example");
    let folders =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|it| format!("{it}_temp_path DIR/nginx;"));
    let config = format!(
        "daemon off; master_process off; pid DIR/nginx.pid; error_log stderr crit; events {{}}\n\
         http {{ access_log off; {} server {{ listen ADDRESS0 ssl; ssl_certificate DIR/a/server.crt;\n\
         ssl_certificate_key DIR/a/server.key; ssl_client_certificate DIR/a/ca.crt; ssl_verify_client on;\n\
         if ($arg_user = html) {{ return 200 '<html>'; }} location = /keys {{ root DIR; }} {location} }} }}",
        folders.concat()
    );
    fs::write(door.path("nginx.conf"), door.fill(&config)).unwrap();
    let source = documented_toml("auth.example.org/login")
        .replace("auth.example.org", &format!("localhost:{}", door.at[0].port()))
        .replace("/etc/flockmq/certs", "DIR/a")
        .replace("/node.", "/lamp.");
    let tls = &source[source.find("cafile").unwrap()..];
    let tokens = format!("type = 'jwt'\njwks_url = 'https://localhost:{}/keys'\n{tls}", door.at[0].port());
    let door = door.start(&format!("[[auth.source]]\n{tokens}{source}cache = '0s'\n"));
    let node = door.node();
    let start_nginx = || {
        let child =
            Command::new("/usr/sbin/nginx").args(["-e", "stderr", "-c"]).arg(door.path("nginx.conf")).spawn();
        let nginx = Process(child.expect("scripts/setup-tests installs nginx"));
        wait_for("nginx accepts", PATIENCE, || TcpStream::connect(door.at[0]).ok());
        wait_login(node, "fin", "feather", ACCEPTED);
        nginx
    };
    assert_eq!(log_in(node, "fin", "feather"), UNAVAILABLE);
    door.wait_line(&["an auth source is failing", "source=http", "cannot connect"]);
    let nginx = start_nginx();
    assert_eq!(log_in(node, "", &signer.token(json!({}))), ACCEPTED);
    assert_eq!(
        ["fin", "unknown", "html"].map(|user| log_in(node, user, "x")),
        [REFUSED, REFUSED, UNAVAILABLE]
    );
    let mut fin = connect(node, "fin", "feather");
    drop(nginx);
    assert_eq!(log_in(node, "fin", "feather"), UNAVAILABLE);
    assert_eq!(rights(&mut fin, "t"), (true, true));
    let _nginx = start_nginx();
    assert!(door.reload(&[("a/ca.crt", "b/ca.crt")]).0);
    assert_eq!(log_in(node, "fin", "feather"), UNAVAILABLE);
    door.wait_line(&["an auth source is failing", "invalid peer certificate"]);
}
