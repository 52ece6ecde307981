//! A message with a `traceparent` gets OpenTelemetry spans at each node, in a build with that feature.

#[cfg(not(feature = "opentelemetry"))]
#[test]
fn an_endpoint_is_refused_without_the_feature() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "[opentelemetry]\nendpoint = 'http://127.0.0.1:4318'").unwrap();
    let output = crate::support::node::flockmq(&["check-config", file.path().to_str().unwrap()]);
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.contains("opentelemetry.endpoint") && said.contains("--features opentelemetry"), "{said}");
}

#[cfg(feature = "opentelemetry")]
mod exported {
    use std::io::{BufRead, BufReader, Read, Write};
    use std::net::TcpListener;

    use crate::support::flock::Flock;
    use crate::support::inbox::Properties;
    use crate::support::mqtt::{Client, Options, Version};
    use crate::support::{PATIENCE, wait_until};

    const TRACE: &str = "0123456789abcdef0123456789abcdef";
    const PARENT: &str = "00000000000000a1";

    /// The length-delimited fields with this number in a Protocol Buffers message.
    fn fields(mut bytes: &[u8], number: usize) -> Vec<&[u8]> {
        fn varint(bytes: &mut &[u8]) -> usize {
            let digits = bytes.split_off(..=bytes.iter().position(|byte| *byte < 0x80).unwrap()).unwrap();
            digits.iter().rev().fold(0, |value, digit| value << 7 | usize::from(digit & 0x7f))
        }
        let mut found = Vec::new();
        while !bytes.is_empty() {
            let key = varint(&mut bytes);
            let length = match key & 7 {
                0 => {
                    varint(&mut bytes);
                    continue;
                }
                1 => 8,
                2 => varint(&mut bytes),
                _ => 4,
            };
            let value = bytes.split_off(..length).unwrap();
            found.extend((key == number << 3 | 2).then_some(value));
        }
        found
    }

    fn text(message: &[u8], number: usize) -> String {
        String::from_utf8(fields(message, number).concat()).unwrap()
    }

    /// The text of the attribute with this key, among the fields with this number.
    fn attribute(message: &[u8], number: usize, key: &str) -> String {
        let pair = fields(message, number).into_iter().find(|pair| text(pair, 1) == key);
        pair.map_or_else(|| "-".to_owned(), |pair| text(fields(pair, 2)[0], 1))
    }

    /// Describes each span of an `ExportTraceServiceRequest`.
    fn spans(request: &[u8]) -> Vec<String> {
        let mut described = Vec::new();
        for of_node in fields(request, 1) {
            let node = attribute(fields(of_node, 1)[0], 1, "flockmq.node.name");
            for span in fields(of_node, 2).into_iter().flat_map(|of_scope| fields(of_scope, 2)) {
                let hex =
                    |number| fields(span, number)[0].iter().map(|it| format!("{it:02x}")).collect::<String>();
                assert_eq!((hex(1), hex(4)), (TRACE.to_owned(), PARENT.to_owned()));
                let [topic, client] =
                    ["messaging.destination.name", "messaging.client.id"].map(|it| attribute(span, 9, it));
                described.push(format!("{node} {} {topic} {client} {}", text(span, 5), text(span, 3)));
            }
        }
        described
    }

    /// Answers one request, if one waits, and returns its spans.
    fn receive(collector: &TcpListener) -> Vec<String> {
        let Ok((stream, _)) = collector.accept() else { return Vec::new() };
        stream.set_nonblocking(false).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut reader = BufReader::new(&stream);
        let head: Vec<String> =
            reader.by_ref().lines().map(Result::unwrap).take_while(|it| !it.is_empty()).collect();
        assert_eq!(head[0], "POST /v1/traces HTTP/1.1");
        assert!(head.iter().any(|line| line == "content-type: application/x-protobuf"), "{head:?}");
        let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        let mut body = vec![0; length.unwrap()];
        reader.read_exact(&mut body).unwrap();
        (&stream).write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n").unwrap();
        spans(&body)
    }

    #[test]
    fn each_node_adds_spans_to_the_trace_of_the_publisher() {
        let collector = TcpListener::bind("127.0.0.1:0").unwrap();
        collector.set_nonblocking(true).unwrap();
        let settings = format!("[opentelemetry]\nendpoint = 'http://{}'", collector.local_addr().unwrap());
        let flock = Flock::start_with(2, |_, spec| spec.auth_lines.clone_from(&settings));
        let mut reader = Client::connect(flock.nodes[1].mqtt(), &Options::new(Version::V5, "reader"));
        reader.subscribe("#", 1);
        let mut writer = Client::connect(flock.nodes[0].mqtt(), &Options::new(Version::V5, "writer"));
        let mut pass = |topic: &str, parent: &str| {
            let user = [("traceparent", parent), ("tracestate", "a=b")]
                .map(|(key, value)| (key.into(), value.into()));
            writer.publish_with(topic, b"", 1, &Properties { user: user.to_vec(), ..Properties::default() });
            assert_eq!(reader.expect_message().properties.user, user);
        };
        pass("unsampled", &format!("00-{TRACE}-{PARENT}-00"));
        pass("malformed", "00-1-2-01");
        pass("traced", &format!("00-{TRACE}-{PARENT}-01"));
        let mut all = Vec::new();
        let look = || {
            all.extend(receive(&collector));
            all.sort();
            all.clone()
        };
        let expected = [
            "node1 forward traced - a=b",
            "node1 publish traced writer a=b",
            "node2 deliver traced reader a=b",
            "node2 receive traced writer a=b",
        ];
        assert_eq!(
            wait_until("the spans arrive", PATIENCE, look, |all| expected.len() <= all.len()),
            expected
        );

        // The listener stays, so that no other process gets its port. It hangs up on each request.
        pass("lost", &format!("00-{TRACE}-{PARENT}-01"));
        let dropped = || {
            drop(collector.accept());
            flock.nodes[0].metric("flockmq_spans_dropped_total")
        };
        wait_until("the lost spans are counted", PATIENCE, dropped, |spans| *spans == 2.0);
        assert_eq!(flock.nodes[0].metric("flockmq_spans_exported_total"), 2.0);
        assert!(flock.nodes[0].log().contains("spans are lost"));
    }
}
