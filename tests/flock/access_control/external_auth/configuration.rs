//! `[[auth.source]]` in files and variables, and the secrets in it.

use serde_json::json;

use super::service::{Reply, Service};
use super::tokens::Signer;
use super::{ACCEPTED, REFUSED, UNAVAILABLE, log_in, options};
use crate::fixtures::terminal::{Terminal, assert_has};
use crate::operations::status_output::terminal_at;
use crate::support::flock::Flock;
use crate::support::http::get;
use crate::support::mqtt::Client;

const HTTP: &str = "type = 'http'\nurl = 'http://127.0.0.1:1/'\n";

#[test]
fn a_wrong_source_is_named_with_its_key_and_without_its_secret() {
    let terminal = Terminal::new();
    for (lines, said) in [
        ("name = 'a'", "auth.source.0.type: must be set"),
        ("type = 'htp'", "expected \"http\" or \"jwt\""),
        ("type = 'http'", "auth.source.0.url: must be set"),
        ("type = 'http'\nulr = 'x'", "did you mean \"url\""),
        ("type = 'http'\nurl = 'ftp://u:hush@127.0.0.1'", "expected a URL"),
        ("type = 'http'\nurl = 'http://${username}/'", "only in the path and the query"),
        ("HTTP leeway = '1s'", "the type \"http\" has no such key"),
        ("HTTP acl_url = 'http://127.0.0.1:1/hush/${password}'", "acl_url: unknown placeholder"),
        ("HTTP headers = { a = \"hush\\nb\" }", "control character"),
        ("HTTP cafile = 'ca.crt'", "needs a URL with https://"),
        ("HTTP [[auth.source]]\nHTTP name = 'http'", "auth.source.1.name"),
        ("HTTP [[listener]]\n[listener.auth]\nsources = ['jwt']", "no [[auth.source]] is named \"jwt\""),
        ("type = 'jwt'", "set exactly one of"),
        ("type = 'jwt'\nsecret = ''", "the secret is empty"),
        ("type = 'jwt'\nsecret = 'hush!'\nsecret_base64 = true", "not Base64"),
        ("type = 'jwt'\nsecret_file = 'hush'", "cannot read"),
        ("type = 'jwt'\npublic_key_file = 'none.pem'", "none.pem"),
    ] {
        terminal.save("node.toml", &format!("[[auth.source]]\n{}\n", lines.replace("HTTP ", HTTP)));
        let error = terminal.fail("flockmq check-config node.toml");
        assert!(
            error.contains(said) && error.contains("node.toml:") && !error.contains("hush"),
            "{lines}: {error}"
        );
    }
}

#[test]
fn check_config_warns_of_a_rule_that_hides_the_sources_and_of_a_misnamed_variable() {
    let terminal = Terminal::new();
    let config = format!(
        "[auth]\nallow_anonymous = false\n[[auth.source]]\n{HTTP}[[auth.rule]]\npermission = 'deny'\n"
    );
    terminal.save("node.toml", &config);
    let said = terminal.run("FLOCKMQ_AUTH_SOURCE_0_CACHE=1s flockmq check-config node.toml");
    assert_has(&said, "auth.rule.0 matches every client and topic");
    assert_has(&said, "FLOCKMQ__AUTH__SOURCE__0__CACHE");
    terminal.save("node.toml", &format!("{config}user = ['fin']\n"));
    let said = terminal.run("flockmq check-config node.toml");
    assert!(!said.contains("hides") && !said.contains("nobody can connect"), "{said}");
}

#[test]
fn no_secret_reaches_the_log_a_listing_or_an_error() {
    let service = Service::start(|request| match request.field("username") {
        "echo" => Reply::body(format!("{request:?}")),
        user => Reply::allow_if(user == "fin"),
    });
    let files = Terminal::new();
    files.run("printf 'X-Filed: hush-file\\r\\n' > headers");
    let flock = Flock::start_with(1, |_, spec| {
        spec.auth_lines = format!(
            "[[auth.source]]\ntype = 'jwt'\ntoken_from = 'username'\n\
             [[auth.source]]\ntype = 'http'\nmethod = 'get'\nurl = 'http://node:hush@{}/?key=hush-query'\n\
             params = {{ username = '${{username}}', password = '${{password}}', app = 'hush-param' }}\n\
             headers_file = {:?}\n[log]\nlevel = 'trace'\nconnections = true\n",
            service.address,
            files.path("headers")
        );
        let variables = [("0__SECRET", "hush-jwt"), ("1__HEADERS", "{ x-key = 'hush-header' }")];
        spec.environment.extend(
            variables.map(|(key, value)| (format!("FLOCKMQ__AUTH__SOURCE__{key}"), value.to_owned())),
        );
    });
    let (node, terminal) = (&flock.nodes[0], terminal_at(&flock.nodes[0]));
    assert_eq!(
        ["fin", "other", "echo"].map(|user| log_in(node, user, "hush-word")),
        [ACCEPTED, REFUSED, UNAVAILABLE]
    );
    let request = service.take_requests().remove(0);
    let basic = "bm9kZTpodXNo";
    let sent = ["authorization", "x-key", "x-filed"].map(|name| request.headers[name].clone());
    assert_eq!(sent, [&format!("Basic {basic}"), "hush-header", "hush-file"]);
    drop(service);
    assert_eq!(log_in(node, "away", "hush-word"), UNAVAILABLE);
    let [token, expired] =
        [json!({}), json!({ "exp": 1 })].map(|claims| Signer::of_secret("hush-jwt").token(claims));
    assert_eq!(log_in(node, &expired, ""), REFUSED);
    let _client = Client::connect(node.mqtt(), &options(&token, ""));

    let commands = ["config show", "config show --json", "clients --json", "sessions --json", "reload"];
    let mut shown = commands.map(|command| terminal.run(&format!("flockmq {command}"))).concat();
    assert_has(&shown, "auth.source.1.url");
    shown.extend(["/metrics", "/api/v1/clients/c1"].map(|path| get(node.http(), path).unwrap().body));
    shown += &node.log();
    for secret in ["hush", basic, &token[..40]] {
        assert_eq!(shown.lines().find(|line| line.contains(secret)), None);
    }
}
