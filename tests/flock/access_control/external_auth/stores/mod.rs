//! Sources that store users. Each server has one test in several steps, so that it is set up only once.

mod files;
mod imported;
#[cfg(feature = "ldap")]
mod ldap;
mod redis;
mod settings;
mod sql;

use std::fs;
use std::io::Write as _;
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;

use super::{REFUSED, UNAVAILABLE};
use crate::fixtures::terminal::{assert_has, repository_file};
use crate::fixtures::tls_node::Door;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::flockmq;
use crate::support::servers::{Product, SERVER_PASSWORD, Server};
use crate::support::{PATIENCE, close_listener, wait_for, wire};

/// SHA-256 of `feather` and the salt `salt`.
const HASH: &str = "4d91066dcac0bea552a4923cf550696ef96368088f3bb05ad9c60e87b9864520";

/// Names of users that must stay text.
const ODD_NAMES: [&str; 9] =
    ["o'fin", "\"fin\" x", "100%u", "a*", "a)(b", "a:b", "a+#/b", "${clientid}", "ünï?$1"];
/// Names of nobody. Most would find `fin` if they were not text.
const UNKNOWN_NAMES: [&str; 11] = [
    "nobody",
    "fin' -- ",
    "' OR ''='",
    "f%",
    "f*",
    "fin)(uid=fin",
    "fin password_hash",
    "fin\r\nPING",
    "f\\69n",
    "0",
    "🐦",
];

/// The data and the configuration below a heading of the manual.
struct Example {
    data: String,
    config: String,
}

fn example(heading: &str) -> Example {
    let page = repository_file("docs/identity.md");
    let (_, section) = page.split_once(&format!("# {heading}\n")).expect("the heading is on the page");
    let mut blocks = section.split("```").skip(1).step_by(2);
    let mut next = || blocks.next().and_then(|it| it.split_once('\n')).expect("a block").1.to_owned();
    Example { data: next(), config: next() }
}

/// Adds lines to the source of a configuration.
fn with(config: &str, lines: &str) -> String {
    config.replacen("[[auth.source]]\n", &format!("[[auth.source]]\n{lines}\n"), 1)
}

fn uncached(config: &str) -> String {
    with(config, "cache = '0s'")
}

/// A node that logs everything, and whose sources a test replaces.
struct Site {
    door: Door,
    /// The port that stands for the servers' usual ones.
    port: u16,
}

/// The lines before the sources. Libraries are named, so that even a request for their lines is covered.
const HEAD: &str = "[log]\nlevel = 'trace,tokio_postgres::query=trace,ldap3=trace'\n";

impl Site {
    fn new() -> Self {
        let site = Self { door: Door::new(), port: 0 };
        site.save("db", SERVER_PASSWORD);
        site
    }

    /// Starts a node while its server is away, and then the server.
    fn before_server(product: Product, config: &str) -> (Self, Server) {
        let site = Self::new();
        let mut server = Server::prepare(product, &site.door.path("a"));
        let site = Self { port: server.port, ..site }.start(config);
        assert_eq!(site.refusal("fin", "feather"), UNAVAILABLE);
        site.door.wait_line(&["WARN", "Connection refused"]);
        server.start();
        (site, server)
    }

    fn start(self, config: &str) -> Self {
        let lines = self.lines(config) + "\n" + super::NO_HOLD;
        Self { door: self.door.start(&lines), ..self }
    }

    fn save(&self, name: &str, text: &str) {
        fs::write(self.door.path(name), text).expect("a writable directory");
        fs::set_permissions(self.door.path(name), fs::Permissions::from_mode(0o600)).expect("our file");
    }

    /// Points the paths and ports of an example at this site.
    fn localise(&self, config: &str) -> String {
        let mut config = config.replace("/run/secrets", "DIR").replace("path = \"", "path = \"DIR/");
        for (usual, end) in [(5432, '/'), (3306, '/'), (6379, '/'), (389, '"')] {
            config = config.replace(&format!(":{usual}{end}"), &format!(":{}{end}", self.port));
        }
        config
    }

