//! The log's reason for a connection that ends at `listener.connect_timeout`.

use std::fs;
use std::net::TcpStream;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::monitoring::refusal_logs::line;
use crate::support::flock::Flock;
use crate::support::mqtt::{Options, Version};

#[test]
fn a_login_that_waits_too_long_is_not_said_to_have_sent_no_connect() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let (salt, hash) = (STANDARD.encode([1; 12]), STANDARD.encode([2; 64]));
    fs::write(&file, format!("fin:$7$1000000${salt}${hash}\n")).expect("a file");
    let flock = Flock::start_with(1, |_, spec| {
        spec.listener_lines = "connect_timeout = '500ms'".to_owned();
        spec.auth_lines = format!("password_file = {:?}", file.path());
    });
    let node = &flock.nodes[0];
    // The checks of so many take far longer than the timeout on any machine.
    let count = 20 * std::thread::available_parallelism().map_or(1, usize::from);
    let connect = |n| {
        let mut stream = TcpStream::connect(node.mqtt()).expect("the node listens");
        let options = Options::new(Version::V311, &format!("meter-{n}")).user("fin", "feather");
        std::io::Write::write_all(&mut stream, &options.connect_packet()).expect("the node reads");
        stream
    };
    let _devices: Vec<TcpStream> = (0..count).map(connect).collect();
    let said = line(node, &["meter-", "_timeout"]);
    assert!(said.contains("login_timeout") && !said.contains("no CONNECT"), "{said}");
}
