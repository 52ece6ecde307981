//! A running node is given any sequence of valid and invalid configurations, and is observed over HTTP.

use std::fs;
use std::path::{Path, PathBuf};

use flockmq_auth::http_users::{Role, token_line};
use flockmq_runtime::net::ask::{Access, Method, ask_with};
use proptest::prelude::{Strategy, any, prop, proptest};
use proptest::test_runner::Config as Cases;
use serde_json::{Value, json};

use super::*;
use crate::config::{Overrides, load, load_again};
use crate::node::Node;

const LEVELS: [&str; 3] = ["info", "warn", "debug"];

/// A configuration. Each field is 0, 1 or 2, and 0 leaves its key out where that is possible.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Choices {
    level: u8,
    connections: u8,
    rewrite: u8,
    payload: u8,
    delay: u8,
    /// Selects the file of HTTP users.
    users_file: u8,
    /// The token in that file. A change of it changes no key.
    token: u8,
    /// Needs a restart.
    name: u8,
    /// Needs a restart.
    memory: u8,
}

/// A fault, at each stage of reading.
#[derive(Clone, Copy, Debug)]
enum Fault {
    Syntax,
    UnknownKey,
    Pattern,
    PasswordFile,
    UsersFile,
    TokenFile,
}

impl Choices {
    /// The keys that a reload applies, each with its choice.
    fn reloadable(self) -> [(&'static str, u8); 6] {
        [
            ("delayed.max_seconds", self.delay),
            ("http.users_file", self.users_file),
            ("log.connections", self.connections),
            ("log.level", self.level),
            ("retained.max_payload", self.payload),
            ("rewrite.0.target", self.rewrite),
        ]
    }

    fn fixed(self) -> [(&'static str, u8); 2] {
        [("node.name", self.name), ("retained.max_memory", self.memory)]
    }

    fn write(self, directory: &Path, fault: Option<Fault>) {
        let users = directory.join(format!("users{}", self.users_file));
        let missing = directory.join("missing");
        let line = |choice: u8, line: String| if choice == 0 { String::new() } else { line + "\n" };
        let mut users_text = token_line("robot", Role::Operator, self.token).1;
        let mut text = [
            "listener = [{ bind = '127.0.0.1:0' }]\nhttp.bind = '127.0.0.1:0'\n".to_owned(),
            line(self.users_file, format!("http.users_file = {users:?}")),
            line(self.level, format!("log.level = '{}'", LEVELS[usize::from(self.level)])),
            line(self.connections, format!("log.connections = {}", self.connections == 2)),
            line(self.payload, format!("retained.max_payload = {}", self.payload)),
            line(self.delay, format!("delayed.max_seconds = {}000", self.delay)),
            line(self.name, format!("node.name = 'n{}'", self.name)),
            line(self.memory, format!("retained.max_memory = '{}MiB'", self.memory)),
        ]
        .concat();
        match fault {
            None | Some(Fault::Pattern) => {}
            Some(Fault::Syntax) => text += "[log\n",
            Some(Fault::UnknownKey) => text += "log.levle = 'info'\n",
            Some(Fault::PasswordFile) => text += &format!("auth.password_file = {missing:?}\n"),
            Some(Fault::TokenFile) => text += &format!("http.token_file = {missing:?}\n"),
            Some(Fault::UsersFile) => {
                users_text += "half a line\n";
                text += &line(u8::from(self.users_file == 0), format!("http.users_file = {users:?}"));
            }
        }
        let is_wrong = matches!(fault, Some(Fault::Pattern));
        let (pattern, target) = (if is_wrong { "(" } else { "old" }, self.rewrite);
        let rule = format!("[[rewrite]]\nsource = 'old'\npattern = '{pattern}'\ntarget = 'new{target}'");
        text += &line(self.rewrite + u8::from(is_wrong), rule);
        fs::write(directory.join("node.toml"), text).unwrap();
        fs::write(&users, users_text).unwrap();
        fs::set_permissions(&users, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
    }
}

struct Files {
    config: PathBuf,
    level: Mutex<String>,
}

impl Process for Files {
    fn read_config(&self, basis: Basis) -> Result<Config, ConfigError> {
        load_again(basis, Some(&self.config), [], &Overrides::default())
    }

    fn set_log_level(&self, level: &str) {
        level.clone_into(&mut self.level.lock());
    }
}

/// Sends a GET, or a POST if there is a body.
async fn ask(node: &Node, token: Option<u8>, path: &str, body: Option<Value>) -> (u16, Value) {
    let authorization = token.map(|seed| format!("Bearer {}", token_line("robot", Role::Operator, seed).0));
    let (access, address) = (Access { authorization, tls: None }, node.http_address().to_string());
    let method = if body.is_some() { Method::POST } else { Method::GET };
    let body = body.map(|body| body.to_string()).unwrap_or_default();
    let answer = ask_with(&access, &address, method, path, body, 1 << 20).await.unwrap();
    (answer.status.as_u16(), serde_json::from_slice(&answer.body).unwrap())
}

/// Checks that the node behaves as `expected` says. Returns the configuration that it shows.
async fn observe(node: &Node, files: &Files, expected: Choices) -> Value {
    let token = Some(expected.token);
    let publish = |message| ask(node, token, "/api/v1/publish", Some(message));
    assert_eq!(*files.level.lock(), LEVELS[usize::from(expected.level)]);
    let parts = node.reloader().unwrap().parts;
    assert_eq!(parts.metrics.incidents.tells_connections(), expected.connections == 2);
    let topic = if expected.rewrite == 0 { "old".to_owned() } else { format!("new{}", expected.rewrite) };
    assert_eq!(publish(json!({ "topic": "old" })).await.1["topic"], topic);
    for size in 1..=3 {
        let fits = |limit| limit == 0 || size <= limit;
        let retained = json!({ "topic": "r", "qos": 1, "retain": true, "payload": "x".repeat(size.into()) });
        assert_eq!(publish(retained).await.0 == 200, fits(expected.payload), "{size} bytes");
        let delayed = json!({ "topic": format!("$delayed/{size}000/d") });
        assert_eq!(publish(delayed).await.0 == 200, fits(expected.delay), "{size}000 s");
    }
    for stranger in [None, Some((expected.token + 1) % 3), Some((expected.token + 2) % 3)] {
        assert_eq!(ask(node, stranger, "/api/v1/bans", None).await.0 == 200, expected.users_file == 0);
    }
    ask(node, token, "/api/v1/config", None).await.1["nodes"][0].clone()
}

fn differing<const N: usize>(a: [(&str, u8); N], b: [(&str, u8); N]) -> Vec<String> {
    a.into_iter().zip(b).filter(|(a, b)| a != b).map(|((key, _), _)| key.to_owned()).collect()
}

async fn check(steps: Vec<(Choices, Option<Fault>)>) {
    let directory = tempfile::tempdir().unwrap();
    let first = Choices::default();
    first.write(directory.path(), None);
    let files =
        Arc::new(Files { config: directory.path().join("node.toml"), level: Mutex::new("info".into()) });
    let config = load(Some(&files.config), [], &Overrides::default()).unwrap();
    let node = Node::start_as(config, None, Some(Arc::clone(&files) as Arc<dyn Process>)).await.unwrap();
    let (mut in_force, mut shown) = (first, observe(&node, &files, first).await);
    for (choices, fault) in steps {
        choices.write(directory.path(), fault);
        let outcome = node.reloader().unwrap().reload().await;
        assert_eq!(outcome.is_err(), fault.is_some(), "{outcome:?}");
        let Ok(Reloaded { mut applied, needs_restart, .. }) = outcome else {
            assert_eq!(observe(&node, &files, in_force).await, shown);
            continue;
        };
        // These two keys come and go with the target.
        applied.retain(|key| key != "rewrite.0.source" && key != "rewrite.0.pattern");
        // `connections = false` is the default, and so no change.
        let plain = |it: Choices| Choices { connections: it.connections / 2, ..it }.reloadable();
        assert_eq!(applied, differing(plain(in_force), plain(choices)));
        assert_eq!(needs_restart, differing(first.fixed(), choices.fixed()));
        in_force = choices;
        shown = observe(&node, &files, in_force).await;
        assert_eq!(shown["needs_restart"], json!(needs_restart));
        let is_from_file = |key: &str| {
            let mut settings = shown["settings"].as_array().unwrap().iter();
            settings.any(|it| it["key"] == key && it["from"].as_str().unwrap().contains("node.toml:"))
        };
        for (key, choice) in in_force.reloadable().into_iter().chain(first.fixed()) {
            assert_eq!(is_from_file(key), choice != 0, "{key}");
        }
    }
    assert!(node.stop().await);
}

fn step() -> impl Strategy<Value = (Choices, Option<Fault>)> {
    use Fault::{PasswordFile, Pattern, Syntax, TokenFile, UnknownKey, UsersFile};
    let choices = any::<[u8; 9]>().prop_map(|numbers| {
        let [level, connections, rewrite, payload, delay, users_file, token, name, memory] =
            numbers.map(|n| n % 3);
        Choices { level, connections, rewrite, payload, delay, users_file, token, name, memory }
    });
    let faults = prop::sample::select(vec![Syntax, UnknownKey, Pattern, PasswordFile, UsersFile, TokenFile]);
    (choices, prop::option::weighted(0.4, faults))
}

proptest! {
    // A sixteenth of PROPTEST_CASES, because each case starts a node.
    #![proptest_config(Cases::with_cases(Cases::default().cases.div_ceil(16)))]

    #[test]
    fn a_reload_applies_all_or_nothing(steps in prop::collection::vec(step(), 1..12)) {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(check(steps));
    }
}