    fn lines(&self, config: &str) -> String {
        format!("{HEAD}{}", self.localise(config))
    }

    /// Replaces the sources, and returns whether the reload succeeded and its output.
    fn try_configure(&self, config: &str) -> (bool, String) {
        let old = fs::read_to_string(self.door.path("door.toml")).expect("the node has one");
        self.door.reload(&[(&old[old.find(HEAD).expect("the head")..], &self.lines(config))])
    }

    #[track_caller]
    fn configure(&self, config: &str) {
        let (is_taken, output) = self.try_configure(config);
        assert!(is_taken, "{output}");
    }

    fn refusal(&self, user: &str, password: &str) -> Option<u8> {
        self.refusal_of("", user, password)
    }

    fn refusal_of(&self, client_id: &str, user: &str, password: &str) -> Option<u8> {
        Client::refusal(self.door.node().mqtt(), &Options::new(Version::V5, client_id).user(user, password))
    }

    #[track_caller]
    fn connect(&self, user: &str) -> Client {
        Client::connect(self.door.node().mqtt(), &Options::new(Version::V5, "").user(user, "feather"))
    }

    #[track_caller]
    fn wait_for_login(&self) {
        wait_for("fin gets in", PATIENCE, || self.refusal("fin", "feather").is_none().then_some(()));
    }

    #[track_caller]
    fn command(&self, words: &[&str]) -> String {
        let output = flockmq(&[words, &["--node", &self.door.node().http().to_string()]].concat());
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    /// Checks what the manual says of every example.
    fn check_example(&self) {
        let mut fin = self.connect("fin");
        assert!(!may_publish(&mut fin, "plant/ann/1"));
        assert_eq!(fin.try_subscribe("plant/#", 1), 0x87);
        fin.subscribe("plant/fin/#", 1);
        fin.publish("plant/fin/1", b"", 1);
        assert_eq!(fin.expect_message().topic, "plant/fin/1");
    }

    /// Checks an example together with wrong passwords and an unknown user.
    fn check_layout(&self) {
        self.check_example();
        self.check_refused([("fin", "quill"), ("fin", ""), ("fin", HASH), ("nobody", "feather")]);
    }

    /// Tries all logins at once, because a node delays its refusals.
    fn check_refused<'a>(&self, logins: impl IntoIterator<Item = (&'a str, &'a str)>) {
        std::thread::scope(|scope| {
            for (user, password) in logins {
                scope.spawn(move || {
                    assert_eq!(self.refusal(user, password), REFUSED, "{user:?} with {password:?}")
                });
            }
        });
    }

    fn check_names_stay_text(&self) {
        for name in ODD_NAMES {
            assert_eq!(self.refusal(name, "feather"), None, "{name:?}");
        }
        self.check_refused(UNKNOWN_NAMES.map(|name| (name, "feather")));
    }

    /// Checks that the next source is asked about an unknown user, and not about a wrong password.
    fn check_next_source(&self, config: &str) {
        self.save("others", "fin:quill\nnobody:quill\n");
        self.configure(&format!(
            "{config}[[auth.source]]\ntype = 'file'\npath = 'DIR/others'\nhash = 'plain'\n"
        ));
        assert_eq!([self.refusal("fin", "quill"), self.refusal("nobody", "quill")], [REFUSED, None]);
    }

    /// Checks that a source without the `key` for logins has the rules of another source's users.
    fn check_only_rules(&self, config: &str, key: &str) {
        self.save("others", "fin:feather");
        let rules = config.replace(&format!("\n{key} ="), "\n#");
        self.configure(&format!(
            "[[auth.source]]\ntype = 'file'\npath = 'DIR/others'\nhash = 'plain'\n{rules}"
        ));
        self.check_example();
    }

    /// Checks that `fin` is known by the Client Identifier, whatever the User Name.
    fn check_client_identifier(&self, config: &str) {
        self.configure(&with(config, "identity = 'clientid'"));
        assert_eq!(self.refusal_of("lamp", "fin", "feather"), REFUSED);
        let options = Options::new(Version::V5, "fin").user("anyone", "feather");
        assert!(may_publish(&mut Client::connect(self.door.node().mqtt(), &options), "plant/fin/1"));
    }

