//! Inserted text stays text in each place, and each format has its fields.

use flockmq_runtime::workers::{Event, EventKind};
use serde_json::{Value, json};

use super::{content, published, template};
use crate::Format;
use crate::connector::Rejection;
use crate::template::{
    BodyTemplate, Expression, PointTemplate, PointValues, Scope, SqlTemplate, Template, ValueTemplate,
};

/// A template, a payload, and the text or a part of the rejection.
type Case = (&'static str, &'static str, Result<&'static str, &'static str>);

#[track_caller]
fn check(render: impl Fn(&str, &Scope<'_>) -> Result<String, Rejection>, cases: &[Case]) {
    for (text, payload, expected) in cases {
        match (render(text, &Scope::new(&published("c", content("a/b", payload)))), expected) {
            (Ok(found), Ok(expected)) if found == *expected => {}
            (Err(found), Err(expected)) if found.cause.contains(expected) => {}
            (found, _) => panic!("{text} with {payload:?}: {found:?}, expected {expected:?}"),
        }
    }
}

#[test]
fn topics_keep_their_levels() {
    check(
        |text, scope| template(text).topic(scope),
        &[
            ("x/${topic}/${ levels[-1] }", "", Ok("x/a/b/b")),
            ("x/${topic[2:]}", "", Ok("x/b")),
            ("x/${payload}", "p/q", Err("contains /")),
            ("x/${payload | safe}", "p/q", Ok("x/p/q")),
            ("x/${payload | safe}", "p/#", Err("+ or #")),
            ("x/${payload}", "+", Err("+ or #")),
            ("x/${payload}", "${clientid}", Ok("x/${clientid}")),
            ("x/${payload}", "\0", Err("not a valid topic")),
            ("${payload}", "", Err("not a valid topic")),
            ("${payload}/x", "$SYS", Err("with $")),
            ("$aws/${payload}", "x", Ok("$aws/x")),
            ("x/${username}", "", Err("${username} has no value")),
            ("x/${username | default('}')}", "", Ok("x/}")),
        ],
    );
}

#[test]
fn urls_and_headers_keep_their_shape() {
    check(
        |text, scope| template(text).path_and_query(scope),
        &[
            (
                "/${payload}?a=${payload | safe}",
                "/?&#ü ",
                Ok("/%2F%3F%26%23%C3%BC%20?a=%2F%3F%26%23%C3%BC%20"),
            ),
            ("/x/${payload}", "..", Err(". or ..")),
            ("/x/${payload}${payload}/y", ".", Err(". or ..")),
            ("/x/${payload}", "a/../b", Err(". or ..")),
            ("/x?a=${payload}", "..", Ok("/x?a=..")),
        ],
    );
    check(
        |text, scope| template(text).header(scope),
        &[
            ("${payload} ${retain} ${qos}", "a: b", Ok("a: b false 1")),
            ("${payload}", "a\r\nb: c", Err("control character")),
        ],
    );
}

#[test]
fn json_keeps_its_shape_and_its_types() {
    let render = |text: &str, scope: &Scope<'_>| {
        let body = BodyTemplate::Json(ValueTemplate::Table(vec![(
            "a".to_owned(),
            ValueTemplate::Text(template(text)),
        )]));
        Ok(String::from_utf8(body.render(scope)?.0.into()).unwrap())
    };
    check(
        render,
        &[
            ("${payload}", "\",\"b\":\"\n", Ok(r#"{"a":"\",\"b\":\"\n"}"#)),
            ("${json.t}", r#"{"t":[1,2.5,null,true]}"#, Ok(r#"{"a":[1,2.5,null,true]}"#)),
            ("${json.t} C", r#"{"t":20}"#, Ok(r#"{"a":"20 C"}"#)),
            ("${ {'b': json * 2} }", "4", Ok(r#"{"a":{"b":8}}"#)),
            ("${payload | base64}", "hi", Ok(r#"{"a":"aGk="}"#)),
            ("${json.t}", "{}", Err("has no value")),
            ("${json.t}", "{", Err("has no value")),
            ("-${'x' * json}", "70000000", Err("fuel")),
        ],
    );
}

#[test]
fn a_large_payload_is_within_the_limits() {
    let event = published("c", content("a", vec![b'x'; 15 << 20]));
    let render =
        |text: &str| BodyTemplate::Text(template(text)).render(&Scope::new(&event)).map(|it| it.0.len());
    assert_eq!(render("${payload | base64}"), Ok(20 << 20));
    assert!(render(&"${payload}".repeat(5)).unwrap_err().cause.contains("64 MiB"));
}

#[test]
fn sql_gets_parameters() {
    let sql =
        SqlTemplate::parse("SELECT 'it''s', ${payload}, ${username | default(none)}, ${levels} -- it's")
            .unwrap();
    assert_eq!(sql.statement(), "SELECT 'it''s', $1, $2, $3 -- it's");
    let bound = sql.bind(&Scope::new(&published("c", content("a/'", [0xFF, 0])))).unwrap();
    assert_eq!(bound, [Some(r"\xff00".to_owned()), None, Some(r#"["a","'"]"#.to_owned())]);
}

#[test]
fn a_point_stays_one_point() {
    let render = |text: &str, scope: &Scope<'_>| {
        let parts: Vec<Template> = text.split(';').map(template).collect();
        let one = |name: &str, at: usize| {
            PointValues::Table(vec![(name.to_owned(), ValueTemplate::Text(parts[at].clone()))])
        };
        PointTemplate {
            measurement: parts[0].clone(),
            tags: one("t", 1),
            fields: one("f", 2),
            integers: Vec::new(),
            time: parts.get(3).cloned(),
        }
        .line(scope)
    };
    check(
        render,
        &[
            ("m;;${json}", "20", Ok("m f=20 1700000000123456789\n")),
            (
                "${payload};${payload};${payload};0",
                "a, =\"",
                Ok("a\\,\\ =\",t=a\\,\\ \\=\" f=\"a, =\\\"\" 0\n"),
            ),
            ("m;;${payload};0", "\\", Ok("m f=\"\\\\\" 0\n")),
            ("m;${payload};x", "a\nb", Err("line break")),
            ("m;;${payload}", "a\nb", Err("line break")),
            ("m;${payload};x", "a\\", Err("backslash")),
            ("${payload};;x", "#m", Err("comment")),
            ("m;;${json}", "null", Err("no field")),
            ("m;;${true};${json}", "1700000000.25", Ok("m f=true 1700000000250000000\n")),
            ("m;;${1};${timestamp}", "", Ok("m f=1 1700000000123000000\n")),
            ("m;;${1};${time}", "", Ok("m f=1 1700000000123456789\n")),
            ("m;;${1};${payload}", "2023-11-14T23:43:20+01:30", Ok("m f=1 1700000000000000000\n")),
            ("m;;${1};${payload}", "soon", Err("RFC 3339")),
        ],
    );
}

#[test]
fn the_members_of_an_object_become_tags_and_fields() {
    let render = |text: &str, scope: &Scope<'_>| {
        let (tags, fields) = text.split_once(';').unwrap();
        PointTemplate {
            measurement: template("m"),
            tags: PointValues::parse_object(tags).unwrap(),
            fields: PointValues::parse_object(fields).unwrap(),
            integers: vec!["n".to_owned(), "a_n".to_owned()],
            time: Some(template("0")),
        }
        .line(scope)
    };
    let all = "${none};${json}";
    check(
        render,
        &[
            (all, r#"{"t":20,"on":true,"s":"","u":NaN,"time":1}"#, Ok("m on=true,s=\"\",t=20 0\n")),
            (all, r#"{"a":{"n":-2,"b":[1,{"c":2}],"e":{}}}"#, Ok("m a_b_0=1,a_b_1_c=2,a_n=-2i 0\n")),
            (all, r#"{"a b,c=d":1}"#, Ok("m a\\ b\\,c\\=d=1 0\n")),
            (all, r#"{"x":0.12345678901234567891}"#, Ok("m x=0.12345678901234567891 0\n")),
            (all, r#"{"n":9223372036854775807,"a_n":20.0}"#, Ok("m a_n=20i,n=9223372036854775807i 0\n")),
            (all, r#"{"n":9223372036854775808}"#, Err("not a 64-bit integer")),
            (all, r#"{"n":20.5}"#, Err("not a 64-bit integer")),
            (all, r#"{"n":"20"}"#, Err("not a 64-bit integer")),
            (all, r#"{"n":null}"#, Err("no field")),
            (all, r#"{"a\nb":1}"#, Err("has a field that contains a line break")),
            (all, r#"{"a_b":1,"a":{"b":2}}"#, Err("names are equal")),
            (all, "[1]", Err("${json} is not an object")),
            (
                "${json.t};${json.f}",
                r#"{"t":{"z":1,"a":"x y","e":""},"f":{"v":1}}"#,
                Ok("m,a=x\\ y,z=1 v=1 0\n"),
            ),
            ("${json.t};${json}", r#"{"v":1}"#, Err("${json.t} has no value")),
        ],
    );
    let amplifying = format!("{{\"{}\":[{}1]}}", "k".repeat(1 << 20), "1,".repeat(100));
    let event = published("c", content("a", amplifying));
    assert!(render(all, &Scope::new(&event)).unwrap_err().cause.contains("64 MiB"));
}

fn body_text(text: &str, scope: &Scope<'_>) -> Result<String, Rejection> {
    Ok(String::from_utf8(BodyTemplate::Text(template(text)).render(scope)?.0.into()).unwrap())
}

#[test]
fn numbers_pass_unchanged_and_can_be_calculated_with() {
    const LONG: &str = "-1234567890123456789012345678901234567891";
    const ALL: &str =
        r#"{"a":[15.357132911682129,89490200001234567890],"n":-1234567890123456789012345678901234567891}"#;
    check(
        body_text,
        &[
            ("${json}", ALL, Ok(ALL)),
            ("${json.a[0]} ${json.a[1] + 1}", ALL, Ok("15.357132911682129 89490200001234567891")),
            ("${json.n}", ALL, Ok(LONG)),
            ("${json.n | int}", ALL, Ok(LONG)),
            ("${json.n | string}", ALL, Ok(LONG)),
            ("${json.n if json.a[0] > 1 else 0}", ALL, Ok(LONG)),
            ("${'low' if json.n < 0 else 'high'} ${json.n is number}", ALL, Ok("low true")),
            ("${(json.n / 1e38) | round(2)}", ALL, Ok("-12.35")),
        ],
    );
    let sql = SqlTemplate::parse("SELECT ${json.n}, ${json}").unwrap();
    let bound = sql.bind(&Scope::new(&published("c", content("a", ALL)))).unwrap();
    assert_eq!(bound, [LONG, ALL].map(|text| Some(text.to_owned())));
}

#[test]
fn filters_invent_no_number_for_null() {
    check(
        body_text,
        &[
            (
                "${[json | float, json | int, json | round(1), json | abs]}",
                "null",
                Ok("[null,null,null,null]"),
            ),
            ("${[json | sum, json | min, json | max, json | int(none)]}", "NaN", Ok("[null,null,null,null]")),
            ("${[json | float(-1), json | int(default=7)]}", "null", Ok("[-1,7]")),
            ("${[json | sum, json | map('float') | list]}", "[1,null]", Ok("[null,[1.0,null]]")),
            ("${[json | sum(attribute='a'), json | sum('b')]}", r#"[{"a":null,"b":2}]"#, Ok("[null,2]")),
            ("${[payload | int, payload | float]}", "nan", Ok("[null,null]")),
            ("${payload | float | round(precision=1)} ${payload | int}", "21.46\0", Ok("21.5 21")),
            ("${payload | int}", "1000000000000000000000000000000000000000", Ok("1e+39")),
            ("${payload | int(base=16)}", "ff", Ok("255")),
            ("${json.typo | float}", "{}", Err("has no value")),
            ("${json.typo | int}", "{}", Err("has no value")),
            ("${json.typo | sum}", "{}", Err("has no value")),
            ("${json.typo | round}", "{}", Err("failed: invalid operation")),
        ],
    );
}

#[test]
fn a_condition_that_fails_has_no_value() {
    for (when, payload, expected) in [
        ("json.t > 30", r#"{"t":30.5}"#, Some(true)),
        ("json.t > 30", r#"{"t":30}"#, Some(false)),
        ("json.t < 30", "{}", None),
        ("json.t > 30", "{\"t\":95,\"h\":NaN}\0", Some(true)),
        (
            "json.t < 30 or json.t | float <= 30 or 30 > json.t or json.t >= json.t",
            r#"{"t":NaN}"#,
            Some(false),
        ),
        ("json.t < 30 or json.t > 30 or json.t is none", r#"{"t":null}"#, Some(true)),
        ("0 < json.t < 30 and 30 >= json.t + 1 and json.s > 30", r#"{"t":29,"s":"1"}"#, Some(true)),
        ("json.t != 30", "no JSON", None),
        ("json.t is not defined and topic is startingwith('a')", "{}", Some(true)),
        ("username", "", None),
    ] {
        let event = published("c", content("a", payload));
        assert_eq!(
            Expression::parse(when).unwrap().holds(&Scope::new(&event)),
            expected,
            "{when} with {payload}"
        );
    }
}

#[test]
fn each_format_has_its_fields() {
    let render = |format: Format, event: &Event| -> Value {
        serde_json::from_slice(&format.render(&Scope::new(event)).0).unwrap()
    };
    let (message, ms) = (published("c", content("a/b", "hi")), 1_700_000_000_123_u64);
    let own = json!({ "event": "message_publish", "id": "id1", "time": "2023-11-14T22:13:20.123456789Z",
        "timestamp": ms, "node": "node2", "clientid": "c", "address": "192.0.2.1:5", "topic": "a/b",
        "levels": ["a", "b"], "qos": 1, "retain": false, "properties": { "user": {} }, "payload": "hi" });
    assert_eq!(render(Format::FlockMq, &message), own);
    assert_eq!(render(Format::FlockMq, &published("c", content("a", [0xFF])))["payload_base64"], "/w==");
    let rmqtt = json!({ "action": "message_publish", "from_node": 2, "from_ipaddress": "192.0.2.1:5",
        "from_clientid": "c", "from_username": "undefined", "dup": false, "retain": false, "qos": 1,
        "topic": "a/b", "packet_id": null, "payload": "aGk=", "ts": ms, "time": "2023-11-14 22:13:20.123" });
    assert_eq!(render(Format::Rmqtt, &message), rmqtt);
    let emqx = json!({ "event": "message.publish", "id": "id1", "node": "node2", "timestamp": ms, "clientid": "c",
        "username": "undefined", "peername": "192.0.2.1:5", "peerhost": "192.0.2.1", "topic": "a/b", "qos": 1,
        "flags": { "dup": false, "retain": false }, "pub_props": { "User-Property": {} },
        "publish_received_at": ms, "payload": "hi" });
    assert_eq!(render(Format::Emqx, &message), emqx);
    let comqtt = json!({ "action": "publish", "clientid": "c", "username": "", "topics": ["a/b"],
        "payload": "aGk=", "ts": ms / 1_000 });
    assert_eq!(render(Format::Comqtt, &message), comqtt);

    let connected = Event {
        kind: EventKind::ClientConnected,
        message: None,
        protocol_level: Some(4),
        clean_start: Some(true),
        ..message
    };
    for (format, name) in
        [(Format::Rmqtt, "clean_session"), (Format::Emqx, "clean_start"), (Format::Comqtt, "clean")]
    {
        assert_eq!(render(format, &connected)[name], true);
    }
}
