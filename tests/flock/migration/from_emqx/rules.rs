//! The meanings of EMQX's SQL that a translated rule keeps.

use serde_json::{Value, json};

use super::Site;
use crate::support::inbox::Properties;
use crate::support::service::{Reply, Service};
use crate::support::{PATIENCE, wait_for};

/// Starts a node with one rule that has this action.
#[track_caller]
fn with_rule(sql: &str, action: &str, rest: &str) -> Site {
    let site =
        Site::new(&format!("rule_engine.rules.r {{ sql = {}, actions = [{action}] }}\n{rest}", json!(sql)))
            .start();
    assert_eq!(site.missing, [""; 0]);
    site
}

fn republish(topic: &str, payload: &str) -> String {
    json!({ "function": "republish", "args": { "topic": topic, "payload": payload, "qos": 1 } }).to_string()
}

/// Publishes each topic and payload, and compares the rule's output with the third entry: JSON as JSON, and other output
/// as a string. Null means none. The last message must have an output, which shows that the others have passed.
#[track_caller]
fn check(sql: &str, template: &str, cases: &[(&str, &str, Value)]) {
    let site = with_rule(sql, &republish("out", template), "");
    let mut client = site.connect("device");
    client.subscribe("out", 1);
    cases.iter().for_each(|(topic, payload, _)| client.publish(topic, payload.as_bytes(), 1));
    assert!(!cases.last().unwrap().2.is_null());
    for (topic, payload, expected) in cases.iter().filter(|it| !it.2.is_null()) {
        let text = String::from_utf8(client.expect_message().payload).unwrap();
        let output = if expected.is_string() {
            text.into()
        } else {
            serde_json::from_str(&text).unwrap_or(Value::String(text))
        };
        assert_eq!(output, *expected, "{sql} for {topic} {payload}");
    }
}

