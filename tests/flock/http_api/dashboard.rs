//! The dashboard in a real browser. `tests/dashboard/drive.js` starts the nodes and has the checks.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use crate::support::flock::Flock;
use crate::support::ports::free_port;

/// The ports that the driver needs: MQTT, cluster and HTTP for each of nine nodes.
const PORTS: usize = 27;

#[test]
fn every_page_works_in_a_browser_while_a_node_dies() {
    let tools = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/dashboard/node_modules/playwright-core");
    assert!(tools.exists(), "the browser's driver is not installed; run scripts/setup-tests");
    let ports: Vec<String> = (0..PORTS).map(|_| free_port().to_string()).collect();
    let output = Command::new("node")
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/dashboard/drive.js"))
        .args(["--program", env!("CARGO_BIN_EXE_flockmq"), "--ports", &ports.join(",")])
        .output()
        .unwrap_or_else(|error| panic!("node: {error}; run scripts/setup-tests"));
    let [said, complained] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(output.status.success(), "{complained}\n{said}");
}

/// Sends a request whose path no client has tidied, and returns the whole response in lower case.
fn exchange(address: SocketAddr, path: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response.to_lowercase()
}

#[test]
fn only_the_dashboards_files_are_served_and_each_has_the_content_policy() {
    let flock = Flock::start(1);
    let address = flock.nodes[0].http();
    for (path, media_type) in
        [("/", "text/html"), ("/assets/main.js", "text/javascript"), ("/assets/css/base.css", "text/css")]
    {
        let response = exchange(address, path);
        assert!(response.starts_with("http/1.1 200"), "{path}: {response}");
        assert!(response.contains(&format!("content-type: {media_type}")), "{path}: {response}");
        assert!(
            response.contains("content-security-policy: default-src 'self'; frame-ancestors 'none'"),
            "{path}"
        );
    }
    for path in [
        "/assets/none.js",
        "/assets/index.html",
        "/assets/css/../main.js",
        "/assets/../../tests/dashboard/drive.js",
        "/assets/..%2F..%2Ftests%2Fdashboard%2Fdrive.js",
        "/assets/%00.js",
    ] {
        assert!(exchange(address, path).starts_with("http/1.1 404"), "{path}");
    }
}
