//! Coming from a real mosquitto: the configurations in tests/mosquitto, the takeover, and docs/from-mosquitto.md.
//!
//! A configuration has its checks in comments. `#< COMMAND => OUTPUT` prepares mosquitto's state before the import.
//! `#> COMMAND => OUTPUT` must hold both for mosquitto and for the node. `#!` lists the options reported as missing.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::process::Command;

use regex::Regex;

use crate::fixtures::process::Process;
use crate::fixtures::terminal::{Terminal, assert_has, commands, repository_file};
use crate::support::clients::installed;
use crate::support::mqtt::{Client, Options, Version};
use crate::support::node::PROGRAM;
use crate::support::ports::free_port;
use crate::support::{PATIENCE, close_listener, http, wait_for};

const CONFIGURATIONS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/mosquitto");
const IMPORT: &str = "flockmq import mosquitto mosquitto.conf";
const SERVE: &str = "flockmq serve --config new/flockmq.toml";

/// A machine with the files that the configurations name.
struct Machine {
    terminal: Terminal,
    /// The addresses of `PORT1` to `PORT3`.
    ports: [SocketAddr; 3],
    http: SocketAddr,
    config: String,
}

impl Machine {
    fn new(config: &str) -> Self {
        let address = || SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
        let (mut terminal, ports, http) = (Terminal::new(), [(); 3].map(|()| address()), address());
        for (number, address) in (1..).zip(ports) {
            terminal.replace(&format!("PORT{number}"), address.port());
        }
        terminal.export("FLOCKMQ__HTTP__BIND", http);
        terminal.export("PYTHON", installed("venv/bin/python").display());
        terminal.run("mkdir conf.d");
        for file in ["probes.bash", "acl", "conf.d/a.conf", "conf.d/B.conf", "conf.d/c.conf.disabled"] {
            terminal.save(file, &repository_file(&format!("tests/mosquitto/{file}")));
        }
        // Started by root, mosquitto would change to a user who cannot read the test's directory.
        terminal.save("mosquitto.conf", &format!("{config}user root\n"));
        let certificates = if config.contains("certfile") { "make_certificates" } else { "" };
        let chains = if config.contains("site.crt") { "; make_chains" } else { "" };
        terminal.run(&format!("set -e; source ./probes.bash; make_passwords; {certificates}{chains}"));
        Self { terminal, ports, http, config: config.to_owned() }
    }

    fn start_mosquitto(&self, file: &str) -> Process {
        let mut process = self.terminal.start(&format!("mosquitto -c {file}"), "old.log");
        let used = (1..).zip(self.ports).filter(|(number, _)| self.config.contains(&format!("PORT{number}")));
        let (_, last) = used.last().expect("a configuration has a port");
        wait_for("mosquitto listens", PATIENCE, || {
            assert!(is_running(&mut process), "{}", self.terminal.read("old.log"));
            TcpStream::connect(last).ok()
        });
        // mosquitto handles signals only once it serves.
        self.terminal.run("mosquitto_pub -h 127.0.0.1 -p PORT1 -t ready -n; true");
        process
    }

    fn start_node(&self, command: &str) -> Process {
        let mut process = self.terminal.start(command, "new.log");
        wait_for("the node is ready", PATIENCE, || {
            assert!(is_running(&mut process), "{}", self.terminal.read("new.log"));
            http::get(self.http, "/health/ready").ok().filter(|answer| answer.status == 200)
        });
        process
    }

    fn stop(&self, mut process: Process) {
        self.terminal.run(&format!("kill {}", process.0.id()));
        wait_for("the process ends", PATIENCE, || (!is_running(&mut process)).then_some(()));
    }

    fn lines<'a>(&'a self, mark: &'a str) -> impl Iterator<Item = &'a str> {
        self.config.lines().filter_map(move |line| line.strip_prefix(mark))
    }

    #[track_caller]
    fn probe(&self, broker: &str, line: &str) {
        let (command, expected) = line.rsplit_once(" => ").expect("a probe has its output");
        let output = self.terminal.run(&format!("source ./probes.bash; : >errors; {command}"));
        let output = output.lines().collect::<Vec<_>>().join(" ");
        let title = self.config.lines().next().unwrap_or_default();
        assert_eq!(output, expected, "{broker}: {command}\n{title}\n{}", self.terminal.read("errors"));
    }

    fn probe_mosquitto(&self, mark: &str) {
        if self.lines(mark).next().is_some() {
            let mosquitto = self.start_mosquitto("mosquitto.conf");
            self.lines(mark).for_each(|line| self.probe("mosquitto", line));
            self.stop(mosquitto);
        }
    }
}

