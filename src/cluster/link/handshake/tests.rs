use tokio::io::duplex;

use super::*;
use super::{Credentials, HandshakeError, Hello, Opened, StreamKind, Versions, accept, cluster_hash, dial};
use crate::frame::feature_bits::{FEATURE_AES, FEATURE_FORGOTTEN, FEATURES};
use crate::link::channel::Cipher;
use crate::node_id::NodeId;

fn credentials(node: u128) -> Credentials {
    let (node, name) = (NodeId::new(node), "name".to_owned());
    let hello = Hello { node, incarnation: 3, name, features: FEATURES, data_of: 0, plain_ports: 0 };
    Credentials {
        cluster_hash: cluster_hash("flock"),
        key: [7; 32],
        accepted_keys: Vec::new(),
        versions: Versions::OURS,
        hello,
        has_secret: true,
        is_in_tls: false,
    }
}

/// Both ends over one pipe.
async fn meet(
    dialer: &Credentials,
    acceptor: &Credentials,
) -> (Result<Opened, HandshakeError>, Result<Opened, HandshakeError>) {
    let (mut near, mut far) = duplex(4_096);
    // Each end closes when it is done, as a socket would.
    let peer = acceptor.hello.node;
    let dialing = async move { dial(&mut near, StreamKind::Data, dialer, peer, b"opening").await };
    let accepting = async move { accept(&mut far, acceptor, |_| None).await };
    tokio::join!(dialing, accepting)
}

/// A node may have taken the address of a departed node that others still dial.
#[tokio::test]
async fn handshake_with_the_wrong_node_sends_no_proof() {
    let (dialer, acceptor) = (credentials(1), credentials(2));
    let (mut near, mut far) = duplex(4_096);
    let dialing = async {
        let dialed = dial(&mut near, StreamKind::Data, &dialer, NodeId::new(3), &[]).await;
        drop(near);
        dialed
    };
    let (dialed, accepted) = tokio::join!(dialing, accept(&mut far, &acceptor, |_| None));
    check_error(dialed, "OtherNode");
    check_error(accepted, "Io");
}

fn check_error(result: Result<Opened, HandshakeError>, expected: &str) {
    match result {
        Ok(opened) => panic!("opened to {:?}, expected {expected}", opened.peer),
        Err(error) => {
            let text = format!("{error:?}");
            assert!(text.starts_with(expected), "{text}, expected {expected}");
        }
    }
}

#[tokio::test]
async fn handshake_exchanges_node_identities() {
    let (mut one, two) = (credentials(1), credentials(2));
    one.hello.name = "ä".repeat(100);
    let (dialed, accepted) = meet(&one, &two).await;
    let (dialed, accepted) = (dialed.unwrap(), accepted.unwrap());
    assert_eq!(dialed.peer, two.hello);
    assert_eq!(accepted.peer.node, one.hello.node);
    assert_eq!(accepted.peer.name, "ä".repeat(64), "cut between characters");
    assert_eq!((accepted.kind, &accepted.opening[..]), (StreamKind::Data.into(), &b"opening"[..]));
}

/// Whether the protocol documentation shows these bytes in a code block, ignoring spaces.
fn is_on_the_page(bytes: &[u8]) -> bool {
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let page = include_str!("../../../../docs/internals/protocol.md");
    page.lines().filter(|line| line.starts_with("    ")).any(|line| line.replace(' ', "") == hex)
}

#[test]
fn preamble_and_hello_have_the_bytes_of_the_protocol_page() {
    let mut hello = Hello {
        node: NodeId::new(0x0123_4567_89ab_cdef_0123_4567_89ab_cdef),
        incarnation: 300,
        name: "node1".to_owned(),
        features: FEATURE_FORGOTTEN,
        data_of: 0,
        plain_ports: 0,
    };
    const PORTS: u32 = 40_000 << 16 | 7_946;
    let mut payload = Vec::new();
    for (data_of, plain_ports) in [(0, 0), (299, 0), (0, PORTS), (299, PORTS)] {
        (hello.data_of, hello.plain_ports) = (data_of, plain_ports);
        payload = encode_hello(&hello).unwrap();
        assert!(is_on_the_page(&payload), "{payload:02x?}");
        assert_eq!(decode_hello(&payload).unwrap(), hello);
    }
    payload.extend_from_slice(b"fields of a later version");
    assert_eq!(decode_hello(&payload).unwrap(), hello);
    let preamble = preamble(StreamKind::Control, &credentials(1));
    assert!(is_on_the_page(&preamble), "{preamble:02x?}");
}

/// Returns the wire bytes of a frame that the dialer sends after the proof, and checks that both directions
/// decode.
async fn said_by_dialer(dialer: &Credentials, acceptor: &Credentials) -> Vec<u8> {
    let (dialed, accepted) = meet(dialer, acceptor).await;
    let (mut dialed, mut accepted) = (dialed.unwrap(), accepted.unwrap());
    let (mut sent, mut answered) = (Vec::new(), Vec::new());
    dialed.sealer.seal(b"a frame", &mut sent);
    accepted.sealer.seal(b"another", &mut answered);
    let mut opened = Vec::new();
    assert_eq!(accepted.opener.open(&sent, &mut opened), Ok(sent.len()));
    assert_eq!(dialed.opener.open(&answered, &mut opened), Ok(answered.len()));
    assert_eq!(opened, b"a frameanother");
    sent
}

