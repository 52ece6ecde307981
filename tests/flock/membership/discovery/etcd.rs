//! Registration in a real etcd.

use std::path::Path;
use std::process::{Command, Stdio};

use super::{check_serves_despite, get, move_third, start, three, wait_all_listed, wait_error};
use crate::fixtures::process::Process;
use crate::support::flock::Flock;
use crate::support::node::flockmq;
use crate::support::ports::free_port;
use crate::support::{PATIENCE, http, wait_for};

struct Etcd {
    url: String,
    _process: Process,
    directory: tempfile::TempDir,
}

impl Etcd {
    /// Starts an empty server. With `https`, it demands a client certificate from its directory.
    fn start(url: &str) -> Self {
        Self::start_in(url, tempfile::tempdir().expect("a temporary directory"))
    }

    /// Starts a server whose data, if there is any, is in `default.etcd` of the directory.
    fn start_in(url: &str, directory: tempfile::TempDir) -> Self {
        let peer = format!("http://127.0.0.1:{}", free_port());
        let mut command = Command::new("etcd");
        command.args(["--listen-client-urls", url, "--advertise-client-urls", url]);
        command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        command.args(["--initial-cluster", &format!("default={peer}"), "--bcrypt-cost=4"]);
        command.args(["--heartbeat-interval=20", "--election-timeout=200"]);
        // A stopping node gives etcd one second, and a sync on a busy disk can take longer.
        command.arg("--unsafe-no-fsync");
        if url.starts_with("https") {
            issue_certificates(directory.path());
            command.args(["--cert-file=server.crt", "--key-file=server.key"]);
            command.args(["--client-cert-auth", "--trusted-ca-file=ca.crt"]);
        }
        let process = command.current_dir(&directory).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        let process = Process(process.expect("etcd starts: run scripts/setup-tests"));
        let etcd = Self { url: url.to_owned(), _process: process, directory };
        wait_for("etcd listens", PATIENCE, || std::net::TcpStream::connect(url.rsplit('/').next()?).ok());
        etcd
    }

    #[track_caller]
    fn control(&self, words: &str) -> String {
        let mut command = Command::new("etcdctl");
        command.current_dir(&self.directory).args([
            "--endpoints",
            &self.url,
            "--dial-timeout=30s",
            "--command-timeout=30s",
        ]);
        if self.url.starts_with("https") {
            command.args(["--cacert=ca.crt", "--cert=node.crt", "--key=node.key"]);
        }
        let output =
            command.args(words.split(' ')).output().expect("etcdctl starts: run scripts/setup-tests");
        assert!(output.status.success(), "{words}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }
}

/// The node's certificate has no Common Name, which the JSON gateway refuses once logins are on.
fn issue_certificates(directory: &Path) {
    assert!(flockmq(&["cert", "demo", &directory.display().to_string()]).status.success());
    let words = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /O=nodes -CA ca.crt -CAkey ca.key \
                 -addext basicConstraints=CA:FALSE -keyout node.key -out node.crt";
    let output = Command::new("openssl").args(words.split(' ')).current_dir(directory).output();
    assert!(output.as_ref().is_ok_and(|output| output.status.success()), "{output:?}");
}

#[test]
fn nodes_find_each_other_and_register_again_in_an_etcd_that_has_lost_its_data() {
    let url = format!("http://127.0.0.1:{}", free_port());
    let etcd = Etcd::start(&url);
    let mut flock = start(three(&format!("etcd:{url}/mqtt"), "etcd.ttl = '3s'"));
    wait_all_listed(&flock);
    etcd.control("put mqtt/flock/nodes/other nonsense");
    wait_error(&flock.nodes[0], "1 of 4 entries");
    drop(etcd);
    check_serves_despite(&flock, "cannot connect");
    move_third(&mut flock, |_| {});
    let _etcd = Etcd::start(&url);
    wait_all_listed(&flock);
}

#[test]
fn nodes_log_in_over_mutual_tls_and_remove_their_key_at_a_stop() {
    let etcd = Etcd::start(&format!("https://127.0.0.1:{}", free_port()));
    for words in [
        "user add root:root",
        "user add flockmq:hunter2",
        "role add nodes",
        "role grant-permission nodes --prefix readwrite mqtt/",
        "user grant-role flockmq nodes",
        "auth enable",
    ] {
        etcd.control(words);
    }
    let files = etcd.directory.path().display();
    let lines = format!(
        "join_required = true\n[cluster.etcd]\nttl = '1h'\nuser = 'flockmq'\npassword = 'hunter2'\n\
         cafile = '{files}/ca.crt'\ncert = '{files}/node.crt'\nkey = '{files}/node.key'"
    );
    let [first, second, mut wrong] = three(&format!("etcd:{}/mqtt", etcd.url), &lines);
    wrong.cluster_lines = lines.replace("hunter2", "hunter3");
    let mut flock = Flock::empty();
    flock.spawn(first);
    flock.spawn(second);
    flock.wait_converged(2);
    flock.spawn(wrong);
    wait_error(&flock.nodes[2], "authentication failed");
    assert_eq!(get(&flock.nodes[2], "/health/ready").status, 503);
    let shown = flockmq(&["config", "show", "--node", &flock.nodes[2].http().to_string()]).stdout;
    let shown = flock.nodes[2].log() + &String::from_utf8_lossy(&shown);
    assert!(
        shown.contains("password") && shown.contains("(not shown)") && !shown.contains("hunter"),
        "{shown}"
    );

    // Deleting a user ends its tokens, so the node has to log in again.
    etcd.control("--user root:root user delete flockmq");
    etcd.control("--user root:root user add flockmq:hunter2");
    etcd.control("--user root:root user grant-role flockmq nodes");
    flock.nodes[1].terminate();
    assert!(flock.nodes[1].wait_exit().success());
    let own = &flock.nodes[0].status().nodes[0];
    let left = etcd.control("--user root:root get --prefix mqtt");
    assert_eq!(left, format!("mqtt/flock/nodes/{}\n{}\n", own.id, own.address));
}

#[test]
fn a_node_logs_in_again_at_a_restored_etcd_and_does_without_at_an_empty_one() {
    let address = std::net::SocketAddr::from(([127, 0, 0, 1], free_port()));
    let url = format!("http://{address}");
    let etcd = Etcd::start(&url);
    etcd.control("user add root:root");
    // A token has the index of its login, and a restored server waits until it has got that far.
    (0..100).for_each(|_| _ = http::post(address, "/v3/kv/put", r#"{"key": "eA=="}"#));
    etcd.control("auth enable");
    // The server's password lacks the byte order mark.
    let lines = "[cluster.etcd]\nuser = 'root'\npassword = \"\\uFEFFroot\"";
    let [spec, ..] = three(&format!("etcd:{url}/mqtt"), lines);
    let restored = tempfile::tempdir().unwrap();
    etcd.control("--user root:root snapshot save snapshot");
    etcd.control(&format!("snapshot restore snapshot --data-dir {}/default.etcd", restored.path().display()));
    let mut flock = Flock::empty();
    flock.spawn(spec);
    wait_all_listed(&flock);

    drop(etcd);
    let etcd = Etcd::start_in(&url, restored);
    let wait_registered = |etcd: &Etcd, words| {
        wait_for("the node registers", PATIENCE, || {
            etcd.control(words).contains("mqtt/flock/nodes").then_some(())
        });
    };
    wait_registered(&etcd, "--user root:root get --prefix mqtt");
    drop(etcd);
    wait_registered(&Etcd::start(&url), "get --prefix mqtt");
}