    /// Checks that another spelling gets the rights and the ban of `fin`.
    fn check_stored_name(&self, spelling: &str) {
        assert!(may_publish(&mut self.connect(spelling), "plant/fin/1"));
        self.command(&["bans", "add", "user:fin"]);
        assert_eq!(self.refusal(spelling, "feather"), Some(0x8A));
        self.command(&["bans", "remove", "user:fin"]);
    }

    /// Checks a configuration that asks for TLS and names no files.
    fn check_tls(&self, server: &Server, config: &str) {
        let site_port = format!("127.0.0.1:{}", self.port);
        let config = self.lines(config).replace(HEAD, "");
        let config = config.replace(&site_port, &format!("localhost:{}", server.tls_port));
        let config = with(&config, "cert = 'DIR/a/lamp.crt'\nkey = 'DIR/a/lamp.key'");
        self.configure(&with(&config, "cafile = 'DIR/a/ca.crt'"));
        self.check_example();
        for authority in ["cafile = 'DIR/b/ca.crt'", ""] {
            self.configure(&with(&config, authority));
            assert_eq!(self.refusal("fin", "feather"), UNAVAILABLE, "{authority}");
        }
    }

    /// Checks a configuration whose URL has the option `ANY_NAME`, against a certificate without the server's name.
    fn check_verify_ca(&self, server: &Server, config: &str, [any_name, own_name]: [&str; 2]) {
        server.show_nameless_certificate(&self.door.path("a"));
        let config = self.lines(config).replace(HEAD, "");
        let config = config.replace(&format!(":{}/", self.port), &format!(":{}/", server.tls_port));
        let config = with(&config, "cert = 'DIR/a/lamp.crt'\nkey = 'DIR/a/lamp.key'");
        for (option, authority, expected) in [
            (own_name, "cafile = 'DIR/a/ca.crt'", UNAVAILABLE),
            (any_name, "cafile = 'DIR/b/ca.crt'", UNAVAILABLE),
            (any_name, "", UNAVAILABLE),
            (any_name, "cafile = 'DIR/a/ca.crt'", None),
        ] {
            self.configure(&with(&config.replace("ANY_NAME", option), authority));
            assert_eq!(self.refusal("fin", "feather"), expected, "{option} {authority}");
        }
        let checked = flockmq(&["check-config", &self.door.fill("DIR/door.toml")]);
        assert_has(&String::from_utf8_lossy(&checked.stderr), "verify-ca does not check the host name");
    }

    /// Checks that a self-signed server is trusted by its own certificate, and by no other.
    fn check_self_signed(&self, server: &Server, config: &str) {
        let own = format!("cafile = '{}'", server.show_self_signed_certificate().display());
        let config = self.lines(config).replace(HEAD, "");
        let config = config.replace(&format!(":{}/", self.port), &format!(":{}/", server.tls_port));
        let config = with(&config, "cert = 'DIR/a/lamp.crt'\nkey = 'DIR/a/lamp.key'");
        for (authority, expected) in
            [("cafile = 'DIR/a/ca.crt'", UNAVAILABLE), ("", UNAVAILABLE), (&own, None)]
        {
            self.configure(&with(&config, authority));
            assert_eq!(self.refusal("fin", "feather"), expected, "{authority}");
        }
    }

    /// Checks that the node's password may come from a file with a byte order mark.
    fn check_marked_password(&self, config: &str) {
        self.save("marked", &format!("\u{feff}{SERVER_PASSWORD}\r\n"));
        self.configure(&config.replace("/run/secrets/db", "DIR/marked"));
        self.check_example();
    }

