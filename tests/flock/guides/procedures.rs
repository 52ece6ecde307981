//! The documented procedures work as printed on a new machine. Only absolute paths and addresses are replaced.

use std::fs;
use std::net::{SocketAddr, TcpStream};

use crate::bridges::incoming_mosquitto::start_mosquitto;
use crate::fixtures::process::Process;
use crate::fixtures::terminal::{
    PASSWORD, Terminal, assert_has, commands, documented, documented_toml, repository_file,
};
use crate::listeners::load_balancer::certificate;
use crate::monitoring::refusal_logs::start;
use crate::support::flock::Flock;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::Spec;
use crate::support::ports::free_port;
use crate::support::{PATIENCE, http, wait_for, wait_until};

fn free_address() -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], free_port()))
}

fn login(user: &str) -> Options {
    Options::new(Version::V5, user).user(user, PASSWORD)
}

/// Starts the README's node for a home, and returns its MQTT address. Later commands of the terminal ask this node.
fn start_home(terminal: &mut Terminal) -> (Process, SocketAddr) {
    let (mqtt, api) = (free_address(), free_address());
    terminal.replace("0.0.0.0:1883", mqtt);
    terminal.export("FLOCKMQ__HTTP__BIND", api);
    terminal.save("flockmq.toml", &documented_toml("data_dir = \"data/home\""));
    let node = terminal.start("flockmq serve --config flockmq.toml", "node.log");
    wait_for("the node is ready", PATIENCE, || {
        http::get(api, "/health/ready").ok().filter(|it| it.status == 200)
    });
    (node, mqtt)
}

#[test]
fn the_demo_runs_the_commands_that_it_prints() {
    let terminal = Terminal::new();
    let demo = documented("flockmq demo").into_iter().find(|command| command.starts_with("flockmq demo"));
    let _demo = terminal.start(&demo.expect("the README has it"), "demo.log");
    let screen =
        wait_until("the demo waits", PATIENCE, || terminal.read("demo.log"), |it| it.contains("Ctrl-C"));
    let printed: Vec<&str> = screen.lines().filter(|line| line.starts_with("  flockmq ")).collect();
    let [subscribe, publish, status] = printed[..] else { panic!("{screen}") };
    let _subscriber = terminal.start(subscribe, "sub.log");
    wait_for("a message arrives", PATIENCE, || {
        terminal.run(publish);
        terminal.read("sub.log").contains("flock/1 hello").then_some(())
    });
    assert_has(&terminal.run(status), "node3");
}

#[test]
fn passwd_creates_the_directory_of_the_password_file() {
    let terminal = Terminal::new();
    let commands = documented("flockmq passwd /etc/flockmq/passwords fin");
    let said: String = commands.iter().map(|command| terminal.run(command)).collect();
    assert_eq!(said, "fin: added\nfin: removed\n");
}

#[test]
fn a_rolling_restart_with_the_token_keeps_a_persistent_session() {
    let mut terminal = Terminal::new();
    terminal.follow("> /etc/flockmq/token");
    let token = terminal.path("etc/flockmq/token").display().to_string();
    let mut flock = Flock::start_with(3, |_, spec| {
        // Changes are off by default on every address but loopback.
        spec.environment.push(("FLOCKMQ__HTTP__ALLOW_CHANGES".to_owned(), "false".to_owned()));
        spec.environment.push(("FLOCKMQ__HTTP__TOKEN_FILE".to_owned(), token.clone()));
    });
    let options = Options::new(Version::V5, "lamp").persistent();
    let mut lamp = Client::connect(flock.nodes[1].mqtt(), &options);
    lamp.subscribe("lamp", 1);
    let kick = format!("flockmq clients lamp --kick --node {}", flock.nodes[0].http());
    assert_has(&terminal.fail(&kick), "--token-file");
    terminal.export("FLOCKMQ_TOKEN_FILE", token);
    terminal.run(&kick);
    assert!(lamp.wait_closed(PATIENCE));
    Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "switch")).publish("lamp", b"on", 1);

    for node in &mut flock.nodes {
        terminal.replace("10.0.0.5:8080", node.http());
        for command in documented("systemctl restart flockmq") {
            if command.starts_with("systemctl") {
                assert!(node.wait_exit().success());
                node.restart();
            } else {
                terminal.run(&command);
            }
        }
    }
    assert_eq!(Client::connect(flock.nodes[0].mqtt(), &options).expect_message().payload, b"on");
}

#[test]
fn a_damaged_store_is_recovered_by_export_and_import() {
    let terminal = Terminal::new();
    let data_dir = terminal.path("var/lib/flockmq");
    let environment = vec![("FLOCKMQ__DATA_DIR".to_owned(), data_dir.display().to_string())];
    let mut flock = Flock::empty();
    flock.spawn(Spec { environment, ..Spec::standalone("alone") });
    let node = &mut flock.nodes[0];
    node.wait_ready();
    let options = Options::new(Version::V5, "lamp");
    Client::connect(node.mqtt(), &options).retain("lamp", b"on");
    node.kill();
    fs::write(data_dir.join("last-commit"), 1_000_000_u64.to_be_bytes()).unwrap();

    let commands = documented("flockmq store import /var/lib/flockmq");
    assert_has(&terminal.fail(&commands[0]), "is damaged");
    for command in &commands[1..] {
        terminal.run(command);
    }
    node.restart();
    node.wait_ready();
    let mut lamp = Client::connect(node.mqtt(), &options);
    lamp.subscribe("lamp", 1);
    assert_eq!(lamp.expect_message().payload, b"on");
}