#[test]
fn indexes_count_from_1_and_split_drops_empty_parts() {
    check(
        "SELECT nth(1, split(topic, '/')) AS a, nth(2, tokens(topic, '/')) AS b, payload.l[1] AS c, payload.l[-1] AS d FROM \"/+/+\"",
        "",
        &[("/x/y", r#"{"l": [7, 8, 9]}"#, json!({ "a": "x", "b": "y", "c": 7, "d": 9 }))],
    );
}

#[test]
fn text_that_is_compared_with_a_number_becomes_one() {
    let cases = [
        ("t", r#"{"v": "9"}"#, json!(null)),
        ("t", r#"{"v": "warm"}"#, json!(null)),
        ("t", r#"{"v": "31.5"}"#, json!("31.5")),
        ("t", r#"{"v": 31}"#, json!("31")),
    ];
    check("select payload.v as v from \"t\" where payload.v > 30 -- hot", "${v}", &cases);
}

#[test]
fn a_comparison_with_one_missing_value_is_false_and_two_are_equal() {
    check(
        "SELECT payload FROM \"t\" WHERE payload.a != 1",
        "${payload}",
        &[("t", "{}", json!(null)), ("t", r#"{"a":2}"#, json!({ "a": 2 }))],
    );
    check(
        "SELECT payload FROM \"t\" WHERE payload.a = payload.b",
        "${payload}",
        &[("t", r#"{"a":2}"#, json!(null)), ("t", "{}", json!({}))],
    );
}

#[test]
fn where_and_later_fields_see_the_aliases() {
    let cases = [("t", r#"{"c": 1}"#, json!(null)), ("t", r#"{"c": 6}"#, json!({ "c": 6, "twice": 12 }))];
    check("SELECT payload.c AS c, c * 2 AS twice FROM \"t\" WHERE twice > 10", "${.}", &cases);
}

#[test]
fn a_path_without_an_alias_nests_and_the_plain_payload_stays_text() {
    check(
        "SELECT payload.x.y, clientid FROM \"t\"",
        "",
        &[(
            "t",
            r#"{"x": {"y": 1, "z": 2}}"#,
            json!({ "payload": { "x": { "y": 1 } }, "clientid": "device" }),
        )],
    );
    check("SELECT payload FROM \"t\"", "", &[("t", r#"{"x": 1}"#, json!({ "payload": "{\"x\": 1}" }))]);
}

#[test]
fn a_path_into_a_payload_that_is_not_json_fails_that_rule_only() {
    let other = format!(
        "rule_engine.rules.other {{ sql = \"SELECT * FROM \\\"t\\\"\", actions = [{}] }}",
        republish("all", "${payload}")
    );
    let site = with_rule("SELECT payload.x AS x FROM \"t\"", &republish("json", "${x}"), &other);
    let [mut all, mut only_json] = ["all", "json"].map(|it| site.connect(it));
    all.subscribe("all", 1);
    only_json.subscribe("json", 1);
    let payloads = [&b"\xff not JSON"[..], br#"{"x": 1}"#];
    payloads.iter().for_each(|it| all.publish("t", it, 1));
    assert_eq!(payloads.map(|_| all.expect_message().payload), payloads);
    assert_eq!(only_json.expect_message().payload, b"1");
}

#[test]
fn plus_joins_text_and_division_gives_a_float() {
    check(
        "SELECT 'n' + payload.a AS a, payload.s + payload.a AS b, payload.a + payload.a AS c, payload.a / 2 AS d, payload.a div 2 AS e FROM \"t\"",
        "",
        &[("t", r#"{"a": 7, "s": "x"}"#, json!({ "a": "n7", "b": "x7", "c": 14, "d": 3.5, "e": 3 }))],
    );
}

#[test]
fn a_topic_is_matched_against_a_filter_in_any_of_several_sources() {
    let cases = [
        ("a/1/cold", "", json!(null)),
        ("a/1/hot", "", json!("a/1/hot")),
        ("c/1/hot", "", json!(null)),
        ("b/2/hot", "", json!("b/2/hot")),
    ];
    check("SELECT topic FROM \"a/#\", \"b/#\" WHERE topic =~ '+/+/hot'", "${topic}", &cases);
}

#[test]
fn case_in_and_the_logical_operators_keep_their_precedence() {
    check(
        "SELECT CASE WHEN payload.n < 0 THEN 'low' ELSE 'high' END AS level FROM \"t\" WHERE payload.n IN (-1, 5) OR NOT payload.n < 9 AND qos = 1",
        "${level}",
        &[
            ("t", r#"{"n": -1}"#, json!("low")),
            ("t", r#"{"n": -2}"#, json!(null)),
            ("t", r#"{"n": 9}"#, json!("high")),
        ],
    );
}

#[test]
fn types_and_rounding_are_those_of_erlang() {
    let fields = "round(payload.a) AS a, round(payload.b) AS b, is_num(payload.t) AS c, payload.t = 1 AS d, payload.z > 1 AS e, json_encode(payload.o) AS f";
    let payload = r#"{"a": 2.5, "b": -0.5, "t": true, "z": null, "o": {"k": 1}}"#;
    let expected = json!({ "a": 3, "b": -1, "c": false, "d": false, "e": true, "f": "{\"k\":1}" });
    check(&format!("SELECT {fields} FROM \"t\""), "", &[("t", payload, expected)]);
    check("SELECT * FROM \"t\"", r#"{"n": ${payload.n}}"#, &[("t", r#"{"n": "5"}"#, json!({ "n": 5 }))]);
}

#[test]
fn now_timestamp_has_seconds_and_timestamp_milliseconds() {
    let sql =
        "SELECT strlen(str(now_timestamp())) AS seconds, strlen(str(timestamp)) AS milliseconds FROM \"t\"";
    check(sql, "", &[("t", "", json!({ "seconds": 10, "milliseconds": 13 }))]);
}

#[test]
fn an_action_sees_only_the_selected_fields_and_prints_undefined_for_others() {
    check(
        "SELECT clientid, payload.no AS no FROM \"t\"",
        "${clientid} ${topic} ${no}",
        &[("t", "{}", json!("device undefined undefined"))],
    );
}

#[test]
fn json_that_is_written_as_text_stays_valid_whatever_the_values() {
    let (template, payload) = (
        r#"{"who": "${clientid}: ${payload.s}", "n": ${payload.n}, "all": ${payload}}"#,
        json!({ "s": "a\"b", "n": 1 }),
    );
    check(
        "SELECT * FROM \"t\"",
        template,
        &[("t", &payload.to_string(), json!({ "who": "device: a\"b", "n": 1, "all": payload }))],
    );
}

#[test]
fn a_republished_message_has_the_selected_qos_and_the_original_is_delivered_too() {
    for (fields, sent, qos) in [("*", 1, 1), ("*", 2, 2), ("*", 0, 0), ("topic, payload", 1, 0)] {
        let site = with_rule(
            &format!("SELECT {fields} FROM \"in/#\""),
            "{function = republish, args.topic = \"out/${topic}\"}",
            "",
        );
        let mut client = site.connect("c");
        client.subscribe("#", 2);
        site.connect("publisher").publish("in/a/b", b"\x00\xff", sent);
        let seen = [(); 2].map(|()| client.expect_message()).map(|it| (it.topic, it.payload, it.qos));
        assert_eq!(
            seen,
            [("in/a/b".to_owned(), vec![0, 255], sent), ("out/in/a/b".to_owned(), vec![0, 255], qos)]
        );
    }
}

#[test]
fn events_reach_a_service_in_both_spellings_of_targets_and_sources() {
    let service = Service::start(|_| Reply::status(200));
    let targets = format!(
        "connectors.http.c.url = \"http://{0}/new\"\n\
         actions.http.new {{ connector = c, parameters {{ path = \"/${{clientid}}\", body = \"{{\\\"event\\\": \\\"${{event}}\\\"}}\" }} }}\n\
         bridges.webhook.old {{ url = \"http://{0}/old\", method = put }}",
        service.address
    );
    let sql = "SELECT * FROM \"$events/client/connected\", \"$events/client_disconnected\"";
    let site = with_rule(sql, "\"http:new\", \"webhook:old\"", &targets);
    let mut requests = Vec::new();
    site.connect("lamp").disconnect();
    wait_for("four requests", PATIENCE, || {
        requests.extend(service.take_requests());
        (4 <= requests.len()).then_some(())
    });
    requests.sort_by_key(|it| it.path.clone());
    assert_eq!(
        Vec::from_iter(
            requests.iter().map(|it| [&it.method, &it.path, it.field("event"), it.field("reason")].join(" "))
        ),
        [
            "POST /new/lamp client.connected ",
            "POST /new/lamp client.disconnected ",
            "PUT /old client.connected ",
            "PUT /old client.disconnected normal"
        ]
    );
}

#[test]
fn a_payload_that_only_devices_call_json_fires_no_rule() {
    let lenient = ["{\"t\":nan}", "{\"t\":90,\"u\":1e999}", "\u{feff}{\"t\":90}", "{\"t\":90}\0"];
    let cases = lenient.map(|payload| ("t", payload, json!(null)));
    let last = [("t", r#"{"t": 91, "u": null}"#, json!("91"))];
    check("SELECT payload.t AS t FROM \"t\" WHERE t > 80", "${t}", &[&cases[..], &last].concat());
    check("SELECT payload FROM \"t\"", "${payload.t}", &[("t", "{\"t\":1,\"u\":nan}", json!("undefined"))]);
}

#[test]
fn a_float_in_text_has_ten_decimals_and_one_in_json_has_all() {
    let (sql, payload) = ("SELECT payload.t * 0.1 AS t, concat('', t) AS s FROM \"t\"", r#"{"t": 3}"#);
    check(sql, "${t} ${s}", &[("t", payload, json!("0.3 0.3"))]);
    check(sql, r#"{"t": ${t}}"#, &[("t", payload, json!({ "t": 0.3 }))]);
    check(sql, "${.}", &[("t", payload, json!({ "t": 3.0 * 0.1, "s": "0.3" }))]);
}

#[test]
fn a_placeholder_has_only_plain_names_and_no_indexes() {
    let payload = r#"{"m": {"1": 7}, "l": [7], "a-b": 7}"#;
    let expected = json!("7 undefined ${payload.a-b}");
    check(
        "SELECT payload FROM \"t\"",
        "${payload.m.1} ${payload.l.1} ${payload.a-b}",
        &[("t", payload, expected)],
    );
}

#[test]
fn not_needs_false_and_case_needs_the_same_type_and_where_reads_the_original_payload() {
    let sql = "SELECT CASE payload.s WHEN 1 THEN 'one' ELSE 'other' END AS s, payload.data AS payload \
               FROM \"t\" WHERE NOT payload.off";
    let cases = [
        ("t", r#"{"s": 1}"#, json!(null)),
        ("t", r#"{"s": "abc", "off": false}"#, json!("other")),
        ("t", r#"{"s": 1, "off": false, "data": {"off": true}}"#, json!("one")),
    ];
    check(sql, "${s}", &cases);
}

#[test]
fn a_message_of_the_api_has_the_client_id_http_api() {
    let site = with_rule(
        "SELECT * FROM \"t\" WHERE clientid != 'mirror'",
        &republish("out", "${clientid} ${.}"),
        "",
    );
    let mut reader = site.connect("reader");
    reader.subscribe("out", 1);
    site.api().expect(202, "POST /publish", json!({ "topic": "t", "payload": "x" }));
    let text = String::from_utf8(reader.expect_message().payload).unwrap();
    assert!(text.starts_with("http_api {") && text.contains(r#""clientid":"http_api""#), "{text}");
}

#[test]
fn a_republished_message_has_only_the_user_properties_that_its_action_names() {
    let original = Properties {
        response_topic: Some("answers".to_owned()),
        message_expiry: Some(3_600),
        user: vec![("k".to_owned(), "v".to_owned())],
        ..Properties::default()
    };
    for (argument, has_user) in [("", false), ("user_properties = \"${pub_props.'User-Property'}\"", true)] {
        let action = format!("{{function = republish, args {{ topic = out, {argument} }} }}");
        let site = with_rule("SELECT payload FROM \"t\"", &action, "");
        let mut client = site.connect("c");
        client.subscribe("out", 1);
        client.publish_with("t", b"x", 1, &original);
        let Properties { response_topic, message_expiry, user, .. } = client.expect_message().properties;
        assert_eq!(
            (response_topic, message_expiry, user.contains(&original.user[0])),
            (None, None, has_user)
        );
    }
}
