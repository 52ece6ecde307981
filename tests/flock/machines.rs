//! Machines in a private network, which follow the `sh` blocks of a page from top to bottom.
//!
//! A block's first line names its machines, and `# prints:` gives a part of a command's output. Absolute paths and the
//! network 10.0.0.0/24 are replaced. `apt`, `systemctl`, `scp` and `chown` have stand-ins; all else runs as printed.
#![expect(clippy::print_stderr, reason = "a failed test shows its commands and the logs of its services")]

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use crate::network::{Network, host};
use crate::process::Process;
use crate::support::{PATIENCE, http, wait_for, wait_until};
use crate::terminal::{Terminal, repository_file};

pub(crate) const NODES: [usize; 3] = [0, 1, 2];
pub(crate) const GATEWAY: usize = 3;
/// The machine at 10.0.0.5, which has the reader's other systems.
pub(crate) const BACKEND: usize = 4;

/// Commands that depend on a timeout of a node or the balancer, and that a reader on a stalled machine would repeat.
const CLIENTS: [&str; 3] = ["mosquitto_", "flockmq pub ", "flockmq bridges test "];
/// Time for a command to give its output. Prometheus alone needs up to 15 s to see a change.
const OUTPUT_PATIENCE: Duration = Duration::from_secs(90);

pub(crate) struct Machines {
    /// The running programs, by machine and name. They end before their files and their network.
    services: BTreeMap<(usize, String), Process>,
    pub(crate) terminals: Vec<Terminal>,
    pub(crate) network: Network,
}

impl Machines {
    /// Returns `None` if network namespaces are unavailable.
    pub(crate) fn new() -> Option<Self> {
        let network = Network::new(BACKEND + 1)?;
        let terminals = (0..=BACKEND).map(|_| {
            let mut terminal = Terminal::new();
            terminal.replace("10.0.0.", host(0).to_string().trim_end_matches('1'));
            terminal
        });
        Some(Self { services: BTreeMap::new(), terminals: terminals.collect(), network })
    }

    pub(crate) fn follow(&mut self, page: &str) {
        self.follow_text(&repository_file(page));
    }

    pub(crate) fn follow_text(&mut self, text: &str) {
        for block in fenced(text, "sh") {
            let (place, script) = block.split_once('\n').expect("a block has lines");
            let machines: &[usize] = match place {
                "# On each node" => &NODES,
                "# On node1" => &[0],
                "# On node2" => &[1],
                "# On node3" => &[2],
                "# On the gateway" => &[GATEWAY],
                _ => panic!("{place:?} names no machine"),
            };
            for machine in machines {
                split_commands(script).iter().for_each(|command| self.perform(*machine, command));
            }
        }
    }

    /// Performs one printed command.
    pub(crate) fn perform(&mut self, machine: usize, command: &str) {
        eprintln!("{}$ {command}", host(machine));
        let words: Vec<&str> = command.split_whitespace().collect();
        match words[..] {
            ["apt", "install", package, ..] => self.install(machine, package),
            ["systemctl", "disable", _] => {}
            ["systemctl", verb, "--no-block", unit] => self.control(machine, verb, unit),
            ["systemctl", verb, unit] => {
                self.control(machine, verb, unit);
                if unit == "flockmq" && verb != "stop" {
                    self.wait_ready(machine);
                }
            }
            ["scp", from, to] => self.copy(machine, from, to),
            // All programs run as the test's user.
            ["chown", .., path] => _ = self.run(machine, &format!("test -e {path}")),
            ["export", assignment, ..] => {
                let (name, _) = assignment.split_once('=').expect("an assignment");
                let value = self.run(machine, &format!("{command}; printenv {name}"));
                self.terminals[machine].export(name, value.trim_end());
            }
            [program, .., "&"] => self.start(machine, program, command.trim_end_matches('&')),
            _ => match command.split_once("# prints: ") {
                Some((command, output)) => self.wait_output(machine, command, output),
                None if CLIENTS.iter().any(|it| command.starts_with(it)) => {
                    self.wait_output(machine, command, "")
                }
                None => _ = self.run(machine, command),
            },
        }
    }

    /// Runs a command that must succeed, and returns its output.
    pub(crate) fn run(&self, machine: usize, command: &str) -> String {
        self.network.namespaces().inside(machine, || self.terminals[machine].run(command))
    }

    /// Repeats a command until it succeeds and prints `part`.
    pub(crate) fn wait_output(&self, machine: usize, command: &str, part: &str) {
        let run = || self.network.namespaces().inside(machine, || self.terminals[machine].output(command));
        wait_until(command, OUTPUT_PATIENCE, run, |it| {
            let is_done = it.status.success() && String::from_utf8_lossy(&it.stdout).contains(part);
            if !is_done {
                // Each attempt starts a program, which would take the processor from the nodes.
                std::thread::sleep(Duration::from_millis(250));
            }
            is_done
        });
    }

    /// Starts a program that the reader has already, and waits for its port.
    pub(crate) fn serve(&mut self, machine: usize, command: &str, port: u16) {
        self.start(machine, command.split(' ').next().expect("a program"), command);
        wait_for(command, PATIENCE, || TcpStream::connect(address(machine, port)).ok());
    }