#[test]
fn haproxy_is_set_up_by_the_comment_in_its_configuration() {
    let file = repository_file("config/haproxy.cfg");
    let comment = file.lines().map_while(|line| line.strip_prefix('#')).collect::<Vec<_>>().join("\n");
    let listener_lines = commands(&comment, "proxy_protocol_from").join("\n");
    let flock = Flock::start_with(3, |_, spec| spec.listener_lines.clone_from(&listener_lines));
    let (mut terminal, tls) = (Terminal::new(), free_address());
    terminal.export("FLOCKMQ_TLS_BIND", tls);
    for (number, node) in (1..).zip(&flock.nodes) {
        terminal.export(&format!("FLOCKMQ_NODE{number}"), node.mqtt());
        terminal.export(&format!("FLOCKMQ_HTTP{number}"), node.spec.http_port);
    }
    // The reader has HAProxy's package, the repository, and chain.pem and key.pem.
    terminal.run("mkdir /etc/haproxy config");
    terminal.save("config/haproxy.cfg", &file);
    fs::remove_file(certificate(&terminal.path(""))).unwrap();

    let commands = commands(&comment, "haproxy -f");
    let (serve, preparations) = commands.split_last().unwrap();
    for command in preparations {
        terminal.run(command);
    }
    let _haproxy = terminal.start(serve, "haproxy.log");
    wait_for("HAProxy listens", PATIENCE, || TcpStream::connect(tls).ok());
    terminal
        .run(&format!("mosquitto_pub -h 127.0.0.1 -p {} --cafile chain.pem -t lamp -m on -q 1", tls.port()));
}

#[test]
fn the_configuration_behind_a_load_balancer_is_valid_and_exposes_the_health_check() {
    let mut terminal = Terminal::new();
    let [mqtt, api] = [(); 2].map(|()| format!("0.0.0.0:{}", free_port()));
    terminal.replace("10.0.0.11:1883", mqtt);
    terminal.replace("10.0.0.11:8080", &api);
    terminal.save("node.toml", &documented_toml("proxy_protocol_from"));
    terminal.run("flockmq passwd /etc/flockmq/passwords fin");
    assert_has(&terminal.run("flockmq check-config node.toml --show"), &api);
}

#[test]
fn bans_and_http_publish_work_as_printed() {
    let (flock, mut terminal) = (start(""), Terminal::new());
    let node = &flock.nodes[0];
    terminal.export("FLOCKMQ__HTTP__BIND", node.http());
    terminal.replace("127.0.0.1:8080", node.http());
    terminal.follow("flockmq bans add");
    let mut meter = Client::connect(node.mqtt(), &Options::new(Version::V5, "meter-7"));
    meter.subscribe("lights/hall", 1);
    terminal.follow("127.0.0.1:8080/api/v1/publish");
    assert_eq!(meter.expect_message().payload, b"on");
}

#[test]
fn home_assistant_gets_its_users_and_the_retained_messages_of_mosquitto() {
    let mut terminal = Terminal::new();
    let (_node, new) = start_home(&mut terminal);
    terminal.follow("flockmq users add homeassistant");

    terminal.run(&format!("mosquitto_passwd -b -c old-passwords homeassistant {PASSWORD}"));
    let (_mosquitto, old) = start_mosquitto(&terminal, "password_file old-passwords");
    let retained: [(&str, &[u8]); 3] = [
        ("homeassistant/light/hall/config", b"{\n  \"name\": \"Hall\"\n}"),
        ("zigbee2mqtt/Living room/temperature", b"-3.5"),
        ("camera/door", b"\xff\xd8\0\n"),
    ];
    let mut publisher = Client::connect(old, &login("homeassistant"));
    retained.iter().for_each(|(topic, payload)| publisher.retain(topic, payload));
    terminal.replace("OLD", format!("127.0.0.1 -p {}", old.port()));
    terminal.replace("NEW", new);
    terminal.follow("--retained-only");

    let mut subscriber = Client::connect(new, &login("zigbee2mqtt"));
    for (topic, payload) in retained {
        subscriber.subscribe(topic, 1);
        assert_eq!(subscriber.expect_message().payload, payload, "{topic}");
    }
    let page = repository_file("docs/home-assistant.md");
    terminal.replace("NAME", "zigbee2mqtt");
    for start in ["flockmq clients ", "flockmq retained ", "flockmq explain "] {
        terminal.run(page.split('`').find(|span| span.starts_with(start)).expect(start));
    }
}
