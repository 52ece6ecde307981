//! A server whose certificate is self-signed, and is itself the `cafile` of commands and bridges.

use super::{Hub, UP_AND_DOWN, bridge};
use crate::fixtures::terminal::assert_has;
use crate::support::ports::free_port;

#[test]
fn certificates_as_openssl_makes_them_are_trusted_by_their_bytes() {
    let forms = ["usual", "unnamed", "old"].map(|name| (name, free_port()));
    let listeners = forms.map(|(name, port)| {
        format!("listener {port} 127.0.0.1\nallow_anonymous true\ncertfile {name}.crt\nkeyfile key\n")
    });
    let mut hub = Hub::new(&listeners.concat());
    // The second has its name only in the subject, and the third is of X.509 version 1.
    hub.terminal.run(
        "openssl ecparam -name prime256v1 -genkey -out key && subject=-subj=/CN=127.0.0.1 && \
         openssl req -x509 -key key $subject -addext subjectAltName=IP:127.0.0.1 -out usual.crt && \
         openssl req -x509 -key key $subject -out unnamed.crt && \
         openssl req -new -key key $subject | openssl x509 -req -signkey key -out old.crt",
    );
    hub.start();
    let publish = |host: &str, port: u16, name: &str| {
        format!("flockmq pub -h {host} -p {port} --cafile {name}.crt -t a -m b -q 1")
    };
    for (name, port) in forms {
        hub.terminal.run(&publish("127.0.0.1", port, name));
        let keys = format!("servers = ['127.0.0.1:{port}']\ncafile = '{name}.crt'\n{UP_AND_DOWN}");
        hub.terminal.save("node.toml", &bridge(hub.at, &keys));
        hub.terminal.run("flockmq bridges test hub --config node.toml");
        assert_has(&hub.terminal.run(&format!("! {}", publish("localhost", port, name))), "certificate");
    }
    assert_has(
        &hub.terminal.run(&format!("! {}", publish("127.0.0.1", forms[0].1, "unnamed"))),
        "certificate",
    );
    // With another cafile the issuer is unknown. With the system's CAs, the mark of a CA is rejected first.
    for trust in ["cafile = 'unnamed.crt'", ""] {
        let keys = format!("servers = ['mqtts://127.0.0.1:{}']\n{trust}\n{UP_AND_DOWN}", forms[0].1);
        hub.terminal.save("node.toml", &bridge(hub.at, &keys));
        let output = hub.terminal.run("! flockmq bridges test hub --config node.toml");
        assert_has(&output, "set cafile to the server's CA, or to its self-signed certificate");
    }
}
