//! Every way to log in, with every kind of source: the rules that bind it, and the warnings if none do.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::{Value, json};

use super::service::{Reply, Request, Service};
use super::tokens::Signer;
use crate::access_control::managed_access::ask;
use crate::fixtures::terminal::{Terminal, assert_has};
use crate::fixtures::tls_node::{Door, TLS, tcp};
use crate::support::chance::Chance;
use crate::support::mqtt::{Options, Version};
use crate::support::node::flockmq;
use crate::support::peer::Peer;
use crate::support::wire::{self, Packet};

/// Each way to log in, with its user.
const PATHS: [(&str, &str); 5] =
    [("anonymous", ""), ("source", "fin"), ("token", "ann"), ("built-in", "bob"), ("certificate", "lamp")];
const LEVELS: [&str; 3] = ["a", "b", "c"];
const TOKENS: &str = "[[auth.source]]\ntype = 'jwt'\nsecret = 'quill'\n";

/// The first levels that each user may use.
type Grants = Arc<Mutex<BTreeMap<&'static str, Vec<&'static str>>>>;

trait Stream: Read + Write {}
impl<S: Read + Write> Stream for S {}

/// A client of MQTT 5 over TCP or TLS.
struct Device(Peer<Box<dyn Stream>>);

impl Device {
    /// Returns the client and the code of its CONNACK. Its identifier is the name of the path.
    fn connect(door: &Door, (path, user): (&str, &str)) -> (Self, u8) {
        let options = Options::new(Version::V5, path);
        let options = password(path, user).map_or(options.clone(), |password| options.user(user, &password));
        let stream: Box<dyn Stream> = match path {
            "certificate" => Box::new(door.tls("a", Some(&format!("a/{user}")))),
            _ => Box::new(tcp(door.node().mqtt())),
        };
        let mut device = Self(Peer::new(stream));
        let code = device.answer(&options.connect_packet()).body[1];
        (device, code)
    }

    fn answer(&mut self, packet: &[u8]) -> Packet {
        self.0.send(packet).expect("the connection is open");
        self.0.packet().expect("an answer")
    }

    fn may(&mut self, action: &str, topic: &str) -> bool {
        if action == "publish" {
            let puback = self.answer(&wire::Publish::new(Version::V5, topic, b"").qos(1, 1).encode());
            return puback.body.get(2).is_none_or(|code| *code < 0x80);
        }
        // With No Local, so that nothing but answers arrives.
        let is_granted = self.answer(&wire::subscribe(Version::V5, 1, topic, 5)).body[3] < 0x80;
        self.answer(&wire::unsubscribe(Version::V5, 1, topic));
        is_granted
    }
}

fn password(path: &str, user: &str) -> Option<String> {
    match path {
        "token" => Some(Signer::of_secret("quill").token(json!({ "sub": user }))),
        "source" | "built-in" => Some("feather".to_owned()),
        _ => None,
    }
}

/// Knows the password of `fin`, has disabled `pump`, and calls every other user a superuser.
fn serve(grants: &Grants, request: &Request) -> Reply {
    let user = [request.field("username"), request.field("user")].concat();
    let levels = grants.lock().get(&*user).cloned().unwrap_or_default();
    match request.path.as_str() {
        "/emqx" => Reply::body(
            json!({ "result": if user == "pump" { "deny" } else { "allow" }, "is_superuser": user != "fin" }),
        ),
        "/comqtt" => Reply::body(u8::from(user != "pump")),
        "/comqtt/acl" => Reply::body(levels.iter().map(|it| (format!("{it}/#"), 3)).collect::<Value>()),
        _ => Reply::allow_if(levels.iter().any(|it| request.field("topic").starts_with(&format!("{it}/")))),
    }
}

fn listener() -> String {
    format!(
        "[[listener]]\ntype = 'tls'\nbind = 'ADDRESS0'\n{TLS}client_ca = 'DIR/a/ca.crt'\nuser_name = 'cn'\n"
    )
}

