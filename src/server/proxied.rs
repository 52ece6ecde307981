//! The PROXY protocol, versions 1 and 2: a load balancer sends the client's address ahead of the first
//! packet. <https://www.haproxy.org/download/2.8/doc/proxy-protocol.txt>

use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use proxy_header::{Error, ParseConfig, ProxyHeader};

/// Longest accepted header: the addresses, plus more TLV data than any load balancer sends.
const HEADER_BYTES_MAX: usize = 4 << 10;
/// Length of a version 2 header up to and including its length field.
const FIXED_BYTES: usize = 16;
const SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// The bytes are not a PROXY header, or the header is too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct NoHeader;

/// A header at the beginning of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Introduction {
    /// The client behind the load balancer; `None` for the balancer's own connections, such as health checks.
    pub(super) client: Option<SocketAddr>,
    /// Bytes of the header.
    pub(super) len: usize,
}

/// Reads the header that `bytes` start with; `None` when it is not complete.
pub(super) fn parse(bytes: &[u8]) -> Result<Option<Introduction>, NoHeader> {
    let is_second_version = bytes.starts_with(SIGNATURE);
    if let (true, Some(fixed)) = (is_second_version, bytes.first_chunk::<FIXED_BYTES>()) {
        let announced = usize::from(u16::from_be_bytes([fixed[FIXED_BYTES - 2], fixed[FIXED_BYTES - 1]]));
        if HEADER_BYTES_MAX < FIXED_BYTES + announced {
            return Err(NoHeader);
        }
    }
    // Reject an invalid prefix now, without waiting for more bytes.
    let may_begin_with = |start: &[u8]| bytes.starts_with(start) || start.starts_with(bytes);
    if !may_begin_with(SIGNATURE) && !may_begin_with(b"PROXY ") {
        return Err(NoHeader);
    }
    match ProxyHeader::parse(bytes, ParseConfig { include_tlvs: false, ..ParseConfig::default() }) {
        Ok((header, len)) => {
            Ok(Some(Introduction { client: header.proxied_address().map(|it| it.source), len }))
        }
        Err(Error::BufferTooShort) => Ok(None),
        Err(_) => Err(NoHeader),
    }
}

/// Whether `address` is in one of the networks. An IPv4-mapped IPv6 address counts as IPv4.
pub(super) fn is_in(networks: &[IpNet], address: IpAddr) -> bool {
    let address = address.to_canonical();
    networks.iter().any(|network| network.contains(&address))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proxy_header::ProxiedAddress;

    use super::*;

    fn address(text: &str) -> SocketAddr {
        text.parse().expect("an address")
    }

    fn header_of(client: &str, node: &str, is_second_version: bool) -> Vec<u8> {
        let header = ProxyHeader::with_address(ProxiedAddress::stream(address(client), address(node)));
        let mut bytes = Vec::new();
        let encoded =
            if is_second_version { header.encode_v2(&mut bytes) } else { header.encode_v1(&mut bytes) };
        encoded.expect("it fits");
        bytes
    }

    #[test]
    fn proxy_header_v1_and_v2_carry_the_client_address() {
        for is_second_version in [false, true] {
            for (client, node) in
                [("203.0.113.7:51000", "10.0.0.1:1883"), ("[2001:db8::7]:51000", "[2001:db8::1]:1883")]
            {
                let mut bytes = header_of(client, node, is_second_version);
                let len = bytes.len();
                bytes.extend_from_slice(&[0x10, 12]);
                let wanted = Introduction { client: Some(address(client)), len };
                assert_eq!(parse(&bytes), Ok(Some(wanted)), "{client}, {is_second_version}");
            }
        }
    }

    #[test]
    fn partial_proxy_header_waits_for_more_bytes() {
        for is_second_version in [false, true] {
            let bytes = header_of("203.0.113.7:51000", "10.0.0.1:1883", is_second_version);
            for len in 0..bytes.len() {
                assert_eq!(parse(&bytes[..len]), Ok(None), "{len}, {is_second_version}");
            }
        }
    }

    #[test]
    fn proxy_header_local_or_unknown_has_no_client_address() {
        let local = *b"\r\n\r\n\0\r\nQUIT\n\x20\x00\x00\x00";
        assert_eq!(parse(&local), Ok(Some(Introduction { client: None, len: 16 })));
        let unknown = b"PROXY UNKNOWN\r\n";
        assert_eq!(parse(unknown), Ok(Some(Introduction { client: None, len: unknown.len() })));
    }

    #[test]
    fn invalid_proxy_header_is_refused_at_once() {
        let long = [b"PROXY TCP4 ".as_slice(), &[b'1'; 200]].concat();
        let announces_much = *b"\r\n\r\n\0\r\nQUIT\n\x21\x11\xff\xff";
        let wrong_version = *b"\r\n\r\n\0\r\nQUIT\n\x31\x11\x00\x0c";
        let cases: [&[u8]; 9] = [
            &[0x10],
            &[0x10, 12, 0, 4],
            b"GET / HTTP/1.1",
            b"PROXX",
            b"\r\n\r\nA",
            b"PROXY TCP4 1.2.3.4 5.6.7.8 1 99999\r\n",
            &long,
            &announces_much,
            &wrong_version,
        ];
        for case in cases {
            let padded = [case, &[0; 12]].concat();
            let found = if wrong_version == *case { parse(&padded) } else { parse(case) };
            assert_eq!(found, Err(NoHeader), "{}", case.escape_ascii());
        }
    }

    #[test]
    fn network_match_accepts_ipv4_mapped_addresses() {
        let networks = ["10.0.0.0/8", "2001:db8::/32"].map(|text| text.parse().expect("a network"));
        let check = |text: &str, wanted| {
            let address = text.parse().expect("an address");
            assert_eq!(is_in(&networks, address), wanted, "{text}");
        };
        check("10.1.2.3", true);
        check("::ffff:10.1.2.3", true);
        check("11.0.0.1", false);
        check("2001:db8::5", true);
        check("::1", false);
    }

    proptest! {
        #[test]
        fn proxy_header_parser_survives_arbitrary_bytes(bytes in proptest::collection::vec(any::<u8>(), 0..300), start in 0..4_usize) {
            let starts: [&[u8]; 4] = [b"", b"PROXY TCP4 ", SIGNATURE, b"\r\n\r\n\0\r\nQUIT\n\x21"];
            let bytes = [starts[start], &bytes].concat();
            if let Ok(Some(introduction)) = parse(&bytes) {
                prop_assert!(introduction.len <= bytes.len());
            }
        }
    }
}
