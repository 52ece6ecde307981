//! A node as a service: `flockmq health`, and the notifications for systemd.

use std::os::unix::net::UnixDatagram;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::ports::free_port;

/// A node, and the socket at which systemd would listen to it.
struct Service {
    child: Child,
    socket: UnixDatagram,
    directory: TempDir,
}

fn flockmq(directory: &TempDir, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_flockmq"));
    command.args(arguments).current_dir(directory);
    command
}

impl Service {
    /// Starts a node whose configuration continues with `more` in the section `[http]`.
    fn start(more: &str) -> Self {
        let (directory, port) = (tempfile::tempdir().unwrap(), free_port());
        let config = format!("[[listener]]\nbind = '127.0.0.1:0'\n[http]\nbind = '127.0.0.1:{port}'\n{more}");
        std::fs::write(directory.path().join("node.toml"), config).unwrap();
        for setup in [&["cert", "demo"][..], &["passwd", "users", "ann", "--role", "viewer", "--token"]] {
            assert!(flockmq(&directory, setup).output().unwrap().status.success());
        }
        let path = directory.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        let mut serve = flockmq(&directory, &["serve", "--config", "node.toml"]);
        let child = serve.env("NOTIFY_SOCKET", path).stdout(Stdio::null()).spawn().unwrap();
        Self { child, socket, directory }
    }

    /// Returns the notifications up to the first that contains `wanted`.
    #[track_caller]
    fn hear(&self, wanted: &str) -> String {
        let (mut heard, mut buffer) = (String::new(), [0; 4_096]);
        while !heard.contains(wanted) {
            assert!(heard.lines().count() < 200, "{wanted} is not in {heard}");
            let len = crate::signals::uninterrupted(|| self.socket.recv(&mut buffer)).expect(wanted);
            heard.push_str(&String::from_utf8_lossy(&buffer[..len]));
        }
        heard
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).unwrap();
    }

    #[track_caller]
    fn check_health(&self, flags: &[&str], code: i32, text: &str) {
        let output = flockmq(&self.directory, &["health", "-c", "node.toml"]).args(flags).output().unwrap();
        let said = String::from_utf8_lossy(if code == 0 { &output.stdout } else { &output.stderr });
        assert!(output.status.code() == Some(code) && said.contains(text), "{output:?}");
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        _ = self.child.kill();
        _ = self.child.wait();
    }
}

#[test]
fn systemd_hears_of_the_start_a_reload_and_the_stop() {
    let mut service = Service::start("");
    assert!(service.hear("READY=1").starts_with("STATUS=starting\nEXTEND_TIMEOUT_USEC="));
    service.check_health(&[], 0, "ready");
    service.signal(Signal::HUP);
    assert!(service.hear("READY=1").starts_with("RELOADING=1\nMONOTONIC_USEC="));
    service.signal(Signal::TERM);
    service.hear("STOPPING=1");
    assert!(service.child.wait().unwrap().success());
    service.check_health(&["--live"], 1, "cannot reach a node");
}

#[test]
fn a_node_that_waits_for_a_peer_is_live_and_asks_for_more_time() {
    let ports = [free_port(), free_port()];
    let seeds = ports.map(|port| format!("127.0.0.1:{port}"));
    let cluster =
        |own: &str| format!("[cluster]\nlisten = '{own}'\nnode_address = {seeds:?}\njoin_grace = '1m'");
    let first = Service::start(&cluster(&seeds[0]));
    assert!(!first.hear("STATUS=not ready").contains("READY=1"));
    first.signal(Signal::HUP);
    first.check_health(&[], 1, "not ready: ");
    first.check_health(&["--live"], 0, "live");
    assert!(!first.hear("EXTEND_TIMEOUT_USEC=").contains("READY=1"));
    let _second = Service::start(&cluster(&seeds[1]));
    assert!(!first.hear("READY=1").contains("RELOADING=1"));
    first.check_health(&[], 0, "ready");
}

#[test]
fn the_start_of_a_node_that_waits_for_a_restore_ends() {
    let service = Service::start("[node]\nwait_for_restore = true");
    assert!(service.hear("READY=1").contains("STATUS=not ready: this node is waiting for a restore"));
    service.check_health(&[], 1, "flockmq backup restore");
}

#[test]
fn the_health_check_needs_neither_a_login_nor_the_authority() {
    let service = Service::start(
        "users_file = 'users'\n[http.tls]\ncert = 'certs/server.crt'\nkey = 'certs/server.key'\n[cli]\nuser = 'ann'",
    );
    service.hear("READY=1");
    service.check_health(&[], 0, "ready");
    service.check_health(&["--live"], 0, "live");
}
