//! Moving from EMQX: its access rules, its SQL, its archive, its presence topics and its REST API.

mod access;
mod api;
mod archive;
mod files;
mod logins;
mod presence;
mod republishing;
mod rules;

use std::fs;
use std::net::SocketAddr;
use std::process::Output;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;

use crate::support::flock::Flock;
use crate::support::http;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::{Node, Spec, flockmq};

const NOT_AUTHORIZED: u8 = 0x87;
const BUILT_IN_USERS: &str = "authentication = [{mechanism = password_based, backend = built_in_database}]\n";
const USERS_FILE: &str = "auth-built-in-db-bootstrap.csv";
const USERS: &str = "/authentication/password_based%3Abuilt_in_database/users";

/// An installation of EMQX in `etc` and `data`, and after its import a node.
struct Site {
    flock: Flock,
    spec: Spec,
    /// The lines `missing` of the import.
    missing: Vec<String>,
}

impl Site {
    /// An installation with this configuration, whose only listener has a free port.
    fn new(config: &str) -> Self {
        let site = Self { flock: Flock::empty(), spec: Spec::new("imported"), missing: Vec::new() };
        let Spec { mqtt_port, http_port, .. } = site.spec;
        let ports = format!(
            "listeners {{ tcp.default.bind = \"127.0.0.1:{mqtt_port}\", ws.default.enable = false }}\n\
             dashboard.listeners.http.bind = \"127.0.0.1:{http_port}\"\napi_key.bootstrap_file = etc/keys\n"
        );
        site.with("emqx.conf", &(ports + config))
            .with("keys", "robot:robot-secret\nreader:reader-secret:viewer\n")
            .with("acl.conf", "{allow, all}.")
            .with("../data/configs/vm.args", "")
    }

    /// Adds a file, with its path from `etc`.
    fn with(self, file: &str, text: &str) -> Self {
        let path = self.flock.directory().join("etc").join(file);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
        self
    }

    /// Removes a file or a directory.
    fn without(self, relative: &str) -> Self {
        let path = self.path(relative);
        fs::remove_file(&path).or_else(|_| fs::remove_dir_all(&path)).unwrap();
        self
    }

    /// Asserts that the lines `missing` are as many as these parts, and that each has its part.
    #[track_caller]
    fn assert_missing(&self, parts: &[&str]) {
        let fits = self.missing.len() == parts.len()
            && self.missing.iter().zip(parts).all(|(it, part)| it.contains(part));
        assert!(fits, "{:#?}", self.missing);
    }

    fn path(&self, relative: &str) -> String {
        self.flock.directory().join(relative).display().to_string()
    }

    fn import(&self) -> Output {
        let [config, archive, variables, to] =
            ["etc/emqx.conf", "export.tar.gz", "etc/variables", "new"].map(|it| self.path(it));
        let mut arguments = vec!["import", "emqx", &config, "--to", &to];
        if fs::exists(&archive).unwrap() {
            arguments.extend(["--archive", &archive]);
        }
        if fs::exists(&variables).unwrap() {
            arguments.extend(["--env-file", &variables]);
        }
        flockmq(&arguments)
    }

    #[track_caller]
    fn start(mut self) -> Self {
        let output = self.import();
        let notes = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{notes}");
        self.missing = notes.lines().filter(|it| it.contains("missing: ")).map(str::to_owned).collect();
        let config = fs::read_to_string(self.path("new/flockmq.toml")).unwrap();
        let mut node = Node::spawn_with(self.spec.clone(), self.flock.directory(), &config);
        node.wait_ready();
        self.flock.nodes.push(node);
        self
    }

    fn mqtt(&self) -> SocketAddr {
        self.flock.nodes[0].mqtt()
    }

    fn api(&self) -> Api {
        Api::basic(self.flock.nodes[0].http(), "robot", "robot-secret")
    }

    #[track_caller]
    fn connect(&self, client: &str) -> Client {
        Client::connect(self.mqtt(), &Options::new(Version::V5, client))
    }

    #[track_caller]
    fn log_in(&self, client: &str, user: &str, password: &str) -> Client {
        Client::connect(self.mqtt(), &Options::new(Version::V5, client).user(user, password))
    }

    fn refuses(&self, user: &str, password: &str) -> bool {
        Client::refusal(self.mqtt(), &Options::new(Version::V5, "stranger").user(user, password)).is_some()
    }
}

/// A caller of `/api/v5`.
struct Api {
    address: SocketAddr,
    authorization: String,
}

impl Api {
    fn basic(address: SocketAddr, key: &str, secret: &str) -> Self {
        Self {
            address,
            authorization: format!("Basic {}", BASE64_STANDARD.encode(format!("{key}:{secret}"))),
        }
    }

    /// Logs in as a user of the dashboard.
    #[track_caller]
    fn log_in(address: SocketAddr, user: &str, password: &str) -> Self {
        let body = serde_json::json!({ "username": user, "password": password });
        let answer = http::post(address, "/api/v5/login", &body.to_string()).unwrap();
        assert_eq!(answer.status, 200, "{answer:?}");
        let fields: Value = serde_json::from_str(&answer.body).unwrap();
        Self { address, authorization: format!("Bearer {}", fields["token"].as_str().unwrap()) }
    }

    /// Sends a request such as `GET /clients`, which must have this status.
    #[track_caller]
    fn expect(&self, status: u16, request: &str, body: Value) -> Value {
        let (actual, answer) = self.send(request, body);
        assert_eq!(actual, status, "{request}: {answer}");
        answer
    }

    fn send(&self, request: &str, body: Value) -> (u16, Value) {
        let (method, path) = request.split_once(' ').unwrap();
        let header = format!("Authorization: {}\r\n", self.authorization);
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let answer = http::request(self.address, method, &format!("/api/v5{path}"), &header, &body).unwrap();
        (answer.status, serde_json::from_str(&answer.body).unwrap_or(Value::String(answer.body)))
    }

    #[track_caller]
    fn get(&self, path: &str) -> Value {
        self.expect(200, &format!("GET {path}"), Value::Null)
    }
}

fn may_publish(client: &mut Client, topic: &str) -> bool {
    client.try_publish(topic, b"x").expect("the connection stays") != NOT_AUTHORIZED
}

fn may_subscribe(client: &mut Client, filter: &str) -> bool {
    client.try_subscribe(filter, 0) != NOT_AUTHORIZED
}