fn is_running(process: &mut Process) -> bool {
    process.0.try_wait().expect("the process can be waited for").is_none()
}

/// Imports one backend of mosquitto-go-auth, and returns its source. The terminal keeps the files that it names.
pub(crate) fn go_auth_sources(terminal: &Terminal, backend: &str, prefix: &str, options: &str) -> String {
    let options: String = options.split("; ").map(|option| format!("auth_opt_{prefix}_{option}\n")).collect();
    terminal.save(
        "mosquitto.conf",
        &format!("listener 0 socket\nauth_plugin go-auth.so\nauth_opt_backends {backend}\n{options}"),
    );
    terminal.run(&format!("{IMPORT} --to new --http 127.0.0.1:{}", free_port()));
    let config = terminal.read("new/flockmq.toml");
    config.split_inclusive("\n\n").filter(|section| section.starts_with("[[auth.source]]")).collect()
}

fn check_configuration(name: &str) {
    let machine = Machine::new(&repository_file(&format!("tests/mosquitto/{name}")));
    assert_ne!(machine.lines("#> ").count(), 0, "{name} has checks");
    machine.probe_mosquitto("#< ");
    let report = machine.terminal.run(&format!("{IMPORT} --to new"));
    let missing =
        report.lines().filter_map(|line| line.strip_prefix("flockmq: missing: ")?.split(": ").nth(1));
    let expected = machine.lines("#! ").flat_map(str::split_whitespace);
    assert_eq!(missing.collect::<Vec<_>>(), expected.collect::<Vec<_>>(), "{name}: {report}");
    if !machine.config.contains("Needs mosquitto 2.1") {
        machine.probe_mosquitto("#> ");
    }
    let _node = machine.start_node(SERVE);
    machine.lines("#> ").for_each(|line| machine.probe("flockmq", line));
}

#[test]
fn imported_configurations_behave_as_before() {
    let files = std::fs::read_dir(CONFIGURATIONS).unwrap().map(|entry| entry.unwrap().file_name());
    let mut names: Vec<String> = files.map(|name| name.into_string().unwrap()).collect();
    names.retain(|name| name.ends_with(".conf"));
    names.sort();
    assert!(20 <= names.len(), "{names:?}");
    // The checks mostly wait for processes to start, so several configurations run at once.
    std::thread::scope(|scope| {
        for share in names.chunks(names.len().div_ceil(4)) {
            scope.spawn(|| share.iter().for_each(|name| check_configuration(name)));
        }
    });
}

#[test]
fn devices_notice_nothing_but_a_reconnect() {
    let found =
        Command::new("sh").args(["-c", "PATH=$PATH:/usr/sbin; command -v mosquitto"]).output().unwrap();
    assert!(found.status.success(), "mosquitto is missing: run scripts/setup-tests first");
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/run");
    let arguments = ["take-over-mosquitto", PROGRAM, "--devices", "40", "--seconds", "0"];
    let output = Command::new(script).args(arguments).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    assert_has(&String::from_utf8_lossy(&output.stdout), "no difference; 40 devices");
}

/// Runs a check of tests/system with 20 seeds, and asserts that its report has this text.
fn check_generated(name: &str, expected: &str) {
    let namespace = Command::new("unshare").args(["--net", "--map-root-user", "true"]).output();
    if !rustix::process::geteuid().is_root() && !namespace.is_ok_and(|it| it.status.success()) {
        return crate::support::skip("a network namespace needs root");
    }
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/run");
    let output = Command::new(script).args([name, PROGRAM, "--seeds", "20"]).output().unwrap();
    let report = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success(), "{report}");
    assert_has(&report, expected);
}

#[test]
fn generated_configurations_behave_as_before() {
    check_generated("compare-mosquitto", ", 0 different");
}

#[test]
fn no_generated_set_up_allows_more_than_before() {
    check_generated("mosquitto-access", "and 0 set-ups allow more");
}

#[test]
fn an_import_lists_its_files_and_those_that_it_guessed_or_did_not_find() {
    let machine = Machine::new("listener PORT1 127.0.0.1\npassword_file passwd\npersistence true\n");
    let report = machine.terminal.run(&format!("{IMPORT} --to new"));
    let read = report.lines().filter_map(|line| line.strip_prefix("flockmq: read: ")?.rsplit('/').next());
    assert_eq!(read.collect::<Vec<_>>(), ["mosquitto.conf", "passwd"]);
    let missing = Vec::from_iter(report.lines().filter(|line| line.starts_with("flockmq: missing: ")));
    assert!(matches!(missing[..], [it] if it.contains("mosquitto.db: the file does not exist")), "{report}");

    let elsewhere = "mkdir other && cd other && touch passwd && flockmq import mosquitto ../mosquitto.conf";
    assert_has(
        &machine.terminal.run(elsewhere),
        "missing: ../mosquitto.conf:2: password_file: mosquitto's working",
    );
}