fn start(service: &Service, layout: &str, applies_to: &str) -> Door {
    let source = service.source(&format!(
        "layout = '{layout}'\nurl = 'URL/{layout}'\nacl_url = 'URL/{layout}/acl'\napplies_to = '{applies_to}'\n\
         params = {{ username = '${{username}}', password = '${{password}}', name = '${{cert_common_name}}' }}"
    ));
    let door = Door::new().start(&format!("{TOKENS}{source}{}", listener()));
    ask(door.node(), "POST /api/v1/users", &json!({ "name": "bob", "password": "feather" }));
    door
}

fn trial(door: &Door, (path, user): (&str, &str), action: &str, topic: &str) -> Value {
    let is_certified = path == "certificate";
    let body = json!({
        "client": path, "user": Some(user).filter(|it| !it.is_empty()), "password": password(path, user),
        "certificate": is_certified, "listener": is_certified.then_some("tls"), "action": action, "topic": topic, "qos": 1,
    });
    ask(door.node(), "POST /api/v1/auth/try", &body)
}

#[test]
fn a_trial_an_explanation_and_the_broker_agree_for_every_login_path() {
    let grants = Grants::default();
    let shared = Arc::clone(&grants);
    let service = Service::start(move |request| serve(&shared, request));
    for (seed, (layout, applies_to)) in
        (1..).zip([("emqx", "all"), ("comqtt", "all"), ("emqx", "own"), ("comqtt", "own")])
    {
        let (chance, door) = (&mut Chance::new(seed), start(&service, layout, applies_to));
        let node = door.node();
        let mut local = Vec::new();
        for round in 0..4 {
            let mut some = || Vec::from_iter(LEVELS.into_iter().filter(|_| chance.below(2) == 0));
            *grants.lock() = PATHS.iter().map(|(_, user)| (*user, some())).collect();
            ask(node, "POST /api/v1/auth/refresh", &json!({}));
            for path in PATHS {
                let (mut device, code) = Device::connect(&door, path);
                assert_eq!(code, 0, "{path:?}");
                for _ in 0..6 {
                    let (level, leaf) = (LEVELS[chance.below(3)], chance.below(4));
                    let (action, prefix) = [
                        ("subscribe", ""),
                        ("publish", ""),
                        ("publish", "$delayed/900/"),
                        ("publish", "$SYS/"),
                    ][chance.below(4)];
                    let topic = format!("{prefix}{level}/{leaf}");
                    let is_bound = applies_to == "all" || path.0 == "source";
                    let by_rule = local.iter().find(|(it, _)| *it == leaf).map(|(_, allows)| *allows);
                    let expected = prefix != "$SYS/"
                        && by_rule.unwrap_or(!is_bound || grants.lock()[path.1].contains(&level));
                    let case = format!("seed {seed}, round {round}: {path:?} {action} {topic}");
                    // The explanation comes first, so that no earlier answer can help it.
                    if action == "publish" {
                        let query = format!("GET /api/v1/explain?topic={topic}&publisher={}", path.0);
                        let explained = ask(node, &query, &Value::Null);
                        assert_eq!(explained["refused"].is_null(), expected, "{case}: {explained}");
                    }
                    let tried = trial(&door, path, action, &topic);
                    assert_eq!(tried["access"]["result"] == "allow", expected, "{case}: {tried}");
                    assert_eq!(device.may(action, &topic), expected, "{case}");
                }
            }
            let (leaf, allows) = (round, chance.below(2) == 0);
            let rule = json!({ "permission": if allows { "allow" } else { "deny" }, "topic": [format!("+/{leaf}")] });
            ask(node, "POST /api/v1/rules", &rule);
            local.push((leaf, allows));
        }
        let disabled = ("certificate", "pump");
        let is_refused = (
            Device::connect(&door, disabled).1 != 0,
            trial(&door, disabled, "publish", "a")["login"] == "deny",
        );
        assert_eq!(is_refused, (applies_to == "all", applies_to == "all"), "{layout} {applies_to}");
    }
}

