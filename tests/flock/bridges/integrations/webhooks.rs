//! Web-hooks against a scripted service.

use std::fs;
use std::process::Command;

use serde_json::{Value, json};

use super::site::{
    DeadLetters, check_probes, client, example, probe, run, wait_error, wait_sent, write_secret,
};
use crate::fixtures::tls_node::{Door, TLS};
use crate::support::inbox::Properties;
use crate::support::service::{Reply, Request, Service};
use crate::support::{PATIENCE, wait_until};

/// The web-hook `h`, which sends the payloads of `t/#`.
fn hook(service: &Service, path: &str, lines: &str) -> String {
    format!(
        "[[webhook]]\nname = 'h'\nurl = 'http://{}{path}'\nsource = 't/#'\nformat = 'raw'\n\
         dead_letter = 'rejected/h'\nmax_retry_delay = '100ms'\n{lines}\n",
        service.address
    )
}

fn accepting() -> Service {
    Service::start(|_| Reply::status(204))
}

#[test]
fn the_first_example_and_its_test_work_as_printed() {
    let service = accepting();
    let config =
        example("name = \"alarm\"", &[("https://app.example.org", &format!("http://{}", service.address))]);
    let door = Door::new().start(&config);
    let mut oven = client(&door, "oven");
    for payload in [r#"{"temp":30}"#, "no JSON", r#"{"temp":31.5}"#] {
        oven.publish("sensors/kitchen", payload.as_bytes(), 1);
    }
    wait_sent(&door, 1);
    let [request] = &service.take_requests()[..] else { panic!("not one request") };
    assert_eq!([&request.method, &request.path, &request.body], ["POST", "/hot/oven", r#"{"celsius":31.5}"#]);
    assert_eq!(request.headers["flockmq-topic"], "sensors/kitchen");
    assert_eq!(door.node().metric("flockmq_bridge_skipped_total"), 2.0);

    let command = door.fill(&example("flockmq bridges test alarm", &[("node.toml", "DIR/door.toml")]));
    let words: Vec<&str> = command.split_whitespace().skip(2).map(|word| word.trim_matches('\'')).collect();
    let (has_passed, output) = run(&words);
    assert!(has_passed && output.contains(r#"{"celsius":31.5}"#), "{output}");
    assert!(service.take_requests().iter().all(|request| request.method == "HEAD"));
}

/// Has OpenSSL compute the signature of Standard Webhooks.
fn signature(key: &str, request: &Request) -> String {
    let script =
        r#"printf '%s.%s.%s' "$1" "$2" "$3" | openssl dgst -sha256 -hmac "$0" -binary | openssl base64"#;
    let signed = [&request.headers["webhook-id"], &request.headers["webhook-timestamp"], &request.body];
    let output = Command::new("sh").args(["-c", script, key]).args(signed).output().expect("a shell");
    format!("v1,{}", String::from_utf8_lossy(&output.stdout).trim())
}

#[test]
fn the_examples_of_signed_batches_and_of_a_file_work_as_printed() {
    let service = Service::start(|it| {
        Reply::status(if it.headers["authorization"] == "Bearer new" { 200 } else { 401 })
    });
    let door = Door::new();
    write_secret(&door, "token", "expired");
    write_secret(&door, "webhook", "whsec_czNjcmV0");
    fs::write(door.path("commands.jsonl"), "{\"half a line").unwrap();
    let door = door.start(&example(
        "name = \"presence\"",
        &[("https://app.example.org", &format!("http://{}", service.address))],
    ));
    let mut lamp = client(&door, "lamp");
    lamp.publish("commands/on", b"two\nlines", 1);
    lamp.disconnect();
    wait_error(&door, "HTTP 401");
    write_secret(&door, "token", "new");
    wait_sent(&door, 3);

    let mut events = Vec::new();
    for request in service.take_requests().iter().filter(|it| it.headers["authorization"] == "Bearer new") {
        assert_eq!(request.headers["webhook-signature"], signature("s3cret", request));
        events
            .extend(request.fields.as_array().unwrap().iter().map(|it| json!([it["event"], it["clientid"]])));
    }
    assert_eq!(events, [json!(["client_connected", "lamp"]), json!(["client_disconnected", "lamp"])]);
    let lines = fs::read_to_string(door.path("commands.jsonl")).unwrap();
    let line: Value = serde_json::from_str(lines.split_once('\n').unwrap().1).unwrap();
    assert_eq!(line["payload"], "two\nlines");
}

#[test]
fn no_outage_is_taken_for_a_bad_message() {
    let service = Service::start(|_| Reply::Hang);
    let mut door = Door::new().start(&hook(&service, "/?key=s3cret", "timeout = '500ms'"));
    let mut lamp = client(&door, "lamp");
    (0..20).for_each(|n| lamp.publish("t", n.to_string().as_bytes(), 1));
    wait_error(&door, "no response within 500ms");
    for status in [301, 401, 403, 404, 408, 429, 500, 503] {
        service.answer(move |_| Reply::status(status));
        wait_error(&door, &format!("HTTP {status}"));
    }
    service.answer(|_| Reply::Close);
    wait_error(&door, "no complete HTTP response");
    let (address, mut requests) = (service.address, service.take_requests());
    drop(service);
    door.flock.nodes[0].kill();
    door.flock.nodes[0].restart();
    wait_error(&door, "cannot connect");

    let service = Service::start_at(address, |_| Reply::status(200));
    wait_sent(&door, 20);
    requests.extend(service.take_requests());
    requests.dedup_by_key(|request| request.headers["flockmq-id"].clone());
    assert_eq!(
        requests.iter().map(|it| it.body.parse().unwrap()).collect::<Vec<u32>>(),
        Vec::from_iter(0..20)
    );
    assert!(!door.node().log().contains("s3cret"));
}

#[test]
fn a_batch_is_split_to_find_the_rejected_messages() {
    let service = Service::start(|_| Reply::status(503));
    let door = Door::new().start(&hook(&service, "/", "batch = 50"));
    let (mut letters, mut lamp) = (DeadLetters::subscribe(&door), client(&door, "lamp"));
    (395..425).for_each(|n| lamp.publish("t", n.to_string().as_bytes(), 1));
    let status =
        |it: &Request| [400, 413, 422].into_iter().find(|code: &u16| it.body.contains(&code.to_string()));
    service.answer(move |request| Reply::status(status(request).unwrap_or(200)));
    for code in ["400", "413", "422"] {
        letters.expect(code, &format!("HTTP {code}"));
    }
    wait_sent(&door, 27);
    assert!(service.take_requests().iter().any(|it| status(it).is_some() && it.body.contains(',')));
}

#[test]
fn inserted_text_reshapes_no_request() {
    let service = Service::start(|it| Reply::status(if it.path == "/to/nobody" { 404 } else { 200 }));
    let config = hook(&service, "/to/${payload}?a=${payload}", "headers = { x-a = '${payload}' }");
    let door = Door::new().start(&config.replace("format = 'raw'", "body = { a = '${payload}', b = [1.5] }"));
    let (mut letters, mut lamp) = (DeadLetters::subscribe(&door), client(&door, "lamp"));
    for (payload, error) in [("..", ". or .."), ("a\r\nx-b: c", "control character"), ("nobody", "HTTP 404")]
    {
        lamp.publish("t", payload.as_bytes(), 1);
        letters.expect(payload, error);
    }
    let (text, encoded) = ("/?&#\",\\", "%2F%3F%26%23%22%2C%5C");
    lamp.publish("t/ü", text.as_bytes(), 1);
    wait_sent(&door, 1);
    let [_, request] = &service.take_requests()[..] else { panic!("not two requests") };
    assert_eq!([&request.path, &request.query], [&format!("/to/{encoded}"), &format!("a={encoded}")]);
    assert_eq!([&request.headers["x-a"], &request.headers["flockmq-topic"]], [text, "t/%C3%BC"]);
    assert_eq!(request.fields, json!({ "a": text, "b": [1.5] }));
}

#[test]
fn neither_dead_letters_nor_returning_messages_loop() {
    let service = Service::start(|it| Reply::status(if it.body == "bad" { 400 } else { 200 }));
    let first = hook(&service, "/h", "").replace("t/#", "#");
    let door = Door::new().start(&format!("{first}{}", first.replace("h'", "i'")));
    let (mut letters, mut lamp) = (DeadLetters::subscribe(&door), client(&door, "lamp"));
    let dropped = |reason| door.node().metric_of("flockmq_messages_dropped_total", reason);
    // Each web-hook rejects the message, and then the other's dead letter.
    lamp.publish("t", b"bad", 1);
    wait_until("four rejections", PATIENCE, || dropped("bridge_rejected"), |it| *it == 4.0);
    lamp.publish("rejected/end", b"", 1);
    assert_eq!(letters.0.messages_before("rejected/end").len(), 2);
    wait_sent(&door, 2);

    let via = service.take_requests().into_iter().find(|it| it.path == "/h").unwrap().headers["flockmq-via"]
        .clone();
    let properties =
        Properties { user: vec![("flockmq-via".to_owned(), via.clone())], ..Properties::default() };
    lamp.publish_with("t", b"again", 1, &properties);
    wait_sent(&door, 3);
    let [request] = &service.take_requests()[..] else { panic!("not one request") };
    assert!(
        request.path == "/i" && request.headers["flockmq-via"].starts_with(&format!("{via},")),
        "{request:?}"
    );
    assert_eq!(dropped("bridge_loop"), 1.0);
}

#[test]
fn a_reload_adds_and_corrects_a_webhook_and_keeps_its_backlog() {
    let service = Service::start(|it| Reply::status(if it.path == "/right" { 200 } else { 404 }));
    let door = Door::new().start("# hooks");
    assert!(door.reload(&[("# hooks", &hook(&service, "/wrong", "workers = 1"))]).0);
    client(&door, "lamp").publish("t", b"kept", 1);
    wait_error(&door, "HTTP 404");
    let (is_applied, output) = door.reload(&[("/wrong", "/${nothing}")]);
    assert!(!is_applied && output.contains("unknown variable"), "{output}");
    let (is_applied, output) = door.reload(&[("/${nothing}", "/right"), ("workers = 1", "workers = 2")]);
    assert!(
        is_applied
            && output.lines().any(|it| it.contains("needs a restart") && it.contains("webhook.0.workers")),
        "{output}"
    );
    wait_sent(&door, 1);
    assert_eq!(service.take_requests().pop().unwrap().body, "kept");
}

#[test]
fn the_test_of_a_webhook_names_the_failing_step() {
    let service = Service::start(|request| match request.path.rsplit('/').next().unwrap().parse() {
        _ if request.headers["authorization"] != "Basic dTpzM2NyZXQ=" => Reply::status(401),
        Ok(status) => Reply::status(status),
        Err(_) => Reply::Close,
    });
    let door = Door::new().start(&format!("[[listener]]\ntype = 'tls'\nbind = 'ADDRESS0'\n{TLS}"));
    let config = hook(
        &service,
        "/s3cret-of-twenty-bytes/405?key=s3cret",
        "user = 'u'\npassword = 's3cret'\nheaders = { x-key = 's3cret' }",
    );
    let (origin, arguments) =
        (format!("http://{}", service.address), ["h", "--topic", "t", "--payload", "{}"]);
    check_probes(
        &door,
        &config,
        &arguments,
        &[
            // A label of this length fails before any name server is asked.
            [&origin, &format!("http://{}.invalid", "a".repeat(64)), "DNS", ".invalid"],
            [&origin, "http://ADDRESS1", "TCP", "refused"],
            [&origin, &format!("https://{}", door.node().http()), "TLS", ""],
            [&origin, "https://ADDRESS0", "TLS", "UnknownIssuer"],
            ["user = 'u'", "user = 'v'", "login", "401"],
            ["/405?", "/403?", "login", "403"],
            ["/405?", "/404?", "target", "404"],
            ["/405?", "/302?", "target", "redirects"],
            ["/405?", "/503?", "target", "503"],
            ["/405?", "/close?", "target", "no complete HTTP response"],
            ["t/#", "other/#", "record", "does not match the source"],
            ["format = 'raw'", "when = 'json.a > 1'", "record", "has no value"],
            ["format = 'raw'", "body = '${json.a}'", "record", "has no value"],
        ],
    );
    let file = "[[webhook]]\nname = 'h'\nurl = 'file://DIR/lines'";
    check_probes(&door, file, &arguments, &[["lines", "missing/lines", "target", "No such file"]]);
    assert!(!door.path("lines").exists());
    assert!(probe(&door, file, &["other"]).1.contains("it has h"));
}