#[test]
fn a_probe_that_differs_in_the_rehearsal_leaves_mosquitto_running() {
    let base = "listener PORT1 127.0.0.1\npersistence true\n";
    let machine = Machine::new(base);
    let mut mosquitto = machine.start_mosquitto("mosquitto.conf");
    // mosquitto has never read this edit.
    machine.terminal.save("mosquitto.conf", &format!("{base}allow_anonymous true\n"));
    let report = machine.terminal.fail(&format!("{IMPORT} --to new --take-over"));
    assert_has(&report, "an anonymous client is refused by mosquitto, but is accepted by FlockMQ");
    assert!(is_running(&mut mosquitto));
    assert_eq!(machine.terminal.run("ls new"), "");
}

#[test]
fn a_node_that_differs_or_fails_gives_way_to_mosquitto_again() {
    /// Ends the mosquitto that the import has started.
    struct Restarted<'a>(&'a Terminal);
    impl Drop for Restarted<'_> {
        fn drop(&mut self) {
            self.0.run("kill -9 $(cat mosquitto.pid); true");
        }
    }
    let machine = Machine::new(
        "listener PORT1 127.0.0.1\nallow_anonymous true\npersistence true\npid_file mosquitto.pid\n",
    );
    let mut mosquitto = machine.start_mosquitto("mosquitto.conf");
    let _restarted = Restarted(&machine.terminal);
    let _occupant = TcpListener::bind(machine.ports[2]).unwrap();
    machine.probe("mosquitto", "pub -p PORT1 -t lamp -m on -r => ok");
    for (variable, cause) in [
        (
            "FLOCKMQ__LISTENER__0__BIND=127.0.0.1:PORT2",
            "is accepted by mosquitto, but is not served by FlockMQ",
        ),
        ("FLOCKMQ__CLUSTER__LISTEN=127.0.0.1:PORT3", "cluster.listen"),
    ] {
        let report = machine.terminal.fail(&format!("{variable} {IMPORT} --to new --take-over"));
        assert_has(&report, cause);
        assert_has(&report, "mosquitto is running again");
        assert!(!is_running(&mut mosquitto));
        machine.probe("mosquitto", "get -p PORT1 -t lamp -C 1 => lamp=on ok");
        machine.terminal.run("test -d new/data && rm -r new");
    }
}

#[test]
fn the_page_works_as_printed() {
    const FILE: &str = "/etc/mosquitto/mosquitto.conf";
    let page = repository_file("docs/from-mosquitto.md");
    let without_sudo = Regex::new(r"^sudo (-u \w+ )?|-o mosquitto ").unwrap();
    let step = |marker| {
        commands(&page, marker).into_iter().map(|line| without_sudo.replace_all(&line, "").into_owned())
    };
    let machine = Machine::new(&repository_file("tests/mosquitto/03-debian.conf"));
    let terminal = &machine.terminal;
    terminal.run(&format!("mkdir /etc/mosquitto && tail -n +2 mosquitto.conf > {FILE}"));
    let mut mosquitto = machine.start_mosquitto(FILE);
    machine.probe("mosquitto", "sub -p PORT1 -u bob -P secret -t lamp => ok");
    machine.probe("mosquitto", "pub -p PORT1 -u ann -P secret -t lamp -m on -r => ok");

    let printed: String = step("import mosquitto").map(|command| terminal.run(&command)).collect();
    assert_has(&printed, "[[listener]]");
    let (_, note) = page.split_once("flockmq: note: /etc/").expect("the page shows a note");
    assert_has(&printed, note.lines().next().unwrap());
    let [directory, take_over] = step("--take-over").collect::<Vec<_>>().try_into().unwrap();
    terminal.run(&directory);
    let node = machine.start_node(&take_over);
    assert!(!is_running(&mut mosquitto));
    assert_has(&terminal.read("new.log"), "imported 1 retained message, 1 session, 1 subscription, 1 queued");
    machine.stop(node);

    let waiting = "get -p PORT1 -u bob -P secret -c -i reader -t none -C 1 => lamp=on ok";
    let node = machine.start_node(&step("flockmq serve").next().unwrap());
    machine.probe("flockmq", waiting);
    machine.stop(node);
    let back = machine.start_mosquitto(FILE);

    // The steps for the package, with stand-ins for the service manager. The test's user owns all files.
    terminal.run("mkdir /etc/flockmq /var/lib/flockmq");
    let (mut mosquitto, mut node) = (back, None);
    for command in step("systemctl stop mosquitto") {
        match command.split(' ').collect::<Vec<_>>()[..] {
            ["systemctl", "stop", "mosquitto"] => {
                terminal.run(&format!("kill {}", mosquitto.0.id()));
                assert!(mosquitto.0.wait().unwrap().success());
            }
            ["systemctl", "start", "flockmq"] => {
                node = Some(machine.start_node("flockmq serve --config /etc/flockmq/flockmq.toml"));
            }
            ["systemctl", "disable", "mosquitto"] => {}
            ["chown", .., path] => _ = terminal.run(&format!("test -d {path}")),
            _ => _ = terminal.run(&command),
        }
    }
    let shown: Vec<String> = step("sessions --config /etc/flockmq").map(|it| terminal.run(&it)).collect();
    assert_has(&shown[0], "reader");
    assert_has(&shown[1], "lamp");
    machine.probe("flockmq", waiting);
    machine.stop(node.expect("the page starts the service"));
    let _back = machine.start_mosquitto(FILE);
    machine.probe("mosquitto", waiting);
}