    fn start(&mut self, machine: usize, name: &str, command: &str) {
        let start = || self.terminals[machine].start(command, &format!("{name}.log"));
        let process = self.network.namespaces().inside(machine, start);
        self.services.insert((machine, name.to_owned()), process);
    }

    fn install(&mut self, machine: usize, package: &str) {
        if package != "./flockmq_*.deb" {
            self.run(machine, &format!("mkdir -p /etc/default /etc/{package}"));
            return;
        }
        self.run(machine, "mkdir -m 750 /etc/flockmq /var/lib/flockmq");
        for file in ["flockmq.toml", "passwords"] {
            let text = repository_file(&format!("packaging/{file}"));
            self.terminals[machine].save(&format!("etc/flockmq/{file}"), &text);
        }
        self.run(machine, "chmod 644 /etc/flockmq/* && mkdir -p /usr/share/flockmq/prometheus");
        for file in ["haproxy.cfg", "prometheus/alerts.yml"] {
            let text = repository_file(&format!("config/{file}"));
            self.terminals[machine].save(&format!("usr/share/flockmq/{file}"), &text);
        }
        // The machines share one host name.
        self.terminals[machine].export("FLOCKMQ__NODE__NAME", format!("node{}", machine + 1));
        self.perform(machine, "systemctl start flockmq");
    }

    fn control(&mut self, machine: usize, verb: &str, unit: &str) {
        let (key, unit_file) = ((machine, unit.to_owned()), repository_file("packaging/flockmq.service"));
        let unit_file = unit_file.replace("=/usr/bin/", "=").replace("=/bin/", "=");
        let commands = |name: &'static str| unit_file.lines().filter_map(move |line| line.strip_prefix(name));
        if verb == "reload" {
            let id = self.services[&key].0.id().to_string();
            commands("ExecReload=").for_each(|it| _ = self.run(machine, &it.replace("$MAINPID", &id)));
            return;
        }
        if let Some(mut process) = self.services.remove(&key) {
            self.run(machine, &format!("kill {}", process.0.id()));
            wait_for("the service stops", OUTPUT_PATIENCE, || process.0.try_wait().expect("a child"));
        }
        let command = match (verb, unit) {
            ("stop", _) => return,
            ("start" | "restart", "flockmq") => {
                // The variable stands in for the host name, which yields to a name in the file.
                let is_named =
                    self.terminals[machine].read("etc/flockmq/flockmq.toml").contains("[node]\nname =");
                let prefix = if is_named { "env -u FLOCKMQ__NODE__NAME " } else { "" };
                &format!("{prefix}{}", commands("ExecStart=").next().expect("the unit has a command"))
            }
            ("restart", "haproxy") => "env $(cat /etc/default/haproxy) haproxy -f /etc/haproxy/haproxy.cfg",
            ("restart", "prometheus") => "prometheus --config.file /etc/prometheus/prometheus.yml",
            _ => panic!("systemctl {verb} {unit} has no stand-in"),
        };
        self.start(machine, unit, command);
    }

    fn wait_ready(&self, machine: usize) {
        let ask = || {
            self.network
                .namespaces()
                .inside(machine, || http::get(([127, 0, 0, 1], 8080).into(), "/health/ready").ok())
        };
        wait_until("the node is ready", OUTPUT_PATIENCE, ask, |it| {
            it.as_ref().is_some_and(|it| it.status == 200)
        });
    }

    /// Copies text files into a directory. The paths in them become those of the receiving machine.
    fn copy(&self, machine: usize, from: &str, to: &str) {
        let [(source, files), (target, directory)] = [from, to].map(|place| {
            match place.strip_prefix("10.0.0.").and_then(|rest| rest.split_once(':')) {
                Some((last, path)) => (&self.terminals[last.parse::<usize>().expect("a host") - 1], path),
                None => (&self.terminals[machine], place),
            }
        });
        for file in source.run(&format!("ls {files}")).lines() {
            let name = file.rsplit('/').next().expect("a name");
            let text = source.read(file).replace(&source.path("").display().to_string(), "/");
            // The shell creates the file, so that its mode does not depend on the test's umask.
            target.run(&format!("touch {directory}{name}"));
            target.save(&format!("./{directory}{name}"), &text);
        }
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        for (machine, name) in self.services.keys().filter(|_| std::thread::panicking()) {
            let log = std::fs::read_to_string(self.terminals[*machine].path(&format!("{name}.log")));
            eprintln!("--- {name} at {}\n{}", host(*machine), log.unwrap_or_default());
        }
    }
}

pub(crate) fn address(machine: usize, port: u16) -> SocketAddr {
    (host(machine), port).into()
}

/// The fenced blocks of one language.
pub(crate) fn fenced<'a>(page: &'a str, language: &str) -> Vec<&'a str> {
    page.split(&format!("```{language}\n")).skip(1).filter_map(|rest| rest.split("```").next()).collect()
}

/// Splits a script into commands, each with its continued lines and its here-document.
fn split_commands(script: &str) -> Vec<String> {
    let mut commands: Vec<String> = Vec::new();
    for line in script.lines() {
        match commands.last_mut() {
            Some(open) if open.ends_with('\\') || (open.contains("<<'END'") && !open.ends_with("\nEND")) => {
                open.extend(["\n", line]);
            }
            _ => commands.push(line.to_owned()),
        }
    }
    commands
}