#[test]
fn each_login_path_that_escapes_the_rules_gets_a_warning() {
    let service = Service::start(|_| Reply::status(204));
    let mut door = start(&service, "emqx", "own");
    let said = |door: &Door| {
        let (file, address) = (door.path("door.toml").display().to_string(), door.node().http().to_string());
        [flockmq(&["check-config", &file]), flockmq(&["doctor", "--node", &address])].map(|it| {
            String::from_utf8_lossy(&[it.stdout, it.stderr].concat())
                .split_whitespace()
                .collect::<Vec<_>>()
                .join(" ")
        })
    };
    let warning = |clients: &str| format!("the rules of auth.source.1 do not apply to {clients}");
    let [checked, examined] = said(&door);
    for clients in
        ["anonymous clients", "clients that log in with a certificate", "the clients that source jwt accepts"]
    {
        for text in [&checked, &examined, &door.node().log()] {
            assert!(text.contains(&warning(clients)), "{clients}: {text}");
        }
    }
    assert!(examined.contains(&warning("built-in users")), "{examined}");
    door.flock.nodes[0].terminate();
    door.flock.nodes[0].wait_exit();
    door.flock.nodes[0].restart();
    door.wait_line(&[&warning("built-in users")]);
    assert!(door.reload(&[("applies_to = 'own'", "applies_to = 'all'")]).0);
    assert!(said(&door).iter().all(|text| !text.contains("do not apply to")));
}

#[test]
fn rules_that_cannot_bind_a_login_path_get_a_warning_too() {
    let redis = "[[auth.source]]\ntype = 'redis'\napplies_to = 'all'\nurl = 'redis://127.0.0.1:1'\n";
    let terminal = Terminal::new();
    for lines in [
        format!("[listener.auth]\nsources = []\n{redis}"),
        format!("{TOKENS}acl = [{{ permission = 'allow', action = 'all', topic = 'a' }}]"),
        "[[auth.source]]\ntype = 'http'\napplies_to = 'all'\nurl = 'http://127.0.0.1:1'".to_owned(),
    ] {
        terminal.save(
            "node.toml",
            &format!("[auth]\nallow_anonymous = true\n[[listener]]\nbind = '127.0.0.1:0'\n{lines}"),
        );
        assert_has(&terminal.run("flockmq check-config node.toml"), "do not apply to anonymous clients");
    }
}

#[test]
fn a_certificate_gets_the_rules_of_its_login_answer_and_needs_no_password() {
    let rule = json!({ "permission": "allow", "action": "all", "topic": "a" });
    let service = Service::start(move |_| Reply::body(json!({ "result": "allow", "acl": [rule] })));
    let role =
        json!({ "rolename": "r", "acls": [{ "acltype": "publishClientSend", "topic": "a", "allow": true }] });
    let dynsec =
        json!({ "clients": [{ "username": "lamp", "roles": [{ "rolename": "r" }] }], "roles": [role] });
    for source in [
        service.source("url = 'URL'\nparams = { name = '${cert_common_name}' }"),
        "[[auth.source]]\ntype = 'file'\nlayout = 'dynsec'\npath = 'DIR/dynsec.json'\n".to_owned(),
    ] {
        let door = Door::new();
        std::fs::write(door.path("dynsec.json"), dynsec.to_string()).unwrap();
        let door = door.start(&format!("{source}applies_to = 'all'\n{}", listener()));
        let (mut lamp, code) = Device::connect(&door, ("certificate", "lamp"));
        assert_eq!(code, 0, "{source}");
        ask(door.node(), "POST /api/v1/auth/refresh", &json!({}));
        assert_eq!(["a", "b"].map(|topic| lamp.may("publish", topic)), [true, false], "{source}");
    }
}