#[test]
fn a_takeover_that_is_not_safe_leaves_mosquitto_running() {
    let base = "listener PORT1 127.0.0.1\nallow_anonymous true\n";
    let machine = Machine::new(base);
    let terminal = &machine.terminal;
    let take_over = format!("{IMPORT} --to new --take-over");
    let mut mosquitto = machine.start_mosquitto("mosquitto.conf");
    assert_has(&terminal.fail(&take_over), "without `persistence true`");
    terminal.save("mosquitto.conf", &format!("{base}persistence true\nupgrade_outgoing_qos true\n"));
    assert_has(&terminal.fail(&take_over), "clients would notice");
    terminal.run("cp mosquitto.conf other.conf");
    assert_has(
        &terminal.fail("flockmq import mosquitto other.conf --to new --take-over --force"),
        "no mosquitto is running",
    );
    terminal.save("mosquitto.conf", &format!("{base}certfile gone.crt\nkeyfile gone.key\n"));
    assert_has(&terminal.fail(&format!("{take_over} --force")), "a node would not start");
    assert_eq!(terminal.run("ls new"), "");
    let stranger = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = stranger.local_addr().unwrap().port();
    terminal.run(&format!(
        "sed -i '/file gone/d' mosquitto.conf && echo 'listener {port} 127.0.0.1' >> mosquitto.conf"
    ));
    assert_has(&terminal.fail(&format!("{take_over} --force")), "a process other than mosquitto listens");
    terminal.save("mosquitto.conf", &format!("{base}persistence true\n"));
    assert_has(&terminal.fail(&format!("FLOCKMQ__DATA_DIR=other {take_over}")), "unset FLOCKMQ__DATA_DIR");
    assert_has(&terminal.run(&format!("{IMPORT} --to early 2>&1")), "mosquitto is still running");
    terminal.save("mosquitto.conf", base);
    let occupant = TcpListener::bind(machine.http).unwrap();
    assert_has(&terminal.fail(&format!("{take_over} --force")), "the HTTP port is in use");
    close_listener(occupant);
    terminal.run("echo mine > new/flockmq.toml");
    assert_has(&terminal.fail(&format!("{take_over} --force")), "already exists");
    assert_eq!(terminal.run("cat new/* && rm new/flockmq.toml"), "mine\n");
    assert!(is_running(&mut mosquitto));
    machine.probe("mosquitto", "pub -p PORT1 -t a -m x => ok");

    let _node = machine.start_node(&format!("{take_over} --force"));
    assert!(!is_running(&mut mosquitto));
    machine.probe("flockmq", "pub -p PORT1 -t a -m x => ok");
}

#[test]
fn a_damaged_persistence_file_imports_nothing() {
    let machine = Machine::new(&repository_file("tests/mosquitto/17-persistence.conf"));
    machine.probe_mosquitto("#< ");
    machine.terminal.run("truncate -s -3 state.db");
    assert_has(
        &machine.terminal.fail(&format!("{IMPORT} --to new")),
        "state.db: the file is damaged at byte",
    );
    assert_eq!(machine.terminal.run("ls new"), "");
}