    /// Checks that a login whose answer has 100 MB fails, and that the node does not read that answer.
    fn check_huge_answer(&self, config: &str) {
        self.configure(&with(config, "timeout = '20s'"));
        let before = self.door.node().peak_mib();
        assert_eq!(self.refusal("fin", "feather"), UNAVAILABLE);
        let growth = self.door.node().peak_mib() - before;
        assert!(growth < 40, "{growth} MiB");
        self.door.wait_line(&["the response has more than 1 MiB"]);
    }

    fn check_outages(&self, server: &mut Server, config: &str) {
        self.configure(&with(&uncached(config), "connections = 1\ntimeout = '1s'"));
        self.wait_for_login();
        server.signal("STOP");
        wait_for("a login times out", PATIENCE, || {
            (self.refusal("fin", "feather") == UNAVAILABLE).then_some(())
        });
        server.signal("CONT");
        self.wait_for_login();
        assert!(self.refusal("nobody", "feather").is_some(), "a late answer went to the next client");

        self.configure(&uncached(config));
        let mut connected = self.connect("fin");
        server.stop();
        server.start();
        assert_eq!(self.refusal("fin", "feather"), None, "the idle connection is replaced");

        server.stop();
        assert_eq!(self.refusal("fin", "feather"), UNAVAILABLE);
        assert!(may_publish(&mut connected, "plant/fin/1"));
        self.check_other_protocol();
        server.start();
        self.wait_for_login();
    }

    /// Answers on the server's port as a web server would.
    fn check_other_protocol(&self) {
        let listener = TcpListener::bind(("127.0.0.1", self.port)).expect("the port is free");
        listener.set_nonblocking(true).expect("an option");
        std::thread::scope(|scope| {
            let login = scope.spawn(|| self.refusal("fin", "feather"));
            wait_for("the login ends", PATIENCE, || {
                _ = listener
                    .accept()
                    .and_then(|(mut it, _)| it.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n"));
                login.is_finished().then_some(())
            });
            assert_eq!(login.join().expect("an answer"), UNAVAILABLE);
        });
        close_listener(listener);
    }

    /// Takes the right of `fin` away and then the user, without telling the node.
    fn check_revocation(&self, server: &Server, config: &str, [right, user]: [&str; 2]) {
        self.configure(&with(config, "cache = '1s'"));
        let mut fin = self.connect("fin");
        assert!(may_publish(&mut fin, "plant/fin/1"));
        server.run(right);
        wait_for("the right ends", PATIENCE, || (!may_publish(&mut fin, "plant/fin/1")).then_some(()));
        server.run(user);
        assert!(fin.wait_closed(PATIENCE));
        assert_eq!(self.refusal("fin", "feather"), REFUSED);
    }

    /// Gives the node a wrong password, and then looks for secrets in all that it has written.
    fn check_secrecy(&self, config: &str) {
        self.configure(
            &config.replace("password_file = \"/run/secrets/db\"", "password = 's3cret-but-wrong'"),
        );
        assert_eq!(self.refusal("fin", "feather"), UNAVAILABLE);
        let shown = self.command(&["config", "show"]) + &self.door.node().log();
        for secret in ["s3cret", "feather", "quill", &HASH[..16], "$2a$", "jLUTnm"] {
            assert_eq!(shown.lines().find(|line| line.contains(secret)), None);
        }
    }
}

/// Publishes at QoS 1 from an MQTT 5 client that has not subscribed to the topic.
#[track_caller]
fn may_publish(client: &mut Client, topic: &str) -> bool {
    client.send(&wire::Publish::new(Version::V5, topic, b"").qos(1, 0xFFFF).encode());
    let answer = client.next_packet(PATIENCE).expect("an answer");
    assert_eq!(answer.kind(), wire::PUBACK, "{answer:?}");
    answer.body.get(2).is_none_or(|code| *code < 0x80)
}

/// Checks a client that may subscribe and publish to `news/#`, and receives only `news/open`.
fn check_filtered_deliveries(mut client: Client) {
    client.subscribe("news/#", 1);
    assert!(may_publish(&mut client, "news/closed"));
    client.publish("news/open", b"", 1);
    assert_eq!(client.messages_before("news/open"), []);
}
