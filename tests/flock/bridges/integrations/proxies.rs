//! Bridges through tinyproxy, and the refusals of a scripted proxy.

use std::fs;
use std::net::TcpStream;

use super::site::{check_probes, client, example, probe, run, wait_error, wait_sent, write_secret};
use crate::fixtures::process::Process;
use crate::fixtures::terminal::{Terminal, assert_has};
use crate::fixtures::tls_node::{Door, TLS};
use crate::support::ports::free_port;
use crate::support::servers::{Product, SERVER_PASSWORD, Server};
use crate::support::service::{Reply, Service};
use crate::support::{PATIENCE, wait_for};

/// A proxy for the user `site7` with the password `s3cret`.
struct Tinyproxy {
    address: String,
    _process: Process,
    terminal: Terminal,
}

impl Tinyproxy {
    /// Allows CONNECT only to these ports.
    fn start(ports: &[u16]) -> Self {
        let (terminal, port) = (Terminal::new(), free_port());
        let allowed: String = ports.iter().map(|port| format!("ConnectPort {port}\n")).collect();
        terminal.save("conf", &format!("Listen 127.0.0.1\nPort {port}\nBasicAuth site7 s3cret\n{allowed}"));
        let (process, address) = (terminal.start("tinyproxy -d -c conf", "log"), format!("127.0.0.1:{port}"));
        wait_for("tinyproxy listens", PATIENCE, || TcpStream::connect(&address).ok());
        Self { address, _process: process, terminal }
    }

    fn key(&self) -> String {
        format!("proxy = 'http://site7:s3cret@{}'", self.address)
    }

    fn log(&self) -> String {
        fs::read_to_string(self.terminal.path("log")).unwrap()
    }
}

#[test]
fn each_type_sends_through_a_proxy() {
    let (hub, door, service) = (Door::new(), Door::new(), Service::start(|_| Reply::status(204)));
    let hub = hub.start(&format!("[[listener]]\ntype = 'wss'\nbind = 'ADDRESS0'\n{TLS}"));
    let mut database = Server::prepare(Product::Postgres, &door.path("a"));
    database.start();
    database.run("CREATE TABLE sims (sim numeric)");
    write_secret(&door, "postgres", SERVER_PASSWORD);
    let proxy = Tinyproxy::start(&[hub.at[0].port(), database.port]);
    let (key, http, wss, ca) = (proxy.key(), service.address, hub.at[0].port(), hub.path("a/ca.crt"));
    let config = format!(
        "[[webhook]]\nname = 'hook'\nurl = 'http://{http}/hook'\n{key}\nmethod = 'PUT'\nformat = 'raw'\n\
         [[bridge]]\nname = 'points'\ntype = 'influxdb'\nservers = 'http://{http}/write?db=a'\n{key}\n\
         out = [{{ source = 't', fields = '${{json}}', time = '0' }}]\n\
         [[bridge]]\nname = 'hub'\ntype = 'mqtt'\nservers = 'wss://localhost:{wss}/mqtt'\n{key}\ncafile = {ca:?}\n\
         client_id = 'site'\nout = [{{ source = 't' }}]\n\
         [[bridge]]\nname = 'rows'\ntype = 'postgres'\nservers = 'postgres://flockmq@localhost:{}/mqtt'\n{key}\n\
         password_file = 'DIR/postgres'\ncafile = 'DIR/a/ca.crt'\ncert = 'DIR/a/lamp.crt'\nkey = 'DIR/a/lamp.key'\n\
         out = [{{ source = 't', sql = 'INSERT INTO sims VALUES (${{json.sim}})' }}]\n",
        database.port
    );
    let mut reader = client(&hub, "reader");
    reader.subscribe("t", 1);
    let (door, payload) = (door.start(&config), r#"{"sim":89490200001234567890}"#);
    client(&door, "meter").publish("t", payload.as_bytes(), 1);
    wait_sent(&door, 4);

    assert_eq!(reader.expect_message().payload, payload.as_bytes());
    assert_eq!(database.run("SELECT sim FROM sims"), "89490200001234567890");
    let mut requests = service.take_requests();
    requests.retain(|it| !it.body.is_empty());
    requests.sort_by_key(|it| it.path.clone());
    let found: Vec<_> = requests.iter().map(|it| [&it.method, &it.body]).collect();
    assert_eq!(found, [["PUT", payload], ["POST", "t sim=89490200001234567890 0\n"]]);
    assert!(requests.iter().all(|it| it.headers["via"].contains("tinyproxy")));
    for port in [wss, database.port] {
        assert_has(&proxy.log(), &format!("CONNECT localhost:{port}"));
    }

    let (closed, port) = (door.at[1].to_string(), format!(":{wss}"));
    check_probes(
        &door,
        &config,
        &["hub"],
        &[
            [&proxy.address, &closed, "TCP", "the proxy"],
            ["site7:s3cret@", "", "proxy", "407"],
            [&port, &format!(":{}", door.at[1].port()), "proxy", "403"],
            ["a/ca.crt", "b/ca.crt", "TLS", "certificate"],
        ],
    );
    check_probes(&door, &config, &["hook"], &[["site7:s3cret@", "", "proxy", "407"]]);
    database.run("ALTER DATABASE mqtt SET default_transaction_read_only = on");
    assert_has(&probe(&door, &config, &["rows"]).1, "does not allow writes");
    let shown = run(&["check-config", &door.fill("DIR/door.toml"), "--show"]).1;
    assert!(shown.contains(&proxy.address) && !(shown + &door.node().log()).contains("s3cret"));
}

#[test]
fn refusals_of_a_proxy_are_errors_of_the_connection() {
    let (proxy, door) = (Service::start(|_| Reply::status(502)), Door::new());
    let own = [("app.example.org", "ADDRESS0"), ("proxy.example.org:3128", &proxy.address.to_string())];
    let target = door.at[0].to_string();
    let door = door.start(&example("name = \"outside\"", &own));
    wait_error(&door, &format!("refused a tunnel to {target} with HTTP 502"));
    let request = &proxy.take_requests()[0];
    let login = "Basic c2l0ZTc6c2VjcmV0";
    assert_eq!(
        [&request.method, &request.path, &request.headers["proxy-authorization"]],
        ["CONNECT", &target, login]
    );

    // Without TLS there is no tunnel, not even for the check of an idle webhook.
    assert!(door.reload(&[("https:", "http:")]).0);
    wait_error(&door, "HTTP 502 Bad Gateway from the server or the proxy");
    let request = proxy.take_requests().into_iter().find(|it| it.method == "HEAD").unwrap();
    assert_eq!(
        [&request.path, &request.headers["proxy-authorization"]],
        [&format!("http://{target}/"), login]
    );
}

#[test]
fn variables_name_a_proxy_only_if_the_bridge_asks_for_them() {
    let [proxy, service] = [(); 2].map(|()| Service::start(|_| Reply::status(204)));
    let mut terminal = Terminal::new();
    terminal.export("http_proxy", proxy.address);
    let hook = format!("[[webhook]]\nname = 'h'\nurl = 'http://{}'\n", service.address);
    for (key, variables, expected) in
        [("", "", [0, 1]), ("proxy = 'env'", "", [1, 0]), ("proxy = 'env'", "no_proxy=127.0.0.1", [0, 1])]
    {
        terminal.save("node.toml", &format!("{hook}{key}"));
        terminal.run(&format!("{variables} flockmq bridges test h --config node.toml"));
        assert_eq!([&proxy, &service].map(|it| it.take_requests().len()), expected, "{key} {variables}");
    }
}