/// One end may be of an earlier release, or have another processor.
#[tokio::test]
async fn both_ends_take_the_cipher_that_both_know() {
    let with = |node, features| {
        let mut own = credentials(node);
        own.hello.features = features;
        own
    };
    for (one, other, expected) in [
        (0, 0, Cipher::ChaCha),
        (FEATURE_AES, 0, Cipher::ChaCha),
        (FEATURES & !FEATURE_AES, FEATURES, Cipher::ChaCha),
        (FEATURES, FEATURE_AES, Cipher::Aes),
    ] {
        let (one, other) = (with(1, one), with(2, other));
        assert_eq!(cipher(&one.hello, &other.hello), expected);
        for (dialer, acceptor) in [(&one, &other), (&other, &one)] {
            assert_eq!(said_by_dialer(dialer, acceptor).await.len(), 2 + 7 + 16);
        }
    }
}

#[tokio::test]
async fn only_direct_loopback_connections_skip_encryption() {
    let (port, other_port) = ("127.0.0.1:40000", "127.0.0.1:40001");
    let (mapped, remote) = ("[::ffff:127.0.0.1]:40000", "192.0.2.1:40000");
    let at = |node, has_secret, dialer: &str| {
        let own = Credentials { has_secret, ..credentials(node) };
        own.on(dialer.parse().unwrap(), "127.0.0.1:7946".parse().unwrap())
    };
    let is_plain = async |dialer: Credentials, acceptor: Credentials| {
        said_by_dialer(&dialer, &acceptor).await == b"a frame"
    };
    assert!(is_plain(at(1, false, port), at(2, false, port)).await);
    assert!(is_plain(at(1, false, port), at(2, false, mapped)).await);
    assert!(!is_plain(at(1, true, port), at(2, true, port)).await, "there is a secret");
    assert!(!is_plain(at(1, false, port), at(2, true, port)).await, "one end has another opinion");
    assert!(
        !is_plain(at(1, false, port), at(2, false, other_port)).await,
        "something in between passes it on"
    );
    assert!(!is_plain(at(1, false, port), credentials(2)).await, "an earlier release");
    // A remote peer cannot disable encryption by lying about its ports.
    let mut liar = at(1, false, port);
    assert!(!is_plain(liar.clone(), at(2, false, remote)).await);
    liar.hello.plain_ports = 0;
    assert!(!is_plain(liar, at(2, false, remote)).await);
}

#[tokio::test]
async fn records_are_skipped_inside_tls() {
    let in_tls = |node| Credentials { is_in_tls: true, ..credentials(node) };
    assert_eq!(said_by_dialer(&in_tls(1), &in_tls(2)).await, b"a frame");
}

#[tokio::test]
async fn handshake_errors_distinguish_secret_cluster_and_own_node() {
    let node = credentials(1);
    let (dialed, accepted) = meet(&Credentials { key: [8; 32], ..credentials(2) }, &node).await;
    check_error(dialed, "ProofRefused");
    check_error(accepted, "Proof");

    let other = Credentials { cluster_hash: cluster_hash("herd"), ..credentials(2) };
    let (dialed, accepted) = meet(&other, &node).await;
    check_error(dialed, "Refused");
    check_error(accepted, "Cluster");

    let (dialed, accepted) = meet(&credentials(1), &node).await;
    check_error(dialed, "OwnNode");
    check_error(accepted, "OwnNode");
}

#[tokio::test]
async fn the_acceptor_takes_either_key_and_the_dialer_uses_its_own() {
    let with = |node, key, accepted: Option<u8>| Credentials {
        key: [key; 32],
        accepted_keys: Vec::from_iter(accepted.map(|key| [key; 32])),
        ..credentials(node)
    };
    let mut transcripts = std::collections::BTreeSet::new();
    for (dialer, acceptor, proven) in [
        ((7, None), (7, Some(8)), Some(7)),
        ((7, Some(8)), (7, None), Some(7)),
        ((8, Some(7)), (7, Some(8)), Some(8)),
        ((7, Some(8)), (8, Some(7)), Some(7)),
        ((8, None), (8, Some(7)), Some(8)),
        ((7, Some(8)), (8, None), None),
        ((9, None), (7, Some(8)), None),
    ] {
        let (dialed, accepted) = meet(&with(1, dialer.0, dialer.1), &with(2, acceptor.0, acceptor.1)).await;
        let Some(proven) = proven else {
            check_error(dialed, "ProofRefused");
            check_error(accepted, "Proof");
            continue;
        };
        let (dialed, accepted) = (dialed.unwrap(), accepted.unwrap());
        assert_eq!([dialed.key, accepted.key], [[proven; 32]; 2], "{dialer:?} dials {acceptor:?}");
        assert_eq!(dialed.transcript, accepted.transcript);
        assert!(transcripts.insert(dialed.transcript), "each connection has its own");
    }
}

