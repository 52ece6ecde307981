//! Devices whose TLS buffer holds less than a whole record of 16 KiB.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::thread;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;

use crate::fixtures::process::Process;
use crate::fixtures::tls_node::{Door, TLS, tcp};
use crate::support::mqtt::Version;
use crate::support::peer::Peer;
use crate::support::wire::Publish;
use crate::support::{PATIENCE, wait_for};

const LISTENER: &str = "[[listener]]\ntype = \"tls\"\nbind = \"ADDRESS0\"\n";

/// Many short messages, which the node writes together, and a long one.
fn states() -> Vec<(String, Vec<u8>)> {
    (10..=50).map(|n| (format!("state/{n}"), vec![n; if n < 50 { 60 } else { 100_000 }])).collect()
}

/// Starts a node that retains [`states`], and whose chain alone needs several small records.
fn start(lines: &str) -> Door {
    let door = Door::new();
    let chain = ["a/server.crt", "a/ca.crt", "b/ca.crt", "b/server.crt"];
    let chain = chain.map(|name| fs::read(door.path(name)).expect("a file"));
    fs::write(door.path("a/server.crt"), chain.concat()).expect("a writable directory");
    let door = door.start(lines);
    let mut publisher = Peer::connect(tcp(door.node().mqtt()), "publisher").expect("an open listener");
    for (topic, payload) in states() {
        let retained = Publish::new(Version::V311, &topic, &payload).retain(true).encode();
        publisher.send(&retained).expect("the connection is open");
    }
    assert_eq!(publisher.subscribe("all/are/handled"), 1);
    door
}

fn assert_gets_states(stream: impl Read + Write) {
    let mut device = Peer::connect(stream, "").expect("a handshake");
    assert_eq!(device.subscribe("state/#"), 1);
    let mut received: Vec<_> = states().iter().map(|_| device.message()).collect();
    received.sort();
    assert!(received == states());
}

/// Returns the length of the largest record in a conversation of `openssl s_client`, with its encryption.
fn largest_record(door: &Door, options: &str) -> usize {
    let tap = TcpListener::bind("127.0.0.1:0").expect("a free port");
    tap.set_nonblocking(true).expect("a listener can be polled");
    let arguments =
        format!("s_client -quiet -no-CAfile -connect {} {options}", tap.local_addr().expect("it is bound"));
    let (_client, stream) =
        Process::with_stream(Command::new("openssl").args(arguments.split(' ')).stderr(Stdio::null()));
    let (client, node) = (wait_for("the client connects", PATIENCE, || tap.accept().ok()).0, tcp(door.at[0]));
    client.set_nonblocking(false).and_then(|()| client.set_read_timeout(Some(PATIENCE))).expect("options");
    thread::scope(|scope| {
        scope.spawn(|| io::copy(&mut &client, &mut &node));
        let largest = scope.spawn(|| std::iter::from_fn(|| pass_record(&node, &client).ok()).max());
        assert_gets_states(stream);
        for end in [&client, &node] {
            _ = end.shutdown(Shutdown::Both);
        }
        largest.join().expect("no panic").expect("a record")
    })
}

/// Passes one record on, and returns the length in its header.
fn pass_record(mut from: &TcpStream, mut to: &TcpStream) -> io::Result<usize> {
    let mut header = [0; 5];
    from.read_exact(&mut header)?;
    let mut body = vec![0; u16::from_be_bytes([header[3], header[4]]).into()];
    from.read_exact(&mut body)?;
    to.write_all(&[&header[..], &body].concat()).map(|()| body.len())
}

#[test]
fn bearssl_with_a_buffer_of_1024_bytes_gets_every_message() {
    let door = start(&format!("{LISTENER}{TLS}"));
    let (program, server) = (door.path("small_buffer"), door.path("server.der"));
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/devices/small_buffer.c");
    let built = Command::new("cc")
        .args(["-Wall", "-Wextra", "-Werror", source, "-lbearssl", "-o"])
        .arg(&program)
        .output();
    assert!(built.as_ref().is_ok_and(|it| it.status.success()), "{built:?}: run scripts/setup-tests");
    let certificate = CertificateDer::from_pem_file(door.path("a/server.crt")).expect("PEM");
    fs::write(&server, certificate).expect("a writable directory");
    // The first size asks for records of 512 bytes. An ESP8266 adds room for the encryption, and asks for 1,024.
    for buffer in ["1024", "1349"] {
        let port = door.at[0].port().to_string();
        let (_device, stream) =
            Process::with_stream(Command::new(&program).args([&port, buffer]).arg(&server));
        assert_gets_states(stream);
    }
}

#[test]
fn records_have_the_smaller_size_of_the_client_and_the_listener() {
    let door = start(&format!("{LISTENER}#LIMIT\n{TLS}"));
    let check = |asked: &str, wanted: usize| {
        for (version, encryption) in [("-tls1_2 -cipher AESGCM", 24), ("-tls1_3", 17)] {
            assert_eq!(
                largest_record(&door, &format!("{version}{asked}")),
                wanted + encryption,
                "{version}{asked}"
            );
        }
    };
    check(" -maxfraglen 1024", 1_024);
    check("", 16_384);
    assert!(door.reload(&[("#LIMIT", "max_record_size = 700")]).0);
    check("", 700);
    check(" -maxfraglen 4096", 700);
    check(" -maxfraglen 512", 512);
}