#[test]
fn the_files_of_mosquitto_are_read_in_place_and_reloaded() {
    let machine = Machine::new(&repository_file("tests/mosquitto/08-acl-anonymous.conf"));
    let terminal = &machine.terminal;
    terminal.run(&format!("mkdir new && {IMPORT} > new/flockmq.toml"));
    let _node = machine.start_node(SERVE);
    machine.probe("flockmq", "pub -p PORT1 -u bob -P secret -V 5 -t garden -m x => denied");
    terminal.run("mosquitto_passwd -b passwd eve apple && echo pear | flockmq passwd passwd bob");
    terminal.run("flockmq passwd passwd camera --delete && printf 'user bob\\ntopic garden\\n' >> acl && flockmq reload");
    assert_has(&terminal.read("passwd"), "\nbob:SCRAM-SHA-256$");
    machine.probe("flockmq", "pub -p PORT1 -u bob -P pear -V 5 -t garden -m x => ok");
    machine.probe("flockmq", "pub -p PORT1 -u eve -P apple -V 5 -t eve/a -m x => ok");
    machine.probe("flockmq", "pub -p PORT1 -u camera -P secret -t a -m x => refused");
    terminal.run("echo 'topic living room' >> acl");
    assert_has(&terminal.fail("flockmq reload"), "acl:21: expected read, write");
    machine.probe("flockmq", "pub -p PORT1 -u bob -P pear -V 5 -t garden -m x => ok");
}

#[test]
fn a_forbidden_will_is_accepted_but_never_published() {
    let machine = Machine::new(&repository_file("tests/mosquitto/08-acl-anonymous.conf"));
    machine.terminal.run(&format!("{IMPORT} --to new"));
    let _node = machine.start_node(SERVE);
    let options = |name| Options::new(Version::V311, name);
    let mut ann = Client::connect(machine.ports[0], &options("ann").user("ann", "secret"));
    ann.subscribe("#", 1);
    for forbidden in [options("anonymous"), options("bob").user("bob", "secret")] {
        Client::connect(machine.ports[0], &forbidden.will("alarm", b"false", 1)).die();
    }
    wait_for("both Wills are dropped", PATIENCE, || {
        let metrics = http::get(machine.http, "/metrics").ok()?.body;
        http::sample(&metrics, "flockmq_messages_dropped_total", "not_authorized")
            .filter(|count| *count == 2.0)
    });
    Client::connect(machine.ports[0], &options("bob").user("bob", "secret").will("bob/state", b"gone", 1))
        .die();
    assert_eq!(ann.expect_message().topic, "bob/state");
}

#[test]
fn the_files_of_go_auth_keep_their_users_and_rights() {
    let options =
        "auth_opt_backends files\nauth_opt_files_password_path users\nauth_opt_files_acl_path rights\n";
    let machine = Machine::new(&format!(
        "listener PORT1 127.0.0.1\nallow_anonymous true\nplugin go-auth.so\n{options}"
    ));
    let hash = "PBKDF2$sha512$100$dHdlbHZlIGJ5dGVz$jLUTnmMcoalO6zLlDbC3fXLbXkUwVCrpG+/6cOkPawI=";
    machine.terminal.save("users", &format!("fin:{hash}\n"));
    machine.terminal.save("rights", "topic write all/%u\nuser fin\ntopic own\ntopic subscribe news\n");
    assert_has(&machine.terminal.run(&format!("{IMPORT} --to new")), "every subscription is granted");
    let _node = machine.start_node(SERVE);
    machine.probe(
        "flockmq",
        "pub -p PORT1 -t own -m x; pub -p PORT1 -u fin -P quill -t own -m x => refused refused",
    );
    let each = "for t in all/fin own all/ann news; do pub -p PORT1 -V 5 -u fin -P feather -t $t -m x; done";
    machine.probe("flockmq", &format!("{each} => ok ok denied denied"));
}

#[test]
fn an_expired_revocation_list_is_missing_until_a_newer_one_follows_it() {
    let terminal = Terminal::new();
    terminal.save("probes.bash", include_str!("../../mosquitto/probes.bash"));
    let tls =
        "certfile server.crt\nkeyfile server.key\ncafile ca.crt\ncrlfile old.pem\nrequire_certificate true";
    terminal.save("m.conf", &format!("listener 8883 127.0.0.1\nallow_anonymous true\n{tls}\n"));
    terminal.run(
        "set -e; source ./probes.bash; make_certificates; openssl ca -config ca.cnf -cert ca.crt -keyfile ca.key \
         -gencrl -crl_lastupdate 200101000000Z -crl_nextupdate 200201000000Z -out old.pem",
    );
    let import = || terminal.run("flockmq import mosquitto m.conf 2>&1");
    assert_has(&import(), "crlfile: a revocation list has expired");
    terminal.run("cat revoked.pem >>old.pem");
    assert!(!import().contains("has expired"));
}