#[tokio::test]
async fn bad_preamble_is_answered_only_on_version_mismatch() {
    let node = credentials(1);
    let newer = Credentials { versions: Versions { min: 2, max: 3 }, ..credentials(2) };
    check_preamble_answer(&node, preamble(StreamKind::Control, &newer), "Version", 16).await;
    let mut ours = preamble(StreamKind::Control, &node);
    ours[6] = 9;
    check_preamble_answer(&node, ours, "Preamble", 0).await;
    check_preamble_answer(&node, preamble(ConnectionKind::Gossip, &node), "Preamble", 0).await;
    check_preamble_answer(&node, *b"\x16\x03\x01 client hello", "TlsUnwanted", 0).await;
    check_preamble_answer(&node, *b"GET / HTTP/1.1\r\n", "Preamble", 0).await;
    let other = Credentials { cluster_hash: cluster_hash("herd"), ..credentials(2) };
    let foreign = preamble(StreamKind::Control, &other);
    check_preamble_answer(&node, foreign, "Cluster", 0).await;
}

/// Releases one version apart interoperate, whichever dials. Others report both version ranges.
#[tokio::test]
async fn both_ends_agree_on_the_highest_common_version_or_none() {
    let speaks = |node, min, max| Credentials { versions: Versions { min, max }, ..credentials(node) };
    for (dialer, acceptor, expected) in [((1, 1), (1, 2), 1), ((1, 2), (1, 1), 1), ((1, 2), (2, 3), 2)] {
        let (dialed, accepted) =
            meet(&speaks(1, dialer.0, dialer.1), &speaks(2, acceptor.0, acceptor.1)).await;
        assert_eq!((dialed.unwrap().version, accepted.unwrap().version), (expected, expected));
    }
    let (dialed, accepted) = meet(&speaks(1, 1, 1), &speaks(2, 2, 3)).await;
    let said = |result: Result<Opened, HandshakeError>| result.err().unwrap();
    let (dialed, accepted) = (said(dialed), said(accepted));
    assert_eq!((dialed.reason(), accepted.reason()), (Some("mesh_version"), Some("mesh_version")));
    assert_eq!(
        dialed.to_string(),
        "no common protocol version: this node speaks 1, the other end 2 to 3; upgrade whichever is older"
    );
    assert!(accepted.to_string().contains("this node speaks 2 to 3, the other end 1;"), "{accepted}");
}

async fn check_preamble_answer(
    node: &Credentials,
    sent: [u8; PREAMBLE_BYTES],
    expected: &str,
    answer_len: usize,
) {
    let (mut near, mut far) = duplex(4_096);
    near.write_all(&sent).await.unwrap();
    check_error(accept(&mut far, node, |_| None).await, expected);
    drop(far);
    let mut answer = Vec::new();
    near.read_to_end(&mut answer).await.unwrap();
    assert_eq!(answer.len(), answer_len, "{expected}");
}

/// Everything that the dialer sends in a handshake that succeeds.
async fn recording(dialer: &Credentials, acceptor: &Credentials) -> Vec<u8> {
    let (mut near, tap_near) = duplex(4_096);
    let (tap_far, mut far) = duplex(4_096);
    let (mut from_near, mut to_near) = tokio::io::split(tap_near);
    let (mut from_far, mut to_far) = tokio::io::split(tap_far);
    let dialing = async move {
        dial(&mut near, StreamKind::Control, dialer, acceptor.hello.node, &[]).await.map(|_| ())
    };
    let accepting = async move { accept(&mut far, acceptor, |_| None).await.map(|_| ()) };
    let there = async move {
        let mut tape = Vec::new();
        let mut buffer = [0; 256];
        while let Ok(read @ 1..) = from_near.read(&mut buffer).await {
            tape.extend_from_slice(&buffer[..read]);
            // The acceptor closes when it has what it needs.
            let _ = to_far.write_all(&buffer[..read]).await;
        }
        tape
    };
    let back = async move { tokio::io::copy(&mut from_far, &mut to_near).await };
    let (dialed, accepted, tape, _) = tokio::join!(dialing, accepting, there, back);
    dialed.unwrap();
    accepted.unwrap();
    tape
}

#[tokio::test]
async fn replayed_handshake_is_refused() {
    let node = credentials(1);
    let tape = recording(&credentials(2), &node).await;
    let (mut near, mut far) = duplex(4_096);
    near.write_all(&tape).await.unwrap();
    check_error(accept(&mut far, &node, |_| None).await, "Proof");
}

#[tokio::test]
async fn truncated_or_corrupted_handshake_is_refused() {
    let node = credentials(1);
    let tape = recording(&credentials(2), &node).await;
    for at in 0..tape.len() {
        let mut damaged = tape.clone();
        damaged[at] ^= 0x40;
        for sent in [&tape[..at], &damaged] {
            let (mut near, mut far) = duplex(4_096);
            near.write_all(sent).await.unwrap();
            near.shutdown().await.unwrap();
            assert!(accept(&mut far, &node, |_| None).await.is_err(), "byte {at}");
        }
    }
}
