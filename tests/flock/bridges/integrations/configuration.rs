//! `check-config` names the line of each mistake in a bridge, and shows no secret.

use std::fs;

use super::site::run;

const HOOK: &str = "[[webhook]]; name = 'a'; url = 'https://127.0.0.1'";
const MQTT: &str = "[[bridge]]; name = 'a'; type = 'mqtt'; servers = ['127.0.0.1']; client_id = 'c'";
const KAFKA: &str = "[[bridge]]; name = 'a'; type = 'kafka'; servers = ['127.0.0.1:9092']";
const POSTGRES: &str = "[[bridge]]; name = 'a'; type = 'postgres'; servers = ['postgres://127.0.0.1/d']";
const INFLUXDB: &str = "[[bridge]]; name = 'a'; type = 'influxdb'";
const POINTS: &str = "[[bridge]]; name = 'a'; type = 'influxdb'; servers = 'http://127.0.0.1/write?db=a'; [[bridge.out]]; source = 'a'";

/// The start of a file, its further lines with `!` before the wrong one, and words of the error.
const MISTAKES: &[(&str, &str, &str)] = &[
    (HOOK, "!when = 'json.a >'", "syntax error"),
    (HOOK, "!when = '${json.a} > 1'", "without ${ }"),
    (HOOK, "!when = 'payload.a > 1'", "json.NAME"),
    (HOOK, "!when = 'json is big'", "unknown test big"),
    (HOOK, "!body = '${client}'", "unknown variable client"),
    (HOOK, "!body = '${topic | shout}'", "unknown filter shout"),
    (HOOK, "!body = { a = '${topic' }", "no closing"),
    (HOOK, "!body = '{\"a\": \"${topic}\"}'", "write a table"),
    (HOOK, "body = 'a'; !format = 'raw'", "one of the two"),
    (HOOK, "!events = ['connected']", "client_connected"),
    (HOOK, "!headers = { 'a b' = 's3cret' }", "name is invalid"),
    (HOOK, "!source = 'a/#/b'", "webhook.0.source"),
    (HOOK, "!dead_letter = '$SYS/a'", "reserved"),
    (HOOK, "!cafile = 'missing.crt'", "missing.crt"),
    (HOOK, "!token_file = 'missing.txt'", "cannot read"),
    (HOOK, "!secret_file = 'missing.txt'", "cannot read"),
    (HOOK, "!method = 'GET'", "\"PUT\""),
    (HOOK, "!proxy = 'socks5://u:s3cret@127.0.0.1:1'", "expected http://host:port"),
    (HOOK, "!proxy = 'http://u:12/s3cret@127.0.0.1:1'", "%2F"),
    (HOOK, "!workers = 0", "out of range"),
    (HOOK, "[[webhook]]; !name = 'a'", "is also named"),
    ("[[webhook]]", "!name = 'a/b'", "not a valid name"),
    ("[[webhook]]", "name = 'a'; !ulr = 'a'", "did you mean \"url\""),
    ("[[webhook]]", "name = 'a'; !url = 'http://${clientid}/'", "only in the path"),
    ("[[webhook]]", "name = 'a'; !url = 'ftp://u:s3cret@127.0.0.1'", "https://"),
    ("[[webhook]]", "name = 'a'; url = 'http://127.0.0.1'; !cafile = 'a'", "needs a URL with TLS"),
    ("[cluster]; sessions = false", "[[webhook]]; !name = 'a'; url = 'file:a'", "cluster.sessions"),
    (MQTT, "!group = 'g'", "no such key"),
    (MQTT, "!workers = 2", "one worker"),
    (MQTT, "!will = { topik = 'a' }", "unknown key"),
    (MQTT, "![[bridge.out]]", "bridge.0.out.0.source"),
    (MQTT, "![[bridge.out]]; events = ['node_down']", "target"),
    (MQTT, "[[bridge.out]]; source = 'a'; !sql = 'a'", "no such key"),
    (MQTT, "[[bridge.out]]; source = 'a'; !target = 'a/#'", "target"),
    (MQTT, "[[bridge.in]]; source = 'a/+'; !skip_levels = 2", "skips all levels"),
    (
        MQTT,
        "version = '3.1.1'; try_private = false; [[bridge.out]]; source = 'a/#'; target = 'x/${topic}'; \
         [[bridge.in]]; source = 'a/#'; [[bridge.in]]; !source = 'x/+/b'",
        "loop",
    ),
    ("[[webhook]]", "name = 'a'; url = 'file:a'; !method = 'PUT'", "no effect for a file"),
    (KAFKA, "!proxy = 'socks5://127.0.0.1:1'", "expected http://"),
    (KAFKA, "!sasl = 'plain'", "needs user"),
    (POSTGRES, "[[bridge.out]]; source = 'a'; !sql = \"SELECT '${topic}'\"", "in quotes"),
    (POSTGRES, "[[bridge.in]]; !source = 'a'", "only sends"),
    (INFLUXDB, "!servers = ['http://127.0.0.1:8086?p=s3cret']", "/write?db="),
    (INFLUXDB, "!servers = ['http://127.0.0.1/write?db=a&precision=ms']", "nanoseconds"),
    (POINTS, "!fields = 'a=${json}'", "one expression"),
    (POINTS, "fields = { a = 1 }; !integers = ['b']", "fields has no \"b\""),
    #[cfg(not(feature = "pulsar"))]
    ("[[bridge]]", "!type = 'pulsar'", "--features pulsar"),
];

fn check_config(text: &str, flags: &[&str]) -> (bool, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), text.replace("; ", "\n")).unwrap();
    run(&[&["check-config", file.path().to_str().unwrap()], flags].concat())
}

#[test]
fn each_mistake_is_refused_with_its_line() {
    for (start, rest, words) in MISTAKES {
        let text = format!("{start}; {rest}");
        let line = 1 + text.split("; ").position(|line| line.starts_with('!')).unwrap();
        let (is_valid, output) = check_config(&text.replace('!', ""), &[]);
        let is_named = output.contains(&format!(":{line}: ")) && output.contains(words);
        assert!(!is_valid && is_named && !output.contains("s3cret"), "{text}: {output}");
    }
}

#[test]
fn the_shown_configuration_has_defaults_and_no_secrets() {
    let text = format!(
        "{INFLUXDB}; servers = ['http://u:s3cret@127.0.0.1/write?db=a', 'http://u:s3cret@[::1]/write?db=a&p=s3cret']; \
         [[bridge.out]]; source = 'a'; fields = {{ a = 1 }}; [[webhook]]; name = 'b'; password = 's3cret'; \
         url = 'http://127.0.0.1/hook/s3cret-of-twenty-bytes?key=s3cret'; headers = {{ x-key = 's3cret' }}"
    );
    let (is_valid, output) = check_config(&text, &["--show"]);
    assert!(is_valid && !output.contains("s3cret"), "{output}");
    for words in
        ["@[::1]/(not shown)", "//127.0.0.1/(not shown)", "bridge.0.out.0.fields.a", "webhook.0.max_inflight"]
    {
        assert!(output.contains(words), "{words}: {output}");
    }
}
